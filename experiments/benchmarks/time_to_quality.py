"""Measure the time in which our PPO and stock RLlib's reach 70 % of the optimum on the default problem.

Run it with ``python experiments/benchmarks/time_to_quality.py [--quick] [--json FILE]``. The times are the
CPU seconds of sampling and learning on one thread. Between iterations, and off the clock, the policy is
evaluated on the held-out episodes. RLlib runs with the settings of ``--config fast``, and is stopped after
ten times our time. Its default settings run for one seed only, since their first iteration takes minutes.
"""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")

import argparse
import json
import tempfile
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from ray.rllib.algorithms.ppo import PPOConfig
from ray.rllib.connectors.env_to_module import MeanStdFilter

from camac_dra.cluster.ray_session import quiet_ray, ray_session
from camac_dra.config.config_loader import build_config
from camac_dra.config.requirements import sampled
from camac_dra.config.schema import Config
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.rllib import RLlibEnvironment, network_spec, policies, save_policies
from camac_dra.training.algorithm import make_algorithm
from camac_dra.training.algorithms.ppo import VALUE_WEIGHT
from camac_dra.training.evaluation.episodes import evaluate, reference_points, summarise

GOAL = 0.7  # fraction of the optimum
TARGET_RATIO = 8.0
MAX_RATIO = 10.0
MAX_SECONDS = 60.0  # for our PPO
CHECK_SECONDS = 0.5  # between evaluations of our PPO; RLlib's is evaluated at multiples of our time
RLLIB_HIDDEN_SIZES = [256, 256]  # those of RLlib's default network, which `save_policies` cannot save
RLLIB_ENVS = 8  # with which stock RLlib samples fastest


@dataclass(frozen=True)
class Outcome:
    """The CPU seconds after which training stopped, and the best fraction of the optimum until then."""

    seconds: float
    share: float


def train_to_goal(
    iterate: Callable[[], Any], share: Callable[[], float], interval: float, limit: float
) -> Outcome:
    """Call ``iterate`` for ``limit`` CPU seconds, or until a check every ``interval`` finds the goal met."""
    seconds = checked = best = 0.0
    while best < GOAL and seconds < limit:
        started = time.process_time()
        iterate()
        seconds += time.process_time() - started
        if seconds >= min(limit, checked + interval):
            checked = seconds
            best = max(best, share())
    return Outcome(seconds, best)


def share_function(config: Config) -> Callable[[JointPolicy], float]:
    """Return a function that gives a policy's fraction of the optimum on the held-out episodes."""
    episodes = config.held_out(), config.training.evaluation_episodes, config.training.evaluation_seed
    reference = reference_points(*episodes)
    return lambda policy: summarise([evaluate(policy, *episodes)], reference).share_of_oracle or 0.0


def default_settings(config: Config) -> PPOConfig:
    """Return RLlib's default PPO for the default problem, sampling in this process."""
    return (
        PPOConfig()
        .environment(RLlibEnvironment, env_config={}, disable_env_checking=True)
        .multi_agent(**policies({}))
        .rl_module(rl_module_spec=network_spec(hidden_sizes=RLLIB_HIDDEN_SIZES))
        .env_runners(num_env_runners=0, num_envs_per_env_runner=RLLIB_ENVS)
        .debugging(seed=config.training.seed)
    )


def our_settings(config: Config) -> PPOConfig:
    """Return stock RLlib's PPO with the network and the hyperparameters of ``config``."""
    training = config.training
    num_envs, steps = sampled(config)
    return (
        default_settings(config)
        .multi_agent(count_steps_by="agent_steps")
        .rl_module(rl_module_spec=network_spec(hidden_sizes=list(config.model.hidden_sizes)))
        .env_runners(env_to_module_connector=lambda env, spaces, device: MeanStdFilter(multi_agent=True))
        .training(
            lr=config.model.learning_rate,
            gamma=config.model.gamma,
            lambda_=training.gae_lambda,
            clip_param=training.clip_param,
            use_kl_loss=False,
            entropy_coeff=training.entropy_coeff,
            vf_clip_param=float("inf"),
            vf_loss_coeff=VALUE_WEIGHT,
            grad_clip=training.grad_clip,
            num_epochs=training.num_epochs,
            minibatch_size=training.batch_size,
            train_batch_size_per_learner=num_envs * steps * config.environment.num_agents,
        )
    )


def train_rllib(settings: PPOConfig, share: Callable[[JointPolicy], float], limit: float) -> Outcome:
    """Train RLlib's PPO until it reaches the goal or the time limit."""
    algorithm = settings.build_algo()

    def current_share() -> float:
        with tempfile.TemporaryDirectory() as folder:
            save_policies(algorithm, Path(folder) / "checkpoint")
            return share(load_policy(Path(folder) / "checkpoint"))

    try:
        return train_to_goal(algorithm.train, current_share, limit / MAX_RATIO, limit)
    finally:
        algorithm.stop()


def measure(seed: int, share: Callable[[JointPolicy], float], *, quick: bool) -> dict[str, Outcome]:
    """Train one seed of our PPO and of RLlib's, and return the outcomes by name."""
    config = build_config("fast", {"training.seed": seed})
    own = make_algorithm(config)
    outcomes = {
        "own": train_to_goal(
            own.train, lambda: share(own.joint_policy()), CHECK_SECONDS, 0.1 if quick else MAX_SECONDS
        )
    }
    own.stop()
    for settings in (our_settings,) if quick or seed else (our_settings, default_settings):
        outcomes[settings.__name__] = train_rllib(
            settings(config), share, MAX_RATIO * outcomes["own"].seconds
        )
    return outcomes


def main() -> None:
    """Measure three seeds, print the results, and optionally write them as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--quick", action="store_true", help="Train one seed for a few iterations.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Also write the results to FILE as JSON.")
    options = parser.parse_args()
    quiet_ray()
    share = share_function(build_config("fast"))
    results = []
    with ray_session(1):
        for seed in range(1 if options.quick else 3):
            outcomes = measure(seed, share, quick=options.quick)
            own = outcomes["own"]
            for name, outcome in outcomes.items():
                ratio = outcome.seconds / own.seconds
                missed = own.share < GOAL if name == "own" else ratio < TARGET_RATIO
                remark = "; missed the target" * (missed and not options.quick)
                print(
                    f"seed {seed}, {name}: {outcome.share:.1%} after {outcome.seconds:.1f} s, "
                    f"{ratio:.1f} times our time{remark}",
                    flush=True,
                )
            results.append({name: asdict(outcome) for name, outcome in outcomes.items()})
    if options.json is not None:
        options.json.write_text(json.dumps(results, indent=2))


if __name__ == "__main__":
    main()
