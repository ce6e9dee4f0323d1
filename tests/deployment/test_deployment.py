"""Tests of deployments on Ray: parity with evaluation, fault tolerance and cleanup."""

import math
import time
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.coordination.agreement import make_agreement
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.telemetry import format_lines, summary_lines
from camac_dra.environment.allocation import serving
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.heuristics.rules import FairShare, Greedy
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import AgentError, ConfigurationError, FleetError, OutputError, PlantError
from tests.deployment.small_deployments import (
    PROBLEM,
    ConstantPolicy,
    FlakyPlant,
    PriceWatcher,
    ReadOnlyPlant,
    communication_config,
    communication_policy,
    make_config,
    make_policy,
)

pytestmark = pytest.mark.usefixtures("ray_cluster")  # also checks that no actor is leaked


def deploy(config: Config, policy: Any, plant: Any = None, **options: Any) -> Deployment:
    plant = plant or SimulatedPlant(config.environment, 3)
    return Deployment(plant, policy, config.coordination, Options(**options))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("protocol", "processes"), [("none", 1), ("centralized", 2), ("distributed_consensus", 2)]
)
def test_deployment_matches_evaluation_and_leaks_no_actors(protocol: str, processes: int) -> None:
    config = make_config(protocol, objective="proportional" if protocol == "none" else "max_weight")
    policy = make_policy(config)
    env = VectorEnvironment(config.environment, 1, agreement=make_agreement(config), autoreset=True)
    env.reset(3)
    with deploy(config, policy, agents_per_actor=4 // processes) as deployment:
        for _ in range(30):  # crosses an episode boundary
            expected = env.step(policy.actions(env.observations))
            grants = deployment.step().grants
            np.testing.assert_allclose(grants, expected.info["grants"][0], rtol=1e-9)  # sums in another order
        summary = deployment.summary()
    assert (summary.decisions, summary.over_capacity, summary.fallbacks) == (30, 0, {})
    expected_cost = {"none": (0, 0), "centralized": (2, 4), "distributed_consensus": (1, 2)}[protocol]
    assert (summary.rounds, summary.messages) == expected_cost  # counted per process, not per agent
    assert "Decisions:   30" in format_lines(summary_lines(summary))


def policy_with_state(kind):
    """Return a configuration of short episodes, and agents whose decisions depend on earlier steps."""
    if kind == "messages":
        config = communication_config(message_delay=2.0, max_episode_length=5)
        return config, communication_policy(config)
    settings = {**PROBLEM, "environment.max_episode_length": 5, "coordination.message_timeout": 30.0}
    if kind != "recurrent":  # the protocol that finds the price
        config = build_config(None, {**settings, "coordination.protocol": kind})
        config = config.with_value("environment.action_type", "bids")
        return config.with_value("environment.dynamics.synthetic.load", 20.0), PriceWatcher()
    config = build_config(None, {**settings, "model.recurrent_size": 8})
    team = PolicyMapping.of(VectorEnvironment(config.environment))
    actor = make_actor(config, team, torch.Generator().manual_seed(0))
    with torch.no_grad():
        for weight in actor.parameters():
            weight.add_(torch.randn(weight.shape, generator=torch.Generator().manual_seed(1)), alpha=0.3)
    return config, JointPolicy([actor], team)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["recurrent", "messages", "centralized", "distributed_consensus"])
def test_agent_state_is_reset_between_episodes(kind):
    config, policy = policy_with_state(kind)
    env = VectorEnvironment(config.environment, 1, agreement=make_agreement(config), autoreset=True)
    env.reset(3)
    with deploy(config, policy, agents_per_actor=2) as deployment:
        for _ in range(16):
            expected = env.step(policy.actions(env.observations))
            policy.forget(expected.done)
            grants = deployment.step().grants
            np.testing.assert_allclose(grants, expected.info["grants"][0], rtol=1e-4, atol=1e-4)


@pytest.mark.slow
def test_deployment_with_learned_messages_matches_evaluation() -> None:
    config = communication_config(message_delay=1.0)
    policy = communication_policy(config)
    env = VectorEnvironment(config.environment, 1, autoreset=True)
    env.reset(3)
    with deploy(config, policy, agents_per_actor=2) as deployment:
        for _ in range(15):
            expected = env.step(policy.actions(env.observations))
            np.testing.assert_array_equal(deployment.step().grants, expected.info["grants"][0])
        summary = deployment.summary()
    assert not summary.fallbacks
    assert (summary.learned_messages, summary.learned_bytes) == (4, 4 * 5 * 4)  # half of the ring's links
    assert summary.missed_messages == 0


@pytest.mark.slow
def test_hung_or_killed_process_recovers_without_affecting_other_agents(tmp_path: Path) -> None:
    hang = tmp_path / "hang"
    config = make_config("distributed_consensus", sync_interval=4)
    with deploy(config, ConstantPolicy(hang=hang), agents_per_actor=2) as deployment:

        def recover() -> list[set[str]]:
            """Step until the agreement is complete, and return the kinds of fallback in each step."""
            deadline = time.monotonic() + 60.0
            fallbacks = []
            while not fallbacks or fallbacks[-1] or deployment.last_decided.cost.residual:
                assert time.monotonic() < deadline
                deployment.step()
                fallbacks.append(set(deployment.last_decided.fallbacks))
            return fallbacks

        deployment.run(5)
        hang.touch()
        for _ in range(20):  # if each step waited for the timeout, the process would be replaced
            deployment.step()
            assert deployment.last_decided.fallbacks == {"late": 2}
        hang.unlink()
        recover()
        assert deployment.fleet.deaths == 0
        before = deployment.get_status("agent_0")
        assert before is not None
        assert before["known_states"] == before["neighbors"] == 2
        deployment.fleet.kill(0)
        while not deployment.fleet.deaths:
            deployment.step()
        assert deployment.get_status("agent_0") is None
        assert deployment.last_decided.fallbacks["dead"] == 2
        assert (deployment.last_decided.requests[:2] > 0.0).any()
        deployment.bus.kill_shard(0)
        # The process may be back before the bus, and then decides without it for any number of steps.
        since_restart = [kinds for kinds in recover() if "dead" not in kinds]
        restarted = deployment.get_status("agent_0")
        assert restarted is not None
        assert since_restart.count(set()) <= restarted["decisions"] <= len(since_restart)
        assert set(restarted["neighbor_states"]) == {"agent_1", "agent_3"}
        summary = deployment.summary()
    assert (summary.deaths, summary.restarts, summary.over_capacity) == (1, 1, 0)
    assert summary.longest_step < 3.0 + 3.0  # the message timeout plus a margin for a busy machine


@pytest.mark.slow
def test_agent_and_plant_errors_are_counted_and_not_fatal() -> None:
    config = make_config()
    plant = FlakyPlant(config.environment, 3)
    with deploy(config, ConstantPolicy(fail_after=3), plant, agents_per_actor=4) as deployment:
        assert deployment.run(5).decisions == 5
        assert deployment.fleet.deaths == 0
        assert {problem.partition(" (")[0]: count for problem, count in deployment.problems.items()} == {
            "ValueError: the weights are missing": 2,
            "ConnectionResetError: reset by peer": 5,
        }
        assert deployment.telemetry.fallbacks == {"error": 8, "no_quorum": 8}
        assert deployment.run(5, stop=lambda: True).decisions == 5  # no further decisions


@pytest.mark.slow
def test_late_answers_are_used_if_all_processes_are_slow() -> None:
    config = make_config(message_timeout=1.0)
    with deploy(config, ConstantPolicy(seconds=1.1), agents_per_actor=4) as deployment:
        deadline = time.monotonic() + 60.0
        while not deployment.telemetry.fallbacks["outdated"] and time.monotonic() < deadline:
            deployment.step()
        assert deployment.last_decided.requests.any()
        assert deployment.telemetry.fallbacks["outdated"]
        assert deployment.fleet.deaths == 0


@pytest.mark.slow
def test_slow_process_is_not_replaced_before_the_minimum_hang_timeout() -> None:
    config = make_config(message_timeout=0.02)
    with deploy(config, ConstantPolicy(seconds=0.3), agents_per_actor=4, interval=0.05) as deployment:
        deployment.run(20)
        assert deployment.fleet.deaths == 0


@pytest.mark.slow
def test_pause_lasts_the_full_interval_unless_a_stop_is_requested() -> None:
    begun = time.monotonic()
    Deployment._pause(begun + 0.3, lambda: False)
    assert time.monotonic() >= begun + 0.3
    Deployment._pause(time.monotonic() + 1e6, lambda: True)  # hangs unless the stop is honoured


@pytest.mark.slow
def test_shadow_mode_records_both_proposed_and_actual_grants() -> None:
    config = make_config()
    reported = []
    plant = ReadOnlyPlant(config.environment, 0.0)
    options = Options(agents_per_actor=4, shadow=True)
    with Deployment(
        plant,
        ConstantPolicy(9),
        config.coordination,
        options,
        report=lambda step, metrics: reported.append(metrics),
    ) as deployment:
        summary = deployment.run(3)
    capacity = dict(zip(plant.env.resource_ids, plant.env.constraints.capacity[0].tolist(), strict=True))
    assert summary.granted == pytest.approx(capacity)  # requests exceed the capacity
    assert summary.applied == pytest.approx({name: 0.1 * amount for name, amount in capacity.items()})
    name = plant.env.resource_ids[0]
    assert reported[-1][f"applied/{name}"] == pytest.approx(0.1 * reported[-1][f"granted/{name}"])
    assert not deployment.problems


@pytest.mark.slow
@pytest.mark.parametrize("coupling", ["additive", "leontief"])
def test_shadow_mode_estimates_the_reward_gain(coupling: str) -> None:
    problem = Config().with_value("environment.contention", 0.0).with_value("environment.coupling", coupling)

    def gain(baseline: Heuristic) -> float:
        plant = SimulatedPlant(problem.environment, 1)  # allocates fair shares by default
        with Deployment(plant, baseline, problem.coordination, Options(shadow=True)) as deployment:
            return deployment.run(60).shadow_gain

    assert gain(FairShare()) == pytest.approx(0.0, abs=1e-9)
    assert gain(Greedy()) > 0.1


@pytest.mark.slow
def test_plant_that_returns_none_raises_a_plant_error() -> None:
    class ReturnsNone(SimulatedPlant):
        def apply(self, grants: np.ndarray) -> Any:
            super().apply(grants)

    config = make_config()
    baseline = FairShare()
    with (
        Deployment(ReturnsNone(config.environment, 3), baseline, config.coordination) as deployment,
        pytest.raises(PlantError, match="the plant's return value must be an Effect, got None"),
    ):
        deployment.run(3)


@pytest.mark.parametrize(("mechanism", "is_compiled"), [("whole", True), ("proportional", False)])
def test_compiled_mechanisms_load_before_the_first_decision(mechanism, is_compiled, monkeypatch):
    attributes = vars(serving._grant_in_turn)
    monkeypatch.delitem(attributes, "dispatcher", raising=False)
    with deploy(make_config().with_value("environment.mechanism", mechanism), FairShare()):
        assert ("dispatcher" in attributes) == is_compiled


@pytest.mark.slow
def test_full_disk_does_not_stop_the_deployment() -> None:
    def report(step: int, reported: dict[str, float]) -> None:
        raise OutputError("events: No space left on device")

    config = make_config()
    baseline = FairShare()
    plant = SimulatedPlant(config.environment, 3)
    with Deployment(plant, baseline, config.coordination, report=report) as deployment:
        assert deployment.run(3).decisions == 3
        assert deployment.problems == {"events: No space left on device": 3}


@pytest.mark.slow
def test_get_status_returns_none_for_an_agent_with_a_baseline_policy() -> None:
    config = make_config()
    with deploy(config, FairShare()) as deployment:
        assert deployment.get_status("agent_0") is None
        with pytest.raises(AgentError, match=r"agent_id must be one of agent_0, .* got 'agent_9'"):
            deployment.get_status("agent_9")


@pytest.mark.slow
def test_capacity_is_never_exceeded_under_injected_faults() -> None:
    chaos = ChaosSpec.parse("kill_agents=20,kill_bus=20,drop=0.1,delay=0.001,partitions=20,seed=5")
    config = make_config("distributed_consensus", message_timeout=1.0)
    with deploy(config, ConstantPolicy(9), agents_per_actor=2, chaos=chaos) as deployment:
        deadline = time.monotonic() + 60.0
        while deployment.fleet.deaths < 2 or deployment.telemetry.decisions < 20:
            assert time.monotonic() < deadline
            deployment.step()
        assert deployment.summary().over_capacity == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "message"),
    [
        ({"agents_per_actor": 0}, "agents_per_actor must be at least 1, got 0"),
        ({"quorum": 1.5}, "quorum must be from 0 to 1, got 1.5"),
        ({"patience": 0.5}, "patience must be a finite number of at least 1, got 0.5"),
        ({"interval": math.inf}, "interval must be a finite number of seconds of at least 0, got inf"),
        ({"interval": -1.0}, "interval must be a finite number of seconds of at least 0, got -1.0"),
    ],
)
def test_invalid_options_are_rejected(option: dict, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        Options(**option)


@pytest.mark.slow
def test_startup_timeout_error_says_how_many_processes_started() -> None:
    with pytest.raises(
        FleetError,
        match=r"only 0 of 2 agent processes started before the startup timeout \(0.001 s without progress\)",
    ):
        deploy(make_config(), ConstantPolicy(), agents_per_actor=2, outage=0.001)
