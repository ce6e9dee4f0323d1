"""Blind cars at a junction: a PettingZoo simulator that names each agent's neighbours in every step.

    python -m camac_dra.run --config examples/junction.yaml --deploy

Two roads cross, with one lane each way. A car drives on or brakes, and sees only its own cell, its route and
its last action. It hears the nearest cars. Two cars in one cell have crashed. The rules are those of the
medium traffic junction of Sukhbaatar et al. (2016) and Singh et al. (2019).

Expect a table after about five minutes, in which almost every episode of the trained cars is ``safe``, and
almost none of the row ``no_messages``. The cars then run as Ray actors.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

SIZE, STEPS = 14, 40
DRIVE, BRAKE = 0, 1
CRASH, DELAY = -10.0, -0.01  # rewards: per step of a crash, and per step of a car's age
EARSHOT = 3  # cells

Cell = tuple[int, int]  # row, column


def all_routes() -> list[list[Cell]]:
    """Return the cells of twelve routes: straight on, right and left, from each of the four sides."""
    near, far = SIZE // 2 - 1, SIZE // 2
    straight = [(row, near) for row in range(SIZE)]
    right = straight[: near + 1] + [(near, column) for column in reversed(range(near))]
    left = straight[: far + 1] + [(far, column) for column in range(far, SIZE)]
    routes = [straight, right, left]
    for _ in range(3):  # a quarter turn
        routes += [[(SIZE - 1 - column, row) for row, column in route] for route in routes[-3:]]
    return routes


ROUTES = all_routes()
CELLS = {cell: index for index, cell in enumerate(sorted({cell for route in ROUTES for cell in route}))}


@dataclass
class Car:
    """A car on the road."""

    route: int
    progress: int = 0
    age: int = 0
    action: int = DRIVE

    def cell_after(self, moves: int) -> Cell | None:
        """Return the cell that is ``moves`` ahead, or None if that is beyond the end of the road."""
        route = ROUTES[self.route]
        return route[self.progress + moves] if self.progress + moves < len(route) else None


class Junction(ParallelEnv):
    """At most ``cars`` are on the road. In each step, one arrives at each side with probability ``rate``."""

    metadata: ClassVar[dict[str, Any]] = {"name": "junction"}

    def __init__(self, cars: int = 10, rate: float = 0.2) -> None:
        self.limit, self.rate = cars, rate
        # Names are reused, but not in the step in which their car leaves.
        self.possible_agents = [f"car_{number}" for number in range(cars + 4)]
        self.agents: list[str] = []
        self.spaces: tuple[Any, Any] = spaces.Box(0.0, cars, (3 + len(CELLS),)), spaces.Discrete(2)

    def observation_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of the last action, the route, the cars in its cell, and that cell as one-hot."""
        return self.spaces[0]

    def action_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of `DRIVE` and `BRAKE`."""
        return self.spaces[1]

    def reset(self, seed: int | None = None, options: Any = None) -> tuple[dict[str, Any], dict[str, Any]]:
        """Empty the roads, and wait for the first car."""
        self.rng = np.random.default_rng(seed)
        self.cars: dict[str, Car] = {}
        self.time, self.passed, self.is_safe = 0, 0, True
        self._admit_cars([])
        return self._observe()

    def step(self, actions: dict[str, int]) -> tuple[dict[str, Any], ...]:
        """Move the cars, and let new ones in."""
        for name, car in self.cars.items():
            car.action = int(actions[name])
            car.progress += car.action == DRIVE
            car.age += 1
        gone = [name for name, car in self.cars.items() if car.cell_after(0) is None]
        self.cars = {name: car for name, car in self.cars.items() if name not in gone}
        self.passed += len(gone)
        self._admit_cars(gone)
        observations, infos = self._observe()
        rewards = dict.fromkeys(gone, 0.0)
        for name, car in self.cars.items():
            has_crashed = observations[name][2] > 1
            self.is_safe &= not has_crashed
            rewards[name] = DELAY * car.age + CRASH * float(has_crashed) if name in actions else 0.0
        terminations = {name: name in gone for name in rewards}
        truncations = {name: name not in gone and self.time >= STEPS for name in rewards}
        self.agents = self.agents if self.time < STEPS else []
        infos |= {"safe": float(self.is_safe), "passed": self.passed}  # see environment.metrics
        return observations, rewards, terminations, truncations, infos

    def _admit_cars(self, gone: list[str]) -> None:
        """Let a step pass, and further ones while the roads are empty."""
        free = [name for name in self.possible_agents if name not in self.cars and name not in gone]
        while True:
            self.time += 1
            for side, (chance, turn) in enumerate(self.rng.random((4, 2)).tolist()):
                if chance < self.rate and len(self.cars) < self.limit and free:
                    self.cars[free.pop(0)] = Car(route=3 * side + int(3 * turn))
            if self.cars or self.time >= STEPS:
                break
        self.agents = list(self.cars)

    def _observe(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the observations, and infos that list the cars within earshot, the nearest first."""
        cells = {name: ROUTES[car.route][car.progress] for name, car in self.cars.items()}
        observations, infos = {}, {}
        for name, car in self.cars.items():
            row, column = cells[name]
            apart = {other: abs(row - r) + abs(column - c) for other, (r, c) in cells.items()}
            near = sorted((other for other in apart if apart[other] <= EARSHOT), key=apart.__getitem__)
            infos[name] = {"neighbors": [other for other in near if other != name]}
            observation = np.zeros(3 + len(CELLS), np.float32)
            observation[:3] = car.action, car.route / (len(ROUTES) - 1), list(apart.values()).count(0)
            observation[3 + CELLS[row, column]] = 1.0
            observations[name] = observation
        return observations, infos


def give_way(env: Junction, observations: dict[str, Any]) -> dict[str, int]:
    """A controller that sees all cars: it stops the younger of two that want a cell, and those behind it."""
    actions = dict.fromkeys(env.cars, DRIVE)
    for _ in env.cars:
        taken = {car.cell_after(0) for name, car in env.cars.items() if actions[name] == BRAKE}
        for name, car in env.cars.items():  # in the order of arrival
            ahead = car.cell_after(1)
            if actions[name] == DRIVE and ahead is not None:
                actions[name] = BRAKE if ahead in taken else DRIVE
                taken.add(ahead)
    return actions
