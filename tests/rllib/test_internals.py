"""RLlib's private names behave as `camac_dra.rllib.internals` assumes, and no other module uses them."""

import ast
import importlib
import inspect
import re
import threading
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import ray
import torch
from ray.rllib.algorithms.algorithm import Algorithm
from ray.rllib.callbacks.callbacks import RLlibCallback
from ray.rllib.connectors.env_to_module import EnvToModulePipeline, MeanStdFilter
from ray.rllib.connectors.module_to_env import ModuleToEnvPipeline
from ray.rllib.core.columns import Columns
from ray.rllib.core.learner.training_data import TrainingData
from ray.rllib.env.env_runner_group import EnvRunnerGroup
from ray.rllib.env.multi_agent_env_runner import MultiAgentEnvRunner

import camac_dra.rllib
from camac_dra.rllib import internals
from camac_dra.rllib.env_runner import ArrayEnvRunner
from tests.rllib.small import small

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]
PACKAGE = Path(camac_dra.__file__).parent
PRIVATE = re.compile(r"_(?!_)\w+")


class CountsResets(RLlibCallback):
    resets = 0

    def on_episode_start(self, **kwargs: Any) -> None:
        self.resets += 1


@pytest.fixture
def runner() -> Iterator[MultiAgentEnvRunner]:
    """Yield RLlib's own runner, with four environments whose episodes have five steps."""
    config = small("PPO").callbacks(CountsResets).debugging(seed=7)
    config.env_runners(env_to_module_connector=lambda *_, **__: MeanStdFilter(multi_agent=True))
    runner = MultiAgentEnvRunner(config=config)
    yield runner
    runner.stop()


@pytest.mark.parametrize(
    ("method", "name"),
    [
        ("env_runners", "env_to_module_connector"),
        ("env_runners", "module_to_env_connector"),
        ("learners", "learner_connector"),
    ],
)
def test_a_connector_setting_is_noticed(method: str, name: str) -> None:
    config = small("PPO")
    assert internals.custom_connectors(config) == []
    getattr(config, method)(**{name: lambda *_: []})
    assert internals.custom_connectors(config) == [name]


def test_pipelines_hold_the_configured_connectors(runner: MultiAgentEnvRunner) -> None:
    inputs, outputs = internals.connector_pipelines(runner)
    assert (type(inputs), type(outputs)) == (EnvToModulePipeline, ModuleToEnvPipeline)
    assert type(inputs.connectors[0]) is MeanStdFilter


@pytest.mark.slow
def test_each_runner_has_its_own_seed_or_none() -> None:
    def seed_of(seed: int | None, index: int) -> int | None:
        runner = ArrayEnvRunner(config=small("PPOArrays").debugging(seed=seed), worker_index=index)
        runner.stop()
        return internals.runner_seed(runner)

    assert [seed_of(7, 0), seed_of(7, 2), seed_of(None, 2)] == [7, 9, None]


def test_device_is_that_of_the_weights(runner: MultiAgentEnvRunner) -> None:
    (module,) = runner.module.values()
    assert {weight.device for weight in module.parameters()} == {internals.runner_device(runner)}


def test_rllib_calls_the_callbacks_and_obeys_the_reset_flag(runner: MultiAgentEnvRunner) -> None:
    (callback,) = internals.runner_callbacks(runner)
    assert internals.needs_reset(runner)
    runner.sample(num_timesteps=4)
    runner.sample(num_timesteps=4)
    assert (callback.resets, internals.needs_reset(runner)) == (4, False)
    internals.set_needs_reset(runner, True)
    runner.sample(num_timesteps=4)
    assert callback.resets == 8


def test_an_episode_is_logged_under_rllibs_keys(runner: MultiAgentEnvRunner) -> None:
    internals.log_episode(runner, 5, 0.25, {"a": 1.0, "b": 2.0}, {"shared": 3.5}, {"a": 4, "b": 5})
    expected = {
        "episode_len_mean": 5,
        "episode_duration_sec_mean": 0.25,
        "episode_return_mean": 3.0,
        ("agent_episode_returns_mean", "b"): 2.0,
        ("module_episode_returns_mean", "shared"): 3.5,
        ("agent_steps", "a"): 4,
    }
    assert {key: runner.metrics.peek(key) for key in expected} == expected


def test_episodes_become_a_batch_on_the_learners_device_without_an_update() -> None:
    config = small("PPOArrays")
    runner = ArrayEnvRunner(config=config)
    learner = config.build_learner(spaces=runner.get_spaces())
    (module,) = learner.module.values()
    before = [weight.clone() for weight in module.parameters()]
    batch = internals.make_train_batch(learner, TrainingData(episodes=runner.sample(num_episodes=4)))
    runner.stop()
    (rows,) = batch.policy_batches.values()
    assert (len(rows), rows[Columns.OBS].device) == (80, learner.device)
    assert all(map(torch.equal, before, module.parameters(), strict=True))


@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize("name", ["PPOArrays", "APPOArrays"])
def test_an_evaluation_may_log_while_training_compiles_its_results(name: str) -> None:
    """With ``evaluation_parallel_to_training``, two threads use the algorithm's metrics."""
    algorithm = small(name).build_algo()
    metrics = algorithm.metrics
    evaluation = threading.Thread(target=metrics.log_value, args=("evaluated", 2.0))
    metrics.log_value("trained", 1.0)
    stats = metrics.stats["trained"]
    reduce = stats.reduce

    def reduce_during_an_evaluation(**options: Any) -> Any:
        evaluation.start()
        evaluation.join(0.2)  # enough to log, unless it has to wait for the lock
        return reduce(**options)

    stats.reduce = reduce_during_an_evaluation
    try:
        assert metrics.compile()["trained"] == 1.0
        evaluation.join(60)
        assert metrics.peek("evaluated") == 2.0
    finally:
        algorithm.stop()


def test_synchronous_and_asynchronous_results_are_watched(ray_cluster: Any) -> None:
    config = small("PPOArrays").env_runners(num_env_runners=1)
    group = EnvRunnerGroup(config=config, num_env_runners=1, local_env_runner=False)
    seen: list[Any] = []
    try:
        (actor,) = internals.healthy_actors(group)
        assert ray.get(actor.__ray_call__.remote(lambda runner: runner.worker_index), timeout=60) == 1
        internals.watch_remote_results(group, seen.append)
        group.foreach_env_runner(lambda _: "first", local_env_runner=False, timeout_seconds=60)
        group.foreach_env_runner_async(lambda _: "second")
        group.fetch_ready_async_reqs(timeout_seconds=60)
        assert seen == ["first", "second"]
    finally:
        group.stop()


# -- no other module uses them ----


@cache
def private_members(cls: type) -> frozenset[str]:
    """Return the private methods and attributes that RLlib's classes give to ``cls``."""
    bases = [base for base in cls.__mro__ if base.__module__.startswith("ray.")]
    sources = "".join(inspect.getsource(inspect.getmodule(base)) for base in bases)
    names = {*re.findall(r"\bself\.(\w+)", sources), *(name for base in bases for name in vars(base))}
    return frozenset(filter(PRIVATE.fullmatch, names))


def private_uses(source: str, inherited: frozenset[str]) -> set[str]:
    """Return the private names in a module that may be RLlib's, apart from overrides and their calls.

    ``inherited`` has the private names that the module's classes get from RLlib. Any other private name is
    the module's own if it defines that name, or reaches it through ``self`` or ``super()``.
    """
    nodes = list(ast.walk(ast.parse(source)))
    defined = {node.name for node in nodes if isinstance(node, ast.FunctionDef)}
    suffixes = {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values[1:]}
    found = set()
    for node in nodes:
        match node:
            case ast.Attribute(value=ast.Name(id="self") | ast.Call(func=ast.Name(id="super"))):
                found |= {node.attr} & inherited
            case ast.Attribute(attr=name) | ast.keyword(arg=str(name)):
                found.add(name)
            case ast.Constant(value=str(text)) if id(node) not in suffixes and " " not in text:
                found.update(text.split("."))
            case ast.Import(names=aliases) | ast.ImportFrom(names=aliases):
                paths = [f"{getattr(node, 'module', '')}.{alias.name}" for alias in aliases]
                found.update(part for path in paths if "ray.rllib" in path for part in path.split("."))
    return set(filter(PRIVATE.fullmatch, found - defined))


def classes_of(module: str) -> list[type]:
    members = inspect.getmembers(importlib.import_module(module), inspect.isclass)
    return [cls for _, cls in members if cls.__module__ == module]


@pytest.mark.slow
def test_only_one_module_uses_the_private_names_of_rllib() -> None:
    """A module that does not import RLlib could still be handed an algorithm, a runner or a configuration."""
    reachable = frozenset().union(
        *map(private_members, (Algorithm, EnvRunnerGroup, type(small("PPOArrays"))))
    )
    reachable |= private_members(MultiAgentEnvRunner)
    found = {}
    for path in PACKAGE.rglob("*.py"):
        module = ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts)
        source = path.read_text("utf-8")
        if path.parent.name == "rllib" or re.search(r"\b(from|import) ray\.rllib", source):
            names = private_uses(source, frozenset().union(*map(private_members, classes_of(module))))
        else:
            attributes = re.findall(r"(?:\.|attr\(\w+, \")(\w+)", source)
            names = private_uses(source, frozenset()) & reachable & set(attributes)
        if names:
            found[module] = names
    assert found.pop(internals.__name__)
    assert found == {}


@pytest.mark.parametrize(
    "source",
    [
        "runner._env_to_module",
        "self._device",
        "super()._log_episode_metrics()",
        "getattr(config, '_learner_connector')",
        "NAMES = ('_learner_connector',)",
        "getattr(config, f'_learner_{kind}')",
        "SampleBatch(rows, _zero_padded=True)",
        "from ray.rllib.utils import _private",
        "import ray.rllib._private.tools",
        "import_module('ray.rllib._private')",
    ],
)
def test_each_way_to_reach_a_private_name_is_noticed(source: str) -> None:
    assert private_uses(source, private_members(ArrayEnvRunner))
