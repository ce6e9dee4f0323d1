"""The prices and arrivals that a real plant has seen, kept in a file so that they survive a restart.

Axes: T steps, N agents, R resources.
"""

import io
import logging
import math
import secrets
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.state import Past
from camac_dra.utils.errors import OutputError
from camac_dra.utils.files import atomic_write_bytes

HISTORY_FILE = "history.npz"
_SERIES = ("price", "published", "arrivals")
_NOT_SAVED = "the history of prices and arrivals could not be saved"

_log = logging.getLogger(__name__)


class PlantHistory:
    """The latest steps of a plant, with their Unix times. Unknown values are NaN.

    A file that cannot be read or written causes a warning, never an error.

    Attributes:
        incidents: the number of failed saves.
    """

    def __init__(self, path: Path, problem: EnvironmentConfig, step_seconds: float, length: int) -> None:
        """Start an empty history that saves its last ``length`` steps in ``path``."""
        self.incidents: Counter[str] = Counter()
        self._path = path
        self._problem = problem
        self._step_seconds = step_seconds
        self._length = length
        fields = [
            ("time", float, ()),
            ("price", float, (problem.num_resources,)),
            ("published", float, (problem.num_resources,)),
            ("arrivals", float, (problem.num_agents, problem.num_resources)),
        ]
        self._steps = np.empty(0, fields)  # (T,) oldest first

    def load(self, path: Path) -> None:
        """Add the steps saved in ``path``, if it exists. Agents and resources are matched by name.

        An unreadable file that `add` would overwrite is renamed.
        """
        try:
            self._extend(self._read(path))
        except FileNotFoundError:
            pass
        except Exception as error:  # noqa: BLE001 - a damaged archive can raise anything
            problem = f"{path}: is damaged or unreadable ({type(error).__name__})"
            if path.resolve() == self._path.resolve():
                with suppress(OSError):  # then it cannot be replaced either
                    kept = path.rename(path.with_stem(f"{path.stem}_damaged_{secrets.token_hex(4)}"))
                    problem += f", and was renamed to {kept.name}"
            _log.warning("%s. The agents start without it", problem)

    def add(self, time: float, price: np.ndarray, published: np.ndarray, arrivals: np.ndarray) -> None:
        """Add a step's price (R,), published price (R,) and arrivals (N, R), and save atomically."""
        self._extend(np.array([(time, price, published, arrivals)], self._steps.dtype))
        buffer = io.BytesIO()
        np.savez(
            buffer,
            steps=self._steps,
            step_seconds=self._step_seconds,
            agents=self._problem.agent_ids,
            resources=self._problem.resource_ids,
        )
        try:
            atomic_write_bytes(self._path, buffer.getvalue())
        except OutputError as error:
            if not self.incidents:
                _log.warning("%s. Decisions continue, but a restart will lose the latest history", error)
            self.incidents[_NOT_SAVED] += 1

    def before(self, now: float) -> Past:
        """Return the steps before the Unix time ``now``, with NaN for those in which nothing was recorded."""
        ages = np.rint((now - self._steps["time"]) / self._step_seconds)
        recent = (ages >= 1) & (ages <= self._length)
        # A restart records its step a second time, without arrivals, so the first record wins.
        ages, first = np.unique(ages[recent].astype(int), return_index=True)
        steps = np.full((1, self._length), np.nan, self._steps.dtype)
        steps[0, -ages] = self._steps[recent][first]
        return Past(*(steps[name] for name in _SERIES))

    def _extend(self, steps: np.ndarray) -> None:
        merged = np.concatenate([self._steps, steps])
        _, in_order = np.unique(merged["time"], return_index=True)
        self._steps = merged[in_order[-self._length :]]

    def _read(self, path: Path) -> np.ndarray:
        """Return the steps (T,) in a file, rearranged for this problem's agents and resources."""
        with path.open("rb") as file, np.load(file) as archive:
            saved = dict(archive)
        series = {
            name: _by_name(saved["steps"][name], saved["resources"], self._problem.resource_ids, axis=-1)
            for name in _SERIES
        }
        steps = np.full(len(saved["steps"]), np.nan, self._steps.dtype)
        steps["time"] = saved["steps"]["time"]
        steps["price"] = series["price"]
        steps["published"] = series["published"]
        if math.isclose(saved["step_seconds"], self._step_seconds):  # arrivals are amounts per step
            steps["arrivals"] = _by_name(series["arrivals"], saved["agents"], self._problem.agent_ids, axis=1)
        return steps


def _by_name(values: np.ndarray, names: np.ndarray, wanted: Sequence[str], axis: int) -> np.ndarray:
    """Reorder an axis from ``names`` to ``wanted``, with NaN for new names."""
    padded = np.insert(values, len(names), np.nan, axis)
    position = {name: index for index, name in enumerate(names.tolist())}
    return padded.take([position.get(name, len(names)) for name in wanted], axis)
