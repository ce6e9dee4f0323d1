"""VDN and QMIX: team transitions, absent agents, action masks and the global state."""

from itertools import cycle

import numpy as np
import pytest
import torch

from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import load_policy
from camac_dra.models.base import load_model
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.qmix import QMIX, Mixer
from camac_dra.training.algorithms.transitions import team_transitions
from camac_dra.training.environments import check_training_setup
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import CapabilityError, ConfigurationError
from tests.environment.other_apis import HERE, TwoStep
from tests.training.small_runs import SignalAfter, assert_same_training, resume, train
from tests.training.test_third_party_training import third_party

BOTH = pytest.mark.parametrize("kind", ["vdn", "qmix"])


def team_config(folder, game, kind, **settings):
    return third_party(folder, f"{HERE}.{game}", 2, model__type=kind, **settings)


def explored(folder, game, kind, iterations):
    """Return the greedy policy after learning from uniformly random actions."""
    config = team_config(
        folder,
        game,
        kind,
        model__gamma=1.0,
        model__learning_rate=0.02,
        model__target_update_rate=0.2,
        training__epsilon_end=1.0,
        training__num_episodes=32 * iterations,
        training__num_envs=16,
        training__num_epochs=16,
        training__batch_size=256,
    )
    algorithm = make_algorithm(config)
    for _ in range(iterations):
        algorithm.train()
    return algorithm.joint_policy()


@pytest.mark.parametrize("team_reward", [False, True])
def test_team_transitions_follow_the_team_past_an_agent_that_leaves(tmp_path, team_reward):
    config = team_config(tmp_path, "Favour", "vdn", training__team_reward=team_reward, training__seed=1)
    fragment = make_algorithm(config).env_runner.sample()
    favours = fragment.actions[0, :, 0]  # (B,)
    assert favours.any()
    one = team_transitions(fragment, 1, 0.5, team_reward)
    assert one.rewards[:8].tolist() == [*(2.0 * favours), 1.0, 1.0, 1.0, 1.0]
    assert one.discounts[:8].tolist() == [0.5] * 4 + [0.0] * 4
    assert one.active[[0, 4]].tolist() == [[True, True], [False, True]]
    assert one.next_active[[0, 4]].tolist() == [[False, True], [False, False]]
    two = team_transitions(fragment, 2, 0.5, team_reward)
    assert two.rewards[:4].tolist() == (2.0 * favours + 0.5).tolist()
    assert not two.discounts.any()


def test_team_transitions_carry_the_state_of_their_own_episode(tmp_path):
    fragment = make_algorithm(team_config(tmp_path, "TwoStep", "qmix")).env_runner.sample()
    transitions = team_transitions(fragment, 1, 1.0, False)
    np.testing.assert_array_equal(transitions.global_states, transitions.states[:, 0, :3])
    continuing = transitions.discounts[:, None] > 0
    np.testing.assert_array_equal(
        transitions.next_global_states, transitions.next_states[:, 0, :3] * continuing
    )


def learner_and_batch(folder, game, kind):
    algorithm = make_algorithm(team_config(folder, game, kind))
    algorithm.train()
    return algorithm.learner, algorithm.learner._draw("shared")


@BOTH
def test_absent_agents_do_not_affect_the_loss(tmp_path, kind):
    learner, batch = learner_and_batch(tmp_path, "Favour", kind)
    before = learner.loss("shared", batch)[0]
    batch["states"][~batch["active"]] += 5.0
    batch["next_states"][~batch["next_active"]] += 5.0
    assert learner.loss("shared", batch)[0] == before
    batch["states"][batch["active"]] += 5.0
    assert learner.loss("shared", batch)[0] != before


@BOTH
def test_targets_use_only_valid_actions(tmp_path, kind):
    learner, batch = learner_and_batch(tmp_path, "TwoStep", kind)
    best = learner.targets("shared", batch)
    networks = learner.policies["shared"]
    preferred = networks.online(networks.scaled(batch["next_states"])).argmax(1).view_as(batch["active"])
    batch["next_masks"].scatter_(2, preferred[..., None], False)
    bootstraps = batch["discounts"] > 0
    assert (learner.targets("shared", batch) != best)[bootstraps].all()


@BOTH
def test_rescaling_returns_keeps_the_targets(tmp_path, kind):
    learner, batch = learner_and_batch(tmp_path, "Favour", kind)
    before = learner.targets("shared", batch)
    learner.scale_returns(
        "shared", 50 + 9 * torch.arange(99.0), learner.output_layers(learner.policies["shared"])
    )
    torch.testing.assert_close(learner.targets("shared", batch), before, atol=1e-3, rtol=0)


@pytest.mark.parametrize(("kind", "bounded"), [("dqn", False), ("vdn", True), ("qmix", True)])
def test_team_values_stay_bounded_far_from_the_data_and_in_a_model_file(tmp_path, kind, bounded):
    config = team_config(tmp_path, "Favour", kind, model__activation="relu")
    network = make_algorithm(config).learner.policies["shared"].online
    far = torch.full((1, network.input_size), 1e6)
    assert (network(far).abs().max() < 100) == bounded
    network.save(tmp_path / "network.pt")
    torch.testing.assert_close(load_model(tmp_path / "network.pt")(far), network(far))


@pytest.mark.parametrize("sizes", [[1], [16, 2]])
def test_narrow_layers_still_pass_the_observation_on(tmp_path, sizes):
    config = team_config(tmp_path, "Favour", "vdn", model__hidden_sizes=sizes)
    network = make_algorithm(config).learner.policies["shared"].online
    observations = torch.randn(50, network.input_size, generator=torch.Generator().manual_seed(0))
    assert len(network(observations)[:, 0].round(decimals=2).unique()) > 20


def test_mixer_reads_the_environments_state(tmp_path):
    learner, batch = learner_and_batch(tmp_path, "TwoStep", "qmix")
    before = learner.loss("shared", batch)[0]
    batch["global_states"] += 1.0
    assert learner.loss("shared", batch)[0] != before


def test_team_value_never_falls_when_an_agents_value_rises():
    generator = torch.Generator().manual_seed(0)
    mixer = Mixer(5, 3, generator)
    values = torch.randn(500, 3, generator=generator, requires_grad=True)
    mixer(values, 30 * torch.randn(500, 5, generator=generator)).sum().backward()
    assert (values.grad >= 0).all()


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "choice"), [("vdn", 0), ("qmix", 1)])
def test_only_qmix_finds_the_optimum_of_the_two_step_game(tmp_path, kind, choice):
    assert explored(tmp_path, "TwoStep", kind, 24).act(0, "agent_0") == choice


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "favour"), [("dqn", 0), ("vdn", 1), ("qmix", 1)])
def test_team_values_make_an_agent_pay_for_anothers_reward(tmp_path, kind, favour):
    assert explored(tmp_path, "Favour", kind, 8).act(0, "agent_0") == favour


@pytest.mark.slow
@BOTH
def test_runs_resume_exactly(tmp_path, kind):
    def config(name):
        return team_config(tmp_path, "TwoStep", kind, training__checkpoint_replay=True, training__name=name)

    _, whole = train(config("whole"))
    status, parts = train(config("parts"), SignalAfter(2))
    assert status is Status.INTERRUPTED
    resume(parts)
    assert_same_training(whole, parts)


@pytest.mark.slow
@BOTH
def test_allocation_problem_trains_and_loads(tiny, kind):
    status, run = train(
        tiny(model__type=kind, environment__action_type="multi_discrete", training__num_episodes=8)
    )
    assert status is Status.COMPLETE
    assert load_policy(run).action_modes == ("most_likely",)


class Extended(QMIX):
    """A user's subclass."""


def test_subclass_has_the_requirements_of_its_algorithm(tmp_path, small):
    with pytest.raises(ConfigurationError, match=r"training\.policies"):
        check_training_setup(
            team_config(tmp_path, "Favour", f"{__name__}.Extended", training__policies="per_agent")
        )
    with pytest.raises(ConfigurationError, match=r"environment\.credit: must be 'individual'"):
        check_training_setup(small(model__type=f"{__name__}.Extended"))


@pytest.mark.parametrize(
    ("game", "settings", "error", "message"),
    [
        ("Favour", {"training__policies": "per_agent"}, ConfigurationError, r"training\.policies"),
        ("Nim", {}, ConfigurationError, "competitive"),
        ("Nim", {"environment__competitive": False}, ConfigurationError, "turn-based"),
        ("Lamps", {}, CapabilityError, "Use vdn"),
    ],
)
def test_unsuitable_problems_are_rejected(tmp_path, game, settings, error, message):
    with pytest.raises(error, match=message):
        check_training_setup(third_party(tmp_path, f"{HERE}.{game}", 9, model__type="qmix", **settings))


class Nested(TwoStep):
    """Returns the given states in turn."""

    def __init__(self, states):
        super().__init__()
        self._states = cycle(states)

    def state(self):
        return next(self._states)


def read_states(*states):
    env = ThirdPartyFactory(f"{__name__}.Nested", {"states": states}, 2)(1, 0, states=True)
    env.reset(0)
    return env.states


@pytest.mark.parametrize(
    "states",
    [
        [{"a": np.array([1.0, 2.0]), "b": 3}, {"b": 3, "a": [1, 2]}],
        [(np.array([[1], [2]]), 3.0)],
        [{0: (True, {"x": torch.tensor([2.0])}), "none": {}, "z": [np.int8(3)]}],
        [np.array([1, 2, 3])],
    ],
)
def test_nested_states_are_flattened_in_a_fixed_order(states):
    assert read_states(*states).tolist() == [[1.0, 2.0, 3.0]]


@pytest.mark.parametrize(
    ("states", "message"),
    [
        ([{"a": (1, "high")}], r"state\(\)\['a'\]\[1\] .* 'high'.*vdn"),
        ([{"a": np.array([np.nan])}], r"\['a'\] .*finite"),
        ([{"a": 1}, {"b": 1}], r"\['a'\] .* size of 1, .* got 0"),
        ([{}], "at least one"),
    ],
)
def test_an_unusable_part_of_a_state_is_named(states, message):
    with pytest.raises(ConfigurationError, match=message):
        read_states(*states)
