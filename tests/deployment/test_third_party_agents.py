"""A user's Agent, or a baseline, in a third-party environment."""

import json
import threading
from contextlib import closing, contextmanager, nullcontext

import numpy as np
import pytest

from camac_dra.coordination import Agent
from camac_dra.deployment import deploy_agent
from camac_dra.deployment.runtime.loop import Options
from camac_dra.deployment.runtime.third_party.deployment import ThirdPartyDeployment
from camac_dra.deployment.runtime.third_party.plant import ThirdPartyPlant
from camac_dra.deployment.runtime.user_agents.host import AgentSpec
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models.policy_loading import RecordedPolicy
from camac_dra.run import main
from camac_dra.training.evaluation.third_party.comparison import run_policy, run_third_party_baselines
from camac_dra.training.global_generators import preserved_global_generators
from tests.deployment.own_agents import Plain, agents_of, counts_of, in_this_process
from tests.deployment.shifts import Shifts
from tests.deployment.test_third_party import (
    COUNTING,
    LENGTH,
    MOVING,
    PARITY,
    SEED,
    SHIFTS,
    SIMULATOR,
    logged_actions,
    make_config,
    make_policy,
    read_log,
)
from tests.environment.drifters import DRIFTERS


@contextmanager
def deployed(agent, config, policy, folder, per_actor=2, rule=None):
    with (
        preserved_global_generators(),
        closing(ThirdPartyPlant(config.environment, None, SEED, 60.0, rule)) as plant,
        in_this_process() if agent else nullcontext(),
        ThirdPartyDeployment(
            plant,
            policy,
            config.coordination,
            Options(per_actor),
            folder=folder,
            agent=agent and AgentSpec(agent),
        ) as deployment,
    ):
        yield deployment


def config_of(case):
    factory, options, settings = PARITY[case]
    return make_config(factory, options, **settings)


class Rethinking(Agent):
    """Asks for a second opinion first, so that its action is computed apart from those of the others."""

    def act(self, observation):
        super().act(self.env.observation_space.sample())
        return super().act(observation)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("case", "per_actor", "agent", "mode"),
    [
        *(
            (case, per_actor, Plain, "sampled")
            for case in ("communication", "moving with memory")
            for per_actor in (1, 3, 99)
        ),
        *(
            (case, 2, Plain, "sampled")
            for case in (
                "masks and ids",
                "continuous",
                "moving and lossy",
                "padded boxes",
                "multi-discrete",
                "pictures",
                "turns",
                "vmas",
            )
        ),
        *(
            (case, 2, Rethinking, "most_likely")
            for case in (
                "recurrent",
                "several policies",
                "lossy ring",
                "moving with memory",
                "moving attention",
                "padded",
            )
        ),
    ],
)
def test_the_trained_policy_of_an_agent_takes_the_actions_of_evaluate(case, per_actor, agent, mode, tmp_path):
    config = config_of(case)
    policy = make_policy(config, mode)
    recorded = RecordedPolicy(policy)
    expected = run_policy(recorded, ThirdPartyFactory.of(config.environment), 1, SEED)
    policy.seed(SEED)
    with deployed(agent, config, policy, tmp_path, per_actor) as deployment:
        summary = deployment.run(LENGTH + 1, lambda: deployment.episodes > 0)
    assert (summary.fallbacks, deployment.problems) == ({}, {})
    for index, name in enumerate(expected.agent_ids):
        actions = deployment.plant.env.spaces.own_array(index, recorded.trajectories()[f"/actions/{name}"])
        assert logged_actions(tmp_path, name) == actions.tolist()


def test_the_trained_policy_acts_on_a_changed_observation_within_the_mask(tmp_path):
    class Mirroring(Agent):
        def act(self, observation):
            action = super().act(-observation)
            assert action == self.model.policy.act(-observation, self.id, self.infos["action_mask"])
            self.differs = getattr(self, "differs", False) or action != super().act(observation)
            return action

    config = make_config()
    with deployed(Mirroring, config, make_policy(config), tmp_path) as deployment:
        assert deployment.run(LENGTH).fallbacks == {}
        assert any(agent.differs for agent in agents_of(deployment).values())


class LastAllowed(Agent):
    """A hand-written agent of `Shifts`, which greets its neighbours."""

    def act(self, observation):
        self.seen = observation, self.neighbors
        for neighbour in self.neighbors:
            self.send_message(neighbour, {})
        return self.env.action_space.start + np.flatnonzero(self.infos["action_mask"])[-1]


def test_hand_written_agents_get_their_own_observation_and_infos_and_act_only_while_present(tmp_path):
    with deployed(LastAllowed, make_config(), None, tmp_path) as deployment:
        deployment.run(4)
        simulator, agents = deployment.plant.env.envs[0], agents_of(deployment)
        observation = simulator.seen["a"].copy()
        assert deployment.run(1).fallbacks == {}
        np.testing.assert_equal(agents["a"].seen, (observation, ["b", "d"]))
        assert [agent.get_status()["decisions"] for agent in agents.values()] == [5, 5, 4, 3]
        assert len(agents["c"].messages) == 2 + 2 + 3 + 3  # the last while it was away
        assert counts_of(deployment) == {"sent": 42, "delivered": 36, "waiting": 6}
    assert logged_actions(tmp_path, "a") == [4, 4, 4, 3, 4]


@pytest.mark.parametrize("settings", [{}, MOVING])
def test_neighbours_and_their_states_follow_the_simulator(settings, tmp_path):
    seen = set()

    class Looking(Agent):
        def act(self, observation):
            present = {str(name) for name in deployment.plant.env.envs[0].agents}
            assert self.neighbors == [name for name in self.infos["neighbors"] if name in present]
            assert set(self.neighbor_states) <= set(self.neighbors)
            seen.add((self.id, *self.neighbor_states))
            return self.env.action_space.sample()

    config = make_config(DRIFTERS, {"away": 0.3}, **settings)
    with deployed(Looking, config, None, tmp_path) as deployment:
        deployment.run(LENGTH)
    assert not deployment.problems
    assert len(seen) > 2 * len(agents_of(deployment))


@pytest.mark.parametrize(
    ("action", "problem"),
    [
        (1, "the action mask of 'a' forbids 1"),
        (0, "must be in Discrete(4, start=1)"),
        (None, "got no action"),
    ],
)
def test_the_baseline_acts_for_an_agent_whose_action_is_invalid(action, problem, tmp_path):
    agent = type("Wrong", (Agent,), {"act": lambda self, _: action if self.id == "a" else 3})
    with deployed(agent, make_config(environment__baselines=[COUNTING]), None, tmp_path, 4) as deployment:
        deployment.step()
    rows = [(row["action"], row["decided_by"], row["fallback"]) for row in read_log(tmp_path)]
    assert rows == [("2", "error", "counting"), ("3", "agents", ""), ("3", "agents", "")]
    assert problem in str(deployment.failure)


class Locked(Shifts):
    def _observe(self):
        observations, infos = super()._observe()
        return observations, {agent: {**info, "lock": threading.Lock()} for agent, info in infos.items()}


def test_infos_that_cannot_be_pickled_arrive_without_their_objects(tmp_path):
    with deployed(LastAllowed, make_config(f"{__name__}.Locked"), None, tmp_path) as deployment:
        assert deployment.run(2).fallbacks == {}
        assert isinstance(agents_of(deployment)["a"].infos["lock"], str)


@pytest.mark.parametrize(("rule", "row"), [("random", 0), ("counting", 1)])
def test_a_baseline_plays_the_episodes_of_evaluate_without_processes(rule, row, tmp_path):
    config = make_config(environment__baselines=[COUNTING])
    expected = run_third_party_baselines(config.environment, 2, SEED)[row]
    with deployed(None, config, None, tmp_path, rule=rule) as deployment:
        summary = deployment.run(2 * LENGTH)
    assert [episode["reward"] for episode in summary.episodes] == pytest.approx(expected.reward)
    assert {(row["decided_by"], row["fallback"]) for row in read_log(tmp_path)} == {("rule", "")}
    assert (deployment.failure, len(deployment.fleet)) == (None, 0)


def test_a_failing_baseline_gets_the_default_action_and_fails_the_deployment(tmp_path):
    config = make_config(environment__baselines=[COUNTING, f"{SIMULATOR}.raising"])
    with deployed(None, config, None, tmp_path, rule="raising") as deployment:
        assert deployment.run(1).fallback_actions == {"default action": 3}
    assert "'raising' raised KeyError" in str(deployment.failure)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_the_command_and_the_function_need_no_checkpoint(tmp_path, capsys):
    settings = {"environment.factory": SHIFTS, "environment.max_episode_length": LENGTH}
    words = [str(word) for name, value in settings.items() for word in (f"--{name}", value)]
    files = ["--log", str(tmp_path), "--json", str(tmp_path / "summary.json")]
    assert main(["deploy", "--policy", "random", "--plant", SHIFTS, *words, *files]) == 0
    assert json.loads((tmp_path / "summary.json").read_text())["decisions"] == LENGTH
    settings |= {
        "environment.topology": "star",
        "coordination.message_timeout": 60,
        "coordination.sync_interval": 1,
    }
    result = deploy_agent(LastAllowed, overrides=settings, plant=SHIFTS, steps=2, agents_per_actor=4)
    assert "Messages:    8 sent, 4 delivered, 0 dead" in result.text()
