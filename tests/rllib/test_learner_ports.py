"""RLlib's learners open their gradient ports only on their Ray address."""

import os
import sys
from typing import Any

import pytest

from camac_dra.rllib import PPOArrays, RLlibEnvironment, network_spec, policies
from camac_dra.training.distributed.connections import INTERFACE_VARIABLE


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the interface is named lo only on Linux")
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_gloo_is_given_the_interface_of_the_ray_address(ray_cluster: Any) -> None:
    problem = {"num_agents": 2}
    algorithm = (
        PPOArrays()
        .environment(RLlibEnvironment, env_config=problem)
        .multi_agent(**policies(problem, "shared"))
        .rl_module(rl_module_spec=network_spec())
        .env_runners(num_env_runners=0)
        .learners(num_learners=1, num_gpus_per_learner=0)
        .build_algo()
    )
    try:
        results = algorithm.learner_group.foreach_learner(lambda _: os.environ.get(INTERFACE_VARIABLE))
        assert [result.get() for result in results] == ["lo"]
    finally:
        algorithm.stop()
