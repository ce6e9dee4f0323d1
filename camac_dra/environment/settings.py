"""Accept what users give: the ``environment`` section in any of its forms, and seeds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from camac_dra.utils.config.validation import say_once, settled, shown
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.schema import Config, CoordinationConfig, EnvironmentConfig

# New ones go to the end: those before draw what they drew.
STREAMS = ("exogenous", "mechanism", "communication", "preference")


def coordination_section(config: EnvironmentConfig | Config | Mapping[str, Any]) -> CoordinationConfig:
    """Return the ``coordination`` section of a whole configuration; its defaults where only ``environment``
    is given.
    """
    if isinstance(config, Mapping) and "environment" in config:
        config, _ = settled(config)
    return config.coordination if isinstance(config, Config) else CoordinationConfig()


def environment_section(config: EnvironmentConfig | Config | Mapping[str, Any]) -> EnvironmentConfig:
    """Return the validated ``environment`` section of a section, a whole configuration, or a dict of either.

    It is complete by itself: that of a whole configuration says how agents agree.

    Raises:
        ConfigurationError: a setting is unknown, of the wrong type, out of range or contradictory, or the
            section names somebody else's environment.
    """
    if isinstance(config, Mapping):
        config, ignored = settled(config if "environment" in config else {"environment": config})
        for path, reason in ignored.items():
            if path.startswith(("environment.", "coordination.")):  # what others lack is theirs to say
                say_once(f"{path}: {reason}")
    section: EnvironmentConfig = config.environment if isinstance(config, Config) else config
    section = section.with_value("agreement", config.agreement)
    if section.factory is not None:
        raise ConfigurationError(
            f"environment.factory: must be null for the allocation problem, got {section.factory!r}"
        )
    return section


def stakes(config: EnvironmentConfig) -> str | None:
    """Say what agents pay and who counts more in the user's own trace; None: there is none."""
    trace = config.dynamics.replay or config.dynamics.sessions
    if trace is None:
        return None
    price = f"prices are those of {trace.price}" if trace.price else f"a unit costs {trace.price_base:g}"
    counts = "all agents count the same"
    if config.weights is not None:
        counts = f"agents count as environment.weights say ({shown(config.weights)})"
    again = ""
    if trace.evaluation is None:
        again = (
            " Evaluation plays the same trace as training: "
            f"environment.dynamics.{config.dynamics.kind}.evaluation keeps a part of it back."
        )
    return f"In this trace {price}, and {counts}.{again}"


def generators(seed: int) -> dict[str, np.random.Generator]:
    """Return a generator for each of `STREAMS`, none of which depends on what is drawn from the others."""
    children = np.random.SeedSequence(seed).spawn(len(STREAMS))
    return {name: np.random.default_rng(child) for name, child in zip(STREAMS, children, strict=True)}
