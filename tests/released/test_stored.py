"""What released versions stored opens today, and gives what it gave then."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.released.opening import WAYS

pytestmark = pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env")

RUNS_ON_RAY = (
    "rllib",
    "rllib_third_party",
    "multi_agent_env",
    "job_shop",
    "order_book",
    "talking_shop",
    "two_workers",
    "rllib_dqn",
    "rllib_recurrent",
    "rllib_gauges",
)


def case(folder: Path, name: str, way: str, expected: Any) -> Any:
    """Return the parameters of one case. Resumed runs of RLlib, or with workers, share the tests' Ray."""
    is_resumed = way in ("resumed", "rewarded_on")
    needs_ray = way == "restored" or (is_resumed and Path(name).name in RUNS_ON_RAY)
    marks = [pytest.mark.ray] if needs_ray else []
    return pytest.param(folder / name, way, expected, id=f"{folder.name}: {name} {way}", marks=marks)


CASES = [
    case(file.parent, name, way, value)
    for file in sorted(Path(__file__).parent.glob("*/expected.json"))
    for way, found in json.loads(file.read_text()).items()
    for name, value in found.items()
]
# Random play has a seed for each episode, so that workers can share it. These runs drew from one stream.
RANDOM_ROWS = {
    "pettingzoo": {"stayer": 2.375, "leaver": 0.25},
    "rllib_pictures": {"agent_0": 2.5, "agent_1": 2.375},
}


def close(value: Any) -> Any:
    """Return the value with room for what another processor computes."""
    if isinstance(value, dict):
        return {name: close(entry) for name, entry in value.items()}
    if isinstance(value, list):
        return [close(entry) for entry in value]
    return pytest.approx(value, rel=2e-3, abs=2e-3) if isinstance(value, float) else value


@pytest.mark.parametrize(("path", "way", "expected"), CASES)
def test_it_gives_what_it_gave_then(
    path: Path, way: str, expected: Any, request: pytest.FixtureRequest
) -> None:
    if request.node.get_closest_marker("ray"):
        request.getfixturevalue("ray_cluster")
    found = WAYS[way](path)
    if way in ("evaluated", "played") and "untrained" not in expected:
        del found["untrained"]  # a row that the release did not have
    if way == "played" and "no_messages" not in expected:
        found.pop("no_messages", None)  # likewise, for agents that talk
    if way == "played" and path.name in RANDOM_ROWS:
        expected = {**expected, "random": RANDOM_ROWS[path.name]}
    assert found == close(expected)
