"""A running shop: its state, the dispatcher, the decision loop, and the command."""

import csv
import json
import threading
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime

import numpy as np
import pandas as pd
import pytest

from camac_dra.apps.shop.running_shop import Dispatcher, Operation, ShopRequest, deploy_shop, read_state
from camac_dra.apps.shop.running_shop.deployment import ShopDeployment, agent_of
from camac_dra.apps.shop.running_shop.plant import names_running_shop
from camac_dra.config.config_loader import build_config
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.decision import AgentAnswer
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.deployment.runtime.loop import Options
from camac_dra.environment.dynamics_api import fit_run_to_data
from camac_dra.environment.scenarios.job_shop.order_book.baselines import Expert
from camac_dra.environment.scenarios.job_shop.order_book.features import FEATURES
from camac_dra.models import load_policy
from camac_dra.run import main
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.utils.errors import CapabilityError, ConfigurationError, PlantError, TraceError
from examples.simpy_shop import SimPyShop, make_server, random_orders

SHIPPED = "builtin:order_book"
RULE = ["deploy", "--config", "order_book", "--policy", "expert", "--interval", "0"]
PATIENT = {"coordination.message_timeout": 60.0}
slow = pytest.mark.slow  # the simulator's compiled code takes a second to load


def row(order, machine="saw", time=5, step=10, **cells):
    return {"order": order, "step": step, "machine": machine, "time": time, **cells}


def document(*rows, now=0):
    return {"now": now, "orders": list(rows)}


class ScriptedShop:
    """Reports the given states in turn, and then the last one."""

    def __init__(self, *states):
        self.states = list(states or [document(row("A", due=9), row("=B", due=5))])
        self.received = []

    def state(self):
        return self.states.pop(0) if len(self.states) > 1 else self.states[0]

    def start(self, starts):
        self.received.append(starts)


class WatchedShop(SimPyShop):
    """Collects the advice that its latest state ruled out, and gets every message twice."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.impossible = []

    def start(self, starts):
        for start in starts:
            order, machine = self.open[start["order"]], self.machines[start["machine"]]
            if (
                order.machine
                or machine.order
                or machine.back > self.env.now
                or start["step"] > min(order.steps)
            ):
                self.impossible.append(start)
        super().start(starts)
        super().start(starts)


@contextmanager
def served(shop):
    with make_server(shop) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def loop(shop, policy=Expert.rule, folder=None, **options):
    config = fit_run_to_data(build_config("order_book", PATIENT))
    return ShopDeployment(shop, policy, config, ReadOptions(), Options(**options), folder=folder)


def logged(folder):
    with (folder / "decisions.csv").open() as file:
        return list(csv.DictReader(file))


def evaluated(policy, orders, folder):
    path = folder / "orders.csv"
    pd.DataFrame([cells for order in orders for cells in order.rows()]).to_csv(path, index=False)
    problem = build_config("order_book").environment.with_value("dynamics.options", {"orders": str(path)})
    return evaluate(policy, problem, 1, 0).means()["tardiness"]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


# The state


def test_a_numeric_now_shifts_the_dates_and_identifiers_keep_their_types():
    rows = [
        row(2**60 + 1, [7, "mill"], 1.125, release=44_990, due="45020"),
        row(" 007", "mill", step="Op1", release=45_003, due=44_999),
        {"machine": 7, "unavailable_until": 45_004},
    ]
    state = read_state(document(*rows, now=45_000))
    assert state.operations == [(2**60 + 1, 10, 7), (2**60 + 1, 10, "mill"), (" 007", "Op1", "mill")]
    shop = state.shop
    assert [each.tolist() for each in (shop.release, shop.due, shop.available)] == [[0, 3], [20, -1], [4, 0]]
    assert shop.time[0] == 1.125


@pytest.mark.parametrize("ahead", [45_000, 240_301, 20_240_301])
def test_a_clock_in_seconds_is_never_taken_for_dates(ahead):
    assert read_state(document(row("A", due=7 + ahead), now=7)).shop.due.tolist() == [ahead]


def test_dates_columns_and_working_hours_apply():
    options = ReadOptions((("order", "Ticket"),), time_unit="h", hours="Mon-Fri 06:00-22:00")
    rows = [{"Ticket": "A", "step": 1, "machine": "saw", "time": 1, "due": "2024-03-04T08:00"}]
    friday = read_state(document(*rows, now=datetime(2024, 3, 1, 21)), options)
    assert (friday.shop.due.tolist(), friday.is_working_time) == ([3.0], True)
    assert Dispatcher().decide(read_state(document(*rows, now="2024-03-02T12:00"), options), None) == []


@pytest.mark.parametrize("rows", [[], [{"machine": "saw", "family": "steel", "order": None, "note": "new"}]])
def test_a_shop_without_orders_is_normal(rows):
    assert Dispatcher().decide(read_state(document(*rows)), None) == []


@pytest.mark.parametrize(
    ("state", "message"),
    [
        ({"demand": {}}, 'must be {"now"'),
        ({"orders": []}, "now must be a date .* got None"),
        (document(now=float("nan")), "now must be a date"),
        (document(now="noon"), "now must be a date"),
        (document(row("A"), 3), "row at index 1: must map headings"),
        (document(row("A"), row("B", time=-1)), "row at index 1: time must be"),
        (document(row("A"), row({"id": 1})), "row at index 1: order must be a text or a number"),
        (document(row("A", due="2024-03-01")), "row at index 0: due must be a number, because now is one"),
        (document(row("A", step=None)), "needs a column step"),
        (document(row("A", running=True), row("B", running=True)), "index 1: running must mark only one"),
        (document(row("A", instance="x"), row("B", instance="y")), "must describe one shop"),
        (document(row("\ud800")), "no valid text"),
        (document({"ticket": "A", "station_x": "saw"}), "must contain order"),
        (document({"ticket": "A", "machine": "saw", "effort": 5}), "must contain order"),
    ],
)
def test_a_malformed_state_is_named(state, message):
    with pytest.raises(TraceError, match=message):
        read_state(state)


# The dispatcher

WAITING = row("A", due=50)
ARRIVING = [row("B", "mill", 1, running=True, due=6), row("B", step=20)]
ELSEWHERE = row("C", "drill", 9, running=True, due=50)


def await_b(auction):
    return [bidder.order for bidder in auction.bidders].index("B")


@slow
def test_an_auction_lists_its_bidders_by_due_date_and_then_by_arrival():
    dispatcher, seen = Dispatcher(), []
    dispatcher.decide(read_state(document(row("early", due=9), ELSEWHERE | {"machine": "saw"})), None)

    def choose(auction):
        seen.append((auction.machine, [bidder.order for bidder in auction.bidders], auction.features().shape))
        return 1

    rows = row("late", due=9), row("early", due=9), row("urgent", due=3), row("future", due=1, release=1)
    assert dispatcher.decide(read_state(document(*rows)), choose) == [Operation("early", 10, "saw")]
    assert seen == [("saw", ["urgent", "early", "late"], (3, len(FEATURES)))]


@slow
@pytest.mark.parametrize(
    ("rows", "is_offered"),
    [
        ([*ARRIVING, ELSEWHERE], False),
        ([*ARRIVING, ELSEWHERE, row("new", due=70)], True),
        ([ARRIVING[0] | {"time": 1.5}, ARRIVING[1], ELSEWHERE], True),  # delayed
        ([ARRIVING[0] | {"due": 600}, ARRIVING[1], ELSEWHERE], True),  # no longer urgent
        ([ARRIVING[0] | {"weight": 0.1}, ARRIVING[1], ELSEWHERE], True),
        ([ELSEWHERE], True),  # B is cancelled
        ([*ARRIVING, ELSEWHERE, {"machine": "mill", "unavailable_until": 99}], True),
        ([ARRIVING[0] | {"time": 0}, ARRIVING[1], ELSEWHERE], True),  # overdue
        ([ARRIVING[0] | {"running": False}, ARRIVING[1], ELSEWHERE], True),  # it did not start after all
    ],
)
def test_a_machine_that_waits_is_offered_again_only_if_something_has_changed(rows, is_offered):
    dispatcher = Dispatcher()
    assert dispatcher.decide(read_state(document(WAITING, *ARRIVING, ELSEWHERE)), await_b) == []
    starts = dispatcher.decide(
        read_state(document(WAITING, *rows)), lambda auction: auction.bidders.index(("A", 10, "saw"))
    )
    assert (("A", 10, "saw") in starts) == is_offered


@slow
@pytest.mark.parametrize("first", [row("B", time=0), row("B", time=0, running=True)])
def test_an_operation_without_time_still_holds_its_order_and_its_machine(first):
    state = read_state(document(first, row("B", "mill", step=20), row("A")))
    assert Dispatcher().decide(state, lambda auction: 0) == [("B", 10, "saw")] * ("running" not in first)


def test_a_machines_name_does_not_depend_on_the_other_rows():
    state = read_state(document(row("A", "Lathe, large"), row("B", ["Lathe", "M1/M2"])))
    assert set(state.shop.machines) == {"Lathe", "Lathe, large", "M1/M2"}


@slow
def test_no_order_waits_for_an_overdue_machine():
    state = read_state(
        document(row("A", time=0, running=True), row("B", time=1, due=99), row("B", "mill", 50))
    )
    assert Dispatcher().decide(state, lambda auction: auction.choice_of()) == [("B", 10, "mill")]


@slow
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("steps", 2.5),
        ("steps", True),
        ("steps", "3"),
        ("interval", True),
        ("interval", "3"),
        ("interval", None),
    ],
)
def test_a_request_refuses_a_value_of_the_wrong_type(name, value):
    with pytest.raises(ConfigurationError, match=f"--{name}.* got {value!r}"):
        ShopRequest(rule="edd", **{name: value})


def test_a_last_step_without_time_is_started():
    assert Dispatcher().decide(read_state(document(row("A", time=0))), None) == [("A", 10, "saw")]


@slow
def test_a_column_that_appears_later_and_is_ignored_is_named_once():
    shop, said = ScriptedShop(document(), document(row("A", begun=True))), []
    deploy_shop(shop, ShopRequest(rule="edd", steps=3, interval=0.0), say=said.append)
    assert said.count("Ignored columns: 'begun'.") == 1


@slow
@pytest.mark.parametrize(("left", "is_offered"), [(0.5, False), (0.75, True)])
def test_a_delay_is_noticed_between_dates(left, is_offered):
    def state(now, time):
        rows = row("A", due="2024-03-09T08:00"), row("B", "mill", time, running=True), row("B", step=20)
        return read_state(document(*rows, now=now), ReadOptions(time_unit="h"))

    dispatcher = Dispatcher()
    assert dispatcher.decide(state("2024-03-01T08:00", 1), await_b) == []
    assert bool(dispatcher.decide(state("2024-03-01T08:30", left), lambda auction: 0)) == is_offered


@slow
def test_no_machine_waits_for_an_overdue_operation():
    state = read_state(document(WAITING, ARRIVING[0] | {"time": 0}, ARRIVING[1]))
    assert Dispatcher().decide(state, await_b) == [("A", 10, "saw")]


# The decision loop


@slow
def test_a_rule_has_the_tardiness_of_evaluate(folder):
    shop = SimPyShop(random_orders(10, 3, seed=16))  # here, the memory of idle machines matters
    deploy_shop(shop, ShopRequest(None, "expert", interval=0.0, steps=99), stop=lambda: not shop.unfinished)
    assert shop.tardiness == pytest.approx(evaluated(Expert(), random_orders(10, 3, seed=16), folder)) != 0


@slow
def test_a_shop_with_cancellations_stops_and_a_foreman_gets_done():
    shop = WatchedShop(random_orders(6, 3), faults=0.4, seed=1)
    with loop(shop) as deployment:
        summary = deployment.run(200, lambda: not shop.unfinished)
    assert (shop.unfinished, shop.impossible, deployment.problems) == (0, [], {})
    assert len(shop.started) < sum(len(order.steps) for order in random_orders(6, 3))
    assert any(machine.back for machine in shop.machines.values())
    assert summary.starts > len(shop.started)


@slow
def test_a_malformed_state_starts_nothing_until_it_recovers():
    good, bad = document(row("A")), document(row("A"), now="soon")
    shop = ScriptedShop(good, bad, bad, good)
    deployed = deploy_shop(shop, ShopRequest(rule="edd", interval=0.0, steps=3))
    assert shop.received == [[{"order": "A", "step": 10, "machine": "saw"}]]
    ((problem, count),) = deployed.problems.items()
    assert ("now must be" in problem, count, deployed.summary.malformed_states) == (True, 2, 2)


@slow
def test_starts_that_fail_are_decided_anew_and_a_lasting_failure_ends_the_run(folder):
    class Deaf(ScriptedShop):
        def start(self, starts):
            super().start(starts)
            raise OSError("no route")

    shop = Deaf(document(row("A")), document(row("B")))
    with loop(shop, folder=folder) as deployment:
        deployment.run(2)
        assert [start["order"] for starts in shop.received for start in starts] == ["A", "B"]
        assert [entry["sent"] for entry in logged(folder)] == ["False", "False"]
        deployment._failing_since -= deployment.options.outage
        with pytest.raises(PlantError, match=r"accepted no starts.*no route"):
            deployment.step()


@slow
def test_only_the_order_that_the_rule_prefers_wins_without_its_agent(monkeypatch):
    names = ["urgent", "relaxed", "middling"]
    own = {agent_of(name, 16): name for name in names}
    shop = ScriptedShop(document(*(row(name, due=due) for name, due in zip(names, (5, 90, 40), strict=True))))
    asked = []

    def answer(bidders, processes, timeout):
        asked.append(timeout)
        bids = {"urgent": 0.1, "middling": 0.5, "relaxed": 0.9}
        live = [agent for agent in processes if own[agent] not in silent]
        return {agent: AgentAnswer(bidders.number, np.array([bids[own[agent]]])) for agent in live}

    with loop(shop) as deployment:
        deployment._rule, deployment._members = None, np.arange(16)[:, None]
        monkeypatch.setattr(deployment, "_ask_agents", answer)
        monkeypatch.setattr(type(deployment.fleet), "idle", range(16))
        for silent, winner in ((), "relaxed"), (["urgent"], "urgent"), (["relaxed"], "middling"):  # noqa: B007
            assert deployment.step()[0].order == winner
        deployment._timeout = 0.0  # the decision's time is used up
        assert (deployment.step()[0].order, len(asked)) == ("urgent", 3)
        assert deployment.summary().fallbacks == {"late": 5}


def test_actors_behind_http_have_the_tardiness_of_evaluate(ray_cluster, folder):
    shop = SimPyShop(random_orders(8, 2))
    request = ShopRequest(interval=0.0, steps=99, agents_per_actor=8)
    with served(shop) as url:
        config = build_config("order_book", PATIENT)
        deployed = deploy_shop(url, request, config=config, stop=lambda: not shop.unfinished)
    assert (deployed.summary.fallbacks, deployed.problems) == ({}, {})
    assert shop.tardiness == pytest.approx(evaluated(load_policy(SHIPPED), random_orders(8, 2), folder)) != 0


def test_every_operation_starts_once_although_an_actor_dies_and_the_driver_restarts(ray_cluster):
    orders = [replace(order, release=0) for order in random_orders(6, 2)]
    operations = sorted((order.number, step) for order in orders for step in order.steps)
    shop = WatchedShop(orders)
    with loop(shop, load_policy(SHIPPED), agents_per_actor=16) as first:
        first.run(3)
        first.fleet.kill(0)
        summary = first.run(4)
    assert (summary.deaths, "dead" in summary.fallbacks) == (1, True)
    assert 0 < len(shop.started) < len(operations)
    with loop(shop, load_policy(SHIPPED), agents_per_actor=16) as second:
        second.run(99, lambda: not shop.unfinished)
    assert (sorted(start[:2] for start in shop.started), shop.impossible) == (operations, [])


# The command


@slow
@pytest.mark.parametrize("shadow", [False, True])
def test_the_command_logs_its_advice_and_sends_it_unless_in_shadow_mode(folder, shadow):
    shop = ScriptedShop()
    with served(shop) as url:
        words = f"--plant {url} --steps 2 --log log --json out.json --columns weight="
        assert main([*RULE, *words.split(), *["--shadow"] * shadow]) == 0
    assert shop.received == [[{"order": "=B", "step": 10, "machine": "saw"}]] * (0 if shadow else 2)
    entries = [
        [entry[key] for key in ("advice", "order", "decided_by", "sent")] for entry in logged(folder / "log")
    ]
    assert entries == [["start", "'=B", "rule", str(not shadow)]] * 2
    assert json.loads((folder / "out.json").read_text())["starts"] == 2
    assert ("Nothing was sent" in (folder / "log/report.html").read_text("utf-8")) == shadow
    assert list(folder.glob("log/events.out.*"))


class MalformedShop(ScriptedShop):
    def state(self):
        return document({"machine": "saw"}, row("B", time=None))


class MuteShop:
    state = ScriptedShop.state


@pytest.mark.parametrize(
    ("words", "message"),
    [
        *(
            (f"{option} {value}", f"{option}: cannot be used with a running shop, because")
            for option, value in {
                "--data": "orders.csv",
                "--now": "2024-03-01",
                "--sheet": "one",
                "--schedule": "out.csv",
                "--price": "prices.csv",
                "--evict": "",
                "--protocol": "none",
                "--quorum": "0.5",
                "--environment.dynamics.options.sigma": "0.1",
            }.items()
        ),
        ("--policy search", "search follows a plan"),
        ("--chaos kill_agents=1", "--chaos: has no effect on a rule"),
        ("--hours never", "--hours:"),
        ("--time_zone Europe/Berlin", "--time_zone: needs a date as 'now'"),
        ("--plant cgroups:/nowhere", "must be http://HOST/PATH"),
        (f"--plant {__name__}.MuteShop", "lacks start"),
        (f"--plant {__name__}.MalformedShop", "row at index 1: time"),
        ("--config job_shop --policy spt", "Use --checkpoint builtin:order_book"),
    ],
)
def test_the_command_refuses_before_it_starts_anything(folder, capsys, words, message):
    defaults = {"--config": "order_book", "--policy": "expert", "--plant": f"{__name__}.ScriptedShop"}
    others = [word for pair in defaults.items() if pair[0] not in words for word in pair]
    assert main(["deploy", *others, "--steps", "1", *words.split()]) == 2
    assert message in " ".join(capsys.readouterr().err.split())
    assert not [path for path in folder.rglob("*") if path.is_file()]


def simulated_plant(environment, seed):
    return SimulatedPlant(environment, seed)


@slow
def test_a_factory_of_a_plant_is_no_running_shop_and_a_running_shop_no_plant():
    assert main([*RULE, "--plant", f"{__name__}.simulated_plant", "--steps", "1"]) == 0
    assert not names_running_shop("camac_dra.coordination.plant.SimulatedPlant")
    with pytest.raises(CapabilityError, match="deploy_shop"):
        deploy(build_config("order_book"), Request(None, "edd", plant="cgroups:/nowhere"))
