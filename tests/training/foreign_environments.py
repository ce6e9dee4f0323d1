"""Stand-ins for third-party environments, which tests refer to by dotted path."""

from collections.abc import Sequence
from typing import Any, ClassVar

import numpy as np
from gymnasium import spaces
from pettingzoo import ParallelEnv

HERE = "tests.training.foreign_environments"
NOT_CALLABLE = 3


class Signals(ParallelEnv):
    """Each agent sees a number and earns 1 for repeating it; ``leaver`` terminates after two steps.

    ``stayer`` sees 0 or 1, one-hot; ``leaver`` sees 0 to 2, plus a noise feature. The optimal return is 1 per
    agent and step.
    """

    metadata: ClassVar[dict[str, Any]] = {"name": "signals_v0"}
    render_mode = None

    def __init__(self, length: int = 5, careless: bool = False) -> None:
        self.possible_agents = ["stayer", "leaver"]
        self.agents: list[str] = []
        self._length = length
        self._careless = careless
        self._sizes = {"stayer": 2, "leaver": 3}
        self._shapes = {"stayer": (2,), "leaver": (4,)}

    def observation_space(self, agent: str) -> spaces.Space:
        return spaces.Box(0.0, 1.0, self._shapes[agent], np.float32)

    def action_space(self, agent: str) -> spaces.Space:
        return spaces.Discrete(self._sizes[agent])

    def reset(self, seed: int | None = None, options: dict | None = None) -> tuple[dict, dict]:
        self._rng = np.random.default_rng(None if self._careless else seed)
        self.agents = list(self.possible_agents)
        self._time = 0
        return self._draw(), {agent: {} for agent in self.agents}

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        self._time += 1
        rewards = {agent: float(actions[agent] == self._asked[agent]) for agent in self.agents}
        ends = {agent: agent == "leaver" and self._time == 2 for agent in self.agents}
        cuts = dict.fromkeys(self.agents, self._time == self._length)
        answer = self._draw(), rewards, ends, cuts, {agent: {} for agent in self.agents}
        self.agents = [agent for agent in self.agents if not ends[agent] and not cuts[agent]]
        return answer

    def _draw(self) -> dict[str, np.ndarray]:
        self._asked = {agent: int(self._rng.integers(self._sizes[agent])) for agent in self.possible_agents}
        seen = {}
        for agent in self.agents:
            seen[agent] = np.zeros(self._shapes[agent], np.float32)
            seen[agent][self._asked[agent]] = 1.0
            if agent == "leaver":
                seen[agent][-1] = self._rng.random()
        return seen


class Forbidding(Signals):
    """An environment with action masks: two of three actions are valid, and higher ones earn more.

    Unlike in `Signals`, ``leaver`` does not terminate early.

    Masks are in the observations, or in the infos, which omit them every third step. With ``several``, an
    action has two parts, and the second must be 1.
    """

    def observation_space(self, agent: str) -> spaces.Space:
        seen = spaces.Box(0.0, 1.0, (3,), np.float32)
        masked = spaces.Dict({"observation": seen, "action_mask": spaces.MultiBinary(3)})
        return seen if self._in_infos else masked

    def action_space(self, agent: str) -> spaces.Space:
        return self._spaces[agent]

    def __init__(self, in_infos: bool = False, several: bool = False) -> None:
        super().__init__()
        self._in_infos = in_infos
        self._several = several
        self._spaces = {
            agent: spaces.MultiDiscrete([3, 2]) if several else spaces.Discrete(3)
            for agent in self.possible_agents
        }

    def reset(self, seed: int | None = None, options: dict | None = None) -> tuple[dict, dict]:
        return super().reset(seed)[0], self._infos()

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        self._time += 1
        for agent, action in actions.items():
            first, *rest = np.ravel(action)
            if not self._allowed[agent][first] or 0 in rest:
                raise ValueError(f"{agent} must not do {action}")
        rewards = {agent: float(np.ravel(actions[agent])[0]) for agent in self.agents}
        cuts = dict.fromkeys(self.agents, self._time == self._length)
        answer = self._draw(), rewards, dict.fromkeys(self.agents, False), cuts, self._infos()
        if self._time == self._length:
            self.agents = []
        return answer

    def _draw(self) -> dict[str, Any]:
        seen = {}
        self._allowed = {}
        for agent in self.agents:
            mask = np.ones(3, np.int8)
            if not self._in_infos or self._several or self._time % 3 != 2:
                mask[self._rng.integers(3)] = 0
            self._allowed[agent] = mask
            seen[agent] = {"observation": np.zeros(3, np.float32), "action_mask": mask}
        return {agent: one["observation"] for agent, one in seen.items()} if self._in_infos else seen

    def _infos(self) -> dict[str, Any]:
        if not self._in_infos:
            return {}
        second = np.array([0, 1], np.int8)
        return {
            agent: {"action_mask": (mask, second) if self._several else mask} if not mask.all() else {}
            for agent, mask in self._allowed.items()
        }


class Hands(ParallelEnv):
    """Two agents choose (fingers, joints) arrays of joint positions; higher values earn more."""

    metadata: ClassVar[dict[str, Any]] = {"name": "hands_v0"}

    def __init__(self, alike: bool = True) -> None:
        self.possible_agents = ["left", "right"]
        other = (2, 2) if alike else (1, 3)
        self._spaces = {"left": spaces.Box(0.0, 2.0, (2, 2)), "right": spaces.Box(0.0, 2.0, other)}

    def observation_space(self, agent: str) -> spaces.Space:
        return spaces.Box(0.0, 1.0, (1,))

    def action_space(self, agent: str) -> spaces.Space:
        return self._spaces[agent]

    def reset(self, seed: int | None = None, options: dict | None = None) -> tuple[dict, dict]:
        self.agents = list(self.possible_agents)
        self._time = 0
        return self._seen(), {}

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        assert all(self._spaces[agent].contains(action) for agent, action in actions.items())
        self._time += 1
        cuts = dict.fromkeys(self.agents, self._time == 5)
        rewards = {agent: float(np.mean(action)) for agent, action in actions.items()}
        answer = self._seen(), rewards, dict.fromkeys(self.agents, False), cuts, {}
        self.agents = [] if self._time == 5 else self.agents
        return answer

    def _seen(self) -> dict[str, np.ndarray]:
        return {agent: np.ones(1, np.float32) for agent in self.agents}


def no_environment(answer: int = 42) -> int:
    return answer


def tells_the_truth(env: Any, observations: dict[str, Any]) -> dict[str, int]:
    """The optimal baseline for `Signals`: each agent repeats the number that it sees."""
    sizes = {"stayer": 2, "leaver": 3}
    return {agent: int(np.argmax(observations[agent][: sizes[agent]])) for agent in env.agents}


class Treasure(ParallelEnv):
    """Each agent digs in one of five rows of its map, and earns 1 if the treasure is there."""

    metadata: ClassVar[dict[str, Any]] = {"name": "treasure_v0"}

    def __init__(self, agents: int = 1, shape: Sequence[int] = (5, 5), highest: int = 1) -> None:
        self.possible_agents = [f"digger_{number}" for number in range(agents)]
        kind = np.uint8 if highest == 255 else np.float32
        self._map = spaces.Box(0, highest, tuple(shape), kind)

    def observation_space(self, agent: str) -> spaces.Space:
        return self._map

    def action_space(self, agent: str) -> spaces.Space:
        return spaces.Discrete(5)

    def reset(self, seed: int | None = None, options: dict | None = None) -> tuple[dict, dict]:
        self._rng = np.random.default_rng(seed)
        self._time = 0
        self.agents = list(self.possible_agents)
        return self._draw(), {agent: {} for agent in self.agents}

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        self._time += 1
        rewards = {agent: float(action == self._rows[agent]) for agent, action in actions.items()}
        cuts = dict.fromkeys(self.agents, self._time == 20)
        answer = self._draw(), rewards, dict.fromkeys(cuts, False), cuts, {agent: {} for agent in cuts}
        self.agents = [] if self._time == 20 else self.agents
        return answer

    def _draw(self) -> dict[str, np.ndarray]:
        self._rows = {agent: int(self._rng.integers(5)) for agent in self.agents}
        seen = {agent: np.zeros_like(self._map.low) for agent in self.agents}
        for agent, row in self._rows.items():
            seen[agent][row, self._rng.integers(5)] = self._map.high.max()
        return seen


class Strict:
    """Asserts that all actions are in the given spaces. Each step costs 1, and episodes last three steps.

    ``agents`` is never emptied. ``box`` gives the low, high and type of two agents' actions instead. In step
    ``spoiled``, the second agent observes NaN.
    """

    def __init__(self, own: Any = None, box: Any = (0.1, 0.3, "float32"), spoiled: int | None = None) -> None:
        own = own or [spaces.Box(box[0], box[1], (1,), np.dtype(box[2]).type)] * 2
        self.own = {f"agent_{number}": space for number, space in enumerate(own)}
        self.possible_agents = list(self.own)
        self.agents = list(self.own)
        self.spoiled = spoiled
        self.view = spaces.Box(0.0, 3.0, (1,))

    def observation_space(self, agent: str) -> spaces.Space:
        return self.view

    def action_space(self, agent: str) -> spaces.Space:
        return self.own[agent]

    def reset(self, seed: int | None = None, options: dict | None = None) -> tuple[dict, dict]:
        self.time = 0
        return self._see(), {}

    def step(self, actions: dict[str, Any]) -> tuple[dict, dict, dict, dict, dict]:
        for agent, space in self.own.items():
            assert space.contains(actions[agent]), f"{actions[agent]!r} is not in {space}"
        self.received = actions
        self.time += 1
        return self._see(), dict.fromkeys(self.own, -1.0), dict.fromkeys(self.own, self.time >= 3), {}, {}

    def close(self) -> None:
        pass

    def _see(self) -> dict[str, np.ndarray]:
        seen = {agent: np.float32([self.time]) for agent in self.own}
        if self.time == self.spoiled:
            seen["agent_1"][0] = np.nan
        return seen
