"""Third-party simulators that stored runs name, and that their library has since renumbered."""

from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.util import find_spec
from typing import Any

# mpe2 1.2 changed only how these end an episode with ``terminate_on_success``.
RENUMBERED = {
    "mpe2.simple_spread_v3": "mpe2.simple_spread_v4",
    "mpe2.simple_tag_v3": "mpe2.simple_tag_v4",
    "mpe2.simple_line_v1": "mpe2.simple_line_v2",
    "mpe2.simple_formation_v1": "mpe2.simple_formation_v2",
}


def renumbered_factory(path: str, options: Mapping[str, Any]) -> Callable[..., Any] | None:
    """Return the factory that behaves as ``path`` did with ``options``, if the library has replaced it."""
    module, _, name = path.rpartition(".")
    if module not in RENUMBERED or options.get("terminate_on_success"):
        return None
    if find_spec("mpe2") is None or find_spec(module) is not None:
        return None
    return getattr(import_module(RENUMBERED[module]), name, None)
