"""Tests of parsing and scheduling injected faults."""

import pytest

from camac_dra.deployment.runtime.chaos import Chaos, ChaosSpec
from camac_dra.utils.errors import ConfigurationError

AGENTS = [f"a{i}" for i in range(7)]


def targets(events: list, kind: str) -> list:
    return [target for name, target in events if name == kind]


def test_spec_is_parsed_from_a_command_line_string() -> None:
    spec = ChaosSpec.parse(" kill_agents=0.1, drop=5e-2,partition_seconds=3,seed=4,")
    assert spec == ChaosSpec(kill_agents=0.1, drop=0.05, partition_seconds=3.0, seed=4)
    assert ChaosSpec.parse("") == ChaosSpec()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("kill_agent=1", "kill_agent: is not a setting.*kill_agents"),
        ("drop=1.5", "drop: must be a number from 0 to 1, got 1.5"),
        ("drop=.nan", "got nan"),
        ("kill_bus=-1", "kill_bus: must be a number of at least 0, got -1"),
        ("kill_bus", "kill_bus: has no value. Pass a number of at least 0"),
        ("delay=much", "delay: must be a number of at least 0, got 'much'"),
    ],
)
def test_invalid_specs_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        ChaosSpec.parse(text)


def test_kills_occur_at_the_configured_rates() -> None:
    chaos = Chaos(ChaosSpec(kill_agents=0.1, kill_bus=3.0, seed=1), AGENTS, processes=20, shards=2)
    events = [event for second in range(60 * 200) for event in chaos.due(second)]
    agents = targets(events, "kill_agents")
    actors = targets(events, "kill_bus")
    assert len(agents) == pytest.approx(400, abs=80)  # 10 % of 20, 200 minutes; four deviations
    assert len(actors) == pytest.approx(600, abs=100)
    assert (set(agents), set(actors)) == (set(range(20)), {0, 1})


def test_injected_partitions_split_the_agents_into_two_halves_and_heal_on_schedule() -> None:
    chaos = Chaos(ChaosSpec(partitions=6.0, partition_seconds=4.0, seed=2), AGENTS, 1, 1)
    open_since = None
    cuts = 0
    for tenth in range(6000):
        for side in targets(chaos.due(tenth / 10), "cut"):
            if side:
                assert open_since is None
                assert len(side) == 3
                assert side < set(AGENTS)
                open_since = tenth / 10
                cuts = cuts + 1
            else:
                assert tenth / 10 - open_since == pytest.approx(4.0, abs=0.11)
                open_since = None
    assert cuts > 20


def test_schedule_depends_on_the_seed_and_not_on_the_polling_rate() -> None:
    spec = ChaosSpec(kill_agents=1.0, kill_bus=5.0, partitions=2.0, seed=9)
    seldom = Chaos(spec, AGENTS, 3, 2).due(600.0)
    often = Chaos(spec, AGENTS, 3, 2)
    assert [event for second in range(601) for event in often.due(second)] == seldom
    assert Chaos(ChaosSpec(kill_bus=5.0, seed=8), AGENTS, 3, 2).due(600.0) != seldom


def test_default_spec_injects_no_faults() -> None:
    assert Chaos(ChaosSpec(), AGENTS, 3, 2).due(1e9) == []
