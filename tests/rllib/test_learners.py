"""Minibatches of PPO's learners."""

import math

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch

from camac_dra.rllib.learners import WholeEpochs
from camac_dra.rllib.minibatches import minibatches
from tests.rllib.small import small

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own


@pytest.mark.slow
@pytest.mark.parametrize("reshuffle", [True, False])
def test_each_epoch_contains_every_row_once_in_random_order(reshuffle):
    torch.manual_seed(0)
    rows = {"many": torch.arange(30), "few": torch.arange(5)}
    parts = {
        name: SampleBatch({Columns.ACTIONS: row_ids, Columns.OBS: -row_ids, Columns.ADVANTAGES: row_ids})
        for name, row_ids in rows.items()
    }
    batches = list(minibatches(MultiAgentBatch(parts, env_steps=30), 12, 5, reshuffle))
    for name, row_ids in rows.items():
        assert [len(batch[name]) for batch in batches] == [min(12, len(row_ids))] * 5
        assert all(torch.equal(batch[name][Columns.OBS], -batch[name][Columns.ACTIONS]) for batch in batches)
        epochs = torch.cat([batch[name][Columns.ACTIONS] for batch in batches]).view(-1, len(row_ids))
        assert (epochs.sort().values == row_ids).all()
        assert not torch.equal(epochs[0], row_ids)
        assert bool((epochs == epochs[0]).all()) is not reshuffle


def rows_of(kind, count):
    """Return ``count`` numbered blocks of a kind of batch, and the number of steps in a block."""
    ids = torch.arange(count)
    if kind == "ppo":
        return SampleBatch({Columns.ACTIONS: ids, Columns.ADVANTAGES: ids}), 1
    if kind == "vtrace":
        mask = torch.tensor([True, True, False]).repeat(count)
        return SampleBatch({Columns.ACTIONS: ids.repeat_interleave(3), Columns.LOSS_MASK: mask}), 3
    steps = ids[:, None].repeat(1, 3)
    state = {Columns.STATE_IN: {"memory": ids}, Columns.SEQ_LENS: torch.full((count,), 3)}
    return SampleBatch({Columns.ACTIONS: steps, Columns.ADVANTAGES: steps, **state}), 3


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["ppo", "vtrace", "recurrent"])
def test_every_policy_gets_whole_epochs_without_repeated_rows(kind, monkeypatch):
    learner = object.__new__(WholeEpochs)
    learner.config, learner._device = small("PPO"), "cpu"
    monkeypatch.setattr("camac_dra.rllib.learners.make_train_batch", lambda _, batch: batch)
    rng = np.random.default_rng(0)
    for _ in range(40):
        counts = {f"p{index}": int(rng.choice([1, 2, 7, 40])) for index in range(rng.integers(1, 4))}
        size, epochs = [2, 6, 30, 500, None][rng.integers(5)], int(rng.integers(1, 5))
        if len(counts) == 1 and kind != "recurrent":  # one that fills a minibatch has the test above
            size = 500
        learner._module = dict.fromkeys(counts)
        batch = MultiAgentBatch({name: rows_of(kind, count)[0] for name, count in counts.items()}, 10)
        options = {"num_epochs": epochs, "minibatch_size": size, "shuffle_batch_per_epoch": True}
        steps = list(learner._create_iterator_if_necessary(training_data=batch, **options))
        assert set(steps[-1].policy_batches) == set(counts)  # RLlib logs the losses of the last
        block = rows_of(kind, 1)[1]
        for name, count in counts.items():
            own = [step[name] for step in steps if name in step.policy_batches]
            assert len(own) == epochs * (min(count, math.ceil(count * block / size)) if size else 1)
            ids = [rows[Columns.ACTIONS].reshape(-1, block) for rows in own]
            assert all((each == each[:, :1]).all() and len(each.unique()) == len(each) for each in ids)
            assert all(each.numel() <= max(block, size or math.inf) for each in ids)
            assert (torch.cat(ids)[:, 0].view(epochs, -1).sort().values == torch.arange(count)).all()
            if kind == "recurrent":
                assert torch.equal(own[0][Columns.STATE_IN]["memory"], ids[0][:, 0])


@pytest.mark.slow
def test_policies_of_different_sizes_take_their_own_numbers_of_steps(ray_cluster):
    config = small("PPOArrays").training(num_epochs=3, minibatch_size=25, grad_clip=1.0)
    config.multi_agent(
        policies={"one", "rest"},
        policy_mapping_fn=lambda agent, *_, **__: "one" if agent.endswith("0") else "rest",
    )
    algorithm = config.build_algo()
    result = algorithm.train()["learners"]
    optimizers = algorithm.learner_group.get_state(["learner/optimizer"])["learner"]["optimizer"]
    algorithm.stop()
    steps = {each["module_id"]: int(each["state"]["state"][0]["step"]) for each in optimizers.values()}
    assert steps == {"one": 3, "rest": 9}  # 20 and 60 rows
    assert all(math.isfinite(result[name]["total_loss"]) for name in steps)
