"""The calling convention of the functions in ``environment.baselines``."""

from collections.abc import Callable, Hashable, Mapping
from typing import Any

from camac_dra.utils.customisation import signature_of
from camac_dra.utils.errors import ConfigurationError

# Maps the unwrapped environment and the observations by agent to actions by agent. It also receives the infos
# if it has a parameter named ``infos``.
Baseline = Callable[..., Mapping[Hashable, Any]]


def baseline_actions(name: str, baseline: Baseline, env: Any, observations: Any, infos: Any) -> Any:
    """Return a baseline's result, unchecked, or raise `ConfigurationError` with its ``name`` if it fails."""
    arguments = {"infos": infos} if "infos" in signature_of(baseline).parameters else {}
    try:
        return baseline(env, observations, **arguments)
    except Exception as error:  # user code can raise anything
        raise ConfigurationError(
            f"baseline {name!r} raised {type(error).__name__}: {error}. A baseline must take "
            "(env, observations) and return a mapping from agents to actions"
        ) from error
