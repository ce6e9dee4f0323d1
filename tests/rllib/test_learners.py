"""Minibatches of PPO's learners."""

import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch

from camac_dra.rllib.learners import minibatches


@pytest.mark.slow
@pytest.mark.parametrize("reshuffle", [True, False])
def test_each_epoch_has_every_row_once_in_random_order(reshuffle):
    torch.manual_seed(0)
    rows = {"many": torch.arange(30), "few": torch.arange(5)}
    parts = {name: SampleBatch({Columns.ACTIONS: own, Columns.OBS: -own}) for name, own in rows.items()}
    made = list(minibatches(MultiAgentBatch(parts, env_steps=30), 12, 5, reshuffle))
    for name, own in rows.items():
        assert [len(each[name]) for each in made] == [12] * 5
        assert all(torch.equal(each[name][Columns.OBS], -each[name][Columns.ACTIONS]) for each in made)
        epochs = torch.cat([each[name][Columns.ACTIONS] for each in made]).view(-1, len(own))
        assert (epochs.sort().values == own).all()
        assert not torch.equal(epochs[0], own)
        assert bool((epochs == epochs[0]).all()) is not reshuffle
