"""The observation of an order that knows only its own route."""

from dataclasses import replace

import numpy as np
import pytest

from camac_dra.environment.observations.board_rows import AT_STAKE, BOARD, VALID, PackedRows
from camac_dra.environment.scenarios.job_shop.events import expected_time
from camac_dra.environment.scenarios.job_shop.listed_auctions import ListedAuctions
from camac_dra.environment.scenarios.job_shop.own_route import ROUTE_FEATURES
from camac_dra.environment.vector_environment import VectorEnvironment
from tests.environment.scenarios.job_shop.test_dynamics import awkward_orders
from tests.talking import after_steps, talking_config

# The mean time is 4. Order a returns to the saw.
SHOP = "order,machine,time\na,saw,4\na,mill,8\na,saw,2\nb,saw,2\n"
TIME, HEAD, TAIL = map(list(ROUTE_FEATURES).index, ("time", "head", "tail"))


def started(path, text, **options):
    path.write_text(text)
    env = VectorEnvironment(talking_config(orders=str(path), **options).environment)
    env.reset(0)
    return env


def test_the_manual_links_to_the_meanings_of_the_features(root):
    source = "camac_dra/environment/scenarios/job_shop/own_route.py"
    assert f"(../../{source})" in (root / "docs/apps/shops.md").read_text("utf-8")
    code = (root / source).read_text("utf-8")
    assert [name for name, meaning in ROUTE_FEATURES.items() if meaning not in code] == []


def test_an_order_sees_its_unfinished_operations_in_mean_times(tmp_path):
    env = started(tmp_path / "shop.csv", SHOP)
    long, short = env.observations[0]
    assert long[:, TIME].tolist() == [0.0, 1.0, -0.5]
    assert (4.0 * (long[:, HEAD] + 1.0)).tolist() == [0.0, 1.0, 3.0]
    assert (4.0 * (long[:, TAIL] + 1.0)).tolist() == [2.5, 0.5, 0.0]
    assert [env.resource_ids[int(board)] for board in long[:, BOARD]] == ["saw", "mill", "saw"]
    assert long[:, AT_STAKE].tolist() == [1.0, 0.0, 0.0]
    assert short[0, VALID] == 1.0
    assert not short[1:].any()


def test_the_other_orders_routes_and_the_unit_of_time_change_nothing(tmp_path):
    own = "order,machine,time\na,saw,4\na,mill,8\na,drill,3\n"
    first = started(tmp_path / "first.csv", own + "b,saw,2\nb,mill,8\nc,drill,5\n")
    second = started(tmp_path / "second.csv", own + "b,drill,9\nc,mill,1\nc,mill,5\n")
    hours = "order,machine,time\na,saw,240\na,mill,480\na,drill,180\nb,saw,300\n"
    for other in (second, started(tmp_path / "hours.csv", hours)):
        np.testing.assert_array_equal(first.observations[0, 0], other.observations[0, 0])
    assert not np.array_equal(first.observations[0, 1], second.observations[0, 1])


@pytest.mark.parametrize("steps", [3, 10, 20])
def test_nothing_of_the_other_orders_enters_in_a_running_shop(steps):
    env = after_steps(talking_config(shapes=[[8, 6]], sigma=0.4), steps, num_envs=4)
    world = dict(env.state.world)
    for name, values in world.items():
        if values.shape[:2] == (4, 8):
            world[name] = np.concatenate([values[:, :1], np.roll(values[:, 1:], 1, axis=0)], axis=1)
        elif values.shape == (4, 6) or name.startswith("real_"):
            world[name] = np.roll(values, 1, axis=0)
    changed = env.dynamics.features(replace(env.state, world=world))
    np.testing.assert_array_equal(changed[:, 0], env.observations[:, 0])
    assert not np.array_equal(changed[:, 1:], env.observations[:, 1:])


def test_a_running_operation_shows_its_expected_rest_and_not_its_real_one():
    env = after_steps(talking_config(shapes=[[8, 6]], sigma=0.5), 9)
    world = {name: values[0] for name, values in env.state.world.items()}
    assert world["running"].sum() > 1
    for order in np.flatnonzero(world["running"]):
        step = world["begun"][order] - 1
        age = world["clock"] - world["starts"][order, step]
        rest = expected_time(world["times"][order, step], age, 0.5) - age
        assert env.observations[0, order, 0, TIME] + 1.0 == pytest.approx(rest / world["mean"], abs=1e-5)


@pytest.mark.parametrize("seed", range(3))
def test_each_bidder_has_one_row_at_stake_in_ragged_shops(seed, tmp_path):
    config = talking_config(orders=str(awkward_orders(tmp_path / "orders.csv", seed)), sigma=0.3)
    env = VectorEnvironment(config.environment, 4, autoreset=False)
    env.whole_episodes = True
    env.reset(seed)
    while (invited := env.state.offer.most > 0.0).any():
        envs, orders, rows = np.nonzero(env.observations[..., AT_STAKE])
        machines = env.observations[envs, orders, rows, BOARD].astype(int)
        np.testing.assert_array_equal(np.argwhere(invited), np.column_stack([envs, orders, machines]))
        env.step_requests(env.state.offer.most)
    assert not env.observations.any()


@pytest.mark.parametrize("seed", range(3))
def test_packed_rows_are_the_observations_without_padding(seed, tmp_path):
    config = talking_config(orders=str(awkward_orders(tmp_path / "orders.csv", seed)), sigma=0.3)
    for steps in (0, 2, 7, 15):
        env = after_steps(config, steps, num_envs=4)
        np.testing.assert_equal(ListedAuctions(env).packed_rows(), PackedRows.of(env.observations))
