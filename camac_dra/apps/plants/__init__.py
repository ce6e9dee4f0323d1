"""Adapters (*plants*) through which a deployment measures and controls a real system.

The ``--plant`` option selects one. Its value is ``http://HOST/PATH``, ``cgroups:FOLDER`` or
``kubernetes:CONTEXT``, or a batch scheduler: ``slurm:`` or ``kubernetes-jobs:CONTEXT``.
"""

from collections.abc import Callable, Mapping
from types import MappingProxyType

from camac_dra.apps.plants import cgroups
from camac_dra.apps.plants.cgroups import CgroupPlant
from camac_dra.apps.plants.kubernetes import KubernetesPlant, limits
from camac_dra.apps.plants.web import WebPlant
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.coordination.plant import MeasuredPlant
from camac_dra.utils.errors import ConfigurationError, PlantError
from camac_dra.utils.urls import redact

PLANTS: Mapping[str, Callable[[str, EnvironmentConfig, float], MeasuredPlant]] = MappingProxyType(
    {
        "http": lambda target, *rest: WebPlant(f"http:{target}", *rest),
        "https": lambda target, *rest: WebPlant(f"https:{target}", *rest),
        "cgroups": CgroupPlant,
        "kubernetes": KubernetesPlant,
    }
)
"""Plant factories by ``--plant`` prefix. Each takes the text after the colon, the ``environment`` section,
and the interval in seconds."""


def clean(plant: str) -> list[str]:
    """Remove any resource limits that earlier deployments left on a plant.

    Returns the cgroups or namespaces from which limits were removed.

    Raises:
        ConfigurationError: ``plant`` is neither ``cgroups:FOLDER`` nor ``kubernetes:CONTEXT``, is
            unreachable, or rejects the change.
    """
    kind, colon, target = plant.partition(":")
    if not colon or kind not in ("cgroups", "kubernetes"):
        raise ConfigurationError(
            f"--plant: must be cgroups:FOLDER or kubernetes:CONTEXT (or, for the `clean` command, slurm: or "
            f"kubernetes-jobs:CONTEXT), got {redact(plant)!r}"
        )
    try:
        return cgroups.clean(target) if kind == "cgroups" else limits.clean(target)
    except PlantError as error:
        raise ConfigurationError(f"--plant: {error}") from None


__all__ = ["PLANTS", "CgroupPlant", "KubernetesPlant", "WebPlant", "clean"]
