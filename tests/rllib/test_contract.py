"""Tests of the assumptions that ``camac_dra/rllib/`` makes about RLlib. Run these first when upgrading Ray:
``python -m pytest tests/rllib/test_contract.py tests/rllib/test_internals.py``. Then run all tests, and widen
the range in ``setup.py``.
"""

import inspect
import itertools
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from ray.rllib.algorithms.impala.torch.vtrace_torch_v2 import vtrace_torch
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.callbacks.utils import make_callback
from ray.rllib.core.columns import Columns
from ray.rllib.core.learner.torch.torch_learner import TorchLearner
from ray.rllib.core.learner.training_data import TrainingData
from ray.rllib.core.rl_module.rl_module import RLModuleSpec
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner
from ray.rllib.policy.sample_batch import MultiAgentBatch, SampleBatch
from ray.rllib.utils.metrics.metrics_logger import MetricsLogger
from ray.rllib.utils.minibatch_utils import MiniBatchCyclicIterator, ShardEpisodesIterator
from ray.rllib.utils.spaces.space_utils import unsquash_action

from camac_dra.rllib.arrays import ArraysToSequences
from camac_dra.rllib.modules import MODULES
from camac_dra.rllib.refusals import NEVER_CALLED
from tests.rllib.small import KINDS, small
from tests.rllib.test_episodes import episodes

SPACES = {"default_policy": (spaces.Box(-1.0, 1.0, (3,), np.float32), spaces.Discrete(2))}


@pytest.mark.parametrize(
    ("name", "keys"),
    [
        ("PPO", ()),
        ("APPO", ()),
        ("IMPALA", ()),
        ("DQN", ("double_q", "dueling", "epsilon", "num_atoms")),
        ("SAC", ("twin_q",)),
    ],
)
def test_module_spec_without_a_class_gets_the_default_module_class(name: str, keys: tuple[str, ...]) -> None:
    config = KINDS[name]().rl_module(rl_module_spec=RLModuleSpec(model_config={"network": {}}))
    spec = config.get_multi_rl_module_spec(spaces=SPACES).rl_module_specs["default_policy"]
    assert spec.module_class in MODULES
    assert {"network", *keys} <= set(spec.model_config)


def parameters(method):
    """Return the parameter names, without the tracing parameter that Ray adds to actor methods."""
    return [name for name in inspect.signature(method).parameters if name != "_ray_trace_ctx"]


def test_env_runner_has_the_hooks_used_by_the_array_runner() -> None:
    assert set(parameters(MultiAgentEnvRunner._sample)) == {
        *("self", "num_timesteps", "num_episodes", "explore", "random_actions", "force_reset")
    }
    assert {"callbacks_objects", "callbacks_functions", "kwargs"} <= set(
        inspect.signature(make_callback).parameters
    )


def test_config_has_the_callback_attributes() -> None:
    config = KINDS["PPO"]()
    for name in NEVER_CALLED:
        assert getattr(config, f"callbacks_{name}") is None
        assert callable(getattr(RLlibCallback, name))


def test_learner_has_the_hooks_used_for_synchronisation() -> None:
    iterate = inspect.signature(TorchLearner._create_iterator_if_necessary).parameters
    assert {"training_data", "num_total_minibatches", "num_epochs", "minibatch_size"} <= set(iterate)
    loss = inspect.signature(TorchLearner.compute_loss_for_module).parameters
    assert set(loss) == {"self", "module_id", "config", "batch", "fwd_out"}


def test_iterator_yields_the_requested_number_of_minibatches() -> None:
    """Learners with different batch sizes rely on this to make the same number of updates."""
    rows = MultiAgentBatch({"a": SampleBatch({Columns.OBS: torch.arange(3)})}, env_steps=3)
    assert len(list(MiniBatchCyclicIterator(rows, minibatch_size=2, num_total_minibatches=5))) == 5


@pytest.mark.parametrize("fragments", [1, 2, 3])
def test_environments_are_sharded_evenly_across_learners(fragments: int) -> None:
    """Each environment goes to exactly one learner, together with its final observations."""
    for num_envs, learners in itertools.product(range(1, 17), range(2, 7)):
        if learners <= num_envs * fragments:
            shards = list(ShardEpisodesIterator([episodes(num_envs) for _ in range(fragments)], learners))
            shard_envs = [
                [c for e in shard for c in e.columns[Columns.OBS][0, :, 0, 0].tolist()] for shard in shards
            ]
            assert sorted(itertools.chain(*shard_envs)) == sorted(
                fragments * [100.0 * c for c in range(num_envs)]
            )
            assert max(map(len, shard_envs)) - min(map(len, shard_envs)) <= 1, (num_envs, learners)
            assert all(e.done.sum() == len(e.finals) for shard in shards for e in shard)


def test_impala_never_splits_a_fragment_across_learners() -> None:
    """This is why an IMPALA batch needs at least one fragment per learner."""
    shards = TrainingData(episodes_refs=["first", "second"]).shard(num_shards=3)
    assert [shard.episodes_refs for shard in shards] == [["first"], ["second"], []]


def test_v_trace_targets_equal_the_true_value_across_episode_boundaries() -> None:
    """A constant reward of 1 has value 100; the masked rows between episodes must not lower the targets."""
    rows = ArraysToSequences()(batch={}, episodes=[episodes(2)])["a"]
    valid = rows[Columns.LOSS_MASK][:, None]
    targets, _ = vtrace_torch(
        target_action_log_probs=torch.full(valid.shape, np.log(0.5)),
        behaviour_action_log_probs=rows[Columns.ACTION_LOGP][:, None],
        discounts=0.99 * valid,
        rewards=rows[Columns.REWARDS][:, None],
        values=torch.full(valid.shape, 100.0),
        bootstrap_values=torch.tensor([100.0]),
    )
    assert targets[valid].tolist() == pytest.approx([100.0] * 6)


def test_actions_are_unsquashed_for_all_agents_at_once() -> None:
    space = spaces.Box(np.zeros(2, np.float32), np.array([1.0, 4.0], np.float32))
    actions = np.array([[[-1.0, -1.0], [0.0, 0.0]], [[1.0, 1.0], [9.0, 9.0]]], np.float32)  # (B, N, D)
    assert unsquash_action(actions, space).tolist() == [[[0, 0], [0.5, 2]], [[1, 4], [1, 4]]]


def test_metrics_logger_keeps_one_dict_per_episode() -> None:
    logger = MetricsLogger(root=False)
    for reward in (1.0, 2.0):
        logger.log_value("measures", {"reward": reward}, reduce="item_series")
    root = MetricsLogger(root=True)
    root.aggregate([logger.reduce()], key="env_runners")
    results: Any = root.compile()
    assert results["env_runners"]["measures"] == [{"reward": 1.0}, {"reward": 2.0}]


def test_tune_can_rebuild_the_config_from_a_dict() -> None:
    config = small("PPOArrays")
    rebuilt = config.algo_class.get_default_config().update_from_dict(config.to_dict())
    assert type(rebuilt) is type(config)
    assert rebuilt.env_runner_cls is config.env_runner_cls
