"""Online learning without Ray: adaptation, independence of agents, and rejection of bad updates."""

from collections.abc import Sequence

import numpy as np
import pytest
import torch

from camac_dra.environment.observations.slack import SlackFeature
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.online.learner import OnlineSettings
from camac_dra.training.online.slack import OnlineLearner
from camac_dra.training.online_learning import LearningPolicy, agent_networks, make_online_learner
from tests.deadlines import trained_run


@pytest.fixture(scope="module")
def policy(tmp_path_factory: pytest.TempPathFactory) -> JointPolicy:
    return load_policy(trained_run(tmp_path_factory.mktemp("online")))


@pytest.fixture(scope="module")
def observations(policy: JointPolicy) -> np.ndarray:
    """Return the frozen agents' observations (T, N, F) in the first held-out week."""
    env = VectorEnvironment(policy.config.environment.held_out())
    env.reset(0)
    return np.stack([env.step_requests(policy.requests(env)).observations[0] for _ in range(168)])


@pytest.fixture(scope="module")
def training_observations(policy: JointPolicy) -> np.ndarray:
    """Return the frozen agents' observations (T, N, F) in 200 steps of the training data."""
    env = VectorEnvironment(policy.config.environment)
    env.reset(0)
    return np.stack([env.step_requests(policy.requests(env)).observations[0] for _ in range(200)])


def learner_of(policy: JointPolicy, agents: Sequence[int] = (0, 1, 2), rate: float = 0.01) -> OnlineLearner:
    return OnlineLearner(agent_networks(policy, agents), agents, OnlineSettings(24, rate, 0))


def train_on(learner: OnlineLearner, observations: np.ndarray) -> dict[str, np.ndarray]:
    for seen in observations:
        learner.observe(seen)
        if learner.update_is_due:
            learner.update()
    return learner.get_state()


@pytest.mark.slow
def test_online_learning_adapts_when_the_cheap_hours_shift(policy: JointPolicy) -> None:
    before = {name: value.clone() for name, value in policy.actors[0].state_dict().items()}
    rows = evaluate_against_baselines(policy, policy.config, []).savings.rows
    assert rows["trained"].share_by_period[-3:].max() < 0.1
    assert rows["learning"].share_by_period[-3:].min() > 0.8
    assert rows["learning"].ledger.on_time > 0.9999
    torch.testing.assert_close(policy.actors[0].state_dict(), before, rtol=0, atol=0)


@pytest.mark.slow
def test_every_episode_starts_from_the_trained_weights(policy: JointPolicy) -> None:
    learning = LearningPolicy(policy)
    env = VectorEnvironment(policy.config.environment.held_out(), 2)
    env.reset(0)
    learning.begin(env)
    np.testing.assert_allclose(learning.requests(env), policy.requests(env), atol=1e-5)


@pytest.mark.slow
def test_agent_learns_independently_of_the_other_agents(
    policy: JointPolicy, observations: np.ndarray
) -> None:
    others_differ = observations.copy()
    others_differ[:, [0, 2], SlackFeature.TARIFF] *= 0.5
    together = train_on(learner_of(policy), others_differ)
    alone = train_on(learner_of(policy, [1]), observations[:, [1]])
    assert alone["accepted"][0] > 0
    for name, values in alone.items():
        np.testing.assert_allclose(together[name][[1]], values, atol=1e-3, err_msg=name)


@pytest.mark.slow
def test_restored_learner_matches_an_uninterrupted_learner(
    policy: JointPolicy, observations: np.ndarray
) -> None:
    resumed = learner_of(policy)
    resumed.set_state(train_on(learner_of(policy), observations[:65]))
    np.testing.assert_equal(train_on(resumed, observations[65:]), train_on(learner_of(policy), observations))


@pytest.mark.slow
def test_observation_history_keeps_the_most_recent_four_weeks(
    policy: JointPolicy, observations: np.ndarray
) -> None:
    learner = learner_of(policy)
    due = []
    for step in range(1, 1001):
        learner.observe(observations[0] + step)
        due += [step] * learner.update_is_due
    assert due[:3] == [24, 36, 48]
    stored = learner.get_state()["history"][0, :, 0, SlackFeature.PRICE_KNOWN] - 1.0
    assert stored.tolist() == [*range(1001 - 28 * 24, 1001)]


@pytest.mark.slow
@pytest.mark.parametrize("rate", [1e3, 1e30])
def test_updates_with_diverged_weights_are_rejected(
    policy: JointPolicy, training_observations: np.ndarray, rate: float
) -> None:
    state = train_on(learner_of(policy, rate=rate), training_observations)
    assert state["accepted"].tolist() == [0, 0, 0]
    np.testing.assert_array_equal(state["acting.output_weight"], state["trained.output_weight"])
    assert np.isfinite(state["candidate.output_weight"]).all()


@pytest.mark.slow
@pytest.mark.parametrize("factor", [np.nan, np.inf, 1e9, -1e9])
def test_learning_tolerates_faulty_prices_in_the_history(
    policy: JointPolicy, observations: np.ndarray, factor: float
) -> None:
    faulty = observations.copy()
    faulty[30:36, :, SlackFeature.TARIFF] *= factor
    state = train_on(learner_of(policy), faulty)
    assert (state["accepted"] > 0).all()
    assert all(np.isfinite(values).all() for name, values in state.items() if name != "history")


@pytest.mark.slow
def test_updates_are_rejected_in_the_first_two_days(policy: JointPolicy, observations: np.ndarray) -> None:
    learner = learner_of(policy)
    assert train_on(learner, observations[:47])["accepted"].tolist() == [0, 0, 0]
    assert train_on(learner, observations[47:48])["accepted"].tolist() == [1, 1, 1]


@pytest.mark.slow
def test_updates_are_rejected_when_load_is_near_capacity(
    policy: JointPolicy, observations: np.ndarray
) -> None:
    crowded = observations.copy()
    crowded[:, :, SlackFeature.POOL_LOAD] = 3.0 * (np.array([0.7, 0.9, 0.9]) - 0.7)
    assert (train_on(learner_of(policy), crowded)["accepted"] > 0).tolist() == [True, False, False]


@pytest.mark.slow
@pytest.mark.parametrize("known", [slice(4), slice(30), slice(0, None, 2), np.arange(168) % 6 > 0])
def test_weight_updates_are_rejected_when_too_many_prices_are_missing(
    policy: JointPolicy, observations: np.ndarray, known: slice | np.ndarray
) -> None:
    patchy = observations.copy()
    patchy[:, :, SlackFeature.PRICE_KNOWN] = 0.0
    patchy[known, :, SlackFeature.PRICE_KNOWN] = 1.0
    assert train_on(learner_of(policy), patchy)["accepted"].tolist() == [0, 0, 0]


@pytest.mark.slow
def test_weight_updates_are_accepted_only_if_they_reduce_cost(
    policy: JointPolicy, observations: np.ndarray
) -> None:
    cannot_wait = observations.copy()
    cannot_wait[:, 0, SlackFeature.PATIENCE] = 1.0
    assert (train_on(learner_of(policy), cannot_wait)["accepted"] > 0).tolist() == [False, True, True]


@pytest.mark.slow
def test_an_agent_that_cannot_wait_is_not_trained(policy: JointPolicy, observations: np.ndarray) -> None:
    cannot_wait = observations[:60].copy()
    cannot_wait[:, 0, SlackFeature.PATIENCE] = 1.0
    settings = OnlineSettings(24, 0.01, 0)
    state = train_on(make_online_learner(policy, [0, 1, 2], settings), cannot_wait)
    assert (state["accepted"] > 0).tolist() == [False, True, True]
    np.testing.assert_array_equal(state["candidate.output_weight"][0], state["trained.output_weight"][0])
    alone = train_on(make_online_learner(policy, [0], settings), cannot_wait[:, :1])
    assert alone["optimizer_steps"].tolist() == [0]


@pytest.mark.slow
def test_online_learning_works_when_each_step_lasts_one_minute(
    policy: JointPolicy, observations: np.ndarray
) -> None:
    learner = OnlineLearner(agent_networks(policy, [0]), [0], OnlineSettings(1440, 0.03, 0))
    assert train_on(learner, np.tile(observations[:, :1], (35, 1, 1)))["accepted"][0] > 0


@pytest.mark.slow
def test_weight_updates_are_rejected_when_all_prices_are_missing(
    policy: JointPolicy, observations: np.ndarray
) -> None:
    unknown = observations.copy()
    unknown[:, :, SlackFeature.PRICE_KNOWN] = 0.0
    learner = learner_of(policy)
    assert train_on(learner, unknown)["accepted"].tolist() == [0, 0, 0]
    assert np.isnan(learner.update().loss).all()
