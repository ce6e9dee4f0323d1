"""Read configuration files in YAML (version 1.2) or JSON, rejecting duplicate keys."""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from camac_dra.config.schema.base import shown
from camac_dra.config.schema.yaml_format import MAX_DEPTH, parse_int, parse_yaml
from camac_dra.utils.errors import ConfigurationError, did_you_mean
from camac_dra.utils.files import read_file

MAX_CONFIG_BYTES = 4 * 2**20

_PACKAGE = Path(__file__).resolve().parents[1]
_FOLDERS = (_PACKAGE / "configs", _PACKAGE.parent / "rllib_configs")  # as installed, and in the repository
SHIPPED = {file.stem: file for folder in _FOLDERS for file in sorted(folder.glob("*.yaml"))}  # built-in files


@dataclass(frozen=True)
class Origin:
    """The source of a configuration: the file name, and each setting's location, such as ``line 4``."""

    name: str = ""
    places: Mapping[str, str] = field(default_factory=dict)

    def place_of(self, path: str) -> str:
        """Return a setting's location in its file as text to append to a message, such as `` (line 4)``.

        If the setting's location is unknown, the nearest enclosing section with a known location is used. If
        there is no such section, the result is an empty string.
        """
        while path and path not in self.places:
            path = path.rpartition(".")[0]
        return f" ({self.places[path]})" if path else ""


def read_config_file(path: str | Path) -> tuple[dict[str, Any], Origin]:
    """Return the mapping in a ``.yaml``, ``.yml`` or ``.json`` file, and the location of each setting.

    Paths such as ``./demand.csv`` are resolved relative to the configuration file, so the configuration works
    from any folder. Paths in the ``training`` section are left unchanged.

    Raises:
        ConfigurationError: the file cannot be read, is empty or malformed, has a duplicate key, or does not
            hold a mapping. The message names the file, and the line if known.
    """
    path = Path(path)
    if path.suffix.lower() not in (".yaml", ".yml", ".json"):
        raise ConfigurationError(
            f"{path}: a configuration file must end in .yaml, .yml or .json, got {path.name!r}. The built-in "
            f"configurations are {', '.join(SHIPPED)}.{did_you_mean(str(path), SHIPPED)}"
        )
    text = _read_text(path)
    places = dict[str, str]()
    if not text.strip():
        data = None
    elif path.suffix.lower() == ".json":
        data = _parse_json(text, str(path))
    else:
        data = parse_yaml(text, str(path), places)
    if data is None:
        raise ConfigurationError(
            f"{path}: the file is empty or has only comments. It must contain a mapping of sections"
        )
    if not isinstance(data, dict):
        raise ConfigurationError(
            f"{path}: must contain a mapping of sections at its top level, got {shown(data)}"
        )
    return _resolve_paths(data, path.absolute().parent), Origin(str(path), places)


def _resolve_paths(data: Any, folder: Path) -> Any:
    """Return the data with ``./`` and ``../`` paths resolved against ``folder``."""
    if type(data) is dict:  # tagged values stay as they are
        return {
            name: value if name == "training" else _resolve_paths(value, folder)
            for name, value in data.items()
        }
    if isinstance(data, list):
        return [_resolve_paths(value, folder) for value in data]
    if isinstance(data, str) and data.startswith(("./", "../", f".{os.sep}", f"..{os.sep}")):
        file = folder / data
        return str(file.parent.resolve() / file.name)
    return data


def _read_text(path: Path) -> str:
    try:
        raw = read_file(path, MAX_CONFIG_BYTES)
    except FileNotFoundError:
        folder = path.parent
        others = [str(folder / other.name) for other in folder.iterdir()] if folder.is_dir() else []
        others += [str(here) for here in [Path("rllib_configs") / path.name] if here.is_file()]
        raise ConfigurationError(f"{path}: no such file.{did_you_mean(str(path), others)}") from None
    except (OSError, ValueError) as error:  # an invalid file name raises ValueError
        reason = error.strerror if isinstance(error, OSError) else error
        raise ConfigurationError(f"{path}: cannot be read: {reason}") from None
    try:
        return raw.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = raw[: error.start].count(b"\n") + 1
        raise ConfigurationError(
            f"{path}, line {line}: is not valid UTF-8 text (byte {raw[error.start]:#04x})"
        ) from None


def _parse_json(text: str, name: str) -> Any:
    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        mapping = dict(pairs)
        if len(mapping) < len(pairs):
            keys = [key for key, _ in pairs]
            duplicate = next(key for key in keys if keys.count(key) > 1)
            raise ConfigurationError(f"{name}: not valid JSON: {duplicate!r} is given twice in one mapping")
        return mapping

    try:
        return json.loads(text, object_pairs_hook=unique, parse_int=parse_int)
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, column {error.colno}"
        raise ConfigurationError(f"{name}, {where}: not valid JSON: {error.msg}") from None
    except RecursionError:
        raise ConfigurationError(f"{name}: is nested more than {MAX_DEPTH} levels deep") from None
