"""The job shop's clock, features and baselines."""

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.dispatching import MostWork, ShortestTime
from camac_dra.environment.scenarios.job_shop import baselines, events
from camac_dra.environment.scenarios.job_shop.dynamics import JobShop
from camac_dra.environment.scenarios.job_shop.features import FEATURES
from camac_dra.models.heuristics.rules import RandomRequests
from camac_dra.training.evaluation.allocation.schedules import gantt_chart, write_schedules
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import ConfigurationError
from experiments.benchmarks._schedule_checker import checked_makespans, read_rows

TOY = "order,machine,time\na,saw,1\na,mill,1\na,drill,4\nb,mill,2\n"


def problem(orders=None, **options):
    options = {"orders": orders and str(orders), "tabu_moves": 500, "replanning_moves": 20, **options}
    return build_config("job_shop").environment.with_value("dynamics.options", options)


def started(orders=None, **options):
    env = VectorEnvironment(problem(orders, **options), autoreset=False)
    env.reset(0)
    return env


def awkward_orders(path, seed, unit=1):
    """Write shops with routes of unequal length, revisits and times of 0."""
    rng = np.random.default_rng(seed)
    rows = ["instance,order,machine,time"]
    for shop, num_orders in enumerate((7, 7, 1, 3)):
        rows.append(f"s{shop},0,m0,{unit}")
        for order in range(num_orders):
            for _ in range(rng.integers(1, 7)):
                rows.append(f"s{shop},{order},m{rng.integers(3)},{unit * rng.integers(5)}")  # noqa: PERF401
    path.write_text("\n".join(rows))
    return path


@pytest.fixture
def toy(tmp_path):
    (tmp_path / "toy.csv").write_text(TOY)
    return tmp_path / "toy.csv"


class Silent(RandomRequests):
    name = "silent"

    def requests(self, env):
        return 0.0 * env.state.offer.most


class ByFeatures(RandomRequests):
    name = "by_features"

    def requests(self, env):
        scores = (env.observations @ np.sin(np.arange(len(FEATURES)) + 1.0)).round(3)
        return env.state.offer.most * (0.5 + np.arctan(scores) / np.pi)[..., None]


def test_the_file_decides_agents_machines_and_length(toy):
    env = started(toy)
    assert (env.agent_ids, env.resource_ids, env.episode_length) == (["a", "b"], ["drill", "mill", "saw"], 4)


def test_a_machine_waits_for_a_winner_on_its_way(tmp_path):
    orders = tmp_path / "orders.csv"
    orders.write_text("order,machine,time\na,saw,2\na,mill,1\na,saw,4\nb,drill,1\nb,mill,2\n")
    for bids, starts, gap in (((0.9, 0.6), [0, 2, 3, 0, 3], 0.0), ((0.6, 0.9), [0, 3, 4, 0, 1], 1 / 7)):
        env = started(orders)
        results = [env.step(np.reshape(bids, (1, 2, 1))) for _ in range(5)]
        assert env.schedules[0].spans[:, 0].tolist() == starts
        (episode,) = results[-1].episodes
        assert (episode["gap"], episode["lost_share"]) == pytest.approx((gap, gap))
    assert results[-1].gave_way[0] == pytest.approx([1 / 2, 0.0])
    # At time 1, b waits at the mill, and a will arrive at 2. The mean time is 2.
    seen = dict(zip(FEATURES, results[0].observations[0].T.tolist(), strict=True))
    assert seen["arrival"] == [0.5, 0.0]
    assert seen["finish_lag"] == [0.0, 0.0]
    assert seen["slack"] == [0.0, 2.0]
    assert seen["remaining_share"] == pytest.approx([1.0, 1 / 3])
    assert seen["operations_left"] == pytest.approx([np.log(2), 0.0])
    assert seen["next_wait"] == [-0.5, 0.0]
    assert seen["rival_delay"] == pytest.approx([np.exp(-2 / 3) / 2, 0.25], rel=0.01)


def test_orders_without_a_rival_need_no_auction_and_the_reward_comes_at_the_end(tmp_path):
    orders = tmp_path / "orders.csv"
    orders.write_text("order,machine,time\na,A,1\na,B,1\na,mill,1\na,A,1\nb,C,2\nb,mill,1\n")
    env = started(orders)
    env.whole_episodes = True
    first = env.step(np.ones((1, 2, 1)))
    assert env.state.world["clock"] == 2.0
    assert not first.rewards.any()
    last = env.step(np.ones((1, 2, 1)))
    assert last.rewards.all()
    assert env.schedules[0].spans[:, 0].tolist() == [0, 1, 2, 3, 0, 3]


def test_the_order_that_feeds_the_bottleneck_has_the_pressure(tmp_path):
    orders = tmp_path / "orders.csv"
    rows = [
        "a,saw,1",
        "a,drill,1",
        *(f"{order},{machine},1" for order in "bc" for machine in ("saw", "mill")),
    ]
    orders.write_text("\n".join(["order,machine,time", *rows, "d,saw,1", *["d,mill,1"] * 4]))
    seen = dict(zip(FEATURES, started(orders).observations[0, :2].T.tolist(), strict=True))
    # The bound is the mill's: 1 + 6. Both orders arrive at 1.3, ahead of half the work with the same head.
    overruns = np.array([1.3 + 0.5 - 7.0, 1.3 + 4.5 - 7.0])
    assert seen["overrun"] == pytest.approx([2.0 - 7.0, overruns[1]])
    assert seen["pressure"] == pytest.approx(np.log(0.3 + np.exp(overruns / 1.5)))
    for name in ("near_pressure", "paced_overrun", "paced_pressure", "paced_wait"):
        assert seen[name][0] < seen[name][1]


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "sigma"), [(0, 0.0), (1, 0.0), (2, 0.5), (3, 2.0)])
def test_every_policy_gives_each_shop_one_feasible_schedule(tmp_path, seed, sigma):
    orders = awkward_orders(tmp_path / "orders.csv", seed, unit=0.1)
    policies = [each() for each in (*JobShop.heuristics, RandomRequests, Silent, ByFeatures)]
    results = {each.name: evaluate(each, problem(orders, sigma=sigma), 20, seed) for each in policies}
    schedules = {name: result.schedules for name, result in results.items()}
    write_schedules(tmp_path / "out.csv", schedules, gantt_chart({"tabu": schedules["tabu"][0]}))
    checked = checked_makespans(orders, tmp_path / "out.csv", exact=not sigma)
    for name, result in results.items():
        assert checked[name] == dict(zip(("s0", "s1", "s2", "s3"), result.episodes["makespan"], strict=True))
        assert sigma or result.episodes["gap"].min() > -1e-9


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("b,mill,2,4", "b,mill,0,2", "overlap"),
        ("drill,2,6", "drill,1,5", "too early"),
        ("drill,2,6", "drill,2,5", "duration"),
        ("drill,2,6", "saw,2,6", "route"),
        ("p,toy,b,mill,2,4", "", "3 operations"),
    ],
)
def test_the_checker_rejects_infeasible_schedules(toy, right, wrong, message):
    rows = (f"p,toy,{row}\n" for row in ("a,saw,0,1", "a,mill,1,2", "a,drill,2,6", "b,mill,2,4"))
    schedule = toy.with_name("schedule.csv")
    schedule.write_text(("policy,instance,order,machine,start,end\n" + "".join(rows)).replace(right, wrong))
    with pytest.raises(ValueError, match=message):
        checked_makespans(toy, schedule)


@pytest.mark.slow
def test_rules_match_job_shop_lib_and_tabu_search_finds_the_optimum(root):
    rows = read_rows(root / "tests/environment/scenarios/job_shop_makespans.csv")
    rows = [row for row in rows if row["instance"] in ("ft06", "la01", "la02")]
    names = [row["instance"] for row in rows]
    published = problem("builtin:job_shop/instances.csv.gz", instances=names, tabu_moves=50_000)
    for policy, column in ((MostWork, "mwkr"), (ShortestTime, "spt"), (baselines.TabuPlanner, "optimum")):
        episodes = evaluate(policy(), published, 3, 0).episodes
        assert episodes["makespan"].tolist() == [float(row[column]) for row in rows]
    assert not episodes["gap"].any()


def observations(env, policy):
    seen = [env.observations]
    seen += [env.step_requests(policy.requests(env)).observations for _ in range(env.episode_length)]
    return np.array(seen)[:, 0]


@pytest.mark.slow
@pytest.mark.parametrize("unit", [1e-7, 1 / 60, 3600])
def test_features_do_not_depend_on_the_unit_of_time(tmp_path, unit):
    first, second = (started(awkward_orders(tmp_path / f"{each}.csv", 4, each)) for each in (1, unit))
    expected = observations(first, ByFeatures())
    assert expected.any(axis=(0, 1)).all()
    np.testing.assert_allclose(observations(second, ByFeatures()), expected, atol=1e-4)


def test_features_do_not_depend_on_larger_shops_in_the_batch():
    alone = observations(started(shapes=[[5, 4]]), ByFeatures())
    padded = observations(started(shapes=[[5, 4], [7, 6]]), ByFeatures())
    np.testing.assert_array_equal(padded[: len(alone), :5], alone)


@pytest.mark.slow
@pytest.mark.parametrize("policy_class", [*JobShop.heuristics, ByFeatures])
def test_nothing_sees_a_real_time_before_its_operation_ends(policy_class, monkeypatch):
    def play():
        env, policy = started(shapes=[[10, 6]], sigma=0.5), policy_class()
        policy.begin(env)
        steps = []
        for _ in range(env.episode_length):
            public = {name: part for name, part in env.state.world.items() if not name.startswith("real_")}
            steps.append(public | {"seen": env.observations, "bids": policy.requests(env)})
            steps[-1]["rewards"] = env.step_requests(steps[-1]["bids"]).rewards
        return steps, env.schedules[0].spans

    steps, spans = play()
    now = steps[15]["clock"][0]
    assert ((spans[:, 0] < now) & (spans[:, 1] > now)).any()
    draw = events.draw_real_times
    monkeypatch.setattr(events, "draw_real_times", lambda *args: draw(*args) + 50.0 * (spans[:, 1] > now))
    delayed, _ = play()
    np.testing.assert_equal(delayed[:16], steps[:16])
    assert delayed[16]["clock"] > steps[16]["clock"]


def test_the_expected_time_is_the_mean_of_the_draws_that_last_longer():
    draws = events.draw_real_times(np.full(400_000, 10.0), 0.5, np.random.default_rng(0))
    elapsed = np.array([0.0, 8.0, 20.0])
    expected = [events.expected_time(10.0, each, 0.5) for each in elapsed]
    assert expected[0] == 10.0
    assert expected == pytest.approx([draws[draws > each].mean() for each in elapsed], rel=0.01)


@pytest.mark.parametrize("share", [0.0, 0.3, 1.0])
def test_a_share_of_the_random_shops_has_one_slow_machine(share):
    env = VectorEnvironment(problem(shapes=[[30, 3]], bottleneck_share=share), 200)
    env.reset(0)
    floor = env.state.world
    slow = [len({*route[times > 99]}) for route, times in zip(floor["route"], floor["times"], strict=True)]
    assert max(slow) <= 1
    assert np.mean(slow) == pytest.approx(share, rel=0.25)


@pytest.mark.slow
def test_replanning_shortens_schedules_under_uncertain_times():
    fixed, replanned = (
        evaluate(baselines.TabuPlanner(), problem(shapes=[[10, 6]], sigma=0.5, replanning_moves=moves), 20, 0)
        for moves in (0, 50)
    )
    assert replanned.means()["makespan"] < 0.98 * fixed.means()["makespan"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"sigma": -1}, "sigma"),
        ({"instances": ["ta01"]}, "evaluation.instances"),
        ({"shapes": [[10**6, 20]]}, "at most 25,000"),
    ],
)
def test_bad_options_are_refused(options, message):
    with pytest.raises(ConfigurationError, match=message):
        started(**options)


def test_manufacturing_warns_if_its_episode_cuts_orders_off(caplog):
    VectorEnvironment(build_config("manufacturing", {"environment.num_agents": 17}))
    assert "Set it to 170" in caplog.text


def test_the_manual_links_to_the_meanings_of_the_features(root):
    source = "camac_dra/environment/scenarios/job_shop/features.py"
    assert f"(../../{source})" in (root / "docs/apps/shops.md").read_text("utf-8")
    code = (root / source).read_text("utf-8")
    assert [name for name, meaning in FEATURES.items() if meaning not in code] == []
