"""The dict that ``ConfigLoader.load_config`` returns, which keeps derived settings up to date."""

import math
from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from contextlib import suppress
from functools import cached_property, wraps
from typing import Any

from yaml.representer import Representer, SafeRepresenter

from camac_dra.config.schema import TWO_NAMES, Config, EnvironmentConfig
from camac_dra.config.validation import dumped, plain, plain_settings, settled
from camac_dra.migrations.settings import migrate
from camac_dra.utils.entry_points import load_entry_point
from camac_dra.utils.errors import CamacError, ConfigurationError
from camac_dra.utils.logger import warn_once

AGENTS = "num_agents"


class _LazySize:  # noqa: PLW1641 (never used as a key)
    """The observation size, which compares and prints as an integer but is computed on first use.

    Computing it requires building the environment, with its topology, scenario and data files.
    """

    def __init__(self, problem: EnvironmentConfig) -> None:
        self.problem = problem

    @cached_property
    def value(self) -> int:
        """The number of values in one agent's observation.

        If the environment cannot be built, the configured ``observation_size`` is returned. The build error
        is suppressed here, and surfaces later when the caller builds the environment.
        """
        try:
            env = load_entry_point("VectorEnvironment")(self.problem)
            return math.prod(env.single_observation_space.shape)
        except CamacError:
            return self.problem.observation_size

    def __eq__(self, other: object) -> bool:
        return other is self or bool(self.value == _resolve(other))

    def __repr__(self) -> str:
        return repr(self.value)


def _resolve(value: Any) -> Any:
    """Return the number that a `_LazySize` stands for, and any other value unchanged."""
    return value.value if isinstance(value, _LazySize) else value


class _ObservedDict(dict[str, Any]):
    """A dict that calls ``refresh`` after each change."""

    def refresh(self) -> None:
        """React to a change in the dict; subclasses override this to update derived settings."""


def _with_refresh(name: str) -> Callable[..., Any]:
    """Return a wrapper that calls the named ``dict`` method and then ``refresh``."""
    method = getattr(dict, name)

    @wraps(method)
    def wrapper(self: _ObservedDict, *args: Any, **kwargs: Any) -> Any:
        result = method(self, *args, **kwargs)
        self.refresh()
        return (result[0], _resolve(result[1])) if name == "popitem" else _resolve(result)

    return wrapper


for _name in ("__setitem__", "__delitem__", "__ior__", "clear", "pop", "popitem", "setdefault", "update"):
    setattr(_ObservedDict, _name, _with_refresh(_name))
for _representer in (SafeRepresenter, Representer):
    _representer.add_multi_representer(_ObservedDict, SafeRepresenter.represent_dict)


class _Items(ItemsView[str, Any]):
    """A reversible, live view of a dict's items that reads each value through ``__getitem__``."""

    def __reversed__(self) -> Iterator[tuple[str, Any]]:
        return reversed(list(self))


class _Values(ValuesView[Any]):
    """A reversible, live view of a dict's values that reads each value through ``__getitem__``."""

    def __reversed__(self) -> Iterator[Any]:
        return reversed(list(self))


class _SectionDict(_ObservedDict):
    """A section or nested mapping, which resolves `_LazySize` values on reading. Its copy is a plain dict."""

    def __init__(self, root: LoadedConfig, content: Mapping[str, Any]) -> None:
        super().__init__({name: _wrap(root, value) for name, value in content.items()})
        self._root = root

    def refresh(self) -> None:
        self._root.refresh()

    def is_inherited(self, path: str) -> bool:
        return self._root.is_inherited(path)

    def __getitem__(self, name: str) -> Any:
        return _resolve(super().__getitem__(name))

    def get(self, name: str, default: Any = None, /) -> Any:
        return _resolve(super().get(name, default))

    def items(self) -> _Items:  # type: ignore[override]
        return _Items(self)

    def values(self) -> _Values:  # type: ignore[override]
        return _Values(self)

    def __iter__(self) -> Iterator[str]:
        # Unless this is overridden, dict(), copy(), update(), ** and | bypass __getitem__ in CPython.
        return super().__iter__()

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


def _wrap(root: LoadedConfig, value: Any) -> Any:
    """Wrap a dict so that it reports every change to ``root``. Other values are returned as they are."""
    return _SectionDict(root, value) if isinstance(value, dict) else value


class LoadedConfig(_ObservedDict):
    """A configuration as a dict of sections, with a value for every setting.

    Some settings are derived from other settings, unless you set them explicitly. For example, choosing a
    coordination protocol removes the limit on the size of agents' resource requests. Likewise, if a setting
    has two names, assigning to one name updates the other. Derived settings are updated after every change to
    any section.

    Settings may contradict each other, for example halfway through a series of changes. Derived settings are
    not updated while the contradiction lasts. The contradiction is reported when the configuration is used.

    ``model.state_size`` and ``environment.observation_size`` hold the actual observation size, even if you
    set a smaller value. Computing that size requires building an environment, so the computation is delayed
    until either setting is read or assigned. Copying, comparing or saving the ``model`` or ``environment``
    section also triggers the computation.

    As the project's specification requires, ``config["num_agents"]`` can be read and assigned as a shorthand
    for ``config["environment"]["num_agents"]``.
    """

    def __init__(
        self, content: Mapping[str, Any], explicit: Mapping[str, Any], edited: Iterable[str] = ()
    ) -> None:
        """Wrap the sections in ``content``, so that changes to those sections are detected.

        ``explicit`` holds the values that the user set, keyed by dotted path. ``edited`` lists the paths
        that were assigned after loading.
        """
        super().__init__({name: _wrap(self, section) for name, section in content.items()})
        self._explicit = dict(explicit)
        self._edited = set(edited)
        self._snapshot = _flatten(self)
        self._size: _LazySize | None = None

    @classmethod
    def of(cls, data: Mapping[str, Any]) -> LoadedConfig:
        """Build a `LoadedConfig` from the contents of a valid configuration file.

        Settings that ``data`` omits get their default or derived values.
        """
        loaded = cls({name: {} for name in Config.model_fields}, _flatten(migrate(plain_settings(data))[0]))
        loaded._write_back(*loaded._derive())
        return loaded

    def refresh(self) -> None:
        """Record which settings the user has edited since the last call, and update the derived settings."""
        if AGENTS in self.keys() and isinstance(self.get("environment"), dict):
            dict.__setitem__(self["environment"], AGENTS, dict.pop(self, AGENTS))
        for name in Config.model_fields:
            if isinstance(section := self.get(name), dict) and not isinstance(section, _SectionDict):
                dict.__setitem__(self, name, _SectionDict(self, section))
        before = self._snapshot
        now = _flatten(self)
        changed = {
            path: _resolve(value)
            for path, value in now.items()
            if path not in before or plain(value) != plain(before[path])
        }
        removed = before.keys() - now.keys()
        if not changed and not removed:
            return
        for name, alias in (*TWO_NAMES, *(pair[::-1] for pair in TWO_NAMES)):
            if name in changed and alias not in changed:
                removed.add(alias)
        kept = {path: value for path, value in self._explicit.items() if path not in removed}
        self._explicit = kept | changed
        self._edited |= changed.keys()
        self._snapshot = now
        with suppress(ConfigurationError):
            config, ignored = self._derive()
            for path in self._write_back(config, ignored):
                warn_once(f"{path}: {ignored[path]}")

    def is_inherited(self, path: str) -> bool:
        """Return whether the setting at a dotted path was not assigned after loading."""
        return ".".join(path.split(".")[:2]) not in self._edited

    def __missing__(self, name: str) -> Any:
        if name == AGENTS:
            return self["environment"][name]
        raise KeyError(name)

    def __reduce__(self) -> tuple[Any, ...]:
        return LoadedConfig, (dict(self), self._explicit, self._edited)

    def _derive(self) -> tuple[Config, dict[str, str]]:
        """Return `settled` of the values that the user set."""
        explicit = dict(self._explicit)
        if explicit.get("model.type") == "dqn":  # a `DQNAgent` has one Q-value for an agent's whole request
            explicit["training.factored_credit"] = False
        sections: dict[str, dict[str, Any]] = {}
        for path, value in explicit.items():
            section, _, name = path.partition(".")
            sections.setdefault(section, {})[name] = value
        return settled(sections)

    def _write_back(self, config: Config, ignored: Mapping[str, str]) -> Iterable[str]:
        """Write the values of ``config`` into the sections of this dict.

        ``ignored`` lists the settings that the user has set but that have no effect. This dict normally keeps
        the user's values for them, and `validated` reports them when the configuration is used. However, the
        chosen ``model.type`` may require a particular non-default value for such a setting. The required
        value then overwrites the user's value.

        Returns:
            The dotted paths of the settings in ``ignored`` that were overwritten.
        """
        effective = _flatten(dumped(config))
        if config.environment.factory is None:
            if self._size is None or self._size.problem != config.environment:
                self._size = _LazySize(config.environment)
            effective |= {"model.state_size": self._size, "environment.observation_size": self._size}
            effective["environment.agreement"] = config.agreement
        inactive = {path for path in ignored if config.value_at(path) == config.default_at(path)}
        preserved = {".".join(path.split(".")[:2]) for path in inactive}
        for path, value in effective.items():
            section_name, _, name = path.partition(".")
            if not isinstance(section := self.get(section_name), _SectionDict):
                continue  # the user removed the section
            if name not in section or (path not in preserved and _is_stale(dict.get(section, name), value)):
                dict.__setitem__(section, name, _wrap(self, value))
        self._snapshot = _flatten(self)
        return ignored.keys() - inactive


def _is_stale(stored: Any, effective: Any) -> bool:
    """Return whether a stored value may differ from the derived one, without computing a `_LazySize`."""
    return (
        isinstance(stored, _LazySize) or isinstance(effective, _LazySize) or plain(stored) != plain(effective)
    )


def _flatten(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return all settings as plain data by dotted path, leaving `_LazySize` placeholders uncomputed."""
    settings: dict[str, Any] = {}
    for prefix, section in config.items():
        if isinstance(section, Mapping):
            items = dict.items(section) if isinstance(section, _SectionDict) else section.items()
            settings |= {
                f"{prefix}.{name}": plain_settings(value, f"{prefix}.{name}") for name, value in items
            }
    return settings
