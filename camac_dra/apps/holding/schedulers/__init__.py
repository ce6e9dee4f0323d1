"""Adapters for the batch schedulers whose held jobs a deployment releases."""

from collections.abc import Callable, Mapping
from types import MappingProxyType

from camac_dra.apps.holding.schedulers.kubernetes_jobs import KubernetesScheduler
from camac_dra.apps.holding.schedulers.scheduler import Scheduler
from camac_dra.apps.holding.schedulers.slurm import SlurmScheduler

SCHEDULERS: Mapping[str, Callable[..., Scheduler]] = MappingProxyType(
    {"slurm": SlurmScheduler, "kubernetes-jobs": KubernetesScheduler}
)
"""Scheduler adapters by ``--plant`` prefix."""


def open_scheduler(plant: str, *, shadow: bool = False) -> Scheduler:
    """Connect to a batch scheduler; raise `ConfigurationError` if it is unreachable or a right is missing."""
    kind, _, target = plant.partition(":")
    return SCHEDULERS[kind](target, shadow=shadow)
