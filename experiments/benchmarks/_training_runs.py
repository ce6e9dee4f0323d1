"""Training and argument-parsing helpers for the benchmarks."""

import argparse
from collections.abc import Callable
from typing import Any

from camac_dra.config.schema import Config
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status


def train_to_the_end(experiment: Experiment) -> Status:
    """Train, and exit if a signal interrupts that, so that a partial run never counts as a result."""
    status = experiment.train()
    if status is Status.INTERRUPTED:
        raise SystemExit("Training was interrupted, so this run has no result. Repeat the command")
    return status


def train(config: Config) -> tuple[JointPolicy, dict[str, Any]]:
    """Train one seed, and return its best policy and run statistics."""
    with Experiment.start(config) as experiment:
        status = train_to_the_end(experiment)
        policy = load_policy(experiment.best_checkpoint(), trust=config)
        counters = experiment.algorithm.counters
        seconds = experiment.loop.history.seconds
    return policy, {
        "seed": config.training.seed,
        "status": status.value,
        "seconds": seconds,
        "episodes": counters.episodes,
        "env_steps": counters.env_steps,
        "agent_steps": counters.agent_steps,
    }


def positive(kind: type[int] | type[float]) -> Callable[[str], float]:
    """Return an argparse ``type`` that accepts only positive numbers."""

    def number(text: str) -> float:
        if not kind(text) > 0:
            raise argparse.ArgumentTypeError(f"must be above 0, got {text}")
        return kind(text)

    return number
