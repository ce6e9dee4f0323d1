"""The ``training`` section: sampling, optimisation, evaluation, checkpoints."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Literal

from pydantic import Field

from camac_dra.utils.schema.base import (
    Count,
    CountOrZero,
    NonNegative,
    Place,
    Positive,
    Probability,
    Section,
    Seed,
    Text,
    setting,
)
from camac_dra.utils.schema.conditions import If


class TrainingConfig(Section):
    """Sampling, optimisation, evaluation, checkpoints."""

    num_episodes: Count = setting(1600, "training episodes, summed over all copies", resumable=True)
    time_limit: Positive | None = setting(None, "seconds of training; null: no limit", resumable=True)
    seed: Seed = setting(0, "seed of weights, sampling and environments")
    name: Text | None = setting(
        None,
        "folder of the run under output_dir; null: date, time and seed. Like output_dir, it can change only "
        "for a checkpoint copied out of its run",
        resumable=True,
    )
    output_dir: Place = setting("runs", "where runs are written", resumable=True)

    num_workers: CountOrZero = setting(
        0,
        "sampling processes, whose weights lag the learner by one update; 0: sample in the main process",
        resumable=True,
    )
    min_workers: Count | None = setting(
        None,
        "sampling processes needed to start on a cluster; the rest join when there is room; null: 1",
        If.OWN_TRAINER,
        resumable=True,
    )
    wait_limit: NonNegative | None = setting(
        None,
        "seconds to wait for a cluster's cores or GPU; null: 600, or 0 if the cluster is too small and has "
        "no autoscaler",
        resumable=True,
    )
    num_envs: Count | None = setting(
        None, "environment copies per sampling process; null: 32, fewer with many agents"
    )
    fragment_length: Count | None = setting(
        None,
        "steps per copy and iteration; null: 50, fewer with many agents or in short dqn and sac runs",
        If.FRAGMENTS,
    )
    trainer: Literal["own", "rllib"] = setting(
        "own",
        "own: this project's algorithms (see model.type), which are faster; rllib: RLlib's, which can learn "
        "in several processes",
    )
    algorithm: Literal["PPO", "APPO", "IMPALA", "DQN", "SAC"] = setting(
        "PPO", "RLlib's algorithm; APPO and IMPALA are asynchronous", If.RLLIB
    )
    num_learners: CountOrZero = setting(
        0, "learner processes, each with num_gpus; 0: learn in the main process", If.RLLIB, resumable=True
    )
    num_gpus: Probability = setting(0.0, "share of a GPU to learn on; 0: CPU", If.DISCOUNTS, resumable=True)
    torch_threads: Count = setting(1, "torch threads per process", resumable=True)

    batch_size: Count = setting(
        2048, "agent steps per minibatch", If.MINIBATCHES, If.NOT_EVOLUTION, resumable=True
    )
    num_epochs: Count | None = setting(
        None,
        "passes over each train batch (dqn, sac: mean uses of a transition); null: 4 for PPO, 8 for auction, "
        "3 for bids by slack (20 minibatches each), otherwise 1, or up to 8 if dqn or sac would make fewer "
        "than 400 updates",
        If.EPOCHS,
        If.NOT_EVOLUTION,
        If.NOT_POLICY_GRADIENT,
        resumable=True,
    )
    optimizer: Literal["adam", "sgd", "rmsprop", "adamw"] = setting("adam", "optimiser", If.OWN_TRAINER)
    learning_rate_schedule: Literal["constant", "linear", "exponential", "cosine"] = setting(
        "linear", "how the learning rate decays to 0 (exponential: to 1 % of its start)", resumable=True
    )
    gae_lambda: Probability = setting(
        0.9, "lambda of generalised advantage estimation", If.GAE, If.ADVANTAGES, resumable=True
    )
    clip_param: Positive = setting(
        0.2,
        "clip range of PPO's probability ratio",
        If.CLIPS,
        If.POLICY_LOSS,
        If.NOT_POLICY_GRADIENT,
        resumable=True,
    )
    entropy_coeff: NonNegative = setting(0.01, "initial entropy bonus weight", If.POLICY_LOSS, resumable=True)
    entropy_coeff_end: NonNegative = setting(
        0.0, "final entropy bonus weight, reached linearly", If.POLICY_LOSS, resumable=True
    )
    grad_clip: Positive | None = setting(0.5, "maximum gradient norm; null: no limit", resumable=True)
    normalize_observations: bool = setting(True, "standardise with running statistics", If.NOT_MARKET)
    normalize_returns: bool = setting(
        True, "normalise value targets with PopArt; rewards are not scaled", If.OWN_TRAINER, If.DISCOUNTS
    )
    policies: Literal["shared", "by_group", "per_agent"] = setting(
        "shared", "which agents share weights: all, each capacity group, or none"
    )
    critic: Literal["local", "centralized"] = setting(
        "local",
        "input of the value function: the agent's observation, or also all agents' features (training only)",
        If.OWN_TRAINER,
        If.ADVANTAGES,
    )
    deferral_price: NonNegative | None = setting(
        None,
        "reward agents as if queued demand were served later at this price per fair share; this keeps the "
        "best policy at model.gamma 1, and makes agents more patient below it; null: off, or 1.3 with a "
        "protocol",
        If.ALLOCATION,
        If.BUILT_IN_REWARD,
        If.NOT_MARKET,
        If.NOT_FAIRNESS,
    )
    factored_credit: bool | None = setting(
        None,
        "credit each resource's action with that resource's reward only; null: off, but dqn with a protocol "
        "enables it, along with multi_discrete actions, if rewards are sums over resources",
        If.ALLOCATION,
        If.BUILT_IN_REWARD,
        If.OWN_TRAINER,
        If.NOT_SAC,
        If.MULTI_DISCRETE,
        If.ADDITIVE,
    )

    population: Annotated[int, Field(ge=2, multiple_of=2)] | None = setting(
        None, "policies compared on the same episodes; null: 32", If.EVOLUTION
    )
    spread: Positive = setting(0.1, "standard deviation of the weight perturbations", If.EVOLUTION)

    evaluation_interval: Count | None = setting(
        20, "iterations between evaluations; null: only at the end", resumable=True
    )
    evaluation_episodes: Count = setting(20, "held-out episodes per evaluation")
    evaluation_seed: Seed = setting(1_000_000, "seed of the held-out episodes")
    report: bool = setting(True, "write report.html after the final comparison")
    evaluation_time_limit: NonNegative = setting(
        300.0,
        "seconds for the optimum and heuristics in the final comparison; any that take longer are skipped",
        resumable=True,
    )
    early_stopping: bool = setting(False, "stop when evaluations stop improving", resumable=True)
    early_stopping_patience: Count = setting(2000, "episodes to wait for an improvement", resumable=True)
    checkpoint_interval: Count = setting(20, "iterations between checkpoints", resumable=True)
    keep_checkpoints: Count = setting(3, "recent checkpoints to keep, plus the best", resumable=True)

    n_step: Count = setting(1, "steps in an n-step return", If.REPLAYS)
    replay_buffer_size: Count = setting(200_000, "transitions kept per policy", If.REPLAYS)
    checkpoint_replay: bool = setting(
        False,
        "save the replay buffer in checkpoints, so that resuming is exact; otherwise it restarts empty",
        If.OWN_TRAINER,
        If.REPLAYS,
        resumable=True,
    )
    epsilon_start: Probability = setting(1.0, "initial exploration rate", If.DQN, resumable=True)
    epsilon_end: Probability = setting(0.02, "final exploration rate", If.DQN, resumable=True)
    epsilon_decay: Probability | None = setting(
        None,
        "epsilon multiplier per vectorised step; null: linear decay over the first fifth of num_episodes",
        If.OWN_TRAINER,
        If.DQN,
        resumable=True,
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Early stopping looks at evaluations, so there must be some; exploration falls."""
        if self.early_stopping and self.evaluation_interval is None:
            yield "evaluation_interval", "must be a number where early_stopping is true, got null"
        if (self.min_workers or 0) > self.num_workers:
            yield "min_workers", f"must be at most num_workers ({self.num_workers}), got {self.min_workers}"
        if self.epsilon_start < self.epsilon_end:
            rule = f"must be at least epsilon_end ({self.epsilon_end:g}), got {self.epsilon_start:g}"
            yield "epsilon_start", rule
