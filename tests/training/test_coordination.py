"""Training, evaluation and resuming all use the configured coordination protocol."""

import json
import pickle
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import ConfigLoader, as_dict, build_config
from camac_dra.config.schema import Config, CoordinationConfig, EnvironmentConfig, TrainingConfig
from camac_dra.coordination.agreement import ProtocolAgreement
from camac_dra.environment import Environment
from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import DQNAgent
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.training import Trainer
from camac_dra.training.environments import vector_factory
from camac_dra.training.evaluation.comparison import compare, held_out_measures
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import ConfigurationError
from tests.training.small_runs import SignalAfter, assert_same_training, resume, train

CONSENSUS = {"coordination.protocol": "distributed_consensus", "coordination.objective": "weighted"}
SEED = 7


@pytest.fixture
def agreed(small: Any) -> Config:
    """Return the small config with distributed consensus and the weighted objective."""
    return small(**{name.replace(".", "__"): value for name, value in CONSENSUS.items()})


def test_training_environments_apply_the_coordination_protocol(agreed: Config) -> None:
    factory = vector_factory(agreed)
    env = pickle.loads(pickle.dumps(factory))(3, SEED)
    assert isinstance(env.agreement, ProtocolAgreement)
    env.reset()
    result = env.step_requests(env.state.offer.most)
    assert (result.info["load"] <= 1.0 + 1e-9).all()


def test_largest_action_requests_all_pending_demand_under_a_coordination_protocol() -> None:
    """Trained agents could not match greedy if their requests were capped at a few fair shares."""
    config = build_config({"coordination": {"protocol": "distributed_consensus"}})
    env = vector_factory(config)(2, SEED)
    env.reset()
    env.step(np.zeros((2, env.num_agents), int))  # build up a backlog
    most = np.full((2, env.num_agents), config.environment.action_size - 1)
    np.testing.assert_allclose(env.requests_from_actions(most), env.state.pending)
    assert build_config(None).environment.max_multiple == 3.0


def test_dqn_defaults_to_one_action_per_resource_under_a_coordination_protocol(root: Path) -> None:
    """A single level for all resources loses more demand than greedy, but is all a `DQNAgent` supports."""
    path = root / "rllib_configs" / "specification.yaml"
    config = build_config(path)
    assert (config.environment.action_type, config.training.factored_credit) == ("multi_discrete", True)
    assert config.model.by_resource is True
    before = {**as_dict(config), "model": {"type": "dqn"}}  # as saved by runs without per-resource networks
    assert build_config(before).model.by_resource is False
    declined = build_config(path, {"training.factored_credit": False})
    assert build_config(as_dict(declined)).environment.action_type == "discrete"  # saved config round trip
    loaded = ConfigLoader.load_config(path)
    agent = DQNAgent(loaded["model"]["state_size"], loaded["model"]["action_size"])
    trainer = Trainer(Environment(loaded["environment"]), agent, loaded)
    assert trainer.config.environment.action_type == "discrete"


@pytest.mark.slow
def test_validation_evaluation_and_resume_use_the_protocol(tiny: Any) -> None:
    agreed = tiny(**CONSENSUS, training__num_episodes=8)
    with Experiment.start(agreed) as experiment:
        agreement: Any = experiment.algorithm.env_runner.env.agreement
        assert isinstance(agreement, ProtocolAgreement)
        experiment.train()
        rows = experiment.evaluate_against_baselines(["greedy", "fair_share", "myopic"]).rows
        path = experiment.run.path
        live = experiment.algorithm.joint_policy()
    for name in ("trained", "greedy", "fair_share"):
        row = rows[name]
        assert (row.decides, row.rounds, row.messages) == ("together", agreement.rounds, agreement.messages)
        assert row.bytes == agreement.bytes > 0
        assert row.measures["conflict_rate"] == 0.0
    assert (rows["myopic"].decides, rows["myopic"].rounds) == ("centrally", 2)
    written = json.loads((path / "comparison.json").read_text())
    assert [row["messages"] for row in written["rows"]][:2] == [agreement.messages] * 2
    alone = agreed.model_copy(update={"coordination": CoordinationConfig()})
    assert (
        held_out_measures(agreed, live)["conflict_rate"]
        == 0.0
        < held_out_measures(alone, live)["conflict_rate"]
    )
    with pytest.raises(ConfigurationError, match=r"--coordination\.protocol: cannot be changed"):
        resume(path, coordination__protocol="gossip")


@pytest.mark.slow
def test_resumed_gossip_run_matches_an_uninterrupted_run(small: Any) -> None:
    settings = {"coordination__protocol": "gossip", "training__name": "whole", "training__num_episodes": 16}
    _, whole = train(small(**settings))
    _, cut = train(small(**settings | {"training__name": "cut"}), SignalAfter(2))
    resume(cut)
    assert_same_training(whole, cut)


def test_evaluation_applies_the_coordination_protocol_from_the_config(agreed: Config) -> None:
    greedy = HEURISTICS["greedy"]()
    together = evaluate(greedy, agreed, 2, SEED)
    assert (together.decides, together.episodes["conflict_rate"].tolist()) == ("together", [0.0, 0.0])
    raw = {"environment": agreed.environment.model_dump(), "coordination": agreed.coordination.model_dump()}
    np.testing.assert_array_equal(evaluate(greedy, raw, 2, SEED).efficiency, together.efficiency)
    alone = evaluate(greedy, agreed.environment, 2, SEED)
    assert alone.decides == "alone"
    assert (alone.episodes["conflict_rate"] > 0.0).all()
    assert (alone.rounds, alone.messages, alone.bytes) == (0, 0, 0)


def test_greedy_policy_uses_the_coordination_protocol_in_a_bidding_environment(
    agreed: Config,
) -> None:
    greedy = HEURISTICS["greedy"]()
    market = agreed.with_value("environment.action_type", "bids")
    beside = evaluate(greedy, market, 2, SEED)
    assert (beside.decides, beside.messages) == ("together", evaluate(greedy, agreed, 2, SEED).messages)
    assert beside.episodes["conflict_rate"].tolist() == [0.0, 0.0]


def test_agreement_protocol_of_a_policy_overrides_the_configured_protocol(agreed: Config) -> None:
    result = evaluate(HEURISTICS["greedy_agreed"](), agreed, 2, SEED)
    assert (result.rounds, result.messages) == (PerfectAgreement.rounds, PerfectAgreement.messages)


def test_reference_optimum_is_independent_of_the_protocol(agreed: Config) -> None:
    policies = [HEURISTICS["greedy"]()]
    together = compare(policies, agreed, 2, SEED)
    alone = compare(policies, agreed.environment, 2, SEED)
    np.testing.assert_array_equal(together.reference.optimum, alone.reference.optimum)
    assert together.rows["greedy"].share_of_oracle > alone.rows["greedy"].share_of_oracle  # type: ignore[operator]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["centralized", "distributed_consensus", "gossip"])
@pytest.mark.parametrize("objective", ["proportional", "weighted", "max_weight"])
def test_every_protocol_is_nearly_as_efficient_as_perfect_agreement(protocol: str, objective: str) -> None:
    config = build_config(
        None,
        {
            "coordination.protocol": protocol,
            "coordination.objective": objective,
            "environment.max_episode_length": 50,
        },
    )
    perfect = evaluate(HEURISTICS["greedy_agreed"](), config, 2, SEED).efficiency.sum()
    greedy = evaluate(HEURISTICS["greedy"](), config, 2, SEED).efficiency.sum()
    assert greedy >= 0.98 * perfect


def deferring_at(price: float | None, environment: EnvironmentConfig, copies: int = 2) -> VectorEnvironment:
    config = Config(environment=environment, training=TrainingConfig(deferral_price=price))
    return vector_factory(config)(copies, SEED)


def test_deferral_price_changes_rewards_but_not_metrics(small: Any) -> None:
    environment = small(environment__credit="individual").environment
    plain, deferring = (deferring_at(price, environment) for price in (None, 0.9))
    for env in (plain, deferring):
        env.reset(SEED)
    shares = plain.constraints.fair_share * plain.num_resources  # (N, R)
    due = np.maximum(plain.state.weights - 0.9, 0.0)[..., None] / shares  # (B, N, R)
    for _ in range(plain.episode_length):
        first, second = (env.step_requests(0.6 * env.state.offer.most) for env in (plain, deferring))
        gone = first.info["served"] + first.info["lost"]
        np.testing.assert_allclose(second.rewards, first.rewards - (due * gone).sum(axis=2), atol=1e-12)
        np.testing.assert_array_equal(first.info["values"], second.info["values"])
    for one, other in zip(first.episodes, second.episodes, strict=True):
        assert {**one, "reward": 0.0} == {**other, "reward": 0.0}
        assert one["reward"] != other["reward"]


@pytest.mark.parametrize("gamma", [1.0, 0.95])
def test_deferral_price_adds_interest_on_the_backlog_to_the_discounted_return(
    small: Any, gamma: float
) -> None:
    """Apart from this interest, only the final backlog makes the reward shaping depend on the actions."""
    environment = small(environment__credit="individual").environment
    rest = []
    for part in (0.1, 0.5, 0.9):
        plain, deferring = (deferring_at(price, environment) for price in (None, 0.9))
        for env in (plain, deferring):
            env.reset(SEED)
        shares = plain.constraints.unit * plain.num_resources  # (R,)
        due = np.maximum(plain.state.weights - 0.9, 0.0)[..., None] / shares  # (B, N, R)
        total = np.zeros(plain.state.weights.shape)
        for step in range(plain.episode_length):
            first, second = (env.step_requests(part * env.state.offer.most) for env in (plain, deferring))
            waits = (due * first.info["backlog"]).sum(axis=2)
            total += gamma**step * (second.rewards - first.rewards - (1.0 - gamma) * waits)
        rest.append(total - gamma**plain.episode_length * waits)
    np.testing.assert_allclose(rest[1:], [rest[0]] * 2, atol=1e-9)


def test_fairness_reward_counts_deferred_demand_as_served(small: Any) -> None:
    """Agents must gain nothing from being served in an expensive hour instead of a cheap one."""
    environment = small(environment__credit="individual", environment__reward_function="hybrid").environment
    fairness = []
    for part in (0.0, 1.0):
        env = deferring_at(0.9, environment, 1)
        env.reset(SEED)
        result = env.step_requests(part * env.state.offer.most)
        assert not result.info["lost"].any()
        fairness.append(result.info["objective_rewards"][..., 2])
    np.testing.assert_allclose(fairness, 0.0, atol=1e-12)


def test_marginal_credit_includes_the_deferral_price(small: Any) -> None:
    """The other agents' gain from removing an agent is measured with the same shaped reward."""
    environment = small(environment__credit="marginal", environment__contention=0.0).environment
    env = deferring_at(0.9, environment, 1)
    alone = VectorEnvironment(environment.model_copy(update={"credit": "individual"}), 1, SEED)
    for one in (env, alone):
        one.reset(SEED)
    alone.set_deferral_price(0.9)
    alone.reset(SEED)
    requests = 3.0 * np.broadcast_to(env.state.fair_share, env.state.offer.most.shape)
    base = env.get_state()
    result = env.step_requests(requests)
    own = alone.step_requests(requests).rewards[0]
    for agent in range(env.num_agents):
        without = requests.copy()
        without[0, agent] = 0.0
        alone.set_state(base)
        others = alone.step_requests(without).rewards[0]
        gain = np.delete(others - own, agent).sum()
        assert result.rewards[0, agent] == pytest.approx(own[agent] - gain, abs=1e-9)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"protocol": "gossip", "objective": "max_min"}, r"coordination\.objective: .* got 'max_min'"),
        ({"protocol": "concensus"}, r"coordination\.protocol: .* Did you mean 'distributed_consensus'"),
    ],
)
def test_invalid_coordination_settings_are_rejected(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        build_config(None, {f"coordination.{name}": value for name, value in settings.items()})


def test_consensus_config_enables_consensus_on_the_default_problem(root: Any) -> None:
    config = build_config(root / "rllib_configs" / "consensus.yaml", {})
    assert config.coordination.protocol == "distributed_consensus"
    assert config.training.deferral_price is not None
    defaults = build_config(None, {})
    changed = {"credit", "action_type", "max_multiple"}
    assert config.environment.model_dump(exclude=changed) == defaults.environment.model_dump(exclude=changed)
