"""The teams' agents, which plan the release of their own held jobs in Ray actors."""

import logging
import math
import time
from collections.abc import Mapping
from typing import Any

import numpy as np
import ray
from ray.exceptions import RayError

from camac_dra.apps.holding.outlook import Outlook
from camac_dra.apps.holding.policy import Decisions, decide
from camac_dra.cluster.ray_session import in_short
from camac_dra.deployment.runtime.placement import Placement, is_head_reachable, usable_cores
from camac_dra.utils.errors import FleetError
from camac_dra.utils.logger import warn_once

AGENTS_PER_ACTOR = 100
ANSWER_SECONDS = 60.0  # includes starting a process
PROBE_SECONDS = 5.0  # between checks of Ray's head node
_MAX_FAILED_PROBES = 3

_log = logging.getLogger(__name__)


class TeamHost:
    """Runs some agents. Their memory is in the outlook, so nothing is lost with the process."""

    def decide(self, held: Mapping[str, np.ndarray], outlook: Outlook, cost: float) -> dict[str, Decisions]:
        """Let each team's agent plan its held `JOB` records, at this ``cost`` of waiting."""
        return {team: decide(jobs, outlook, cost) for team, jobs in held.items()}


class Agents:
    """Spreads the teams with held jobs over actors, which start on demand, up to one per core."""

    def __init__(self, wait_cost: float, agents_per_actor: int | None = None) -> None:
        self.actors: dict[int, Any] = {}
        self._wait_cost = wait_cost
        self._agents_per_actor = agents_per_actor
        self._max_actors = usable_cores()
        self._placement = Placement()
        self._probed = time.monotonic()
        self._failed_probes = 0

    def decide(self, held: Mapping[str, np.ndarray], outlook: Outlook) -> dict[str, Decisions]:
        """Return the decisions by team. A team is missing if its actor fails, and the replacement too."""
        count = math.ceil(len(held) / (self._agents_per_actor or AGENTS_PER_ACTOR))
        if count > self._max_actors and self._agents_per_actor:
            warn_once(f"--agents_per_actor: is exceeded, because Ray has only {self._max_actors} cores")
        count = min(count, self._max_actors)
        teams = list(held.items())
        groups = {index: dict(teams[index::count]) for index in range(count)}
        answers = self._ask(groups, outlook)
        answers |= self._ask({index: groups[index] for index in groups.keys() - answers}, outlook)
        return {team: decisions for answer in answers.values() for team, decisions in answer.items()}

    def check_head(self) -> None:
        """Raise `FleetError` once the head node is lost, before Ray ends this process a minute later."""
        if time.monotonic() - self._probed < PROBE_SECONDS:
            return
        self._probed = time.monotonic()
        self._failed_probes = 0 if is_head_reachable() else self._failed_probes + 1
        if self._failed_probes >= _MAX_FAILED_PROBES:
            raise FleetError("Ray's head node does not answer. Start it again, and then `deploy`")

    def close(self) -> None:
        """Stop the actors."""
        self._placement.close()
        for index in list(self.actors):
            self._stop(index)

    def _ask(
        self, groups: Mapping[int, Mapping[str, np.ndarray]], outlook: Outlook
    ) -> dict[int, dict[str, Decisions]]:
        calls = {}
        for index, held in groups.items():
            if index not in self.actors and is_head_reachable():
                self.actors[index] = ray.remote(**self._placement.place(index))(TeamHost).remote()
            if index in self.actors:
                calls[index] = self.actors[index].decide.remote(held, outlook, self._wait_cost)
        ready, _ = ray.wait(list(calls.values()), num_returns=len(calls), timeout=ANSWER_SECONDS)
        answers = {}
        for index, call in calls.items():
            try:
                answers[index] = ray.get(call, timeout=ANSWER_SECONDS if call in ready else 0.0)
            except RayError as error:
                _log.warning("Agent process %d failed, and is replaced: %s", index + 1, in_short(error))
                self._stop(index)
        return answers

    def _stop(self, index: int) -> None:
        actor = self.actors.pop(index)
        if is_head_reachable():  # or else the call would block
            ray.kill(actor)
