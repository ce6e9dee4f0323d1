"""A workshop: each order needs a few machine hours before it is due, and the price of power varies.

Arrays have the axes B parallel environments, N agents, R resources.
"""

import numpy as np
from pydantic import Field

from camac_dra.config.schema.base import Count, Section
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome
from camac_dra.environment.heuristic import Heuristic


class LastMinute(Heuristic):
    """The current scheduling rule, which result tables list as a baseline."""

    name = "last_minute"
    description = "an order requests a machine when it cannot wait any longer"

    def requests(self, env):
        world = env.state.world
        return env.state.offer.most * (world["due"] <= world["left"])[..., None]


class Workshop(Dynamics):
    class Settings(Section):
        """The allowed `dynamics.options`; other keys are rejected."""

        longest: Count = Field(4, description="Set the length of the longest order, in hours.")

    heuristics = (LastMinute,)
    num_features = 2

    def begin(self, rng, episode):
        """Return the world at the start of an episode."""
        hours = rng.integers(1, self.settings.longest + 1, self.cells[:2]) * 1.0  # (B, N)
        return {"new": hours, "left": hours, "due": hours + rng.integers(0, 6, hours.shape)}

    def draw(self, rng, time):
        """Sample this step's exogenous event: the price of power, (B, 1, 1)."""
        return rng.random((self.num_envs, 1, 1))

    def offer(self, world, price):
        """Return the largest requests, the price, the order of service, and extra observations."""
        hour = np.minimum(world["left"], 1.0)[..., None]
        features = np.stack([world["left"], world["due"]], axis=2) / self.settings.longest
        return Offer(hour, price=price, order=world["due"], features=features)

    def settle(self, world, price, grants):
        """Return the next world, and the new, served, overdue and lost demand."""
        left = world["left"] - grants[..., 0]
        overdue = np.where(world["due"] <= 0.0, left, 0.0)[..., None]
        outcome = Outcome(world["new"][..., None], grants, overdue, np.zeros_like(grants))
        return {"new": np.zeros_like(left), "left": left, "due": world["due"] - 1.0}, outcome
