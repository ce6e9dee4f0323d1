"""Minibatches of PPO's learners."""

import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch

from camac_dra.rllib.learners import minibatches


@pytest.mark.slow
@pytest.mark.parametrize("reshuffle", [True, False])
def test_each_epoch_contains_every_row_once_in_random_order(reshuffle):
    torch.manual_seed(0)
    rows = {"many": torch.arange(30), "few": torch.arange(5)}
    parts = {
        name: SampleBatch({Columns.ACTIONS: row_ids, Columns.OBS: -row_ids}) for name, row_ids in rows.items()
    }
    batches = list(minibatches(MultiAgentBatch(parts, env_steps=30), 12, 5, reshuffle))
    for name, row_ids in rows.items():
        assert [len(batch[name]) for batch in batches] == [12] * 5
        assert all(torch.equal(batch[name][Columns.OBS], -batch[name][Columns.ACTIONS]) for batch in batches)
        epochs = torch.cat([batch[name][Columns.ACTIONS] for batch in batches]).view(-1, len(row_ids))
        assert (epochs.sort().values == row_ids).all()
        assert not torch.equal(epochs[0], row_ids)
        assert bool((epochs == epochs[0]).all()) is not reshuffle
