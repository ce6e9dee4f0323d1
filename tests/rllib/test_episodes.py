"""Tests of the conversion of `ArrayEpisodes` into train batches."""

from typing import Any

import numpy as np
import pytest
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.evaluation.postprocessing import Postprocessing

from camac_dra.rllib.arrays import ArraysToBatch, ArraysToSequences
from camac_dra.rllib.episodes import ACTIVE, ArrayEpisodes
from camac_dra.utils.errors import TrainingDivergedError


def episodes(num_envs: int, steps: int = 3, agents: int = 2) -> ArrayEpisodes:
    """Return episodes whose observations are 100 * environment + 10 * agent + step.

    Environment 0 ends an episode at step 1, with final observation 999.
    """
    env = np.arange(num_envs)[:, None]
    agent = np.arange(agents)
    observations = (100 * env + 10 * agent + np.arange(steps + 1)[:, None, None])[..., None].astype(
        np.float32
    )
    done = np.zeros((steps, num_envs), bool)
    done[1, 0] = True
    rows = np.ones((steps, num_envs, agents), bool)
    columns = {
        Columns.OBS: observations,
        Columns.REWARDS: rows.astype(np.float32),
        Columns.TERMINATEDS: ~rows,
        Columns.ACTION_LOGP: np.full(rows.shape, np.log(0.5), np.float32),
        ACTIVE: rows,
    }
    finals = np.full((1, agents, 1), 999, np.float32)
    return ArrayEpisodes(columns, done, finals, ["a", "b"], np.broadcast_to(agent, rows.shape))


def test_sequences_end_with_the_final_observation() -> None:
    """A V-trace batch holds each agent's steps, plus a masked row at each episode or fragment end."""
    batch = ArraysToSequences()(batch={}, episodes=[episodes(2)])
    assert batch["a"][Columns.OBS][:, 0].tolist() == [0, 1, 999, 2, 3, 100, 101, 102, 103]
    assert batch["b"][Columns.LOSS_MASK].tolist() == [True, True, False, True, False, True, True, True, False]


def test_rows_of_inactive_agents_are_masked() -> None:
    """Every learner must get rows for every module; see `InStep`."""
    one_active = episodes(2)
    one_active.columns[ACTIVE][..., 1] = False
    modules = {"a": LinearCritic(), "b": LinearCritic()}
    assert not ArraysToSequences()(batch={}, episodes=[one_active])["b"][Columns.LOSS_MASK].any()
    batch = ArraysToBatch(0.9, 0.9)(rl_module=modules, batch={}, episodes=[one_active])
    assert Columns.LOSS_MASK not in batch["a"]
    assert batch["b"][Columns.LOSS_MASK].tolist() == [False] * 6
    assert len(batch["b"][Columns.OBS]) == 6


class LinearCritic(torch.nn.Module):
    """A critic whose value is the observation divided by 100."""

    def __init__(self) -> None:
        super().__init__()
        self.scale = torch.nn.Parameter(torch.tensor(0.01))

    def compute_values(self, batch: dict[str, torch.Tensor]) -> torch.Tensor:
        return self.scale * batch[Columns.OBS][:, 0]

    def unwrapped(self) -> Any:
        return self


def test_value_targets_bootstrap_from_the_end_of_an_episode() -> None:
    modules = {"a": LinearCritic(), "b": LinearCritic()}
    batch = ArraysToBatch(gamma=0.5, lambda_=0.0)(rl_module=modules, batch={}, episodes=[episodes(2)])
    observations = batch["a"][Columns.OBS][:, 0].tolist()
    targets = dict(zip(observations, batch["a"][Postprocessing.VALUE_TARGETS].tolist(), strict=True))
    after = {0: 1, 1: 999, 2: 3, 100: 101, 101: 102, 102: 103}
    assert targets == pytest.approx({now: 1.0 + 0.5 * 0.01 * then for now, then in after.items()})
    advantages = batch["a"][Postprocessing.ADVANTAGES]
    assert float(advantages.mean()) == pytest.approx(0.0, abs=1e-6)
    assert float(advantages.std(correction=0)) == pytest.approx(1.0, abs=1e-5)


def test_nan_rewards_stop_training() -> None:
    broken = episodes(1)
    broken.columns[Columns.REWARDS][0] = np.nan
    modules = {"a": LinearCritic(), "b": LinearCritic()}
    with pytest.raises(TrainingDivergedError, match="policy 'a': advantages must be finite"):
        ArraysToBatch(0.9, 0.9)(rl_module=modules, batch={}, episodes=[broken])
