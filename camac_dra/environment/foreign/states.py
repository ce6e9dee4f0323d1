"""Reads the global state that a third-party environment offers through ``state()``."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from camac_dra.environment.foreign.checked import SETTING, CheckedEnvironment, call_failed
from camac_dra.environment.foreign.values import describe_value, to_real_array
from camac_dra.utils.errors import ConfigurationError


@dataclass(frozen=True)
class StateReader:
    """Converts results of ``state()`` to float32 vectors. They may be nested in dicts, tuples and lists."""

    sizes: dict[str, int]  # of the state's arrays, by path

    @property
    def size(self) -> int:
        """The length S of the vectors."""
        return sum(self.sizes.values())

    @classmethod
    def probe(cls, checked: CheckedEnvironment) -> StateReader | None:
        """Start an episode to measure the state, and return its reader, or None if there is no state.

        Raises:
            ConfigurationError: ``state()`` fails, or does not return finite numbers.
        """
        if not callable(getattr(checked.env, "state", None)):
            return None
        checked.reset(0)
        checked.seed = None  # this episode is not to be stepped
        state = _call_state(checked.env)
        if state is None:
            return None
        reader = cls(_sizes(_split(state)))
        if not reader.size:
            raise _state_error(f"state() must hold at least one number, got {describe_value(state)}")
        return reader

    def read(self, env: Any) -> np.ndarray:
        """Return the environment's current state (S,).

        Raises:
            ConfigurationError: ``state()`` fails, is not finite, or has changed its parts or their sizes.
        """
        parts = _split(_call_state(env))
        sizes = _sizes(parts)
        for path in self.sizes | sizes:
            expected, size = self.sizes.get(path, 0), sizes.get(path, 0)
            if size != expected:
                raise _state_error(
                    f"{path} must keep its size of {expected}, also for absent agents, got {size}"
                )
        return np.concatenate([*parts.values()])


def _call_state(env: Any) -> Any:
    try:
        return env.state()
    except NotImplementedError:  # PettingZoo's default
        return None
    except Exception as error:  # third-party code may raise anything
        raise ConfigurationError(f"{SETTING}: {call_failed(env, 'state', error)}") from error


@np.errstate(over="ignore")  # a number beyond float32 is rejected
def _split(state: Any, path: str = "state()") -> dict[str, np.ndarray]:
    """Return the float32 vectors in a nested state by their paths, with the keys of dicts sorted."""
    numbers = None if isinstance(state, Mapping) else to_real_array(state)
    if numbers is not None:
        vector = numbers.astype(np.float32).ravel()
        if np.isfinite(vector).all():
            return {path: vector}
    if not isinstance(state, Mapping | tuple | list):
        raise _state_error(f"{path} must hold finite numbers, got {describe_value(state)}")
    parts: dict[str, np.ndarray] = {}
    for key in sorted(state, key=str) if isinstance(state, Mapping) else range(len(state)):
        parts |= _split(state[key], f"{path}[{key!r}]")
    return parts


def _sizes(parts: Mapping[str, np.ndarray]) -> dict[str, int]:
    return {path: vector.size for path, vector in parts.items()}


def _state_error(problem: str) -> ConfigurationError:
    return ConfigurationError(f"{SETTING}: {problem}. Fix state(), or use model.type vdn, which needs none")
