"""The env runner of `PPOAuctions`.

Axes: B environments, N agents, K capacity groups, R resources, Q bids.
"""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np
import torch
from ray.rllib.core.columns import Columns
from ray.rllib.utils.metrics import (
    EPISODE_AGENT_RETURN_MEAN,
    EPISODE_LEN_MEAN,
    EPISODE_MODULE_RETURN_MEAN,
    EPISODE_RETURN_MAX,
    EPISODE_RETURN_MEAN,
    EPISODE_RETURN_MIN,
)

from camac_dra.config.schema.base import shown
from camac_dra.environment.allocation.serving import requesters
from camac_dra.environment.observations.board_rows import PackedRows
from camac_dra.environment.scenarios.job_shop.listed_auctions import (
    ListedAuctions,
    can_list_bids,
    observes_routes,
)
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.boards import board_model_of
from camac_dra.rllib.auction_episodes import (
    NUM_BIDS,
    AuctionEpisodes,
    Bids,
    conflict_columns,
    rollout_advantages,
    sample_steps,
    scaled_by_problem,
)
from camac_dra.rllib.board_steps import (
    STEP_ROWS,
    StepRows,
    check_rows,
    cut_steps,
    draw_losses,
    join_steps,
    pack_step,
)
from camac_dra.rllib.env_runner import ArrayEnvRunner
from camac_dra.rllib.internals import needs_reset, runner_device, set_needs_reset
from camac_dra.rllib.modules import BidderModule
from camac_dra.rllib.running import EpisodeSummary
from camac_dra.utils.customisation import is_customised
from camac_dra.utils.errors import CapabilityError, ConfigurationError, TrainingDivergedError

_MIN_GAP = 1e-4  # relative to the others; keeps bids apart in a resolver that rounds them


class _Step(NamedTuple):
    """The record of one step."""

    bids: Bids
    rows: np.ndarray | None  # of all agents, if they talk through boards


class _Decision(NamedTuple):
    """The Q bids of one step before their auctions; see `Bids` and `_Step`."""

    observation: np.ndarray
    rows: np.ndarray | None
    score: np.ndarray
    value: np.ndarray
    amount: np.ndarray  # (Q,) the value as an action

    def record(self, auction: np.ndarray, uses: np.ndarray, won: np.ndarray) -> _Step:
        """Return the step's record, given the remaining fields of `Bids`."""
        return _Step(Bids(auction, self.observation, self.score, self.value, uses, won), self.rows)


class AuctionEnvRunner(ArrayEnvRunner):
    """Plays whole episodes in which every agent bids its score plus Gumbel noise.

    The environment's conflict resolver picks the winners. Each problem runs in ``rollouts_per_problem``
    environments at once, except in evaluation.
    """

    def make_env(self) -> None:
        """Create the environment. A user's conflict resolver, also one from a callback, then gets bids."""
        super().make_env()
        core = self.env.core
        if isinstance(core, VectorEnvironment) and core.config.has_custom_mechanism:
            core.config = core.config.with_value("custom_auction", True)
            core.set_mechanism(core.config.mechanism)

    def _make_core(self, settings: dict[str, Any], seed: int) -> VectorEnvironment:
        self._rollouts = 1 if self.config.in_evaluation else self.config.rollouts_per_problem
        self._noise = np.random.default_rng(seed)
        core = self.config.env.vectorized(settings, self.num_envs, seed, alike=self._rollouts)
        core.rewarder.credit = "individual"  # instead of the default for training
        core.whole_episodes = True
        return core

    def check(self, added: Mapping[str, Any] | None = None) -> None:
        """Also refuse a second policy."""
        if added:
            raise CapabilityError("add_module: PPOAuctions needs one policy for all bidders")
        super().check()

    @property
    def _policy(self) -> str:
        return self._running.modules[0]

    @property
    def _has_boards(self) -> bool:
        return board_model_of(self.module[self._policy].actor) is not None

    def _collect(
        self,
        *,
        explore: bool,
        num_timesteps: int | None = None,
        num_episodes: int | None = None,
        **kwargs: Any,
    ) -> list[Any]:
        if needs_reset(self):
            self._reset_all()
            set_needs_reset(self, self.config.in_evaluation)
        core = self._checked_core()
        episodes = num_episodes or (num_timesteps or 0) / core.episode_length
        return [self._play(core, explore) for _ in range(math.ceil(episodes / self.num_envs))]

    def _checked_core(self) -> VectorEnvironment:
        """Return the environment. Errors in sampling reach the driver, unlike those of a runner's start."""
        core = self.env.core
        assert isinstance(core, VectorEnvironment)
        core.config.must_have("with PPOAuctions", action_type="priority", agreement=None)
        core.config.must_have_auctions("with PPOAuctions")
        if not isinstance(module := self.module[self._policy], BidderModule):
            raise CapabilityError(
                f"rl_module_spec: PPOAuctions needs a network from network_spec, got {type(module).__name__}"
            )
        if self.config.message_dropout and not self._has_boards:
            raise ConfigurationError(
                "training.message_dropout: must be 0 unless the network talks through boards, got "
                f"{self.config.message_dropout}"
            )
        if core.config.credit is not None:
            core.config.must_have("with PPOAuctions, which sums the agents' rewards", credit="individual")
        return core

    def _play(self, core: VectorEnvironment, explore: bool) -> AuctionEpisodes:
        """Play one episode in every environment, and log the number of bids as `NUM_BIDS`.

        RLlib sizes batches and schedules by its own counters, which must not depend on the bids. There, an
        episode always counts as ``episode_length`` steps of all agents.
        """
        dropout = self.config.message_dropout * (explore and not self.config.in_evaluation)
        self._losses = np.tile(
            draw_losses(dropout, self.num_envs // self._rollouts, self._noise), self._rollouts
        )
        is_listed = can_list_bids(core) and not is_customised(self.env)
        steps, rewards = (self._play_listed if is_listed else self._play_padded)(core, explore)
        bids = Bids(*map(np.concatenate, zip(*(step.bids for step in steps), strict=True)))
        step_rows = None
        if rows_by_step := [step.rows for step in steps if step.rows is not None]:
            step_rows, spans = join_steps(rows_by_step, [step.bids.observation for step in steps])
            bids.observation[:] = spans
        advantages = rollout_advantages(np.array(rewards), bids.auction, self._rollouts, self.config.gamma)
        if self.config.scale_by_problem or core.dynamics.has_uneven_returns:
            advantages = scaled_by_problem(advantages, self._rollouts)
        num_steps = core.episode_length * self.num_envs
        by_agent = dict.fromkeys(core.agent_ids, num_steps)
        self._log_step_counts(num_steps, by_agent, {self._policy: num_steps * core.num_agents})
        self.metrics.log_value(NUM_BIDS, len(bids.score), reduce="sum")
        columns = conflict_columns(bids, advantages, whole_ranking=core.config.has_custom_auction)
        columns = sample_steps(columns, self.config.update_share, self._noise)
        if step_rows is not None:
            step_rows, columns[Columns.OBS] = cut_steps(step_rows, columns[Columns.OBS])
        return AuctionEpisodes(columns, num_steps, self._policy, step_rows)

    def _play_listed(self, core: VectorEnvironment, explore: bool) -> tuple[list[_Step], list[np.ndarray]]:
        """Like `_play_padded`, for a shop that `can_list_bids`."""
        steps, rewards = [], []
        auctions = ListedAuctions(core)
        observe = (
            auctions.packed_rows if self._has_boards and observes_routes(core) else auctions.observations
        )
        one_hot = np.eye(core.num_resources, dtype=bool)
        while not auctions.is_over:
            env_index, agent, resource = auctions.bids
            auction = auctions.time * self.num_envs + env_index
            decision = self._decide(observe(), env_index, agent, explore)
            with self.env.noting_failure():
                won = auctions.step(decision.amount)
            steps.append(decision.record(auction, one_hot.take(resource, axis=0), won))
        with self.env.noting_failure():
            results = auctions.results()
        for result in results:
            self.env.store_metrics(result)
            self._track_episodes(result)
            rewards.append(result.rewards.sum(axis=1))
        return steps, rewards

    def _play_padded(self, core: VectorEnvironment, explore: bool) -> tuple[list[_Step], list[np.ndarray]]:
        """Play to the end of the episodes. Return each step's record and the team's rewards (B,)."""
        steps: list[_Step] = []
        rewards = []
        while not steps or core.state.time:  # the environment resets itself
            state = core.state
            env_index, agent = requesters(state.offer.most)
            is_present = core.present[env_index, agent]
            bidders = env_index, agent = env_index[is_present], agent[is_present]
            decision = self._decide(core.observations, env_index, agent, explore)
            actions = np.zeros((*core.present.shape, 1), np.float32)
            actions[env_index, agent, 0] = decision.amount
            if explore and core.config.has_custom_auction:
                _check_ranking_decides(core, actions[..., 0], self._noise)
            result = self.env.step(actions)
            self._track_episodes(result)

            limits = np.isfinite(state.capacity).any(axis=0)  # (K, R)
            groups = core.constraints.membership.T[agent] > 0.0  # (Q, K)
            uses = limits & groups[:, :, None] & (state.offer.most[bidders] > 0.0)[:, None]
            auction = state.time * self.num_envs + env_index
            won = result.info["grants"][bidders].any(axis=1)
            steps.append(decision.record(auction, uses.reshape(-1, limits.size), won))
            rewards.append(result.rewards.sum(axis=1))
        return steps, rewards

    def _decide(
        self, observations: np.ndarray | PackedRows, env_index: np.ndarray, agent: np.ndarray, explore: bool
    ) -> _Decision:
        """Return the bids of the Q listed agents, given everyone's ``observations`` (B, N, ...)."""
        module = self.module[self._policy]
        if self._has_boards and isinstance(observations, np.ndarray):
            observations = PackedRows.of(observations)
            check_rows(observations, env_index, agent)
        if isinstance(observations, PackedRows):
            rows, own = pack_step(observations, env_index, agent, self._losses, self._noise)
        else:
            by_agent = observations.reshape(-1, *observations.shape[2:])
            rows, own = None, by_agent.take(env_index * observations.shape[1] + agent, axis=0)
        scores = self._scores(module, own, rows)
        values = scores + self._noise.gumbel(size=len(scores)) if explore else scores
        amounts = module.actor.head.to_environment(torch.from_numpy(values))
        return _Decision(own, rows, scores, values, amounts)

    def _log_returns(self, episodes: list[EpisodeSummary]) -> None:
        """Log one summary of the batch: RLlib takes longer to log each episode than it took to play."""
        agents = self.env.agents
        table = np.array([[episode.returns.get(agent, 0.0) for agent in agents] for episode in episodes])
        returns = table.sum(axis=1)
        by_agent = zip(agents, table.mean(axis=0).tolist(), strict=True)
        means = {
            EPISODE_LEN_MEAN: np.mean([len(episode) for episode in episodes]),
            EPISODE_RETURN_MEAN: returns.mean(),
            EPISODE_AGENT_RETURN_MEAN: dict(by_agent),
            EPISODE_MODULE_RETURN_MEAN: {self._policy: returns.mean()},
        }
        self.metrics.log_dict(means, window=1)
        self.metrics.log_value(EPISODE_RETURN_MIN, returns.min(), reduce="min", window=1)
        self.metrics.log_value(EPISODE_RETURN_MAX, returns.max(), reduce="max", window=1)

    @torch.no_grad()
    def _scores(self, module: BidderModule, observations: np.ndarray, rows: np.ndarray | None) -> np.ndarray:
        if not len(observations):
            return np.zeros(0, np.float32)
        device = runner_device(self)
        batch: dict[str, Any] = {Columns.OBS: torch.from_numpy(observations).to(device)}
        if rows is not None:
            batch[STEP_ROWS] = StepRows(torch.from_numpy(rows).to(device))
        scores = module.scores(batch).cpu().numpy()
        if not np.isfinite(scores).all():
            raise TrainingDivergedError("the bidding network's scores must be finite, got NaN or infinity")
        return scores


def _check_ranking_decides(core: VectorEnvironment, bids: np.ndarray, rng: np.random.Generator) -> None:
    """Resolve this step's ``bids`` (B, N), which are 0 for non-bidders, and random ones of the same ranking.

    `PPOAuctions` knows the probability of a ranking. Its gradient would miss any effect of the values.

    Raises:
        ConfigurationError: the grants differ in an environment without tied bids.
    """
    ascending = np.sort(bids, axis=1)
    has_ties = ((np.diff(ascending, axis=1) == 0.0) & (ascending[:, 1:] > 0.0)).any(axis=1)
    others = _with_same_ranking(bids, rng)
    grants, other_grants = (
        core.grants_of(core.requests_from_actions(each[..., None])) for each in (bids, others)
    )
    differs = ~np.isclose(grants, other_grants, rtol=1e-6, atol=0.0).all(axis=(1, 2)) & ~has_ties
    if differs.any():
        env = differs.argmax()
        first, second = (
            np.array2string(each[env][bids[env] > 0.0], precision=4, threshold=8) for each in (bids, others)
        )
        raise ConfigurationError(
            f"environment.mechanism: with AuctionPPO, the grants of {shown(core.config.mechanism)} must "
            f"depend only on the ranking of the bids, but they differ for the bids {first} and {second}. "
            "An agent's bid is its request divided by the argument 'most', which highest_bid needs too. For "
            "a resolver that uses the bids' values, train with PPO"
        )


def _with_same_ranking(bids: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Return new bids (B, N) in (0, 1), the range of baselines' bids. Uneven gaps cross any margins."""
    is_bid = bids > 0.0
    is_slot = np.pad(np.sort(is_bid, axis=1), ((0, 0), (0, 1)), constant_values=True)  # (B, N + 1)
    levels = ((rng.random(is_slot.shape) ** 4 + _MIN_GAP) * is_slot).cumsum(axis=1)
    ascending = levels[:, :-1] / levels[:, -1:]
    ranks = bids.argsort(axis=1).argsort(axis=1)
    return np.take_along_axis(ascending, ranks, axis=1) * is_bid
