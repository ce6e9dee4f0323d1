"""Ray Tune helpers shared by benchmarks and searches."""

import os
import signal
from collections.abc import Iterable
from pathlib import Path

from ray.tune import ResultGrid, Tuner

from camac_dra.cluster.nodes import wait_for_resources
from camac_dra.cluster.ray_session import quiet_ray, resources_of
from camac_dra.config.schema import Config
from camac_dra.training.experiment import Experiment
from camac_dra.training.persistence.run_directory import wait_until_unlocked
from camac_dra.utils.machine import available_cores
from camac_dra.utils.signals import preserve_handlers

# Tune never removes its handler for these, which would swallow the next Ctrl-C. Windows has no SIGUSR1.
TUNE_SIGNALS = [getattr(signal, name) for name in ("SIGINT", "SIGUSR1") if hasattr(signal, name)]
ORPHAN_SECONDS = 30.0  # Ray's workers poll for their node's death, and so outlive a killed driver by seconds


def num_extra_processes(configs: Iterable[Config]) -> int:
    """Return the size of a `ray_session` that fits every trial and uses every core.

    It is at least 1. With 0, the session would leave it to Tune to start Ray, which listens on the network.
    """
    return max(2, available_cores(), *(len(resources_of(config).bundles) for config in configs)) - 1


def wait_for_trials(configs: Iterable[Config]) -> None:
    """Wait, as `wait_for_resources` does, for room for the largest trial. Tune would wait in silence."""
    largest = max(configs, key=lambda config: len(resources_of(config).bundles))
    remedy = "fewer --num_workers or --training.num_learners"
    wait_for_resources(resources_of(largest).bundles, largest.training.wait_limit, remedy)


def run_tuner(tuner: Tuner) -> ResultGrid:
    """Return the results of ``tuner.fit()``, which returns normally after Ctrl-C."""
    with preserve_handlers(TUNE_SIGNALS):
        return tuner.fit()


def prepare_trial_process() -> None:
    """Silence Ray, and leave Tune's folder for the trial, so that a simulator finds its relative paths."""
    quiet_ray()
    os.chdir(os.environ.get("TUNE_ORIG_WORKING_DIR", os.curdir))


def open_trial(config: Config) -> Experiment:
    """Start or resume a trial's run, once the process of any earlier attempt has exited.

    Raises:
        CheckpointError: another process is still using the run after `ORPHAN_SECONDS`.
    """
    wait_until_unlocked(Path(config.training.output_dir) / str(config.training.name), ORPHAN_SECONDS)
    return Experiment.begin_or_resume(config)
