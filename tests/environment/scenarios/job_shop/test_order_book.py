"""The order book's auctions, features and baselines."""

import copy
from dataclasses import replace

import numpy as np
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.job_shop import events
from camac_dra.environment.scenarios.job_shop.order_book import baselines, dynamics, replanning
from camac_dra.environment.scenarios.job_shop.order_book.dynamics import OrderBook
from camac_dra.environment.scenarios.job_shop.order_book.features import FEATURES
from camac_dra.environment.scenarios.job_shop.order_book.settings import Settings
from camac_dra.environment.scenarios.job_shop.order_book.tuning import TrainingShops, rule_cost, tune_rule
from camac_dra.models.heuristics import heuristics_of
from camac_dra.models.heuristics.rules import RandomRequests
from camac_dra.training.evaluation.allocation.schedules import gantt_chart, write_schedules
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.time_limit import seconds_left, time_limit
from experiments.benchmarks._schedule_checker import checked_metrics
from tests.environment.scenarios.job_shop.test_dynamics import Silent


def problem(orders=None, **options):
    options = {"orders": orders and str(orders), "search_moves": 20, **options}
    return build_config("order_book").environment.with_value("dynamics.options", options)


def started(orders=None, num_envs=1, **options):
    env = VectorEnvironment(problem(orders, **options), num_envs, autoreset=False)
    env.reset(0)
    return env


def awkward_book(path, seed, unit=1.0, sizes=(24, 24, 1, 3)):
    """Write shops with ties, revisits, unsorted releases, times and weights of 0, and missing dates."""
    rng = np.random.default_rng(seed)
    rows = ["instance,order,step,machine,time,setup,family,release,due,weight"]
    for shop, num_orders in enumerate(sizes):
        for order in range(num_orders):
            due = "" if order % 7 == 6 else unit * rng.integers(-2, 30)
            dates = f"{unit * 5 * rng.integers(4)},{due},{rng.integers(4)}"
            for step in range(1, rng.integers(2, 6)):
                family = rng.choice(["", "steel", "brass"])
                for machine in rng.choice(4, rng.integers(1, 4), replace=False):
                    time, setup = unit * (rng.integers(5) + (order == 0)), unit * rng.integers(3)
                    rows.append(f"s{shop},{order},{10 * step},m{machine},{time},{setup},{family},{dates}")
    path.write_text("\n".join(rows))
    return path


@pytest.fixture
def table(tmp_path):
    def write(*rows):
        (tmp_path / "orders.csv").write_text("\n".join(rows))
        return tmp_path / "orders.csv"

    return write


class ByFeatures(RandomRequests):
    name = "by_features"
    weights = np.sin(np.arange(len(FEATURES)) + 1.0)

    def requests(self, env):
        scores = (env.observations @ self.weights).round(3)
        return env.state.offer.most * (0.5 + np.arctan(scores) / np.pi)[..., None]


def preferring(feature, sign=1.0):
    policy = ByFeatures()
    policy.weights = sign * np.equal(list(FEATURES), feature)
    return policy


POLICIES = [*OrderBook.heuristics, ByFeatures]


def trace(env, policy):
    """Play one shop, and return each step's time, observations and bids."""
    policy.begin(env)
    steps = []
    while not env.schedules:
        steps.append((env.state.world["clock"][0], env.observations, policy.requests(env)))
        env.step_requests(steps[-1][2])
    return steps


def test_releases_set_ups_and_weights_give_the_metrics_computed_by_hand(table):
    orders = table(
        "order,machine,time,setup,family,release,due,weight",
        "a,saw,2,1,steel,1,4,1",
        "b,saw,2,1,steel,1,5,3",
        "c,saw,1,2,brass,10,11,0.5",
        "d,saw,1,2,,14,,1",
        "e,saw,1,2,,15,99,1",
    )
    result = evaluate(preferring("slack", -1.0), problem(orders), 1, 0)
    assert result.schedules[0].spans.tolist() == [[1, 4], [4, 6], [10, 13], [14, 17], [17, 20]]
    expected = {"tardiness": 3 + 1, "on_time": 2 / 4, "flow_time": 19 / 5, "makespan": 20, "reward": -4 / 7}
    assert {name: result.means()[name] for name in expected} == pytest.approx(expected)
    assert result.schedules[0].outcome() == {"tardiness": "4", "late orders": "2 of 4"}


@pytest.mark.parametrize(("sign", "machine", "span"), [(1.0, "fast", [2, 3]), (-1.0, "slow", [1, 10])])
def test_the_reserve_lets_an_order_wait_for_a_quicker_machine(table, sign, machine, span):
    orders = table("order,step,machine,time,release", "a,1,fast,2,0", "b,1,fast,1,1", "b,1,slow,9,1")
    alternatives = problem(orders, columns={"step": "step"})
    (schedule,) = evaluate(preferring("reserve", sign), alternatives, 1, 0).schedules
    assert schedule.shop.machines[schedule.shop.machine[schedule.option[1]]] == machine
    assert schedule.spans[1].tolist() == span


def test_a_machine_waits_for_a_winner_on_its_way(table):
    orders = table("order,machine,time,due", "a,drill,1,2", "a,mill,1,2", "b,mill,5,99")
    for policy, tardiness in (
        (baselines.Expert, 0),
        (baselines.LocalSearch, 0),
        (baselines.EarliestDueDate, 4),
    ):
        assert evaluate(policy(), problem(orders), 1, 0).means()["tardiness"] == tardiness


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "sigma"), [(0, 0.0), (1, 0.0), (2, 0.5), (3, 2.0)])
def test_the_checker_passes_every_policy_and_agrees_on_the_metrics(tmp_path, seed, sigma):
    orders = awkward_book(tmp_path / "orders.csv", seed, unit=0.1, sizes=(10, 10, 1))
    policies = [each() for each in (*POLICIES, RandomRequests, Silent)]
    results = {each.name: evaluate(each, problem(orders, sigma=sigma), 20, seed) for each in policies}
    schedules = {name: result.schedules for name, result in results.items()}
    write_schedules(tmp_path / "out.csv", schedules, gantt_chart({"edd": schedules["edd"][0]}))
    for name, shops in checked_metrics(orders, tmp_path / "out.csv", exact=not sigma).items():
        for metric in ("tardiness", "on_time", "flow_time", "makespan"):
            assert results[name].episodes[metric] == pytest.approx([shop[metric] for shop in shops.values()])
        assert sigma or results[name].episodes["gap"].min() > -1e-9


@pytest.mark.slow
@pytest.mark.parametrize("policy_class", POLICIES)
def test_nothing_sees_an_order_before_its_release(policy_class, tmp_path, monkeypatch):
    orders = awkward_book(tmp_path / "orders.csv", 4, sizes=(24,))
    (shop,) = Settings(orders=str(orders)).read()
    is_late = shop.release >= 15
    other = replace(
        shop,
        time=shop.time + 7 * is_late[shop.order],
        due=shop.due - 9 * is_late,
        weight=shop.weight + 5 * is_late,
    )
    traces = []
    for variant in (shop, other, shop.subset("early", ~is_late)):
        monkeypatch.setattr(Settings, "read", lambda self, variant=variant: (variant,))
        traces.append([step for step in trace(started(orders), policy_class()) if step[0] < 15])
    assert len(traces[0]) > 8
    np.testing.assert_equal(traces[1:], [traces[0]] * 2)


@pytest.mark.slow
@pytest.mark.parametrize("policy_class", POLICIES)
def test_nothing_sees_a_real_time_before_its_operation_ends(policy_class, tmp_path, monkeypatch):
    orders = awkward_book(tmp_path / "orders.csv", 5, sizes=(24,))
    steps = trace(env := started(orders, sigma=0.5), policy_class())
    start, end = env.schedules[0].spans.T
    assert ((start < 15) & (end > 15)).any()
    draw = events.draw_real_times
    monkeypatch.setattr(events, "draw_real_times", lambda *args: draw(*args) + 50.0 * (end > 15))
    delayed = trace(started(orders, sigma=0.5), policy_class())
    np.testing.assert_equal(*([step for step in each if step[0] <= 15] for each in (steps, delayed)))
    assert delayed[-1][0] > steps[-1][0]


@pytest.mark.slow
@pytest.mark.parametrize("policy_class", [baselines.Expert, baselines.LocalSearch, ByFeatures])
def test_rounds_give_the_winner_of_the_whole_auction(policy_class, tmp_path, monkeypatch):
    orders = awkward_book(tmp_path / "orders.csv", 6, sizes=(24,))
    whole = started(orders)
    monkeypatch.setattr(dynamics, "_MAX_AGENTS", 3)
    in_rounds = started(orders)
    assert len(trace(in_rounds, policy_class())) > max(
        len(trace(whole, policy_class())), in_rounds.episode_length
    )
    np.testing.assert_array_equal(in_rounds.schedules[0].spans, whole.schedules[0].spans)


@pytest.mark.slow
@pytest.mark.parametrize("unit", [1e-7, 1 / 60, 3600])
def test_features_do_not_depend_on_the_unit_of_time(tmp_path, unit):
    books = (awkward_book(tmp_path / f"{each}.csv", 7, each, sizes=(24,)) for each in (1, unit))
    expected, seen = ([step[1] for step in trace(started(book), ByFeatures())] for book in books)
    np.testing.assert_allclose(seen, expected, atol=1e-4)


def test_a_step_leaves_the_earlier_state_unchanged_unless_episodes_are_whole():
    env = started(sizes=[40])
    states = [(env.state.world, copy.deepcopy(env.state.world))]
    for _ in range(8):
        env.step_requests(env.state.offer.most)
        states.append((env.state.world, copy.deepcopy(env.state.world)))
    np.testing.assert_equal(*zip(*states, strict=True))
    env.whole_episodes = True
    env.step_requests(env.state.offer.most)
    assert env.state.world["starts"] is states[-1][0]["starts"]


def test_a_longer_history_needs_no_more_agents(table):
    env = started(
        table("order,machine,time,release", *(f"{order},m{order % 70},1,{order}" for order in range(3000)))
    )
    assert env.state.offer.most.shape == (1, 16, 1)


def test_the_objective_selects_the_rules_and_the_score(table):
    plain = problem(table("order,machine,time", "a,saw,1"))
    assert (list(heuristics_of(plain)), OrderBook.score_metric(plain).key) == (
        ["random", "mwkr", "search"],
        "gap",
    )
    assert list(heuristics_of(problem())) == ["random", "edd", "atcs", "expert", "search"]
    assert OrderBook.score_metric(problem()).key == "tardiness"


@pytest.mark.slow
def test_the_baselines_rank_from_random_bids_to_the_search():
    shops = problem(sizes=[60], search_moves=60)
    results = (evaluate(each(), shops, 40, 0) for each in heuristics_of(shops).values())
    random, edd, atcs, expert, search = (result.means()["tardiness"] for result in results)
    assert random > edd > max(atcs, expert)
    assert min(atcs, expert) > 1.1 * search


def test_the_search_finds_the_optimum_of_a_published_shop():
    published = problem("builtin:job_shop/instances.csv.gz", instances=["ft06"], search_moves=1000)
    assert evaluate(baselines.LocalSearch(), published, 1, 0).means()["makespan"] == 55


@pytest.mark.parametrize("release", [0, 100_000])
def test_the_gap_leaves_out_the_time_before_the_first_release(table, release):
    orders = table("order,machine,time,release", *(f"{order},m1|m2,2,{release}" for order in "abc"))
    result = evaluate(baselines.MostWorkRemaining(), problem(orders), 1, 0)
    assert result.means()["gap"] == result.schedules[0].gap == 4 / 3 - 1


def test_the_search_may_spend_its_whole_time_limit_on_one_plan(monkeypatch):
    limits = []
    monkeypatch.setattr(replanning, "check_time_left", lambda: limits.append(seconds_left()))
    with time_limit(1e6):
        evaluate(baselines.LocalSearch(), problem(sizes=[60]), 1, 0)
    assert min(limits) > 9e5


@pytest.mark.slow
def test_tuning_repairs_bad_constants_and_plays_as_the_environment_does():
    policy = baselines.TardinessCostWithSetups()
    unseen = started(num_envs=40, sizes=[60]).state.world
    assert rule_cost(policy.rule, unseen) == evaluate(policy, problem(sizes=[60]), 40, 0).means()["tardiness"]
    bad = policy.rule._replace(horizon=0.1, setup=0.1)
    tuned = tune_rule(bad, TrainingShops.of(Settings(sizes=[60])))
    assert rule_cost(tuned, unseen) < 0.9 * rule_cost(bad, unseen)
    assert tuned.arrival == 0.0


def test_the_manual_links_to_the_meanings_of_the_features(root):
    source = "camac_dra/environment/scenarios/job_shop/order_book/features.py"
    assert f"(../../{source})" in (root / "docs/apps/shops.md").read_text("utf-8")
    code = (root / source).read_text("utf-8")
    assert [name for name, meaning in FEATURES.items() if meaning not in code] == []


def test_the_features_keep_the_values_that_the_shipped_agents_learned_from(tmp_path):
    steps = trace(started(awkward_book(tmp_path / "orders.csv", 0)), baselines.Expert())
    sums = sum(observations[0].sum(axis=0) for _, observations, _ in steps)
    expected = {
        "duration": -29.52,
        "setup": 141.45,
        "arrival": 16.94,
        "weight": -976.01,
        "slack": 47.48,
        "slack_ratio": 97.15,
        "queued_slack": -73.24,
        "forecast_slack": -106.3,
        "turn_slack": -34.45,
        "rate": -651.85,
        "family_rate": 587.19,
        "operations_left": -3.79,
        "tail": -121.32,
        "next_wait": 198.56,
        "priced_tail": 161.0,
        "feeds_loaded": 132.47,
        "regret": -17.93,
        "waste": 68.83,
        "relative_load": 30.67,
        "load": 47.29,
        "queue": -36.48,
        "price": 164.88,
        "shop_urgency": 168.33,
        "makespan": 0.0,
        "reserve": 20.0,
    }
    assert dict(zip(FEATURES, sums, strict=True)) == pytest.approx(expected, abs=0.01)
