"""Load, merge, override and save configurations, as plain dicts or as a typed `Config`."""

import copy
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, NoReturn

from camac_dra.config.config_file import MAX_CONFIG_BYTES, SHIPPED, Origin, parse_yaml, read_config_file
from camac_dra.config.loaded_config import LoadedConfig
from camac_dra.config.schema import TWO_NAMES, About, Config
from camac_dra.config.schema.base import UNIMPORTABLE, not_importable
from camac_dra.config.schema.catalog import MAX_LISTED, settings
from camac_dra.config.schema.python_values import stored_parts
from camac_dra.config.schema.resolver import Resolver, changed_options, storable_form
from camac_dra.config.schema.scenarios import CURRENT_READING, dynamics_section
from camac_dra.config.schema.third_party import KEYED_BY_NAME
from camac_dra.config.schema.yaml_format import MAX_DEPTH, MAX_NODES, dump_yaml
from camac_dra.config.validation import (
    checked,
    dumped,
    invalid,
    plain,
    plain_settings,
    settled,
    shown,
    validated,
)
from camac_dra.migrations.settings import pin_reading_version
from camac_dra.utils.advice import CALLER
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.imports import (
    CODE_SETTINGS,
    FUNCTIONS,
    LOCAL,
    SCRIPT,
    ScriptPath,
    check_importable,
    import_object,
    is_at_path,
)
from camac_dra.utils.logger import warn_once

_CLAIMS, _LIMITS = "environment.claims", "environment.resource_limits"
# Mappings of options, and the setting that names the code that takes them.
_OPTIONS = {options: code for code, paths in CODE_SETTINGS.items() for options in paths} | {
    f"environment.dynamics.{name}": "environment.dynamics.kind"
    for name in ("options.evaluation", "synthetic", "replay", "sessions")
}
_OPTIONS["environment.topology_options"] = "environment.topology"
Source = str | os.PathLike[str] | Mapping[str, Any] | Config | None


class ConfigLoader:
    """Loads, validates and merges configurations as plain dicts."""

    def __init_subclass__(cls) -> None:
        """Warn of overrides that the inherited `load_config` would seem to call."""
        for name in ("validate_config", "merge_configs", "get_default_config"):
            if name in vars(cls) and cls.load_config is ConfigLoader.load_config:
                warn_once(
                    f"load_config does not call {cls.__name__}.{name}. Call it yourself, or override both"
                )

    @staticmethod
    def load_config(path: str | os.PathLike[str]) -> dict[str, Any]:
        """Load a configuration from a YAML or JSON file, and fill in the defaults.

        The file extension determines the format. You can edit the result, and derived settings update
        automatically (see `LoadedConfig`). The ``environment`` section is self-contained: an `Environment`
        built from that section alone is the same as one built from the whole dict.

        Raises:
            ConfigurationError: the file cannot be read or is malformed, or a setting is wrong.
        """
        data, origin = _read(path)
        validated(data, origin)
        return LoadedConfig.of(data)

    @staticmethod
    def validate_config(config: Mapping[str, Any]) -> bool:
        """Return True for a valid configuration.

        Raises:
            ConfigurationError: lists every setting that is wrong.
        """
        if config is None:
            raise ConfigurationError("config: must be a dict of configuration sections, got None")
        build_config(config)
        return True

    @staticmethod
    def merge_configs(base: Mapping[str, Any], override: Mapping[str, Any]) -> dict[str, Any]:
        """Return a copy of ``base`` updated with the values of ``override``.

        Nested mappings are merged recursively. Any other value in ``override`` replaces the value in
        ``base``. Neither argument is changed, and the result shares no mutable objects with the arguments.
        """
        merged = copy.deepcopy(base if isinstance(base, dict) else dict(base))
        _merge_into(merged, override)
        return merged

    @staticmethod
    def get_default_config() -> dict[str, Any]:
        """Return the default configuration, complete and in the same form that `load_config` returns."""
        return LoadedConfig.of({})


class EnvironmentValidator:
    """Validates a configuration and returns it as a typed `Config`."""

    def __init__(self, config: Mapping[str, Any] | Config) -> None:
        self.config = config

    def validate(self) -> Config:
        """Return the typed configuration.

        Raises:
            ConfigurationError: lists every setting that is wrong.
        """
        return build_config(self.config)


def build_config(
    source: Source = None,
    overrides: Mapping[str, Any] | None = None,
    size: str | None = None,
    *,
    refuse_unused: Literal["all", "overrides", "none"] = "all",
) -> Config:
    """Return a validated `Config` from a file, a dict or the defaults, with overrides applied.

    Args:
        source: the path of a YAML or JSON file, the name of a built-in configuration such as ``cloud``, a
            dict, or a ``Config``.
        overrides: values by dotted path, as on the command line.
        size: the name of a preset in the configuration's ``sizes`` section. The preset's settings override
            the rest of the configuration. If None, no preset is applied.
        refuse_unused: which settings are refused if they have no effect. The others are reset with a warning,
            as are those of ``source`` that lose their effect only through ``overrides`` or ``size``.

    If RLlib trains, the configuration's ``rllib`` section is applied after the preset and before the
    overrides.

    Raises:
        ConfigurationError: the file cannot be read or is malformed, or settings are wrong. The message lists
            every wrong setting with its file and line.
    """
    overrides = overrides or {}
    data, origin = _read(source, size, overrides)
    if overrides:
        data = apply_overrides(as_dict(data) if isinstance(data, Config) else data, overrides)
        replaced = {path for path in origin.places for override in overrides if is_within(path, override)}
        place = "command line" if CALLER.get() == "command" else "overrides"
        origin = Origin(origin.name, {**origin.places, **dict.fromkeys({*replaced, *overrides}, place)})

    def is_inherited(path: str) -> bool:
        names = next((pair for pair in TWO_NAMES if path in pair), (path,))
        if any(is_within(a, b) or is_within(b, a) for a in names for b in overrides):
            return refuse_unused == "none"
        if refuse_unused != "all" or (isinstance(source, LoadedConfig) and source.is_inherited(path)):
            return True
        with suppress(ConfigurationError):  # the source may be valid only with the overrides
            return isinstance(source, Config) or path not in settled(_read(source)[0])[1]
        return True

    return validated(data, origin, is_inherited)


def is_within(path: str, section: str) -> bool:
    """Return whether the setting at ``path`` is ``section`` or a part of it."""
    return f"{path}.".startswith(f"{section}.")


def _merge_into(merged: dict[str, Any], override: Mapping[str, Any]) -> None:
    for key, value in override.items():
        inside = merged.get(key)
        if isinstance(value, Mapping) and isinstance(inside, dict):
            _merge_into(inside, value)
        else:
            merged[key] = copy.deepcopy(value)


def _read(
    source: Source, size: str | None = None, overrides: Mapping[str, Any] | None = None
) -> tuple[Any, Origin]:
    """Read a configuration from a file, a built-in name or a dict, without validating its settings.

    Returns the settings and their `Origin`, which records the file and lines that they came from. If
    ``source`` is already a ``Config``, that object is returned in place of the settings. The ``overrides``
    are not applied, but may select the trainer.
    """
    data = source
    origin = Origin()
    if isinstance(source, str | os.PathLike):
        data, origin = read_config_file(SHIPPED.get(os.fspath(source), Path(source)))
        dynamics_section(data).pop("traits", None)  # a new run reads them from the class
    elif source is None:
        data = {}
    if not isinstance(data, Mapping):
        return data, origin
    if "about" in data:
        checked(About, data["about"], "about", origin)
    return _apply_rllib_section(*_apply_size(data, origin, size), overrides or {})


def _apply_size(data: Mapping[str, Any], origin: Origin, size: str | None) -> tuple[dict[str, Any], Origin]:
    """Return the settings and their `Origin` after applying the preset ``size`` of the ``sizes`` section."""
    unsized = {name: section for name, section in data.items() if name not in ("about", "sizes")}
    if size is None:
        return unsized, origin
    declared = data.get("sizes")
    sizes = (
        {str(name): settings for name, settings in declared.items()} if isinstance(declared, Mapping) else {}
    )
    if not isinstance(sizes.get(size), Mapping):
        known = ", ".join(sizes) or "none are defined"
        raise ConfigurationError(
            f"--size: must be a name from the `sizes` section of {origin.name or 'the configuration'}, got "
            f"{size!r}. Available sizes: {known}"
        )
    return _overlaid(unsized, origin, f"sizes.{size}", sizes[size])


def _apply_rllib_section(
    data: dict[str, Any], origin: Origin, overrides: Mapping[str, Any]
) -> tuple[dict[str, Any], Origin]:
    """Remove the ``rllib`` section, and apply it if RLlib trains.

    A section that sets ``model.type`` is tuned for that model, so it is skipped if the ``overrides`` set one.
    """
    section = data.pop("rllib", None)
    if section is None:
        return data, origin
    if not isinstance(section, Mapping):
        raise invalid({"rllib": f"must be a mapping of sections, got {shown(section)}"}, origin)
    if raw_value(apply_overrides(data, overrides), "training.trainer") != "rllib":
        return data, origin
    if raw_value(section, "model.type") and overrides.keys() & {"model", "model.type"}:
        warn_once(
            f"rllib: this section of {origin.name or 'the configuration'} has no effect, because you chose "
            "model.type yourself. Omit model.type to train with the section's settings"
        )
        return data, origin
    tuned_for = raw_value(section, "training.algorithm")
    if tuned_for and overrides.get("training.algorithm", tuned_for) != tuned_for:
        warn_once(
            f"rllib: this section of {origin.name or 'the configuration'} is tuned for {tuned_for}. With "
            "another training.algorithm, set at least model.learning_rate and model.gamma too"
        )
    return _overlaid(data, origin, "rllib", section)


def raw_value(data: Any, path: str) -> Any:
    """Return the value at a dotted path in unvalidated ``data``, or None."""
    for name in path.split("."):
        data = data.get(name) if isinstance(data, Mapping) else None
    return data


def _overlaid(
    data: Mapping[str, Any], origin: Origin, path: str, preset: Mapping[str, Any]
) -> tuple[dict[str, Any], Origin]:
    """Merge the ``preset``, which stands at ``path`` in the file, into ``data`` and its `Origin`."""
    prefix = f"{path}."
    places = {
        name.removeprefix(prefix): place for name, place in origin.places.items() if name.startswith(prefix)
    }
    return ConfigLoader.merge_configs(data, preset), Origin(origin.name, {**origin.places, **places})


def scenarios() -> dict[str, tuple[About, Config]]:
    """Return each built-in scenario's `About` (its file's ``about`` section) and `Config`, by name."""
    descriptions = {name: read_config_file(file)[0].get("about") for name, file in SHIPPED.items()}
    return {name: (About(**about), build_config(name)) for name, about in descriptions.items() if about}


def apply_overrides(data: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of ``data`` with ``overrides`` applied. The overrides are keyed by dotted path.

    A mapping of options, such as ``environment.factory_options``, is added to the old options, unless it is
    empty or the code that takes them changes too. Any other override replaces the whole old value. To change
    one entry of a mapping, use the entry's path, such as ``environment.resource_limits.cpu``. If ``data``
    lacks that mapping, the other entries come from the default mapping.

    Some settings have two names, such as ``environment.mechanism`` and ``coordination.conflict_resolver``.
    Overriding one name discards any value that ``data`` holds under the other name.

    Raises:
        ConfigurationError: an intermediate part of a path is not a section or mapping.
    """
    result: dict[str, Any] = plain_settings(data)
    has_claims = overrides.get(_CLAIMS) or raw_value(result, _CLAIMS)
    if (
        has_claims
        and not raw_value(result, _LIMITS)
        and any(path.startswith(f"{_LIMITS}.") for path in overrides)
    ):
        _set_path(result, _LIMITS, {})  # the default mapping is the built-in problem's
    for path, value in overrides.items():
        code, old = _OPTIONS.get(path), raw_value(result, path)
        has_same_code = code and overrides.get(code) in (None, raw_value(data, code))
        if has_same_code and isinstance(old, Mapping) and isinstance(value, Mapping) and value:
            _set_path(result, path, {**old, **value})
        else:
            _set_path(result, path, value, has_dotted_keys=bool(has_claims))
    for name, other in (*TWO_NAMES, *(pair[::-1] for pair in TWO_NAMES)):
        if overrides.get(name) is not None and other not in overrides:
            section, _, key = other.partition(".")
            if isinstance(result.get(section), dict):
                result[section].pop(key, None)
    return result


def _set_path(data: dict[str, Any], path: str, value: Any, *, has_dotted_keys: bool = False) -> None:
    """Set the value at a dotted path. With claims, a resource's name may have dots, as Machine.SAW has."""
    is_entry = has_dotted_keys and path.startswith(tuple(f"environment.{name}." for name in KEYED_BY_NAME))
    *parents, last = path.split(".", 2 if is_entry else -1)
    section = data
    walked = ""
    for name in parents:
        walked = f"{walked}.{name}".lstrip(".")
        if section.get(name) is None:
            # Entries of a setting that maps names to values.
            default = settings().get(walked, {}).get("default")
            section[name] = dict(default) if isinstance(default, dict) else {}
        section = section[name]
        if not isinstance(section, dict):
            raise ConfigurationError(
                f"--{path}: cannot be set, because {walked} is {section!r} rather than a mapping of settings"
            )
    section[last] = copy.copy(value) if isinstance(value, dict) else value  # a later path may lead into it


def as_dict(config: Config, *, changed_only: bool = False) -> dict[str, Any]:
    """Return the configuration as a plain dict. With ``changed_only``, default values are omitted.

    If ``environment.agreement`` is set, ``coordination.protocol`` is omitted. The reason is that any explicit
    protocol, even ``none``, would override ``environment.agreement`` when the dict is loaded again.
    ``coordination.objective`` is omitted if a conflict resolver replaces it.
    """
    data = dumped(config, changed_only=changed_only)
    for name, default in config.environment.derived_defaults().items():
        if (value := getattr(config.environment, name)) != default:  # even if it is the general default
            data.setdefault("environment", {}).setdefault(name, value)
    if config.environment.agreement is not None:
        data.get("coordination", {}).pop("protocol", None)
    if config.agrees_by_resolver:
        data.get("coordination", {}).pop("objective", None)
    if config.environment.factory is not None:  # if omitted, it would become ``auto``
        data.setdefault("training", {})["evaluation_interval"] = config.training.evaluation_interval
    return data


def as_portable_dict(config: Config, *, changed_only: bool = False) -> dict[str, Any]:
    """Return the result of `as_dict` in a form that YAML can store, with callables as dotted paths.

    A callable that cannot be imported, such as a lambda, becomes ``unimportable:NAME``. Loading a
    configuration with that value raises an error, which asks the user to supply the callable again.

    Raises:
        ConfigurationError: a value cannot be saved because it is not plain data. An example is an arbitrary
            object among the options that the configuration passes to a user-defined class.
    """
    data = as_dict(config, changed_only=changed_only)
    for section, name in FUNCTIONS:
        function = data.get(section, {}).get(name)
        if callable(function):
            data[section][name] = path = import_path(function)
            if isinstance(function, Resolver) and not path.startswith(UNIMPORTABLE):
                for option in changed_options(function):
                    warn_once(
                        f"environment.mechanism: only the class {path} is saved, without its changed {option}"
                    )
    check_storable(data, "")
    return data


def check_storable(value: Any, path: str, depth: int = 0) -> None:
    """Raise ``ConfigurationError`` with the path of any part of ``value`` that saving would change."""
    if depth >= MAX_DEPTH:
        raise ConfigurationError(f"{path}: is nested more than {MAX_DEPTH} levels deep, or contains itself")
    parts = () if isinstance(value, ScriptPath) else stored_parts(value)
    if parts is None:
        raise ConfigurationError(
            f"{path}: must be a number, string, list or mapping, got {shown(value)}. Tuples, sets, paths, "
            "dates and NumPy's arrays can be saved with the configuration too, but this "
            f"{type(value).__name__} cannot. Pass a string that identifies the object instead, and look the "
            "object up in your own code"
        )
    for name, part in parts:
        check_storable(part, f"{path}.{name}".lstrip("."), depth + 1)


def unimportable_functions(config: Config) -> list[str]:
    """Return the dotted names of the environment settings that hold an unimportable function.

    Such a function, a lambda for example, cannot be saved with the configuration.
    """
    paths = (f"{section}.{name}" for section, name in FUNCTIONS if section == "environment")
    functions = {path: config.value_at(path) for path in paths if callable(config.value_at(path))}
    return [path for path, function in functions.items() if import_path(function).startswith(UNIMPORTABLE)]


def describe_unsaved_code(setting: str) -> str:
    """Return the warning that a saved configuration lacks the code in ``setting``, with the remedy."""
    return (
        f"the function set as {setting} cannot be imported. Move the function to an importable module. A "
        "ConflictResolver with arguments must be a variable there. Then pass "
        f"--{setting} MODULE.FUNCTION to evaluate or deploy the agents"
    )


def with_placeholders(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of saved settings in which unimportable functions are replaced by placeholders.

    The placeholders let a saved policy be loaded, since a policy does not need the environment's functions to
    choose actions. Calling a placeholder raises `ConfigurationError`.
    """
    data: dict[str, Any] = plain_settings(settings)
    placeholder = cache(_Placeholder)  # a setting with two names must have the same value under both
    for section, name in FUNCTIONS:
        values = data.get(section)
        if isinstance(values, dict) and str(values.get(name)).startswith(UNIMPORTABLE):
            values[name] = placeholder(values[name])
    return data


class _Placeholder:
    def __init__(self, saved: str) -> None:
        self.saved = saved  # as `import_path` named the function

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise ConfigurationError(
            f"cannot call a function from the saved configuration. The function {not_importable(self.saved)}"
        )


def as_yaml(config: Config, *, changed_only: bool = False) -> str:
    """Return the configuration as YAML text. With ``changed_only``, default values are omitted.

    Loading the text gives a configuration equal to the original, except that a table of orders gains
    its ``reading_version``.

    Raises:
        ConfigurationError: a value cannot be saved, or the text would be too large to load.
    """
    data = as_portable_dict(config, changed_only=changed_only)
    if not changed_only:
        pin_reading_version(data, CURRENT_READING)
    text = dump_yaml(data)
    if not _is_loadable(text):
        raise ConfigurationError(
            f"{'.'.join(_largest_setting(data))}: is too large to be saved. A configuration holds at most "
            f"{MAX_NODES:,} values and {MAX_CONFIG_BYTES:,} bytes. Store the data in a file, and pass its "
            "path instead"
        )
    return text


def _is_loadable(text: str) -> bool:
    try:
        if MAX_NODES < len(text) <= MAX_CONFIG_BYTES:  # a shorter text cannot have too many nodes
            parse_yaml(text, "")
    except ConfigurationError:
        return False
    return len(text) <= MAX_CONFIG_BYTES


def _largest_setting(data: Any) -> list[str]:
    """Return the keys that lead to the largest value in nested dicts."""
    if not isinstance(data, dict) or not data:
        return []
    key = max(data, key=lambda name: len(repr(plain(data[name]))))
    return [str(key), *_largest_setting(data[key])]


def import_path(function: Callable[..., Any]) -> str:
    """Return the dotted path of a function, or ``unimportable:NAME`` if it cannot be imported."""
    if isinstance(function, _Placeholder):
        return function.saved
    function = storable_form(function)
    module = getattr(function, "__module__", None) or "?"
    name = getattr(function, "__qualname__", type(function).__qualname__)
    if module != "__main__" and is_at_path(function, f"{module}.{name}"):
        return f"{module}.{name}"
    return f"{UNIMPORTABLE}{module}.{name}"


def import_callable(path: str, setting: str) -> Callable[..., Any]:
    """Return the callable at a dotted path such as ``my_package.my_module.my_function``.

    Raises:
        CheckpointError: the path comes from a stored run, and is not trusted.
        ConfigurationError: the path does not lead to a callable, or importing the module fails. The message
            starts with ``setting``, the name of the setting that holds the path.
    """
    check_importable(path, setting)  # a refusal is not a failed import
    try:
        resolved = import_object(path, setting)
    except Exception as error:  # importing third-party code can raise anything, even SyntaxError
        if path.startswith(SCRIPT):
            raise ConfigurationError(
                f"{setting}: cannot import {path.replace(LOCAL, SCRIPT)}, because it was defined in a script "
                "or notebook, and a run stores only its name. Give the object again among the overrides of "
                f"camac_dra.open_run. Move the definition into a module and set {setting} to the new dotted "
                "path, to open the run without that"
            ) from error
        raise ConfigurationError(
            f"{setting}: cannot import {path!r} ({type(error).__name__}: {error}). Pass the dotted path of "
            "an importable function or class, and work in the folder that holds its module"
        ) from error
    if isinstance(resolved, ModuleType):
        names = [key for key, value in vars(resolved).items() if callable(value) and key[0] != "_"]
        raise ConfigurationError(
            f"{setting}: must be the dotted path of a function or class, got the module {path!r}. "
            f"Add a name from that module to the path. The module defines: {', '.join(names[:MAX_LISTED])}"
        )
    if not callable(resolved):
        raise ConfigurationError(f"{setting}: {path!r} must be callable, got {type(resolved).__name__}")
    result: Callable[..., Any] = resolved
    return result
