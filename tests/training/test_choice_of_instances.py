"""Workers train on different shops of a file. Everything else follows the file's order."""

from pathlib import Path

import pytest
from ray.rllib.env.env_context import EnvContext

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment import VectorEnvironment
from camac_dra.models.team import PolicyMapping
from camac_dra.rllib.auction_runner import AuctionEnvRunner
from camac_dra.rllib.run_sampling import RunEnvironment
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.training.environments import vector_factory
from camac_dra.training.experiment import Experiment
from camac_dra.training.rollout.sampling import EnvRunner
from tests.rllib.test_auctions import configured, shop
from tests.training.small_runs import train

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
NUM_SHOPS = 12


@pytest.fixture
def orders(tmp_path: Path) -> str:
    """Return a file in which a shop's times equal its number, from 1."""
    rows = [f"day{day},{order},saw,{day}" for day in range(1, NUM_SHOPS + 1) for order in "ab"]
    path = tmp_path / "orders.csv"
    path.write_text("\n".join(["instance,order,machine,time", *rows]))
    return str(path)


def config_of(kind: str, orders: str) -> Config:
    problem = {
        "dynamics": {"kind": kind, "options": {"orders": orders}},
        "num_agents": 2,
        "num_resources": 1,
        "resource_limits": {"saw": 1},
    }
    return build_config({"environment": problem, "training": {"total_envs": 8}})


def running(env: VectorEnvironment) -> list[float]:
    return env.state.world["times"][:, 0, 0].tolist()


@pytest.mark.parametrize("kind", ["job_shop", "manufacturing"])
def test_only_workers_draw_shops_at_random(kind: str, orders: str) -> None:
    config = config_of(kind, orders)
    factory = vector_factory(config)
    learner = PPO(config, PolicyMapping.of(factory(1, 0)))
    actors = list(learner.policies.values())
    local, first, second = (EnvRunner(config, factory, PPO, learner.team, actors, i).env for i in range(3))
    assert running(local) == [1, 2, 3, 4, 5, 6, 7, 8]
    local.reset()
    assert running(local) == [9, 10, 11, 12, 1, 2, 3, 4]
    assert len(set(running(first))) == 8
    assert set(running(first)) != set(running(second))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("worker", "in_evaluation", "is_in_order"), [(0, False, True), (1, False, False), (1, True, True)]
)
def test_rllib_shuffles_only_in_training_workers(
    orders: str, worker: int, in_evaluation: bool, is_in_order: bool
) -> None:
    config = configured({**shop(), "dynamics": {"kind": "job_shop", "options": {"orders": orders}}}, 32)
    config.in_evaluation = in_evaluation
    env = AuctionEnvRunner(config=config, worker_index=worker).env.core
    env.reset(0)
    assert (running(env)[:4] == [1, 2, 3, 4]) == is_in_order


@pytest.mark.parametrize("worker", [0, 1])
def test_rllib_without_arrays_shuffles_in_workers(orders: str, worker: int) -> None:
    env = RunEnvironment(EnvContext({"run": config_of("manufacturing", orders)}, worker))
    assert env.core.dynamics.shuffles_instances == bool(worker)


@pytest.mark.parametrize("num_batches", [1, 2])
def test_new_episodes_of_a_resumed_run_go_on_in_the_file(orders: str, num_batches: int) -> None:
    config = config_of("job_shop", orders)
    factory = vector_factory(config)
    learner = PPO(config, PolicyMapping.of(factory(1, 0)))
    runner = EnvRunner(config, factory, PPO, learner.team, list(learner.policies.values()))
    steps = num_batches * 8 * runner.env.episode_length
    runner.reset_episodes(steps)
    assert running(runner.env) == [1 + (8 * num_batches + index) % NUM_SHOPS for index in range(8)]


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["AuctionPPO", "PPO"])
def test_a_resumed_rllib_run_goes_on_in_the_file(ray_session, orders, tmp_path, algorithm) -> None:
    settings = {
        "environment.dynamics.options": {},
        "environment.dynamics.options.orders": orders,
        "training.algorithm": algorithm,
        "training.total_envs": 4,
        "training.num_episodes": 4,
        "training.evaluation_episodes": 1,
        "training.output_dir": str(tmp_path),
    } | (
        {"training.rollouts_per_problem": 2} if algorithm == "AuctionPPO" else {"training.fragment_length": 2}
    )
    _, run = train(build_config("job_shop", settings))
    with Experiment.resume(run, {"training.num_episodes": 8}) as resumed:
        env = resumed.algorithm.rllib.env_runner.env.core
        env.reset(0)
        assert running(env) == ([3, 4, 3, 4] if algorithm == "AuctionPPO" else [5, 6, 7, 8])
