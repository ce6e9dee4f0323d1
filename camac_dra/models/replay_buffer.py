"""A replay buffer for off-policy learning."""

from dataclasses import dataclass, fields
from typing import Any

import numpy as np

from camac_dra.models.files import tensors_to_arrays, to_plain
from camac_dra.utils.errors import ConfigurationError, ExperienceError, check_integer


@dataclass(frozen=True, slots=True)
class Transitions:
    """A batch of transitions. The TD target is ``rewards + discounts * V(next_states)``.

    In transitions of a whole team of N agents, states, actions and masks have an agent axis after the first.
    """

    states: np.ndarray  # (rows, *shape) float32
    actions: np.ndarray  # (rows, *action_shape) int64, or float32 if continuous
    rewards: np.ndarray  # (rows,) or (rows, C) by component, float32; discounted sums over several steps
    next_states: np.ndarray  # (rows, *shape) float32
    discounts: np.ndarray  # (rows,) float32: gamma ** steps, or 0 if the episode terminated
    next_masks: np.ndarray | None = None  # (rows, A) bool: actions that are possible in next_states
    active: np.ndarray | None = None  # (rows, N) bool, the agents of a team that acted
    next_active: np.ndarray | None = None  # (rows, N) bool, the agents that act in next_states
    global_states: np.ndarray | None = None  # (rows, S) float32, the environment's own state
    next_global_states: np.ndarray | None = None  # (rows, S) float32

    def __len__(self) -> int:
        return len(self.rewards)


COLUMNS = tuple(column.name for column in fields(Transitions))


class ExperienceBuffer:
    """A ring buffer of the latest ``max_size`` transitions, stored in arrays and sampled with replacement.

    A transition with F features takes 8 F + 16 bytes. The arrays are allocated on the first insertion, and
    the operating system commits the memory as they fill.
    """

    def __init__(self, max_size: int = 100_000, *, seed: int | np.random.Generator | None = None) -> None:
        """``seed`` is the seed or the random generator used for sampling."""
        self.max_size = check_integer("max_size", max_size, 1, ConfigurationError)
        self._rng = np.random.default_rng(seed)
        self._added: int
        self.clear()

    @property
    def max_size(self) -> int:
        """The capacity, in transitions. Assigning another one keeps the latest transitions that fit."""
        return vars(self)["max_size"]  # where pickles of released versions have it

    @max_size.setter
    def max_size(self, max_size: int) -> None:
        is_filled = bool(vars(self).get("_columns"))
        if is_filled or max_size is not None:  # a subclass with its own storage may have no limit
            check_integer("max_size", max_size, 1, ConfigurationError)
        if is_filled and max_size != self.max_size:
            latest = np.arange(self._added - min(len(self), max_size), self._added) % self.max_size
            for name, column in self._columns.items():
                self._columns[name] = np.zeros((max_size, *column.shape[1:]), column.dtype)
                self._columns[name][: len(latest)] = column[latest]
            self._added = len(latest)
        vars(self)["max_size"] = max_size

    @property
    def nbytes(self) -> int:
        """The size of the stored transitions, in bytes."""
        return sum(column[: len(self)].nbytes for column in self._columns.values())

    def clear(self) -> None:
        """Remove all transitions, so that the buffer can be refilled with transitions of any one shape."""
        self._columns: dict[str, np.ndarray] = {}
        self._added = 0

    def __len__(self) -> int:
        return min(self._added, self.max_size)

    def is_ready(self, batch_size: int) -> bool:
        """Return whether the buffer holds at least ``batch_size`` transitions."""
        return len(self) >= batch_size

    # Adding

    def add(self, experience: tuple[Any, ...]) -> None:
        """Add one transition, given as ``(state, action, reward, next_state, done)``.

        Raises:
            ExperienceError: the transition is malformed or not finite; the buffer is left unchanged.
        """
        if len(experience) != 5:
            raise ExperienceError(
                f"experience must be (state, action, reward, next_state, done), got {len(experience)} entries"
            )
        state, next_state = (np.asarray(experience[i], np.float32) for i in (0, 3))
        action = np.asarray(experience[1])
        reward = float(experience[2])
        done = bool(experience[4])
        shape = self._columns["states"].shape[1:] if self._columns else state.shape
        if state.shape != shape or next_state.shape != shape:
            raise ExperienceError(
                f"state and next_state must have shape {shape}, got {state.shape} and {next_state.shape}"
            )
        for name, values in (("state", state), ("reward", np.array([reward])), ("next_state", next_state)):
            if (faulty := values[~np.isfinite(values)]).size:
                raise ExperienceError(f"{name} must be finite, got {faulty[0]}")
        discount = np.array([0.0 if done else 1.0], np.float32)
        self.extend(Transitions(state[None], action[None], np.array([reward]), next_state[None], discount))

    def extend(self, new: Transitions) -> None:
        """Add a batch of transitions, overwriting the oldest ones if the buffer is full.

        A column's type is widened if necessary, for example when an action of 0.7 follows an action of 0.

        Raises:
            ExperienceError: a column's shape differs from the stored one; the buffer is left unchanged.
        """
        rows = {name: column for name in COLUMNS if (column := getattr(new, name)) is not None}
        for name, column in rows.items():
            stored = self._columns.get(name, column).shape[1:]
            if column.shape[1:] != stored:
                if [n for n in column.shape[1:] if n != 1] != [n for n in stored if n != 1]:
                    raise ExperienceError(f"{name} must have shape {stored}, got {column.shape[1:]}")
                rows[name] = column.reshape(len(column), *stored)
        for name, column in rows.items():
            if name not in self._columns:
                self._columns[name] = np.zeros(
                    (self.max_size, *column.shape[1:]), _storage_dtype(column.dtype)
                )
                if self._added:  # masks, which older checkpoints omit if all actions were valid
                    self._columns[name][:] = True
            elif column.dtype != self._columns[name].dtype:
                self._columns[name] = _widened(self._columns[name], column.dtype)
        count = min(len(new), self.max_size)
        indices = (self._added + np.arange(count)) % self.max_size
        for name, column in rows.items():
            self._columns[name][indices] = column[len(new) - count :]
        self._added += count

    # Sampling

    def sample(self, batch_size: int) -> list[tuple[np.ndarray, Any, float, np.ndarray, bool]]:
        """Return ``batch_size`` transitions ``(state, action, reward, next_state, done)``.

        Raises:
            ExperienceError: the buffer holds fewer than ``batch_size`` transitions.
        """
        batch = self.draw(batch_size)
        done = (batch.discounts == 0.0).tolist()
        actions, rewards = batch.actions.tolist(), batch.rewards.tolist()
        return list(zip(batch.states, actions, rewards, batch.next_states, done, strict=True))

    def draw(self, batch_size: int) -> Transitions:
        """Return ``batch_size`` transitions, drawn with replacement, as arrays.

        Raises:
            ExperienceError: the buffer holds fewer than ``batch_size`` transitions.
        """
        if batch_size < 1 or not self.is_ready(batch_size):
            raise ExperienceError(
                f"batch_size must be between 1 and the buffer's length ({len(self)}), got {batch_size}"
            )
        indices = self._rng.integers(len(self), size=batch_size)
        return Transitions(**{name: column.take(indices, axis=0) for name, column in self._columns.items()})

    # State

    def get_state(self) -> dict[str, Any]:
        """Return a copy of the buffer's state as plain values and tensors."""
        num_stored = len(self)
        state = {
            "max_size": self.max_size,
            "columns": {name: column[:num_stored] for name, column in self._columns.items()},
            "added": self._added,
            "generator": self._rng.bit_generator.state,
        }
        return to_plain(state)

    def set_state(self, state: dict[str, Any]) -> None:
        """Restore a state that `get_state` returned.

        Raises:
            ExperienceError: the saved buffer has a different ``max_size`` from this buffer.
        """
        columns = tensors_to_arrays(state["columns"])
        num_stored = min(state["added"], state["max_size"])
        if state["max_size"] != self.max_size:
            raise ExperienceError(
                f"the saved buffer has max_size {state['max_size']}, but this buffer has {self.max_size}"
            )
        self.clear()
        for name, column in columns.items():
            self._columns[name] = np.zeros((self.max_size, *column.shape[1:]), column.dtype)
            self._columns[name][:num_stored] = column
        self._added = state["added"]
        self._rng.bit_generator.state = state["generator"]


def _storage_dtype(dtype: np.dtype[Any]) -> Any:
    """Return float32 for a floating-point type, and the type itself otherwise."""
    return np.float32 if dtype.kind == "f" else dtype


def _widened(stored: np.ndarray, dtype: np.dtype[Any]) -> np.ndarray:
    """Return ``stored`` in a type that also holds values of ``dtype``, copying it only if necessary."""
    kinds = {stored.dtype.kind, dtype.kind}
    if len(kinds) > 1 and not kinds <= set("biuf"):  # NumPy would turn numbers into text
        return stored.astype(object, copy=False)
    return stored.astype(_storage_dtype(np.promote_types(stored.dtype, dtype)), copy=False)
