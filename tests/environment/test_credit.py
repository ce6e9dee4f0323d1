"""The marginal credit against its definition: resolve the step again without the agent."""

import math
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from camac_dra.environment.agreement import AgreementContext
from camac_dra.environment.allocation import STRATEGIES
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.rewards import credit
from camac_dra.environment.vector_environment import VectorEnvironment
from tests.environment.comparison import assert_matches_reference
from tests.environment.problems import CONSTANT, EVENTFUL, problem, random_actions
from tests.environment.reference import Events, Limits, ReferenceEnvironment

MARGINAL: dict[str, Any] = {"credit": "marginal", "max_episode_length": 6}


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(
    size=st.sampled_from([(1, 1), (2, 1), (7, 1), (7, 3)]),
    contention=st.sampled_from([(0.0, 0.3), (0.5, 0.0), (1.0, 0.3), (5.0, 0.1)]),
    costs=st.sampled_from([(0.003, 1.0), (0.5, 0.5), (2.0, 0.1), (0.0, 0.0)]),
    backlog_limit=st.sampled_from([None, 0.05, 0.5, 2.0]),
    eventful=st.booleans(),
    load=st.floats(0.1, 3.0),
    seed=st.integers(0, 2**20),
)
def test_closed_form_credit_matches_the_reference_implementation(
    size: Any, contention: Any, costs: Any, backlog_limit: Any, eventful: bool, load: float, seed: int
) -> None:
    config = problem(
        (EVENTFUL if eventful else {}) | {"load": load},
        num_agents=size[0],
        constraints={"num_groups": size[1]},
        contention=contention[0],
        contention_floor=contention[1],
        holding_cost=costs[0],
        loss_cost=costs[1],
        backlog_limit=backlog_limit,
        action_type="multi_discrete",
        **MARGINAL,
    )
    assert_matches_reference(config, 2, seed)


@pytest.mark.slow
@pytest.mark.parametrize("num_groups", [1, 3])
@pytest.mark.parametrize("costs", [(0.003, 1.0), (2.0, 0.1)])
def test_closed_form_credit_matches_the_reference_implementation_for_many_agents(
    num_groups: int, costs: tuple[float, float]
) -> None:
    config = problem(
        EVENTFUL | {"leave_probability": 0.05},
        num_agents=40,
        constraints={"num_groups": num_groups},
        holding_cost=costs[0],
        loss_cost=costs[1],
        backlog_limit=0.5,
        **MARGINAL,
    )
    assert_matches_reference(config, 2, seed=1)


def test_credit_matches_the_reference_for_agents_in_no_group(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    membership = [
        [0, 1, 1, 0, 0, 1, 0],
        [0, 0, 0, 0, 1, 0, 1],
    ]  # agents 0 and 3 are bound by their limits alone
    limits = Limits(membership, [[9.0, math.inf], [4.0, 2.0]], [[3.0, 1.0]] * 7, [[1, 1]] * 7)
    constraints = Constraints.build(
        np.array(membership, float), np.array(limits.capacity), np.array(limits.agent_limit)
    )
    monkeypatch.setattr(Constraints, "from_config", lambda config: constraints)
    config = problem(EVENTFUL | {"load": 2.0}, num_agents=7, backlog_limit=0.3, **MARGINAL)
    assert constraints.groups.disjoint
    assert not constraints.groups.covered
    assert_matches_reference(config, 3, seed=2, limits=limits)


def closed_form_rewards(config: Any, seed: int) -> list[np.ndarray]:
    env = VectorEnvironment(config, 3, seed)
    env.reset()
    rng = np.random.default_rng(seed)
    return [env.step(random_actions(config, 3, rng)).rewards for _ in range(config.max_episode_length)]


@pytest.mark.parametrize("seed", range(5))
def test_sort_based_credit_matches_the_pairwise_computation(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = problem(EVENTFUL, num_agents=9, backlog_limit=0.4, **MARGINAL)
    pairs = closed_form_rewards(config, seed)
    calls = []
    by_sorting = credit._saved_by_sorting
    monkeypatch.setattr(credit, "_DENSE_AGENTS", 0)
    monkeypatch.setattr(credit, "_saved_by_sorting", lambda *args: calls.append(args) or by_sorting(*args))
    np.testing.assert_allclose(closed_form_rewards(config, seed), pairs, rtol=1e-9, atol=1e-12)
    assert calls


def test_credit_is_independent_of_the_units_of_the_resources() -> None:
    outages = EVENTFUL | {"outage_fraction": 1.0}

    def rewards(unit: float) -> list[np.ndarray]:
        pool = {"cpu": 40.0 * unit, "memory": 8.0 * unit}
        config = problem(outages, num_agents=40, resource_limits=pool, max_multiple=None, **MARGINAL)
        return closed_form_rewards(config, seed=3)

    for unit in (1e-12, 1e9):
        np.testing.assert_allclose(rewards(unit), rewards(1.0), rtol=1e-6, atol=1e-9)


# The reference does not model maximum bids, so highest_bid has its own test below.
@pytest.mark.slow
@pytest.mark.parametrize("mechanism", sorted({*STRATEGIES} - {"weighted_random", "highest_bid"}))
@pytest.mark.parametrize("overlapping", [False, True])
def test_credit_matches_the_reference_for_every_deterministic_mechanism(
    mechanism: str, overlapping: bool
) -> None:
    groups = [{"name": "cell", "agents": [0, 2, 4], "limits": {"cpu": 12.0}}] if overlapping else None
    config = problem(
        EVENTFUL,
        num_agents=5,
        constraints={"groups": groups},
        mechanism=mechanism,
        coupling="leontief" if mechanism == "drf" else "additive",
        **MARGINAL,
    )
    assert_matches_reference(config, 2, seed=5)


def test_auction_winner_is_credited_with_its_margin_over_the_runner_up() -> None:
    config = problem(
        CONSTANT | {"load": 2.4, "price_base": 0.0},
        num_agents=3,
        num_resources=1,
        resource_limits={"lot": 1.0},
        weights=[1.0, 3.0, 2.0],
        mechanism="highest_bid",
        contention=0.0,
        max_multiple=None,
        holding_cost=0.0,
        loss_cost=0.0,
        **MARGINAL,
    )
    env = VectorEnvironment(config, 1)
    env.reset()  # each wants 0.8 of the only unit
    rewards = env.step(np.array([[2, 9, 5]])).rewards[0] * env.constraints.unit[0]
    np.testing.assert_allclose(rewards, [0.0, 0.8 * (3.0 - 2.0), 0.0], atol=1e-9)


def test_rewards_stay_the_same_when_counterfactuals_are_computed_in_chunks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    config = problem(EVENTFUL, num_agents=7, mechanism="max_min", **MARGINAL)
    at_once = closed_form_rewards(config, seed=6)
    monkeypatch.setattr(credit, "_CHUNK_CELLS", 3 * 7 * 2 * 2)  # two of seven agents at a time
    np.testing.assert_allclose(closed_form_rewards(config, seed=6), at_once, rtol=1e-12, atol=1e-14)


def test_marginal_credit_of_an_idle_agent_equals_its_individual_reward() -> None:
    env = VectorEnvironment(problem(CONSTANT | {"load": 4.0}, **MARGINAL), 3)
    env.reset()
    actions = np.array([[0, 9, 9, 0]] * 3)  # six fair shares are requested, four are available
    result = env.step(actions)
    idle = actions == 0
    np.testing.assert_allclose(result.rewards[idle], result.info["values"][idle], rtol=1e-12)
    assert (result.rewards[~idle] < result.info["values"][~idle]).all()


def test_closed_form_credit_runs_no_counterfactual_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*args: Any) -> Any:
        raise AssertionError("solved again")

    monkeypatch.setattr(credit, "repeated", fail)
    closed_form_rewards(problem(EVENTFUL, constraints={"num_groups": 2}, **MARGINAL), seed=0)
    with pytest.raises(AssertionError, match="solved again"):
        closed_form_rewards(problem(EVENTFUL, coupling="leontief", **MARGINAL), seed=0)


HEARD = np.array([True, False, True, True])  # (N,)


class PartialAgreement:
    """Only some agents see the total load, and they reduce their requests if it is too high."""

    rounds = 1
    messages = 0

    def __call__(self, requests: np.ndarray, context: AgreementContext) -> np.ndarray:
        excess = context.groups.load(requests) / context.capacity  # (B, 1, R)
        return np.where(HEARD[:, None], requests / np.maximum(excess, 1.0), requests)


def test_counterfactual_steps_rerun_the_agreement_protocol() -> None:
    config = problem({"load": 2.0}, **MARGINAL)
    env = VectorEnvironment(config, 1, agreement=PartialAgreement())
    env.reset()
    reference = ReferenceEnvironment(config, env.state.weights[0].tolist())
    for _ in range(6):
        events = Events.of(env.state, 0)
        intended = env.requests_from_actions(np.full((1, 4), 6))[0]  # (N, R)
        result = env.step(np.full((1, 4), 6))
        values = [values_under(HEARD, intended, i, reference, events) for i in range(4)]
        baseline = values_under(HEARD, intended, None, reference, events)
        lost = [np.delete(without - baseline, i).sum() for i, without in enumerate(values)]
        np.testing.assert_allclose(result.rewards[0], baseline - lost, rtol=1e-9)
        reference.backlog = result.info["backlog"][0].tolist()


def values_under(
    heard: np.ndarray,
    intended: np.ndarray,
    without: int | None,
    reference: ReferenceEnvironment,
    events: Events,
) -> np.ndarray:
    """Return the values (N,) if only the ``heard`` agents react and agent ``without`` requests nothing."""
    kept = intended * (np.arange(len(intended)) != without)[:, None]  # (N, R)
    excess = np.maximum(kept.sum(axis=0) / np.array(events.capacity[0]), 1.0)
    agreed = np.where(heard[:, None], kept / excess, kept)
    before = reference.backlog
    values = np.array(reference.step_requests(agreed.tolist(), events).values)
    reference.backlog = before
    return values


def test_same_messages_are_lost_under_individual_and_marginal_credit() -> None:
    def observations(credit_kind: str) -> list[np.ndarray]:
        config = problem(topology="ring", message_loss=0.5, credit=credit_kind)
        env = VectorEnvironment(config, 2, agreement=PartialAgreement())
        env.reset()
        return [env.step(np.full((2, 4), 5)).observations for _ in range(11)]

    np.testing.assert_array_equal(observations("individual"), observations("marginal"))


def weighted_reward(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> float:
    """Reward agent 0 three times as much as the others for the same grant."""
    return float(allocation[0]) * (3.0 if agent_id == "agent_0" else 1.0)


def collect_rewards(
    credit_kind: str, num_agents: int, steps: int = 1, reward_fn: Any = weighted_reward
) -> np.ndarray:
    """Return the rewards (T, N) if every agent requests twice its fair share in every step."""
    limits = {"cpu": 5.0 * num_agents}
    config = problem(
        CONSTANT | {"load": 2.0},
        num_agents=num_agents,
        num_resources=1,
        resource_limits=limits,
        contention=0.0,
        reward_fn=reward_fn,
        credit=credit_kind,
    )
    env = VectorEnvironment(config, 1)
    env.reset()
    asked = np.full((1, num_agents, 1), 10.0)
    return np.array([env.step_requests(asked).rewards[0] for _ in range(steps)])


def test_marginal_credit_is_computed_from_a_custom_reward_function() -> None:
    # Each agent gets half of its request, and would have got all of it alone.
    np.testing.assert_allclose(collect_rewards("individual", 2), [[3.0, 1.0]])
    np.testing.assert_allclose(collect_rewards("marginal", 2), [[3.0 - (2.0 - 1.0), 1.0 - (6.0 - 3.0)]])


def test_sampled_credit_equals_the_exact_credit_on_average(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[str] = []

    def counted(agent_id: str, allocation: np.ndarray, resources: np.ndarray) -> float:
        asked.append(agent_id)
        return weighted_reward(agent_id, allocation, resources)

    sampled = collect_rewards("marginal", 13, steps=3, reward_fn=counted)
    # one call for the actual grant, and four for a sample of twelve others
    assert len(asked) == 3 * 13 * (1 + 4)
    monkeypatch.setattr(credit, "_NUM_SAMPLED", 12)
    baseline = collect_rewards("marginal", 13)[0]
    assert np.ptp(sampled, axis=0).max() > 0.1
    np.testing.assert_allclose(sampled.mean(axis=0), baseline)
