"""Third-party simulators that stored runs name, and that their library has since renumbered."""

from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any

# mpe2 1.2 changed only how these end an episode with ``terminate_on_success``.
RENUMBERED = {
    "mpe2.simple_spread_v3": "mpe2.simple_spread_v4",
    "mpe2.simple_tag_v3": "mpe2.simple_tag_v4",
    "mpe2.simple_line_v1": "mpe2.simple_line_v2",
    "mpe2.simple_formation_v1": "mpe2.simple_formation_v2",
}


def installed_factory(path: str, options: Mapping[str, Any]) -> str:
    """Return the dotted path of the installed simulator that behaves as ``path`` did with ``options``."""
    module, _, name = path.rpartition(".")
    if module not in RENUMBERED or options.get("terminate_on_success"):
        return path
    return f"{RENUMBERED[module]}.{name}" if find_spec("mpe2") and not find_spec(module) else path
