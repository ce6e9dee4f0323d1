"""The advice for a run whose exchanges are slow. All times are given, and none is measured."""

import math

import pytest

from camac_dra.training.distributed.group import ExchangeCost
from camac_dra.training.distributed.workers import ExchangeAdvisor
from tests.training.small_algorithms import config_of
from tests.training.test_sharing import TOY, make_learner, shipped

WORK = 8.0  # seconds per iteration, without the exchanges


def advisor(**settings):
    return ExchangeAdvisor(make_learner(config_of(**settings), TOY))


def run(latency, rows=200_000, batch_size=2048, num_epochs=4):
    """Return all advice of a run in which each minibatch's exchange takes ``latency`` seconds."""
    steps = num_epochs * math.ceil(rows / batch_size)
    cost = ExchangeCost(steps * latency, steps)
    record = advisor(batch_size=batch_size, num_epochs=num_epochs).record
    return [advice for _ in range(5) if (advice := record(WORK + cost.seconds, [cost, cost]))]


@pytest.mark.parametrize(
    ("latency", "rows", "batch_size"), [(0.001, 200_000, 8192), (0.01, 200_000, 8192), (0.01, 100_000, 4096)]
)
def test_the_advice_comes_once_and_following_it_ends_it(latency, rows, batch_size):
    (advice,) = run(latency, rows)
    assert advice.endswith(f"training.batch_size to {batch_size}, and check that the score holds")
    assert run(latency, rows, batch_size) == []


def test_negligible_exchanges_cause_no_advice():
    assert run(latency=0.0002) == []


@pytest.mark.parametrize(("rows", "num_epochs"), [(16_000, 4), (200_000, 1), (20_000, 40)])
def test_few_minibatches_never_grow_and_cause_advice_only_above_a_fifth(rows, num_epochs):
    steps = num_epochs * math.ceil(rows / 2048)
    fifth = WORK / 4 / steps
    assert run(0.99 * fifth, rows, num_epochs=num_epochs) == []
    (advice,) = run(1.01 * fifth, rows, num_epochs=num_epochs)
    assert "training.num_workers to 0" in advice


def test_only_ppo_is_advised_to_use_larger_minibatches():
    market = ExchangeAdvisor(make_learner(*shipped("market")))
    assert "training.num_workers to 0" in market.record(20.0, [ExchangeCost(5.0, 10_000)])


def test_waiting_for_a_slower_worker_causes_no_advice():
    assert advisor().record(20.0, [ExchangeCost(9.0, 40), ExchangeCost(1.0, 40)]) is None


def test_a_slow_start_causes_no_advice():
    record = advisor().record
    assert record(2.0, [ExchangeCost(1.0, 40)]) is None
    assert record(20.0, [ExchangeCost(1.0, 40)]) is None
