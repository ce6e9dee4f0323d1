"""The texts in nested settings that may be paths."""

import copy
import os
import re
from collections.abc import Callable
from pathlib import PurePath
from typing import Any

_LOCAL_URL = re.compile(r"(file://|sqlite:///)?(.*)", re.DOTALL)


def map_paths(value: Any, change: Callable[[str], str]) -> Any:
    """Return nested settings with ``change`` applied to each text or path. Types are kept.

    Of a ``file:`` or ``sqlite:`` URL, only the path is changed. A key counts if it has a folder.
    """
    if isinstance(value, str):
        ((scheme, path), *_) = _LOCAL_URL.findall(value)
        return value if (changed := change(path)) == path else scheme + changed
    if isinstance(value, PurePath):
        return type(value)(change(str(value)))
    if isinstance(value, dict):
        result = copy.copy(value)
        result.clear()
        for key, part in value.items():
            result[map_paths(key, change) if os.sep in str(key) else key] = map_paths(part, change)
        return result
    if type(value) in (list, tuple, set, frozenset):
        return type(value)(map_paths(part, change) for part in value)
    return value


def possible_paths(value: Any) -> list[str]:
    """Return the texts that `map_paths` offers for a change."""
    texts = []

    def record(text: str) -> str:
        texts.append(text)
        return text

    map_paths(value, record)
    return texts
