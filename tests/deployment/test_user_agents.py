"""A user's Agent in the agent processes: its decisions, its model, its environment and its errors."""

import asyncio
import contextlib
import random
import sys
import time
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.coordination import Agent, MessageBus, SimulatedPlant
from camac_dra.deployment import deploy_agent
from camac_dra.deployment.runtime.user_agents import host
from camac_dra.deployment.runtime.user_agents.loading import load_agent_class
from camac_dra.environment.dynamics_api import fit_to_data
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping
from camac_dra.run import main
from camac_dra.utils.errors import AgentError, ConfigurationError, WorkerStartError
from camac_dra.utils.logger import warn_once
from tests.deployment.own_agents import Broken, Greedy, Plain, agents_of, local_deployment
from tests.deployment.small_deployments import (
    PROBLEM,
    PriceWatcher,
    communication_config,
    communication_policy,
    make_config,
    make_policy,
)

STEPS = 30  # crosses the end of an episode


def seeded_policy(config):
    team = PolicyMapping.of(SimulatedPlant(config.environment, 0).env)
    torch.manual_seed(0)
    actor = make_actor(config, team)
    with torch.no_grad():
        for weight in actor.parameters():
            weight.add_(0.3 * torch.randn_like(weight))
    return JointPolicy([actor], team)


def problem(kind):
    """Return a configuration and a policy whose actions depend on the observations."""
    if kind == "messages":
        config = communication_config()
        return config, communication_policy(config)
    if kind == "bids":
        settings = {"environment.action_type": "bids", "coordination.protocol": "gossip"}
        return build_config(None, {**PROBLEM, **settings}), PriceWatcher()
    if kind in ("job_shop", "talking_shop"):
        config = build_config(kind, {"environment.dynamics.options.evaluation.instances": ["ta01"]})
        config = config.with_value("environment", fit_to_data(config.environment.held_out()))
        return config, seeded_policy(config)
    if kind == "recurrent":
        settings = {"model.recurrent_size": 8, "environment.action_type": "continuous"}
        config = build_config(None, {**PROBLEM, **settings})
        return config, seeded_policy(config)
    config = make_config("none" if kind == "sampled" else kind)
    policy = make_policy(config)
    if kind == "sampled":
        policy.action_mode = "sampled"
        policy.seed(0)
    return config, policy


def grants(agent, config, policy, per_actor=2):
    with local_deployment(agent, config, policy, per_actor) as deployment:
        result = np.array([deployment.step().grants for _ in range(STEPS)])
        assert not deployment.summary().fallbacks, deployment.problems
        return result


KINDS = ["none", "centralized", "distributed_consensus", "sampled", "recurrent", "messages", "bids"]


@pytest.mark.parametrize("kind", [*KINDS, "job_shop", "talking_shop"])
def test_subclass_without_overrides_gets_the_grants_of_the_trained_policy(kind):
    config, policy = problem(kind)
    per_actor = 8 if "shop" in kind else 2
    expected = grants(None, config, policy, per_actor)
    assert expected.std(axis=0).max() > 0.0
    np.testing.assert_array_equal(grants(Plain, config, policy, per_actor), expected)


@pytest.mark.parametrize("protocol", ["none", "gossip"])
def test_own_act_decides_with_and_without_a_trained_model(protocol):
    config, policy = problem(protocol)
    expected = grants(None, config, SimpleNamespace(actions=lambda rows, _: np.full(rows.shape[:2], 9)))
    np.testing.assert_array_equal(grants(Greedy, config, policy), expected)
    np.testing.assert_array_equal(grants(Greedy, config, None), expected)


class Shifting(Agent):
    def act(self, observation):
        super().act(observation * 0.0)  # a second opinion must not advance the hidden state
        observation -= 1.0
        return super().act(observation)


class ShiftingPlant(SimulatedPlant):
    def observe(self):
        state = super().observe()
        state.observations[:] -= 1.0
        return state


@pytest.mark.parametrize("kind", ["none", "recurrent"])
def test_trained_model_acts_on_the_observation_that_it_is_given(kind):
    config, policy = problem(kind)
    with local_deployment(None, config, policy, 2, ShiftingPlant(config.environment, 3)) as deployment:
        expected = np.array([deployment.step().grants for _ in range(STEPS)])
    assert not np.allclose(expected, grants(Plain, config, policy))
    np.testing.assert_allclose(grants(Shifting, config, policy), expected, rtol=1e-3, atol=1e-3)


class Nudging(Agent):
    def act(self, observation):
        observation.flat[0] += 1e-6
        return super().act(observation)


@pytest.mark.parametrize("kind", ["messages", "talking_shop"])
def test_changed_observation_keeps_the_learned_messages_of_the_others(kind):
    config, policy = problem(kind)
    np.testing.assert_allclose(grants(Nudging, config, policy, 8), grants(Plain, config, policy, 8))


class RotaPlant(SimulatedPlant):
    """One agent after another is absent for two steps."""

    def observe(self):
        state = super().observe()
        state.present[state.step // 2 % 4] = False
        return state


def test_absent_agent_gets_its_messages_but_does_not_act_and_keeps_its_hidden_state():
    class Greeting(Agent):
        def act(self, observation):
            self.bus.broadcast(self.id, {})
            return super().act(observation)

    config, policy = problem("recurrent")
    results = []
    for agent in (None, Greeting):
        with local_deployment(agent, config, policy, 2, RotaPlant(config.environment, 3)) as deployment:
            results.append([deployment.step().grants for _ in range(8)])
    np.testing.assert_array_equal(*results)
    first = agents_of(deployment)["agent_0"]
    assert (first.get_status()["decisions"], len(first.messages)) == (6, 16)


def test_own_recurrent_model_forgets_each_episode():
    config, policy = problem("recurrent")

    class Own(Agent):
        def __init__(self, agent_id, env, model, bus):
            super().__init__(agent_id, env, policy, bus=bus)

    expected = grants(None, config, policy)
    np.testing.assert_allclose(grants(Own, config, None), expected, rtol=1e-3, atol=1e-3)


@pytest.mark.parametrize("per_actor", [1, 4])
def test_hand_written_agent_knows_its_neighbours_states_from_the_previous_decision(per_actor):
    class Watching(Agent):
        def act(self, observation):
            self.seen = {name: state.copy() for name, state in self.neighbor_states.items()}
            assert not any(state.flags.writeable for state in self.neighbor_states.values())
            return 3

    config = make_config(sync_interval=1)
    with local_deployment(Watching, config, per_actor=per_actor) as deployment:
        before = None
        for _ in range(3):
            observations = deployment.plant.observe().observations
            deployment.step()
            seen = agents_of(deployment)["agent_2"].seen
            expected = {} if before is None else {"agent_1": before[1], "agent_3": before[3]}
            np.testing.assert_equal(seen, expected)
            before = observations
        status = deployment.get_status("agent_2")
    assert not deployment.problems
    assert (status["neighbors"], status["known_states"], status["decisions"]) == (2, 2, 3)


def test_agents_see_new_episodes_and_are_closed_at_the_end(capsys):
    class Closing(Greedy):
        def close(self):
            print(f"{self.id} saw {self.env.episodes_begun} episodes")
            assert not self.send_message("agent_0", {})
            super().close()

    with local_deployment(Closing, make_config()) as deployment:
        deployment.run(STEPS)
    assert capsys.readouterr().out.splitlines() == [f"agent_{n} saw 2 episodes" for n in range(4)]
    assert not deployment.problems


def test_replacement_has_the_episode_count_of_the_others():
    with local_deployment(Greedy, make_config(), per_actor=2) as deployment:
        deployment.run(STEPS)
        deployment.fleet.kill(1)
        deployment.step()
        assert [agent.env.episodes_begun for agent in agents_of(deployment).values()] == [2] * 4


def test_each_agent_has_its_own_time_to_close_and_one_that_is_cut_off_is_named(monkeypatch):
    closed = []

    class Saving(Greedy):
        def close(self):
            while self.id == "agent_1":
                with contextlib.suppress(Exception):
                    time.sleep(60.0)
            closed.append(self.id)

    monkeypatch.setattr(host, "close_seconds", lambda timeout: 0.5)
    with local_deployment(Saving, make_config(), per_actor=4) as deployment:
        deployment.step()
    assert closed == ["agent_0", "agent_2", "agent_3"]
    assert "close() of agent_1 was cut off after 0.5 s" in str(deployment.failure)


def test_agents_of_a_process_that_hangs_while_closing_are_named():
    with local_deployment(Greedy, make_config(), per_actor=2) as deployment:
        call = deployment.fleet.call
        deployment.fleet.call = lambda method, indices, seconds: call(method, {0} & set(indices), seconds)
    assert "close() did not finish for agent_2, agent_3" in str(deployment.failure)


def test_seed_reaches_every_generator_and_agents_draw_different_numbers():
    class Drawing(Greedy):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            own = np.random.default_rng().random(), self.env.action_space.np_random.random()
            self.drawn = (*own, random.random(), np.random.rand(), torch.rand(1).item())  # noqa: NPY002

    def drawn(seed, per_actor):
        with local_deployment(Drawing, make_config(), per_actor=per_actor, seed=seed) as deployment:
            return [number for agent in agents_of(deployment).values() for number in agent.drawn]

    assert drawn(1, 1) == drawn(1, 4)
    assert len({*drawn(1, 4), *drawn(2, 4)}) == 2 * 4 * 5


@pytest.mark.parametrize("protocol", ["none", "centralized", "gossip"])
def test_error_is_shown_once_and_counted_and_only_its_agents_fall_back(protocol, caplog):
    class MostlyBroken(Broken):
        def act(self, observation):
            return 0 if self.id == "agent_0" else super().act(observation)

    with local_deployment(MostlyBroken, make_config(protocol), per_actor=2) as deployment:
        for _ in range(5):
            state = deployment.plant.observe()
            deployment.step()
            decision = deployment.last_decided
            assert decision.sources.tolist() == ["agents", "error", "error", "error"]
            assert not decision.requests[0].any()
            np.testing.assert_allclose(decision.requests[1:], np.minimum(state.askable, state.fair_share)[1:])
        assert "no plan for agent_1" in str(deployment.failure)
        ((problem_text, count),) = deployment.problems.items()
        assert count == 15 == deployment.summary().fallbacks["error"]
    assert problem_text.startswith("KeyError: 'no plan for agent_1' (")
    assert "own_agents.py, line" in problem_text
    assert caplog.text.count("Traceback") == 1
    assert 'raise KeyError(f"no plan for {self.id}")' in caplog.text


@pytest.mark.parametrize(
    ("act", "message"),
    [
        (lambda self, _: None, "Failing.act returned an invalid action: an action must be in Discrete(10)"),
        (lambda self, _: 10, "must be in Discrete(10), got 10"),
        (lambda self, _: 2.5, "got 2.5"),
        (lambda self, _: [1, [2]], "got [1, [2]]"),
        (lambda self, _: Mock(side_effect=asyncio.CancelledError)(), "raised asyncio.CancelledError"),
        (lambda self, _: sys.exit(3), "called sys.exit(3)"),
        (lambda self, observation: Agent.act(self, 1.0 * observation), "Failing has no model"),
        (lambda self, _: self.env.step(None), "the plant runs in another process"),
        (lambda self, _: self.env.reset(), "the plant runs in another process"),
        (lambda self, _: self.env.resources, "the plant runs in another process"),
        (lambda self, _: self.env.topology.add_edge("agent_0", "agent_2"), "cannot be changed"),
        (lambda self, _: self.bus.receive(self.id), "its messages go to receive_message"),
        (lambda self, _: self.bus.close(), "the deployment manages the bus"),
        (lambda self, _: self.bus.send("nobody", self.id, {}), "cannot act for 'nobody'"),
        (lambda self, _: self.send_message("agent_4", {}), "recipient_id must be one of"),
        (lambda self, _: self.send_message("agent_1", "text"), "must be a dict"),
    ],
)
def test_agent_that_never_decides_is_an_error_with_a_reason(act, message):
    failing = type("Failing", (Agent,), {"act": act})
    with local_deployment(failing, make_config(), per_actor=4) as deployment:
        deployment.run(2)
        (reason,) = deployment.problems
        assert isinstance(deployment.failure, AgentError)
        assert reason in str(deployment.failure)
    assert message in reason


def test_errors_in_a_library_are_told_apart_by_the_users_line():
    class Stacking(Agent):
        def act(self, observation):
            if self.id == "agent_0":
                return np.stack([])
            return np.stack(())

    with local_deployment(Stacking, make_config()) as deployment:
        deployment.step()
    assert sorted(deployment.problems.values()) == [1, 3]
    assert all("test_user_agents.py, line" in problem for problem in deployment.problems)


def test_constructor_must_keep_the_deployments_bus_and_call_the_base_class():
    class Forgetful(Agent):
        def __init__(self, *arguments):
            pass

    with (
        MessageBus(backend="local") as bus,
        pytest.raises(WorkerStartError, match="must use the deployment's bus"),
    ):
        local_deployment(partial(Greedy, bus=bus), make_config())
    with pytest.raises(WorkerStartError, match=r"Forgetful.__init__ must call super\(\).__init__"):
        local_deployment(Forgetful, make_config())


def test_misspelt_override_and_waiting_in_poll_get_warnings(caplog):
    warn_once.cache_clear()
    load_agent_class(type("Misspelt", (Agent,), {"action": lambda self, observation: 0}), has_model=True)
    assert "Misspelt overrides no method of Agent, so its action will not be called" in caplog.text
    with local_deployment(
        type("Waiting", (Agent,), {"act": lambda self, _: self.poll(0.5)}), make_config()
    ) as deployment:
        deployment.step()
    assert "a deployed agent does not wait" in caplog.text


def test_timeout_of_a_send_gets_a_warning(caplog):
    def act(self, observation):
        return int(self.bus.send(self.id, "agent_0", {}, timeout=1.0))

    warn_once.cache_clear()
    with local_deployment(type("Waiting", (Agent,), {"act": act}), make_config()) as deployment:
        deployment.step()
    assert "timeout: a deployed agent does not wait" in caplog.text


class Demanding(Greedy):
    def __init__(self, agent_id, env, model, limit):
        super().__init__(agent_id, env, model)


@pytest.mark.parametrize(
    ("agent", "message"),
    [
        (dict, "must be a subclass of camac_dra.coordination.Agent"),
        (partial(print), "must be a subclass of"),
        (Demanding, r"is called as Demanding\(agent_id, env, model\), but it takes .*limit"),
        (Plain, "has no act of its own, so it needs the trained model of a checkpoint"),
        ("tests.deployment.own_agents.Missing", "^agent: cannot import"),
        ("mine.py", "must be MODULE.CLASS"),
    ],
)
def test_unsuitable_class_is_refused_before_ray_starts(agent, message):
    with pytest.raises(ConfigurationError, match=message):
        deploy_agent(agent)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--policy greedy", "--agent: cannot be used with --policy"),
        ("--learn", "--agent: cannot be used with --learn"),
        ("--action_mode sampled", "--action_mode: applies only to the trained agents of a --checkpoint"),
        ("--config order_book --plant http://127.0.0.1:9/", "--agent: cannot be used with a running shop"),
        ("--plant slurm:", "--agent: does not apply"),
    ],
)
def test_impossible_combination_is_refused(options, message, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(["deploy", "--agent", "tests.deployment.own_agents.Greedy", *options.split()]) == 2
    assert message in " ".join(capsys.readouterr().err.split())
    assert not list(tmp_path.iterdir())
