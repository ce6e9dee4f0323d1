"""RLlib's PPO with the conflict resolver's auction as its action distribution.

Every agent bids its network's score plus Gumbel noise, so the winner of a conflict follows the softmax of the
scores. PPO has a ratio for each rank that the resolver can use. Instead of a critic, the baseline is the
mean return of several rollouts of the same problem. The algorithm, the learner and the loss are RLlib's.
"""

from collections.abc import Iterator
from typing import Any, Self

import numpy as np
import torch
from ray.rllib.algorithms.algorithm_config import AlgorithmConfig
from ray.rllib.connectors.connector_v2 import ConnectorV2
from ray.rllib.core.columns import Columns
from ray.rllib.core.rl_module.rl_module import RLModuleSpec

from camac_dra.config.requirements import MAX_SECONDS
from camac_dra.config.schema.training import ROLLOUTS_PER_PROBLEM
from camac_dra.rllib.arrays import ArrayPPO, PPOArrays, standardize
from camac_dra.rllib.auction_episodes import SCORES, AuctionEpisodes
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.rllib.board_steps import STEP_ROWS, StepRows, join_steps, placeholder_step
from camac_dra.rllib.distributions import Auction
from camac_dra.rllib.episodes import LOWER_BIDS, WEIGHTS
from camac_dra.rllib.module_parts import NETWORK
from camac_dra.rllib.modules import BidderModule, NetworkSpec
from camac_dra.rllib.third_party import is_vectorized

AUCTION_OPTIONS = ("rollouts_per_problem", "scale_by_problem", "update_share", "message_dropout")


class AuctionPPO(ArrayPPO):
    """The algorithm built by `PPOAuctions`."""

    @classmethod
    def get_default_config(cls) -> AlgorithmConfig:
        """Return `PPOAuctions`."""
        return PPOAuctions()


class PPOAuctions(PPOArrays):
    """Configuration for RLlib's PPO on a problem whose conflicts are auctions.

    The mechanism is ``highest_bid``, or a user's function that depends only on the ranking of the bids. The
    environment needs ``action_type: priority`` and ``contention: 0``, and all agents share one policy. A
    train batch holds at least one whole episode per environment. ``minibatch_size`` counts bids in conflicts.
    """

    algorithm = AuctionPPO
    update_share = 1.0  # on the class, since a stored configuration may lack these
    message_dropout = 0.0

    def __init__(self, algo_class: Any = None) -> None:
        super().__init__(algo_class)
        self.env_runner_cls = AuctionEnvRunner
        self.batch_mode = "complete_episodes"
        self.sample_timeout_s = MAX_SECONDS
        self.rollouts_per_problem = self.num_envs_per_env_runner = ROLLOUTS_PER_PROBLEM
        self.scale_by_problem = False
        self.use_critic = False

    def training(self, **kwargs: Any) -> Self:
        """Set PPO's options, and four that are described in the ``training`` section.

        These are ``rollouts_per_problem``, ``scale_by_problem``, ``update_share`` and ``message_dropout``.
        """
        for name in AUCTION_OPTIONS:
            if (value := kwargs.pop(name, None)) is not None:
                setattr(self, name, value)
        return super().training(**kwargs)

    def get_default_rl_module_spec(self) -> RLModuleSpec:
        """Return the spec of a fully connected bidding network."""
        return NetworkSpec(module_class=BidderModule, model_config={NETWORK: {}})

    def _to_batch(self) -> ConnectorV2:
        return ConflictsToBatch()

    def _unsupported_settings(self) -> Iterator[str]:
        if self.env is not None and not is_vectorized(self.env):
            yield f"environment: PPOAuctions needs RLlibEnvironment, got {self.env!r}. Use PPOArrays instead"
        yield from super()._unsupported_settings()
        rollouts = self.rollouts_per_problem
        if rollouts < 2 or (self.num_envs_per_env_runner % rollouts and not self.in_evaluation):
            yield (
                "rollouts_per_problem: must be at least 2 and divide num_envs_per_env_runner "
                f"({self.num_envs_per_env_runner}), got {rollouts}"
            )
        if not 0.0 < self.update_share <= 1.0:
            yield f"update_share: must be above 0 and at most 1, got {self.update_share}"
        if not 0.0 <= self.message_dropout <= 1.0:
            yield f"message_dropout: must be between 0 and 1, got {self.message_dropout}"
        if self.use_critic or self.lambda_ != 1.0:
            yield "use_critic, lambda_: PPOAuctions has no critic, so leave them at False and 1"
        if len(self.policies) > 1:
            yield f"policies: PPOAuctions needs one policy for all bidders, got {len(self.policies)}"


class ConflictsToBatch(ConnectorV2):
    """Connector that builds PPO's train batch, with one row for each bid in a conflict."""

    def __call__(self, *, rl_module: Any, episodes: list[AuctionEpisodes], **kwargs: Any) -> dict[str, Any]:
        """Return the batch. Without a conflict, it has one row, which is masked out of the loss."""
        module = episodes[0].module
        device = next(rl_module[module].parameters()).device
        batch: dict[str, Any] = {}
        for name in episodes[0].columns:
            column = np.concatenate([each.columns[name] for each in episodes])
            if not len(column):
                column = np.zeros((1, *column.shape[1:]), column.dtype)
            batch[name] = torch.from_numpy(column).to(device)
        if episodes[0].step_rows is not None:
            rows, spans = _step_rows(episodes)
            batch[Columns.OBS] = torch.from_numpy(spans).to(device)
            batch[STEP_ROWS] = StepRows(torch.from_numpy(rows).to(device))
        inputs = batch[Columns.ACTION_DIST_INPUTS] = Auction.inputs(batch.pop(SCORES), batch[LOWER_BIDS])
        batch[Columns.ACTION_LOGP] = Auction(inputs).logp(batch[Columns.ACTIONS])
        standardize(batch[Columns.ADVANTAGES], module)
        batch[Columns.ADVANTAGES] *= batch[WEIGHTS]
        batch[Columns.VALUE_TARGETS] = batch[Columns.ADVANTAGES]  # PPO's metrics read them
        return {module: batch}


def _step_rows(episodes: list[AuctionEpisodes]) -> tuple[np.ndarray, np.ndarray]:
    parts: list[Any] = [each.step_rows for each in episodes]
    rows, spans = join_steps(parts, [each.columns[Columns.OBS] for each in episodes])
    rows = np.require(rows, requirements="W")  # Ray delivers read-only arrays, of which torch warns
    return (rows, spans) if len(spans) else placeholder_step(rows.shape[1])
