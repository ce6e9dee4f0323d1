"""A ``MultiAgentEnv`` with drawn spaces, whose agents join, wait and leave at random; with a log."""

from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from gymnasium import spaces
from ray.rllib.env.multi_agent_env import MultiAgentEnv
from ray.rllib.utils.spaces.simplex import Simplex

from camac_dra.models import BaseModel
from camac_dra.models.layers import MLP

AGENTS = ["job_0", "job_1", "job_2"]
VECTOR = spaces.Box(-3.0, 5.0, (3,))
OBSERVATIONS = {
    "vector": VECTOR,
    "grid": spaces.Box(0.0, 0.4, (3, 2)),  # its last column looks like a mask that hides every row
    "index": spaces.Discrete(5, start=-1),
    "nested": spaces.Dict(load=VECTOR, pair=spaces.Tuple([spaces.Discrete(3), spaces.MultiDiscrete([2, 3])])),
}
ACTIONS = {
    "discrete": spaces.Discrete(4),
    "masked": spaces.Discrete(5),
    "levels": spaces.MultiDiscrete([2, 4, 3]),
    "box": spaces.Box(-1.0, 4.0, (2,)),
    "masked levels": spaces.MultiDiscrete([2, 4, 3]),
    "unbounded": spaces.Box(np.float32([-np.inf, 1.0, -2.0]), np.float32([np.inf, np.inf, 3.0])),
    "simplex": Simplex((2, 3)),
    "tuple": spaces.Tuple([spaces.Discrete(3), spaces.Tuple([spaces.MultiDiscrete([2, 4])])]),
    "dict": spaces.Dict(rate=spaces.Box(2.0, 9.0, (2,)), site=spaces.Discrete(4), split=Simplex((3,))),
    "masked dict": spaces.Dict(rate=spaces.Box(-np.inf, np.inf, (1,)), site=spaces.MultiDiscrete([3, 2])),
    "differing": [spaces.MultiBinary(3), spaces.Dict(a=spaces.Discrete(4, start=2), b=VECTOR), Simplex((2,))],
}
MASK_SIZES = {"masked": [5], "masked levels": [2, 4, 3], "masked dict": [3, 2]}  # masks are flat


@dataclass
class Step:
    """The observations and actions of the agents that acted, and the agents that were done before it."""

    observations: dict[str, Any]
    done_before: set[str]
    actions: dict[str, Any] = field(default_factory=dict)


EPISODES: list[list[Step]] = []  # of all instances in this process, including unfinished ones


class Jobs(MultiAgentEnv):
    """``config`` names the spaces, and has the episodes' ``lengths`` and whether ids are ``reused``."""

    def __init__(self, config):
        super().__init__()
        self.possible_agents = list(AGENTS)
        self._config = config
        self._features = deepcopy(OBSERVATIONS[config["observations"]])
        self._mask_sizes = MASK_SIZES.get(config["actions"])
        observations = self._features
        if self._mask_sizes:
            mask = spaces.Box(0.0, 1.0, (sum(self._mask_sizes),))
            observations = spaces.Dict(observation=self._features, action_mask=mask)
        self.observation_spaces = dict.fromkeys(AGENTS, observations)
        actions = ACTIONS[config["actions"]]
        by_agent = actions if isinstance(actions, list) else [actions] * len(AGENTS)
        self.action_spaces = dict(zip(AGENTS, by_agent, strict=True))

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        rng = self.np_random
        self._features.seed(int(rng.integers(2**31)))
        self._steps_left = int(rng.choice(self._config["lengths"]))
        self._activity = rng.uniform(0.3, 0.9, len(AGENTS))
        self._running, self._used, self._done = set(), set(), set()
        self._log = []
        EPISODES.append(self._log)
        return self._next_step([AGENTS[rng.integers(len(AGENTS))]]), {}

    def step(self, actions):
        rng = self.np_random
        if actions:
            assert actions.keys() == self._pending.observations.keys()
            self._pending.actions = deepcopy(actions)
            self._log.append(self._pending)
        rewards = {agent: float(rng.random()) for agent in actions}
        self._steps_left -= 1
        is_over = self._steps_left == 0
        leaving = [a for a in sorted(self._running) if is_over or (a in actions and rng.random() < 0.15)]
        if not self._config["reused"]:  # RLlib ends an episode once all the agents so far are done
            is_over |= self._running == set(leaving)
        terminated = {agent: bool(rng.random() < 0.5) for agent in leaving}
        truncated = {agent: not flag for agent, flag in terminated.items()}
        finals = {agent: self._observation() for agent in leaving}
        self._running -= set(leaving)
        self._done |= set(leaving)
        ready = [] if is_over else self._ready(leaving)
        ends = {"__all__": is_over and not any(truncated.values())}
        cuts = {"__all__": is_over and any(truncated.values())}
        stays = dict.fromkeys(ready, False)
        observations = finals | self._next_step(ready)
        return observations, rewards, terminated | stays | ends, truncated | stays | cuts, {}

    def _ready(self, leaving):
        """Draw the agents that act next. Only with reused ids may there be none, which RLlib cannot play."""
        rng = self.np_random
        free = [a for a in AGENTS if self._config["reused"] or a not in self._used - self._running]
        free = [agent for agent in free if agent not in leaving]
        ready = [agent for agent in free if rng.random() < self._activity[AGENTS.index(agent)]]
        return ready if ready or self._config["reused"] else free[:1]

    def _next_step(self, ready):
        observations = {agent: self._observation() for agent in ready}
        self._running |= set(ready)
        self._used |= set(ready)
        self.agents = sorted(self._running | self._done)
        if ready:
            self._pending = Step(deepcopy(observations), self._done)
            self._done = set()
        return observations

    def _observation(self):
        if not self._mask_sizes:
            return self._features.sample()
        masks = [
            self.np_random.permutation(size) < self.np_random.integers(1, size) for size in self._mask_sizes
        ]
        return {
            "observation": self._features.sample(),
            "action_mask": np.concatenate(masks, dtype=np.float32),
        }


class OwnNetwork(BaseModel):
    """A user's network that reads the whole observation."""

    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.hidden = MLP(input_size, [8], "tanh")
        self.output = MLP(8, [output_size], "tanh")

    def forward(self, state):
        return self.output(self.hidden(state.flatten(1)))
