"""The ``training`` section: sampling, optimisation, evaluation, checkpoints."""

from collections.abc import Iterator
from typing import Annotated, Literal

from pydantic import Field

from camac_dra.config.schema.algorithms import AUCTION_PPO
from camac_dra.config.schema.base import (
    CheckpointPath,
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
from camac_dra.config.schema.conditions import If

EVALUATION_INTERVAL = 20  # iterations; the default, and the shortest with ``auto``
ROLLOUTS_PER_PROBLEM = 8


class TrainingConfig(Section):
    """Settings for sampling, optimisation, evaluation and checkpoints."""

    num_episodes: Count = setting(
        1600,
        "Train for this many episodes of environment.max_episode_length steps, counted across all "
        "environments and rounded up to whole iterations. If episodes end early, more of them are played.",
        resumable=True,
    )
    time_limit: Positive | None = setting(
        None, "Stop training after this many seconds. If null, there is no time limit.", resumable=True
    )
    seed: Seed = setting(0, "This seed controls the initial weights, sampling and the environments.")
    initial_checkpoint: CheckpointPath | None = setting(
        None,
        "Start a new run from the weights of this run, checkpoint or builtin:NAME, with its critic, and keep "
        "its observation scaling. If null, the initial weights are random.",
    )
    name: Text | None = setting(
        None,
        "Name the run's folder under output_dir. If null, the name is made from the date, time and seed. On "
        "resume, you can change name and output_dir only if the checkpoint was copied out of its run folder.",
        resumable=True,
    )
    output_dir: Place = setting("runs", "Runs are written to this folder.", resumable=True)

    num_workers: CountOrZero = setting(
        0,
        "Set the number of worker processes, each of which samples and learns. With a replay buffer, a GPU "
        "or RLlib's trainer, they only sample. With 0, the main process or the learners do the work.",
        resumable=True,
    )
    min_workers: Count | None = setting(
        None,
        "On a cluster, start training once this many workers are available; the rest join when there is "
        "room. If null, one is enough.",
        resumable=True,
    )
    wait_limit: NonNegative | None = setting(
        None,
        "Wait at most this many seconds for a cluster's cores or GPU. If null, the limit is 600 seconds, "
        "but there is no wait if the cluster is too small and has no autoscaler.",
        resumable=True,
    )
    total_envs: Count | None = setting(
        None,
        "Set the number of environments that the workers, or the learners that sample, divide among "
        "themselves, rounding up. If null, it is 32, or fewer when there are many agents; RLlib's workers do "
        "not divide that default, but get it each.",
        If.DIVIDED_ENVS,
    )
    num_envs: Count | None = setting(
        None,
        "Set the number of environments per worker or learner that samples, instead of a share of "
        "total_envs. Each added one then makes the iterations larger and fewer.",
    )
    fragment_length: Count | None = setting(
        None,
        "Set the number of steps sampled from each environment per iteration. If null, it is 50, or fewer "
        "when there are many agents or in short runs with a replay buffer.",
        If.FRAGMENTS,
        If.NO_AUCTIONS,
    )
    trainer: Literal["own", "rllib"] = setting(
        "own",
        "Choose between this project's algorithms (own; see model.type), which are faster, and RLlib's "
        "(rllib), which can learn in several processes.",
    )
    algorithm: Literal["PPO", "AuctionPPO", "APPO", "IMPALA", "DQN", "SAC"] = setting(
        "PPO",
        "Choose the RLlib algorithm. AuctionPPO is PPO on the ranking of the bids in an auction. APPO and "
        "IMPALA are asynchronous.",
        If.RLLIB,
    )
    rollouts_per_problem: Annotated[int, Field(ge=2)] = setting(
        ROLLOUTS_PER_PROBLEM,
        "Play each training problem this many times, and use the mean return as the baseline. Each worker's "
        "environments are rounded up to a multiple of it.",
        If.AUCTIONS,
    )
    scale_by_problem: bool = setting(
        False,
        "Divide each problem's advantages by the spread of its returns, so that problems of different sizes "
        "count alike. Order books always do.",
        If.AUCTIONS,
    )
    update_share: Annotated[float, Field(gt=0, le=1)] = setting(
        1.0,
        "Learn from at most about this share of the sampled steps; with 1, from all. Those with surprising "
        "winners are preferred, and weighted so that the expected gradient keeps its direction.",
        If.AUCTIONS,
        resumable=True,
    )
    message_dropout: Probability = setting(
        0.0,
        "In this share of the training problems, bidders miss the notes of some or all other agents. That "
        "prepares them for lost messages.",
        If.AUCTIONS,
        If.NOTES,
        resumable=True,
    )
    num_learners: CountOrZero = setting(
        0,
        "Set the number of learner processes, each of which uses num_gpus. With 0, the main process does "
        "the learning. Several learners of PPO or AuctionPPO divide batch_size and, if there are no workers, "
        "also sample, in place of workers.",
        If.RLLIB,
        resumable=True,
    )
    num_gpus: Probability = setting(
        0.0,
        "Set the fraction of a GPU that the learner uses. With 0, it runs on the CPU.",
        If.DISCOUNTS,
        resumable=True,
    )
    torch_threads: Count = setting(1, "Set the number of PyTorch threads per process.", resumable=True)
    check_memory: bool = setting(
        True,
        "Refuse a run that is estimated to need over 80 % of the memory. A checkpoint's value counts only "
        "with --trust, so repeat the setting for resume, evaluate and deploy.",
        resumable=True,
    )
    check_workers: bool = setting(
        True,
        "Before training, stop if a worker plays a short episode differently from the main process, given "
        "the same seed and actions, or if that cannot be checked. Set it to false to skip the check.",
        resumable=True,
    )

    batch_size: Count = setting(
        2048,
        "Set the number of agent steps per minibatch.",
        If.MINIBATCHES,
        If.LAYERS,
        If.NOT_EVOLUTION,
        resumable=True,
    )
    num_epochs: Count | None = setting(
        None,
        "Set the number of passes over each training batch. With a replay buffer, it is the average number "
        "of times that a transition is used. If null, the number is 4 for PPO, 8 for auction, 3 when "
        "model.bidding is 'slack', and 1 in all other cases. Each of the 3 passes for 'slack' has 20 "
        "minibatches. In short runs with a replay buffer, the default is raised to reach 400 gradient "
        "updates, but it never exceeds 8.",
        If.EPOCHS,
        If.NOT_EVOLUTION,
        If.NOT_POLICY_GRADIENT,
        resumable=True,
    )
    optimizer: Literal["adam", "sgd", "rmsprop", "adamw", "muon"] = setting(
        "adam",
        "Choose the optimiser. RLlib's trainer uses adam, and its AuctionPPO alone also has muon, which "
        "orthogonalises the updates of weight matrices.",
    )
    learning_rate_schedule: Literal["constant", "linear", "exponential", "cosine"] = setting(
        "linear",
        "Choose how the learning rate decays. The linear and cosine schedules end at 0, and the exponential "
        "one ends at 1 % of the initial rate.",
        resumable=True,
    )
    gae_lambda: Probability = setting(
        0.9,
        "Set the lambda of generalised advantage estimation (GAE).",
        If.GAE,
        If.ADVANTAGES,
        resumable=True,
    )
    clip_param: Positive = setting(
        0.2,
        "Set the clip range of PPO's probability ratio.",
        If.CLIPS,
        If.POLICY_LOSS,
        If.NOT_POLICY_GRADIENT,
        resumable=True,
    )
    entropy_coeff: NonNegative = setting(
        0.01, "Set the initial weight of the entropy bonus.", If.POLICY_LOSS, resumable=True
    )
    entropy_coeff_end: NonNegative = setting(
        0.0,
        "Set the final weight of the entropy bonus. The weight changes linearly during training.",
        If.POLICY_LOSS,
        resumable=True,
    )
    grad_clip: Positive | None = setting(
        0.5, "Clip the gradient norm to this value. If null, gradients are not clipped.", resumable=True
    )
    clip_reward_outliers: bool | None = setting(
        None,
        "Clip a training reward that is over 100 times as large as all others, until such rewards recur. If "
        "null, a new run does not clip. Validation and tests never clip.",
        resumable=True,
    )
    normalize_observations: bool = setting(
        True, "Standardise observations with running statistics.", If.NOT_MARKET
    )
    normalize_returns: bool = setting(
        True, "Normalise value targets with PopArt. Rewards are not scaled.", If.OWN_TRAINER, If.DISCOUNTS
    )
    policies: Literal["shared", "by_group", "per_agent"] = setting(
        "shared",
        "Choose whether there is one policy for all agents (shared), one per capacity group (by_group), or "
        "one per agent (per_agent).",
    )
    agent_ids: bool | None = setting(
        None,
        "Append a one-hot id to each agent's observation, so that agents with a shared policy can take "
        "different roles. If null, ids are added if agents share a policy, unless the network needs "
        "observations with several axes. A network that reads neighbours gets them if the graph is fixed.",
        If.FACTORY,
    )
    team_reward: bool = setting(
        False,
        "Train every agent on the sum of all agents' rewards, as vdn and qmix always do. Evaluation reports "
        "the environment's own rewards.",
        If.FACTORY,
    )
    critic: Literal["local", "centralized"] = setting(
        "local",
        "Choose whether the value function sees only the agent's observation (local) or also the features "
        "of all agents (centralized). The critic is used only in training.",
        If.NO_AUCTIONS,
        If.ADVANTAGES,
        If.TEAM_IN_BATCH,
    )
    deferral_price: NonNegative | None = setting(
        None,
        "Reward agents as if their queued demand were served later at this price per fair share. This "
        "reward leaves the optimal policy unchanged when model.gamma is 1. When model.gamma is below 1, the "
        "reward makes agents more willing to wait. If null, the price is 1.3 in runs with a coordination "
        "protocol, and other runs do not use this reward.",
        If.ALLOCATION,
        If.BUILT_IN_REWARD,
        If.NOT_MARKET,
        If.NOT_FAIRNESS,
    )
    switch_cost: NonNegative = setting(
        0.0,
        "In training rewards, add this price to a resource that an agent did not have in the previous step, "
        "if it had another. It keeps agents that choose among resources from all moving at once.",
        If.ALLOCATION,
        If.NOT_MARKET,
    )
    factored_credit: bool | None = setting(
        None,
        "Credit the action for each resource with only that resource's reward. If null, this is enabled "
        "only for dqn with a coordination protocol, and only if rewards are sums over resources. Under those "
        "conditions, environment.action_type also defaults to 'multi_discrete'.",
        If.ALLOCATION,
        If.BUILT_IN_REWARD,
        If.OWN_TRAINER,
        If.NOT_SAC,
        If.NOT_TEAM_VALUE,
        If.MULTI_DISCRETE,
        If.ADDITIVE,
    )

    population: Annotated[int, Field(ge=2, multiple_of=2)] | None = setting(
        None,
        "Set the number of perturbed policies that are compared on the same episodes. If null, it is 32.",
        If.EVOLUTION,
    )
    spread: Positive = setting(0.1, "Set the standard deviation of the weight perturbations.", If.EVOLUTION)

    evaluation_interval: Count | Literal["auto"] | None = setting(
        EVALUATION_INTERVAL,
        "Set the number of iterations between evaluations. If null, the policy is evaluated only at the end. "
        f"With auto, it is {EVALUATION_INTERVAL} or more, so that validation plays at most a tenth as many "
        "steps as training. That is the default if environment.factory is set.",
        resumable=True,
    )
    evaluation_episodes: Count = setting(
        20, "Set the number of episodes in each validation and in the final comparison."
    )
    evaluation_seed: Seed = setting(1_000_000, "The held-out episodes are generated from this seed.")
    report: bool = setting(True, "Write report.html after the final comparison.")
    evaluation_time_limit: NonNegative = setting(
        300.0,
        "Allow this many seconds for computing the optimum and running the heuristics in the final "
        "comparison. Any computation that does not fit in this time is skipped.",
        resumable=True,
    )
    early_stopping: bool = setting(
        False, "Stop training when the evaluation results stop improving.", resumable=True
    )
    early_stopping_patience: Count = setting(
        2000, "Stop early after this many episodes without an improvement.", resumable=True
    )
    checkpoint_interval: Count = setting(
        20, "Set the number of iterations between checkpoints.", resumable=True
    )
    keep_checkpoints: Count = setting(
        3, "Keep this many recent checkpoints, in addition to the best one.", resumable=True
    )

    n_step: Count = setting(1, "Set the number of steps in an n-step return.", If.REPLAYS)
    replay_buffer_size: Count = setting(
        200_000, "Set the number of agent steps that each policy's replay buffer holds.", If.REPLAYS
    )
    checkpoint_replay: bool = setting(
        False,
        "Save the replay buffer in every checkpoint, whatever its size. Otherwise only the latest checkpoint "
        "has it, up to 256 MiB.",
        If.OWN_TRAINER,
        If.REPLAYS,
        resumable=True,
    )
    epsilon_start: Probability = setting(1.0, "Set the initial exploration rate.", If.DQN, resumable=True)
    epsilon_end: Probability = setting(0.02, "Set the final exploration rate.", If.DQN, resumable=True)
    epsilon_decay: Probability | None = setting(
        None,
        "Multiply epsilon by this factor after each vectorised step. If null, epsilon decays linearly over "
        "the first fifth of num_episodes.",
        If.OWN_TRAINER,
        If.DQN,
        resumable=True,
    )

    @property
    def learners_sample(self) -> bool:
        """Whether RLlib's learners play their own environments."""
        is_ppo = self.trainer == "rllib" and self.algorithm in ("PPO", AUCTION_PPO)
        return is_ppo and self.num_learners > 1 and not self.num_workers

    @property
    def num_samplers(self) -> int:
        """The number of further processes that sample, which also play the episodes of evaluations."""
        return self.num_learners if self.learners_sample else self.num_workers

    @property
    def sampler_kind(self) -> Literal["learner", "worker"]:
        """The name of one such process in messages."""
        return "learner" if self.learners_sample else "worker"

    @property
    def min_evaluation_interval(self) -> int | None:
        """The fewest iterations between evaluations; None if there is only the final one."""
        return EVALUATION_INTERVAL if self.evaluation_interval == "auto" else self.evaluation_interval

    @property
    def rescaled_features(self) -> Literal["all", "clipped", "none"]:
        """The features whose scaling follows this run. Initial weights depend on their own scaling."""
        if self.initial_checkpoint is None:
            return "all"
        return "none" if (self.trainer, self.algorithm) == ("rllib", AUCTION_PPO) else "clipped"

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check the settings that depend on each other.

        Early stopping requires an ``evaluation_interval``. ``min_workers`` must not exceed ``num_workers``,
        and ``epsilon_end`` must not exceed ``epsilon_start``. Only AuctionPPO has Muon.
        """
        if self.optimizer == "muon" and (self.trainer, self.algorithm) != ("rllib", AUCTION_PPO):
            yield "optimizer", f"cannot be muon unless trainer is rllib and algorithm is {AUCTION_PPO}"
        if self.early_stopping and self.evaluation_interval is None:
            yield "evaluation_interval", "is required when early_stopping is true"
        if (self.min_workers or 0) > self.num_workers:
            yield "min_workers", f"must be at most num_workers ({self.num_workers}), got {self.min_workers}"
        if self.epsilon_start < self.epsilon_end:
            rule = f"must be at least epsilon_end ({self.epsilon_end:g}), got {self.epsilon_start:g}"
            yield "epsilon_start", rule
