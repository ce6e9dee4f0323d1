"""Talking agents that are evaluated in several batches of shops at once."""

import numpy as np
import pytest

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
    monkeypatch.setattr(lockstep, "Lockstep", lambda *args: group_sizes.append(len(args[1])) or build(*args))
    found = evaluate(agents, config, 4, 0)
    assert group_sizes == ([2, 1] if max_batches == 2 else [3])
    np.testing.assert_equal(found.episodes, expected.episodes)
    np.testing.assert_equal(*([each.spans for each in result.schedules] for result in (found, expected)))
