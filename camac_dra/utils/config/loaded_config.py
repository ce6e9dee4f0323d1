"""The dict that ``ConfigLoader.load_config`` returns, which keeps up with changes."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import wraps
from importlib import import_module
from typing import Any

from yaml.representer import Representer, SafeRepresenter

from camac_dra.migrations.settings import migrated
from camac_dra.utils.config.validation import plain, say_once, settled
from camac_dra.utils.errors import CamacError, ConfigurationError
from camac_dra.utils.schema import TWO_NAMES, Config, EnvironmentConfig

AGENTS = "num_agents"


class _Followed(dict[str, Any]):
    """A dict that calls ``follow`` after each change."""

    def follow(self) -> None:
        """Bring up to date what follows from the change."""


def _then_follow(name: str) -> Callable[..., Any]:
    """Return the method of dict with that name, and ``follow`` after it."""
    change = getattr(dict, name)

    @wraps(change)
    def changed(self: _Followed, *args: Any, **kwargs: Any) -> Any:
        result = change(self, *args, **kwargs)
        self.follow()
        return result

    return changed


for _name in ("__setitem__", "__delitem__", "__ior__", "clear", "pop", "popitem", "setdefault", "update"):
    setattr(_Followed, _name, _then_follow(_name))
for _representer in (SafeRepresenter, Representer):
    _representer.add_multi_representer(_Followed, SafeRepresenter.represent_dict)


class _Part(_Followed):
    """A section of a loaded configuration, or a mapping in it; a copy of it is a plain dict."""

    def __init__(self, whole: LoadedConfig, content: Mapping[str, Any]) -> None:
        super().__init__({name: _followed(whole, value) for name, value in content.items()})
        self._whole = whole

    def follow(self) -> None:
        self._whole.follow()

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


def _followed(whole: LoadedConfig, value: Any) -> Any:
    """Return a value as it stands in a configuration, which is told of changes inside of it."""
    return _Part(whole, value) if isinstance(value, dict) else value


class LoadedConfig(_Followed):
    """A configuration as a dict of its sections, in which every setting has its value.

    Some settings follow from others unless somebody chooses them: with a protocol agents may ask for all that
    waits, for example, and one setting has two names. They are up to date after every change, in whichever
    section. While settings contradict each other, as halfway through a change of several, nothing follows;
    whoever uses the configuration says what is wrong.

    ``model.state_size`` is how many numbers an agent sees, also where fewer were chosen. The number of agents
    can also be read and set at the top level, as the specification does.
    """

    def __init__(self, content: Mapping[str, Any], chosen: Mapping[str, Any]) -> None:
        """Hold ``content``, in which somebody chose the values ``chosen``, by dotted path."""
        super().__init__({name: _followed(self, section) for name, section in content.items()})
        self._chosen = dict(chosen)
        self._seen = _by_path(self)
        self._observed: tuple[EnvironmentConfig | None, int] = (None, 0)  # how many numbers agents see there

    @classmethod
    def of(cls, data: Mapping[str, Any]) -> LoadedConfig:
        """Return the whole configuration of what a file holds, which must be valid."""
        loaded = cls({name: {} for name in Config.model_fields}, _by_path(migrated(plain(data))[0]))
        loaded._show(*loaded._settled())
        return loaded

    def follow(self) -> None:
        """Take in what was changed since the last time, and bring up to date what follows from it."""
        if AGENTS in self.keys() and isinstance(self.get("environment"), dict):
            dict.__setitem__(self["environment"], AGENTS, dict.pop(self, AGENTS))
        for name in Config.model_fields:
            if isinstance(section := self.get(name), dict) and not isinstance(section, _Part):
                dict.__setitem__(self, name, _Part(self, section))
        before = self._seen
        now = _by_path(self)
        changed = {path: now[path] for path in now if path not in before or now[path] != before[path]}
        gone = before.keys() - now.keys()
        if not changed and not gone:
            return
        for name, other in (*TWO_NAMES, *(pair[::-1] for pair in TWO_NAMES)):
            if name in changed and other not in changed:
                gone.add(other)
        kept = {path: value for path, value in self._chosen.items() if path not in gone}
        self._chosen = kept | changed
        self._seen = now
        with suppress(ConfigurationError):
            config, ignored = self._settled()
            for path in self._show(config, ignored):
                say_once(f"{path}: {ignored[path]}")

    def __missing__(self, name: str) -> Any:
        if name == AGENTS:
            return self["environment"][name]
        raise KeyError(name)

    def __reduce__(self) -> tuple[Any, ...]:
        return LoadedConfig, (dict(self), self._chosen)

    def _settled(self) -> tuple[Config, dict[str, str]]:
        """Return what holds, and by path why some of what was chosen has no effect."""
        chosen = dict(self._chosen)
        if chosen.get("model.type") == "dqn":  # a `DQNAgent` has one value for all that an agent asks for
            chosen["training.factored_credit"] = False
        sections: dict[str, dict[str, Any]] = {}
        for path, value in chosen.items():
            section, _, name = path.partition(".")
            sections.setdefault(section, {})[name] = value
        return settled(sections)

    def _show(self, config: Config, ignored: Mapping[str, str]) -> Iterable[str]:
        """Have all sections say what holds; return which settings gave way to what the model needs.

        Others that were chosen and have no effect stay: whoever uses the configuration is told of them.
        """
        holds = _by_path(config.model_dump())
        if config.environment.factory is None:
            size = self._observed_in(config.environment)
            holds |= {"model.state_size": size, "environment.observation_size": size}
            holds["environment.agreement"] = config.agreement
        idle = {path for path in ignored if config.value_at(path) == config.default_at(path)}
        stay = {".".join(path.split(".")[:2]) for path in idle}
        for path, value in holds.items():
            section, _, name = path.partition(".")
            if not isinstance(part := self.get(section), _Part):
                continue  # somebody took it out
            if name not in part or (path not in stay and plain(part[name]) != value):
                dict.__setitem__(part, name, _followed(self, value))
        self._seen = _by_path(self)
        return ignored.keys() - idle

    def _observed_in(self, problem: EnvironmentConfig) -> int:
        """Return how many numbers an agent sees, which depends on the topology, the field and its files.

        Only the environment knows. Where it cannot be made, whoever makes it is told why.
        """
        if problem != self._observed[0]:
            size = problem.observation_size
            with suppress(CamacError):
                # It is above this layer, so it is looked up when it is needed.
                environment = import_module("camac_dra.environment").VectorEnvironment(problem)
                size = math.prod(environment.single_observation_space.shape)
            self._observed = problem, size
        return self._observed[1]


def _by_path(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of all sections by dotted path, as plain data."""
    sections = ((name, section) for name, section in config.items() if isinstance(section, Mapping))
    return {f"{name}.{one}": plain(value) for name, section in sections for one, value in section.items()}
