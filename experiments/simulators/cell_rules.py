"""Rules by which a phone in mobile-env chooses its cells, from its own observation."""

from dataclasses import dataclass
from typing import Any

import numpy as np

SPARE_SIGNAL = 0.05  # the weakest signal that makes a spare cell worth taking


@dataclass(frozen=True)
class Phone:
    """A phone's observation. Arrays have an entry for each cell."""

    connected: np.ndarray
    signal: np.ndarray  # relative to the strongest
    utility: float
    cell_utility: np.ndarray  # the mean over the cell's phones
    load: np.ndarray  # the cell's share of the connections, or 0 if it is out of range

    @classmethod
    def of(cls, observation: np.ndarray) -> Phone:
        """Read mobile-env's flat vector."""
        cells = len(observation) // 4
        connected, signal, utility, *rest = np.split(observation, np.cumsum([cells, cells, 1, cells]))
        return cls(connected > 0, signal, utility.item(), *rest)

    def towards(self, wanted: np.ndarray) -> int:
        """Return the next action: connect the strongest cell, drop unwanted ones, then connect the others."""
        order = np.argsort(-self.signal)
        missing = order[(wanted & ~self.connected)[order]]
        unwanted = order[(self.connected & ~wanted)[order]]
        changes = [*missing[missing == order[0]], *unwanted[::-1], *missing]
        return int(changes[0]) + 1 if changes else 0


def strongest_cell(env: Any, observations: dict[int, np.ndarray]) -> dict[int, int]:
    """Use only the cell with the strongest signal."""
    phones = {name: Phone.of(observation) for name, observation in observations.items()}
    return {name: phone.towards(phone.signal == 1) for name, phone in phones.items()}


def spare_cells(env: Any, observations: dict[int, np.ndarray]) -> dict[int, int]:
    """Use the strongest cell, and any that no other phone uses."""
    actions = {}
    for name, observation in observations.items():
        phone = Phone.of(observation)
        spare = np.where(phone.connected, np.isclose(phone.cell_utility, phone.utility), phone.load == 0)
        actions[name] = phone.towards((phone.signal == 1) | spare & (phone.signal >= SPARE_SIGNAL))
    return actions
