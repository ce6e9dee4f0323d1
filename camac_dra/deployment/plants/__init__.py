"""Real plants by name: ``--plant http://HOST/PATH``, ``cgroups:FOLDER`` or ``kubernetes:CONTEXT``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType

from camac_dra.coordination.plant import MeasuredPlant
from camac_dra.deployment.plants import cgroups
from camac_dra.deployment.plants.cgroups import CgroupPlant
from camac_dra.deployment.plants.kubernetes import KubernetesPlant, limits
from camac_dra.deployment.plants.web import WebPlant
from camac_dra.utils.errors import ConfigurationError, PlantError
from camac_dra.utils.schema.environment import EnvironmentConfig

PLANTS: Mapping[str, Callable[[str, EnvironmentConfig, float], MeasuredPlant]] = MappingProxyType(
    {
        "http": lambda where, *rest: WebPlant(f"http:{where}", *rest),
        "https": lambda where, *rest: WebPlant(f"https:{where}", *rest),
        "cgroups": CgroupPlant,
        "kubernetes": KubernetesPlant,
    }
)
"""By the word before the colon; each takes what follows it, the ``environment`` section, and seconds per
step."""


def clean(plant: str) -> list[str]:
    """Remove the limits that any `deploy` has left on a plant; return the groups or namespaces that had some.

    Raises:
        ConfigurationError: ``plant`` is neither ``cgroups:FOLDER`` nor ``kubernetes:CONTEXT``, cannot be
            reached, or refuses.
    """
    kind, colon, where = plant.partition(":")
    if not colon or kind not in ("cgroups", "kubernetes"):
        raise ConfigurationError(f"--plant: must be cgroups:FOLDER or kubernetes:CONTEXT, got {plant!r}")
    try:
        return cgroups.clean(where) if kind == "cgroups" else limits.clean(where)
    except PlantError as error:
        raise ConfigurationError(f"--plant: {error}") from None


__all__ = ["PLANTS", "CgroupPlant", "KubernetesPlant", "WebPlant", "clean"]
