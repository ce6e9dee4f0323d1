"""Talking agents that are evaluated in several batches of shops at once."""

import numpy as np
import pytest

from camac_dra.models import TimelineNetwork
from camac_dra.models.boards import BoardDecider
from camac_dra.training.evaluation import lockstep
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.without_messages import WithoutMessages
from tests.environment.scenarios.job_shop.test_dynamics import awkward_orders
from tests.talking import random_agents, talking_config


@pytest.mark.parametrize("max_batches", [2, 8])
@pytest.mark.parametrize("is_heard", [True, False])
def test_shops_of_different_sizes_get_the_results_of_the_general_step(
    is_heard, max_batches, tmp_path, monkeypatch
):
    config = talking_config(orders=str(awkward_orders(tmp_path / "orders.csv", 3)), sigma=0.3)
    agents = random_agents(config) if is_heard else WithoutMessages.of(random_agents(config))
    expected = evaluate(agents, config, 4, 0, watch=lambda *_: None)

    group_sizes = []
    build = lockstep.Lockstep
    monkeypatch.setattr(lockstep, "MAX_BATCHES", max_batches)
    monkeypatch.setattr(lockstep, "Lockstep", lambda *args: group_sizes.append(len(args[2])) or build(*args))
    found = evaluate(agents, config, 4, 0)
    assert group_sizes == ([2, 1] if max_batches == 2 else [3])
    assert (found.messages, found.bytes) == (expected.messages, expected.bytes)
    np.testing.assert_equal(found.episodes, expected.episodes)
    np.testing.assert_equal(*([each.spans for each in result.schedules] for result in (found, expected)))


class Contrary(BoardDecider):
    def act(self, prepared, heard):
        return -super().act(prepared, heard)


def test_a_networks_own_decider_is_not_skipped(monkeypatch):
    config = talking_config(shapes=[[6, 4]])
    agents = random_agents(config)
    plain = evaluate(agents, config, 3, 0).episodes["makespan"]
    monkeypatch.setattr(TimelineNetwork, "make_decider", lambda self, actor: Contrary(self))
    found = evaluate(agents, config, 3, 0).episodes["makespan"]
    np.testing.assert_equal(found, evaluate(agents, config, 3, 0, watch=lambda *_: None).episodes["makespan"])
    assert (found != plain).any()
