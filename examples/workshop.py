"""Your own scenario: orders bid for machine hours, and RLlib's ``AuctionPPO`` learns the bids.

    python -m camac_dra.run --config examples/workshop.yaml

Each order needs a few hours on any machine before it is due, and machines sometimes stop for an hour.
Expect a win against the rule after about half a minute, with a tenth less tardiness.

Arrays have the axes B parallel environments, N agents, R resources (here 1).
"""

import numpy as np
from pydantic import Field

from camac_dra.config.schema import EnvironmentConfig
from camac_dra.config.schema.base import Count, Section
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, ScoreMetric, World
from camac_dra.environment.heuristic import Heuristic

DAY = 8  # hours


class EarliestDueDate(Heuristic):
    """The workshop's present rule, which the result table lists as a baseline."""

    name = "earliest_due_date"
    description = "the earlier an order is due, the higher it bids"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return each order's bid, between 0 and 1, times its largest request."""
        due = env.state.world["due"]
        bids = 1.0 / (1.0 + due - due.min())
        return env.state.offer.most * bids[..., None]


class Workshop(Dynamics):
    """One agent per order, and one step per hour."""

    class Settings(Section):
        """The allowed ``dynamics.options``; other keys are rejected."""

        longest: Count = Field(4, description="Set the length of the longest order, in hours.")
        stops: float = Field(0.1, ge=0, lt=1, description="Set the share of hours with a stopped machine.")

    heuristics = (EarliestDueDate,)
    fallback_rules = heuristics  # for the auctions of a deployment that lack a bid
    num_features = 3
    shared_metrics = ()  # TensorBoard then shows only the `figures`

    @classmethod
    def score_metric(cls, problem: EnvironmentConfig) -> ScoreMetric:
        """Rank the policies by one of the `figures`."""
        return ScoreMetric("tardiness", "min")

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Return new orders. All arrays are (B, N), in hours, and ``due`` counts from the present."""
        hours = rng.integers(1, self.settings.longest + 1, (self.num_envs, self.num_agents)).astype(float)
        due = hours + rng.integers(0, DAY, hours.shape)
        return {"new": hours, "left": hours, "due": due, "tardiness": np.zeros_like(hours)}

    def draw(self, rng: np.random.Generator, time: int) -> np.ndarray:
        """Sample this hour's random event: the number of machines that work, (B, 1, 1)."""
        is_stopped = rng.random((self.num_envs, 1, 1)) < self.settings.stops
        return self.constraints.capacity - is_stopped

    def offer(self, world: World, draw: np.ndarray) -> Offer:
        """Let each open order bid for one machine hour, and show it its work, due date and slack."""
        left, due = world["left"], world["due"]
        features = np.stack([left, due, np.maximum(due - left, 0.0)], axis=2) / DAY
        return Offer(most=np.minimum(left, 1.0)[..., None], capacity=draw, features=features)

    def settle(self, world: World, draw: np.ndarray, grants: np.ndarray) -> tuple[World, Outcome]:
        """Work for an hour. An order that is open after its due date pays the holding cost."""
        late = ((world["left"] > 0.0) & (world["due"] <= 0.0)).astype(float)
        outcome = Outcome(
            demanded=world["new"][..., None],
            served=grants,
            waiting=late[..., None],
            lost=np.zeros_like(grants),
        )
        next_world = {
            "new": np.zeros_like(late),
            "left": world["left"] - grants[..., 0],
            "due": world["due"] - 1.0,
            "tardiness": world["tardiness"] + late,
        }
        return next_world, outcome

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return the hours by which each episode's orders were late, in total."""
        return {"tardiness": world["tardiness"].sum(axis=1)}
