"""Dynamics that return one value that is not finite."""

from typing import Any

import numpy as np

from camac_dra.config.schema.base import Section
from camac_dra.environment.dynamics_api import Dynamics
from camac_dra.environment.state import Offer, Outcome, World


class Spoiled(Dynamics):
    """Dynamics that serve all grants, but return one invalid value for the last agent in one step."""

    class Settings(Section):
        array: str = "features"
        number: str = "nan"
        step: int = 2

    num_features = 1

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        return {}

    def draw(self, rng: np.random.Generator, time: int) -> np.ndarray:
        return np.full(self.num_envs, time)

    def offer(self, world: World, draw: Any) -> Offer:
        ones = np.ones((len(draw), *self.cells[1:]))
        return Offer(
            self._with_fault("most", ones, draw), features=self._with_fault("features", ones[..., :1], draw)
        )

    def settle(self, world: World, draw: Any, grants: np.ndarray) -> tuple[World, Outcome]:
        nothing = np.zeros_like(grants)
        return world, Outcome(
            np.ones_like(grants), self._with_fault("served", grants, draw), nothing, nothing
        )

    def _with_fault(self, name: str, array: np.ndarray, time: np.ndarray) -> np.ndarray:
        array = array.copy()
        if name == self.settings.array:
            array[time == self.settings.step, -1] = float(self.settings.number)
        return array
