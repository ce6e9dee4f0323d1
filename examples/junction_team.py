"""Talking cars with a conflict resolver. RLlib trains them, and they run as Ray actors in your own Agent.

    python -m examples.junction_team

Expect a table after about two minutes, and then the deployment. No car drives into another. But arrivals are
no actions, so a new car can still appear on one that waits at the entry. Add an address to use a Ray cluster.
"""

import sys
from pathlib import Path
from typing import Any

import camac_dra
from camac_dra.coordination import Agent
from examples.junction import BRAKE, DRIVE, Cell, Junction


def claims(env: Junction, name: str, action: int) -> dict[Cell, float]:
    """Return the cell that a car will be in."""
    cell = env.cars[name].cell_after(1 if action == DRIVE else 0)
    return {} if cell is None else {cell: 1.0}


class Driver(Agent):
    """A car that never waits on an empty road."""

    def act(self, observation: Any) -> int:
        """Follow the trained policy while another car is within earshot."""
        action = super().act(observation)
        return action if self.neighbors else DRIVE


if __name__ == "__main__":
    address = sys.argv[1] if sys.argv[1:] else None
    settings = {"environment.claims": claims, "environment.yield_action": BRAKE, "training.trainer": "rllib"}
    settings |= {"environment.mechanism": "first_come", "training.num_episodes": 1280}
    run = camac_dra.train(Path(__file__).with_name("junction.yaml"), settings, address=address)
    run.deploy(Driver, steps=200, address=address)
