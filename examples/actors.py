"""Your own agents, which run as Ray actors and send each other messages.

    python -m examples.actors

It trains ten agents on a ring, and deploys them with and without messages, in about a minute. The messages
were no part of training, so they need not help. ``--address HOST:PORT`` runs the actors on a cluster.
"""

import argparse
import io
import tempfile
from contextlib import redirect_stdout
from functools import partial
from typing import Any

import numpy as np

from camac_dra.coordination import Agent
from camac_dra.deployment import deploy_agent
from camac_dra.run import main

BACKLOG = slice(5, 10)  # the observation's waiting demand for each of five resources, in fair shares
WARNING_LEVEL = 2.0
TRAINING = "--config fast --environment.topology ring --training.name ring --quiet"


class Neighbour(Agent):
    """Follows the trained policy, but asks for less if a neighbour warns of a longer backlog."""

    def __init__(self, agent_id: str, env: Any, model: Any, warns: bool = True) -> None:
        super().__init__(agent_id, env, model)
        self.warns = warns
        self.longest_warning = 0.0

    def receive_message(self, message: dict[str, Any], sender_id: str | None = None) -> None:
        """Remember the longest backlog that was reported since the last decision."""
        self.longest_warning = max(self.longest_warning, message["backlog"])

    def act(self, observation: np.ndarray) -> int:
        """Warn the neighbours of a backlog, and return a request level from 0 to 9."""
        level = super().act(observation)
        backlog = float(observation[BACKLOG].mean())
        if self.warns and backlog > WARNING_LEVEL:
            for neighbour in self.neighbors:
                self.send_message(neighbour, {"backlog": backlog})
        gives_way = self.longest_warning > backlog
        self.longest_warning = 0.0
        return max(level - 1, 0) if gives_way else level


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--address")
    address = parser.parse_args().address
    with tempfile.TemporaryDirectory() as runs:
        with redirect_stdout(io.StringIO()):  # the comparison with rules
            main([*TRAINING.split(), "--training.output_dir", runs])
        for title, warns in (("With messages", True), ("Without messages", False)):
            deployed = deploy_agent(partial(Neighbour, warns=warns), f"{runs}/ring", address=address)
            print(f"\n{title}\n{deployed.text()}")
