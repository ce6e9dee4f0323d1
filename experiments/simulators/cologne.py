"""Eight traffic signals in Cologne from 7 to 8 a.m., simulated by SUMO. See cologne.yaml for how to run it.

The roads and the 2,046 trips are those of the RESCO benchmark (Ault and Sharon 2021), read from the package
sumo-rl. The seed draws the drivers' speeds and their dawdling. libsumo allows one instance per process.
"""

import bisect
import tempfile
from importlib.metadata import distribution
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import libsumo
import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

from .signal_rules import BANDS, EXISTS, GREEN, MAX_PHASES, NUM_FEATURES, STANDING

SCENARIO = Path(str(distribution("sumo-rl").locate_file("sumo_rl/nets/RESCO/cologne8/cologne8")))
STEP_SECONDS = 10
YELLOW_SECONDS = 3
END_SECONDS = 8 * 3600
STANDING_SPEED = 1.0  # m/s


def green_phases() -> dict[str, list[str]]:
    """Return each signal's phases without yellow. A phase has a letter for each turn; G and g are green."""
    programs = ElementTree.parse(SCENARIO.with_suffix(".net.xml")).iterfind("tlLogic")
    states = {program.attrib["id"]: [phase.attrib["state"] for phase in program] for program in programs}
    return {signal: [state for state in states[signal] if "y" not in state] for signal in states}


class Cologne(ParallelEnv):
    """Every ten seconds, each signal chooses its green phase. A change begins with three seconds of yellow.

    A signal's reward is minus the minutes that vehicles lose, from when they approach it until they approach
    another. The last infos hold ``delay``: the seconds that a trip loses on the road or waiting to enter it.
    """

    def __init__(self) -> None:
        self._phases = green_phases()
        self.possible_agents = list(self._phases)
        self.agents: list[str] = []
        self._serves = {  # (turns, phases)
            signal: np.array([[light in "Gg" for light in phase] for phase in phases]).T
            for signal, phases in self._phases.items()
        }
        self._folder = tempfile.TemporaryDirectory()
        self._trips = Path(self._folder.name, "trips.xml")

    def observation_space(self, agent: str) -> spaces.Box:
        """Return the space of all signals; signal_rules.py describes its entries."""
        return spaces.Box(0, np.inf, (MAX_PHASES * NUM_FEATURES,))

    def action_space(self, agent: str) -> spaces.Discrete:
        """Return the space of the signal's two to four phases."""
        return spaces.Discrete(len(self._phases[agent]))

    def reset(self, seed: int | None = None, options: Any = None) -> tuple[dict, dict]:
        """Start the hour with empty roads."""
        libsumo.close()
        seeding = ["--random"] if seed is None else ["--seed", str(seed % 2**31)]
        files = ["-c", str(SCENARIO.with_suffix(".sumocfg")), "--tripinfo-output", str(self._trips)]
        all_trips = ["--tripinfo-output.write-unfinished", "--tripinfo-output.write-undeparted"]
        libsumo.start(["sumo", *files, *all_trips, *seeding, "--time-to-teleport", "-1", "--no-warnings"])
        self.agents = list(self.possible_agents)
        self._green = dict.fromkeys(self.agents, 0)
        self._vehicles: dict[str, tuple[str | None, float]] = {}  # the signal to blame, and seconds lost
        return self._measure()[0], {signal: {} for signal in self.agents}

    def step(self, actions: dict[str, int]) -> tuple[dict, dict, dict, dict, dict]:
        """Simulate ten seconds."""
        now = libsumo.simulation.getTime()
        for signal, action in actions.items():
            lights = zip(self._phases[signal][self._green[signal]], self._phases[signal][action], strict=True)
            yellow = "".join("y" if old in "Gg" and new == "r" else old for old, new in lights)
            libsumo.trafficlight.setRedYellowGreenState(signal, yellow)
        libsumo.simulationStep(now + YELLOW_SECONDS)
        self._green.update(actions)
        for signal, action in actions.items():
            libsumo.trafficlight.setRedYellowGreenState(signal, self._phases[signal][action])
        libsumo.simulationStep(now + STEP_SECONDS)
        observations, rewards = self._measure()
        over = now + STEP_SECONDS >= END_SECONDS
        info = {"delay": self._finish()} if over else {}
        ended, truncated, infos = (dict.fromkeys(observations, value) for value in (False, over, info))
        return observations, rewards, ended, truncated, infos

    def close(self) -> None:
        """End the simulation, and delete its file of trips."""
        libsumo.close()
        self._folder.cleanup()

    def _measure(self) -> tuple[dict[str, np.ndarray], dict[str, float]]:
        """Return the observations, and the rewards since the last call."""
        counts = {signal: np.zeros((len(serves), STANDING + 1)) for signal, serves in self._serves.items()}
        rewards = dict.fromkeys(self.agents, 0.0)
        for vehicle in libsumo.vehicle.getIDList():
            blamed, lost_before = self._vehicles.get(vehicle, (None, 0.0))
            for signal, turn, metres, _ in libsumo.vehicle.getNextTLS(vehicle)[:1]:
                if metres < BANDS[-1]:
                    blamed = signal
                    counts[signal][turn, bisect.bisect(BANDS, metres)] += 1
                    counts[signal][turn, STANDING] += libsumo.vehicle.getSpeed(vehicle) < STANDING_SPEED
            lost = libsumo.vehicle.getTimeLoss(vehicle)
            self._vehicles[vehicle] = blamed, lost
            if blamed is not None:
                rewards[blamed] -= (lost - lost_before) / 60
        observations = {}
        for signal, serves in self._serves.items():
            phases = np.zeros((MAX_PHASES, NUM_FEATURES), np.float32)
            phases[: serves.shape[1], :EXISTS] = serves.T @ counts[signal]
            phases[: serves.shape[1], EXISTS] = phases[self._green[signal], GREEN] = 1
            observations[signal] = phases.ravel()
        return observations, rewards

    def _finish(self) -> float:
        """End the episode, and return the mean delay of all trips, including the unfinished ones."""
        self.agents = []
        libsumo.close()  # completes the file
        trips = [trip.attrib for trip in ElementTree.parse(self._trips).iterfind("tripinfo")]
        return float(np.mean([float(trip["timeLoss"]) + float(trip["departDelay"]) for trip in trips]))
