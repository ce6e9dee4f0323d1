"""A customised environment's rewards for agents that did not act go to their latest actions."""

from typing import Any

import numpy as np

from camac_dra.environment import Environment
from camac_dra.environment.adapters.sequential import SequentialEnvironment
from camac_dra.training.rollout.credit import Outcomes, RewardCredit

LENGTH = 3


class Waiting(Environment):
    """The first agent acts only in the first step, and earns 8 in the last."""

    def step(self, actions: Any) -> Any:
        observations, _, dones, info = super().step(dict.fromkeys(self.agent_ids, actions[self.agent_ids[1]]))
        first, second = self.agent_ids
        del observations[first]
        return observations, {first: 8.0 * (self.core.elapsed == LENGTH), second: 1.0}, dones, info


def test_a_reward_for_an_agent_that_did_not_act_goes_to_its_latest_action() -> None:
    env = SequentialEnvironment(Waiting({"num_agents": 2, "max_episode_length": LENGTH}), 1, LENGTH)
    env.reset(0)
    actions = np.zeros((1, 2, *env.single_action_space.shape), int)
    paid = Outcomes.of([env.step(actions) for _ in range(LENGTH + 1)])
    _, credited = RewardCredit.of(env, 0.5).assign({}, paid, env.present)
    assert (credited.rewards * credited.active)[:, 0].T.tolist() == [[2, 0, 0, 0], [1, 1, 1, 0]]
