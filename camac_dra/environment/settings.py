"""Helpers that turn a user's configuration and seed into the objects that an environment needs.

They extract validated sections from a configuration, which may be an object or a dict. They also create
random generators from a seed.
"""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from camac_dra.config.schema import Config, CoordinationConfig, EnvironmentConfig
from camac_dra.config.validation import report_unused, settled
from camac_dra.utils.errors import ConfigurationError

# Append new streams at the end, so that the existing ones keep their random numbers.
STREAMS = ("exogenous", "mechanism", "communication", "preference")


def coordination_section(config: EnvironmentConfig | Config | Mapping[str, Any]) -> CoordinationConfig:
    """Return the ``coordination`` section, or its defaults if ``config`` is only an ``environment`` one."""
    if isinstance(config, Mapping) and "environment" in config:
        config, _ = settled(config)
    return config.coordination if isinstance(config, Config) else CoordinationConfig()


def environment_section(
    config: EnvironmentConfig | Config | Mapping[str, Any], is_inherited: Callable[[str], bool] | None = None
) -> EnvironmentConfig:
    """Extract the ``environment`` section from ``config``, and return it validated.

    ``config`` is either a full configuration or just its ``environment`` section. Either may be a dict.

    If a full configuration specifies an agreement (a rule that reduces the agents' requests), that setting is
    copied into the returned section, so that the section can be used on its own. `validated` describes
    ``is_inherited``.

    Raises:
        ConfigurationError: a setting is unknown, of the wrong type, out of range or contradictory, or the
            section names a third-party environment.
    """
    if isinstance(config, Mapping):
        sections = config if "environment" in config else {"environment": config}
        config, ignored = settled(sections)
        own = {
            path: why for path, why in ignored.items() if path.startswith(("environment.", "coordination."))
        }
        report_unused(own, None, is_inherited or getattr(sections["environment"], "is_inherited", None))
    section: EnvironmentConfig = config.environment if isinstance(config, Config) else config
    section = section.with_value("agreement", config.agreement)
    if section.factory is not None:
        raise ConfigurationError(
            f"environment.factory: must be null, got {section.factory!r}. This feature supports only the "
            "built-in resource allocation environment, not third-party environments"
        )
    return section


def describe_trace_costs(config: EnvironmentConfig) -> str | None:
    """Return a message on a replayed trace's prices and agent weights, or None if there is no trace.

    It also warns if training and evaluation use the same part of the trace.
    """
    trace = config.dynamics.replay or config.dynamics.sessions
    if trace is None:
        return None
    price = f"prices come from {trace.price}" if trace.price else f"a unit costs {trace.price_base:g}"
    weighting = "all agents count the same"
    if config.weights is not None:
        weighting = "agents are weighted by environment.weights"
    note = ""
    if trace.evaluation is None:
        note = (
            " Evaluation uses the same trace as training: set "
            f"environment.dynamics.{config.dynamics.kind}.evaluation to hold out part of it."
        )
    return f"In this trace {price}, and {weighting}.{note}"


def generators(seed: int) -> dict[str, np.random.Generator]:
    """Derive one independent random generator from ``seed`` for each source of randomness in `STREAMS`."""
    children = np.random.SeedSequence(seed).spawn(len(STREAMS))
    return {name: np.random.default_rng(child) for name, child in zip(STREAMS, children, strict=True)}
