"""A running shop that misbehaves: whatever keeps work from starting is named, and the rest goes on."""

import random
import re
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import groupby

import pytest

from camac_dra.apps.plants import http_client
from camac_dra.apps.shop.running_shop import ShopRequest, deploy_shop, odd_rows, read_state
from camac_dra.apps.shop.running_shop.odd_rows import PartialState
from camac_dra.apps.shop.running_shop.plant import WebShop
from camac_dra.models import load_policy
from camac_dra.run import main
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.utils.errors import PlantError, TraceError
from examples.simpy_shop import random_orders
from tests.apps.shop.test_running_shop import (
    RULE,
    SHIPPED,
    ScriptedShop,
    WatchedShop,
    document,
    logged,
    loop,
    row,
)

pytestmark = pytest.mark.slow  # the simulator's compiled code takes a second to load


class StuckShop:
    """Reports ``rows(now)``, makes no start, and rejects every message with a ``rejected`` order."""

    def __init__(self, rows, tick=1, rejected=()):
        self.rows = rows if callable(rows) else lambda now: rows
        self.now, self.tick, self.rejected = -tick, tick, rejected
        self.advice = []  # the accepted starts of each decision

    def state(self):
        self.now += self.tick
        self.advice.append([])
        return document(*self.rows(self.now), now=self.now)

    def start(self, starts):
        if any(start["order"] in self.rejected for start in starts):
            raise PermissionError("no material")
        self.advice[-1] = [(start["order"], start["machine"]) for start in starts]

    def turns(self):
        """Return the advice, with the number of decisions for which it stood."""
        return [(advice, len(list(run))) for advice, run in groupby(self.advice)]


def run(shop, decisions, **options):
    """Return the hold-ups at the end, as one text."""
    with loop(shop, **options) as deployment:
        return "\n".join(deployment.run(decisions).holdups)


@contextmanager
def answering(status, body=b"", length=None):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.reply(200, b'{"now": 0, "orders": [{"order": "A", "step": 1, "machine": "saw", "time": 5}]}')

        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.reply(status, body, length)

        def reply(self, status, body, length=None):
            self.send_response(status)
            self.send_header("Content-Length", length or len(body))
            self.end_headers()
            with suppress(OSError):
                self.wfile.write(body)

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


# Starts that are not made

A_ON_SAW, B_ON_SAW = [("A", "saw")], [("B", "saw")]
A_BEFORE_B = [row("A", due=5), row("B", due=900)]


def test_the_only_order_is_retried_after_growing_pauses_with_one_warning(caplog):
    shop = StuckShop([row("A")])
    assert "step 10 of order 'A' on machine 'saw' is set aside" in run(shop, 136)
    assert [count for advice, count in shop.turns() if not advice] == [5, 10, 20, 40, 40]
    assert [count for advice, count in shop.turns() if advice] == [4, 4, 4, 4, 4, 1]
    (warning,) = caplog.messages
    assert "order 'A' on machine 'saw'" in warning


def test_every_order_gets_its_turn_before_any_is_retried():
    shop = StuckShop([row(number, due=number) for number in range(15)])
    holdups = run(shop, 61)
    assert sorted(shop.turns()[:15]) == [([(number, "saw")], 4) for number in range(15)]
    assert holdups.count("is set aside") == 15


def test_an_order_moves_to_its_alternative_if_a_machine_refuses():
    shop = StuckShop([row("A", "saw", 1, due=9), row("A", "mill", 50)])
    run(shop, 5)
    assert shop.turns() == [(A_ON_SAW, 4), ([("A", "mill")], 1)]


def test_a_shop_that_lags_keeps_its_advice(caplog):
    shop = StuckShop(lambda now: [A_BEFORE_B[0] | {"running": now >= 4}, A_BEFORE_B[1]])
    assert (run(shop, 6), shop.turns(), caplog.messages) == ("", [(A_ON_SAW, 4), ([], 2)], [])


def test_misses_are_forgotten_once_the_machine_takes_other_work(caplog):
    shop = StuckShop(lambda now: [A_BEFORE_B[0], *[row(now, running=True)] * (now % 4 == 3)])
    assert "order 'A' on machine 'saw' has not started" in run(shop, 15)
    assert caplog.messages == []


def test_an_unchanged_state_is_named_and_keeps_its_advice_for_longer(caplog):
    shop = StuckShop(A_BEFORE_B, tick=0)
    assert "has stopped changing" in run(shop, 21)
    assert shop.turns() == [(A_ON_SAW, 20), (B_ON_SAW, 1)]
    assert len(caplog.messages) == 2


def test_a_clock_that_goes_back_is_named_once_and_the_work_goes_on(caplog):
    shop = StuckShop(A_BEFORE_B, tick=-1)
    run(shop, 4)
    assert (caplog.messages, shop.turns()) == (
        ["The shop's clock went back from 0.0 to -1.0"],
        [(A_ON_SAW, 4)],
    )


def test_shadow_mode_sets_no_start_aside():
    deployed = deploy_shop(StuckShop(A_BEFORE_B), ShopRequest(rule="edd", steps=9, interval=0.0, shadow=True))
    assert (deployed.summary.holdups, deployed.failure) == ((), None)


def test_a_rejected_start_does_not_hold_back_the_others(tmp_path):
    shop = StuckShop(lambda now: [*A_BEFORE_B, row("C", "mill", running=now > 0)], rejected="A")
    assert "order 'A' on machine 'saw' is set aside" in run(shop, 5, folder=tmp_path)
    assert shop.turns() == [([("C", "mill")], 1), ([], 3), (B_ON_SAW, 1)]
    sent = {entry["order"]: entry["sent"] for entry in logged(tmp_path)}
    assert sent == {"A": "False", "B": "True", "C": "True"}


def test_the_last_message_after_a_rejection_has_all_accepted_starts():
    shop = StuckShop([row(order, order.lower()) for order in "AXBYC"], rejected="XY")
    run(shop, 1)
    assert sorted(shop.advice[0]) == [("A", "a"), ("B", "b"), ("C", "c")]


@pytest.mark.parametrize(
    ("state", "reading", "cause"),
    [
        (lambda count: document(row("A", release=1.7e9), now=count), {}, "no open order is released yet"),
        (
            lambda count: document(row("A"), now=f"2024-03-01T03:{count:02}"),
            {"hours": "06:00-14:00", "time_unit": "h"},
            "it is outside --hours",
        ),
    ],
)
def test_a_shop_whose_clock_lets_nothing_start_is_named(state, reading, cause):
    shop = ScriptedShop(*map(state, range(12)))
    request = ShopRequest(rule="edd", steps=10, interval=0.0, reading=ReadOptions(**reading))
    (holdup,) = deploy_shop(shop, request).summary.holdups
    assert holdup.endswith(cause)


def test_a_doubtful_first_state_is_refused():
    with pytest.raises(TraceError, match="'Remaining' may be the time"):
        deploy_shop(StuckShop([row("A", Remaining=2)]), ShopRequest(rule="edd", steps=3, interval=0.0))


def test_no_order_is_blamed_while_the_shop_takes_no_message():
    class Deaf(StuckShop):
        def start(self, starts):
            raise OSError("no route")

    assert run(Deaf(A_BEFORE_B), 9) == "step 10 of order 'A' on machine 'saw' was not accepted"


# Machines that never become free


@pytest.mark.parametrize(
    "blocker",
    [
        lambda now: row("X", time=0, running=True),
        lambda now: row("X", time=1, running=True),
        lambda now: {"machine": "saw", "unavailable_until": now + 1},
        *(
            lambda now, until=until: {"machine": "saw", "unavailable_until": until}
            for until in (1e5, 1e300, float("inf"), "?", "9999-12-31")
        ),
    ],
)
def test_a_machine_that_never_becomes_free_is_named_and_avoided(blocker, caplog):
    shop = StuckShop(lambda now: [row("A", due=99), row("A", "mill", 90), row("B"), blocker(now)])
    assert "machine 'saw' is out of use, and is wanted by 'A', 'B'" in run(shop, 13)
    assert {start for advice in shop.advice for start in advice} == {("A", "mill")}
    assert sum(message.startswith("Machine 'saw'") for message in caplog.messages) == 1


@pytest.mark.parametrize(("left", "is_named"), [(900, False), (99_999, True), (1e9, True)])
def test_a_machine_with_a_huge_time_left_is_named(left, is_named):
    shop = StuckShop(lambda now: [row("X", time=left - now, running=True), row("A", time=30)])
    assert ("machine 'saw' reports an implausible time left" in run(shop, 2)) == is_named


def test_a_huge_time_left_does_not_reach_the_bidders():
    def features(left):
        seen = []
        rows = [row("X", "oven", left, running=True), row("X", step=20), *A_BEFORE_B]
        with loop(StuckShop(rows)) as deployment:
            deployment._choose = lambda _, auction: seen.append(auction.features()) or 0
            deployment.step()
        return seen[0].tolist()

    assert features(1e9) == features(0) != features(7)


# Odd rows

GOOD = [row("G1", "drill"), row("G2", "oven", running=True), row("G3", "drill")]


@pytest.mark.parametrize(
    ("rows", "orders", "machines"),
    [
        ([row("A", "oven", running=True)], "A", ["oven"]),
        ([row("A", running=True), row("A", "mill", step=20, running=True)], "A", ["mill", "saw"]),
        ([row("A"), row("A", "mill", step=20, running=True)], "A", ["mill"]),
        ([row("A", time=-1, running=True), row("A", "mill", step=20)], "A", ["saw"]),
        ([row("A", ["saw", "mill"], running=True)], "A", ["mill", "saw"]),
        ([row("A", running="maybe")], "A", ["saw"]),
        ([row("A", due=5), row("A", step=20, due=6), row("B", time=None)], "AB", []),
        ([row("A"), row("A")], "A", []),
        *(([row("A", time=time)], "A", []) for time in (-1, None, "soon", "90 min", [1, 2], {}, 10**400)),
        *(([row("A", machine)], "A", []) for machine in ("", None, [], {"id": 1}, "\ud800")),
        *(([row("A", step=step)], "A", []) for step in (None, "weld", True)),
        *(([row("A") | cell], "A", []) for cell in ({"due": "?!"}, {"quantity": 2}, {None: 1})),
        ([row("A", release=1e300)], "A", []),
        ([row(None)], "", []),
        ([row("", running=True)], "", ["saw"]),
        ([{"machine": "saw", "running": True}], "", ["saw"]),
        ([{"machine": "saw", "unavailable_until": until} for until in (5, 6)], "", ["saw"]),
        ([None, 3, "row", [1]], "", []),
    ],
)
@pytest.mark.parametrize("index", [0, 2])
def test_an_odd_row_sets_aside_only_its_order_and_the_machines_it_may_hold(rows, orders, machines, index):
    index = 2 if machines == ["oven"] else index  # of two orders on one machine, the second is blamed
    partial = PartialState(document(*GOOD[:index], *rows, *GOOD[index:]), ReadOptions())
    assert (sorted(partial.orders), sorted(partial.machines)) == (list(orders), machines)
    assert partial.state.operations == read_state(document(*GOOD)).operations
    assert partial.reasons


@pytest.mark.parametrize("cell", [{"quantity": 2}, {"Due Date": 5}])
def test_orders_with_a_key_of_their_own_are_set_aside_and_not_the_majority(cell):
    rows = [row(number) | (cell if number < 3 else {"Due date": 9}) for number in range(7)]
    assert set(PartialState(document(*rows), ReadOptions()).orders) == {"0", "1", "2"}


def test_a_state_that_is_malformed_at_times_gets_one_warning_and_is_named_at_the_end(caplog):
    shop = ScriptedShop(*[document(row("A", running=True)), {}] * 3)
    assert run(shop, 6).startswith("Nothing was started")
    assert len(caplog.messages) == 1


def test_a_slip_of_the_clock_makes_no_machine_overdue():
    times = [5000, 0, *range(5002, 5020)]
    shop = ScriptedShop(*(document(row("A", time=99, running=True), now=now) for now in times))
    assert run(shop, len(times)) == ""


def test_a_stop_beyond_all_limits_is_blamed_on_its_machine():
    machines = [{"machine": name} for name in "abcd"] + [{"machine": "saw", "unavailable_until": 1e300}]
    partial = PartialState(document(row("A"), *machines), ReadOptions())
    assert (partial.orders, partial.machines) == ({}, {"saw"})


def test_a_bad_date_sets_aside_its_order_and_the_stop_in_its_row_still_counts():
    rows = row("A", due="2024-03-02"), row("B", due="2024-13-45", unavailable_until="2024-03-01T10:00")
    partial = PartialState(document(*rows, now="2024-03-01T08:00"), ReadOptions(time_unit="h"))
    assert (list(partial.orders), partial.state.shop.available.tolist()) == (["B"], [2.0])


@pytest.mark.parametrize(("good", "most"), [(400, 3), (40, 51)])
def test_the_number_of_readings_does_not_grow_with_the_odd_rows(monkeypatch, good, most):
    readings, read_rows = [], odd_rows.read_rows
    monkeypatch.setattr(odd_rows, "read_rows", lambda *given: readings.append(1) or read_rows(*given))
    odd = [row(f"odd{number}", **{("time", "due")[number > 9]: "?!"}) for number in range(99)]
    random.Random(0).shuffle(rows := [*odd, *map(row, range(good))])
    partial = PartialState(document(*rows), ReadOptions())
    assert (len(partial.orders), partial.state.num_orders) == (99, good)
    assert all(f"index {rows.index(each)}:" in partial.orders[each["order"]] for each in odd)
    assert len(readings) <= most


def test_no_start_goes_to_the_machine_of_an_odd_row_which_is_named_once(caplog):
    odd = row("A", time="soon", running=True)
    shop = StuckShop(lambda now: [*[row("C", "mill")] * (now % 2), odd, row("B"), row("D", "drill")])
    holdups = run(shop, 4)
    assert {start for advice in shop.advice for start in advice} == {("C", "mill"), ("D", "drill")}
    assert ("order 'A' is set aside" in holdups, "wanted by 'B'" in holdups) == (True, True)
    assert len(caplog.messages) == 2


@pytest.mark.parametrize(
    "odd",
    [
        None,
        {"error": "locked"},
        row("A", "", running=True),
        row("A", "-", running=True),
        row(None, running=True),
    ],
)
def test_an_operation_that_vanishes_in_an_odd_row_keeps_its_machine_and_its_order(odd):
    rest = [row("A", "mill", step=20), row("B", due=900)]
    shop = StuckShop(lambda now: [odd if now else A_BEFORE_B[0], *rest])
    assert "order 'A' on machine 'saw' may still be running" in run(shop, 5)
    assert shop.turns() == [(A_ON_SAW, 1), ([], 4)]


def test_many_faults_at_once_are_spread_over_the_decisions(caplog):
    holdups = run(StuckShop([row("G"), *(row(number, time=-1) for number in range(25))]), 2)
    assert (len(caplog.messages), holdups.count("is set aside")) == (20, 25)


@pytest.mark.parametrize("other", [7.0, "7", "7.0"])
def test_all_spellings_of_a_number_are_one_identifier_and_each_row_keeps_its_own(other):
    state = read_state(document(row(7, 7, step=7), row(other, "mill", step=other), row("B", other)))
    assert (state.shop.orders, state.shop.machines) == (("7", "B"), ("7", "mill"))
    assert state.shop.position.tolist() == [0, 0, 0]
    expected = [(7, 7, 7), (other, other, "mill"), ("B", 10, other)]
    assert repr(list(map(tuple, state.operations))) == repr(expected)


def test_a_start_is_followed_through_changes_of_spelling():
    shop = StuckShop(lambda now: [row((7, "7", 7.0)[now % 3])])
    assert "order '7' on machine 'saw' is set aside" in run(shop, 5)


# Acknowledgements and the exit code


@pytest.mark.parametrize(
    "answer",
    [(204,), (200, b"<ok/>"), (202, b"<html>"), (201, b"\xff"), (200, b"x" * 999), (200, b"cut", 50)],
)
def test_any_2xx_is_a_success(monkeypatch, answer):
    monkeypatch.setattr(http_client, "MAX_RESPONSE_BYTES", 99)
    with answering(*answer) as url:
        WebShop(url).start([])


@pytest.mark.parametrize("status", [302, 403, 422])
def test_any_other_status_is_a_failure(status):
    with answering(status) as url, pytest.raises(PlantError, match=str(status)):
        WebShop(url).start([])


def test_the_exit_code_is_1_if_no_start_was_accepted(tmp_path, capsys):
    with answering(403) as url:
        assert main([*RULE, "--plant", url, "--steps", "2", "--log", str(tmp_path)]) == 1
    output = capsys.readouterr()
    assert "order 'A' on machine 'saw' was not accepted" in output.out
    assert "accepted none of the 2 advised starts" in output.err
    assert "was not accepted" in (tmp_path / "report.html").read_text("utf-8")


@pytest.mark.parametrize(
    ("shop", "message"),
    [
        (StuckShop([row("A")], rejected="A"), "accepted none"),  # although it accepts the empty messages
        (StuckShop(lambda now: [row("A", time=-now)]), "none of the shop's orders could be read"),
        (ScriptedShop(document(), document(), *[{}] * 9), "none of the shop's orders could be read"),
        (StuckShop([row("A")]), "never made one"),
        (StuckShop([row("A")], tick=0), "never made one"),
        (StuckShop(lambda now: [row("A"), row("B", "mill", running=now > 4)]), None),
        (StuckShop(lambda now: [row("A"), *[row("B", "mill")] * (now < 2)]), None),
        (StuckShop([]), None),
    ],
)
def test_a_run_fails_if_it_could_never_start_its_work(shop, message):
    failure = deploy_shop(shop, ShopRequest(rule="edd", steps=6, interval=0.0)).failure
    assert failure is None if message is None else message in str(failure)


# All faults together

ODD_CELLS = [
    {"time": -1},
    {"time": None},
    {"time": "9 min"},
    {"due": "soon"},
    {"step": None},
    {"running": "maybe"},
]


class UnrulyShop(WatchedShop):
    """Ignores and rejects starts, overruns, stops machines and reports odd rows, each briefly or for ever.

    Attributes:
        doomed: the orders that the lasting faults keep from finishing.
        settled: the number of reads since the last work ended, with only such orders left.
    """

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        orders = random_orders(14, 5, seed)
        super().__init__(orders, tick=rng.choice((0.0, 4.0)), faults=0.1, seed=seed)
        self.ignored, self.rejected, self.odd = rng.sample([order.number for order in orders], 3)
        self.dead, self.kind = rng.choice(list(self.machines)), rng.choice(("refuses", "down", "postponed"))
        if self.kind != "refuses":
            self.machines[self.dead].back = 1e6
        self.odd_cell = rng.choice(ODD_CELLS[:-1])
        self.settled = 0

    @property
    def doomed(self):
        stuck = {
            number for number, order in self.open.items() if {self.dead} in map(set, order.steps.values())
        }
        return stuck | ({self.ignored, self.rejected, self.odd} & self.open.keys())

    def state(self):
        state, rng = super().state(), self.rng
        self.accepted = []  # in this decision, whose later messages repeat them
        is_idle = not any(machine.order for machine in self.machines.values())
        self.settled = self.settled + 1 if is_idle and self.unfinished == len(self.doomed) else 0
        glitch = (
            rng.choice(list(self.open)) if self.open and not self.settled and rng.random() < 0.2 else None
        )
        for cells in state["orders"]:
            if cells.get("running"):  # the estimate is too short, and ends at 0
                cells["time"] = max(cells["time"] - cells["order"] % 7, 0)
            if cells.get("order") == self.odd:
                cells |= self.odd_cell
            elif cells.get("order", "") == glitch:
                cells |= rng.choice(ODD_CELLS)
            elif "order" in cells:
                cells["order"] = rng.choice((int, float))(cells["order"])
            elif cells["machine"] == self.dead and self.kind == "postponed":
                cells["unavailable_until"] = state["now"] + 1
        state["orders"] += rng.choice([[], [], [], [None], [row(None, "M1")]])
        return state

    def start(self, starts):
        if any(start["order"] == self.rejected for start in starts):
            raise ValueError("no material")
        super().start([start for start in starts if start not in self.accepted])
        self.accepted = starts

    def _try_start(self, order, step, machine):
        if (
            order
            and order.number not in (self.ignored, self.rejected, self.odd)
            and machine.name != self.dead
        ):
            super()._try_start(order, step, machine)


def check_unruly_shop(seed, *policy, **options):
    shop = UnrulyShop(seed)
    with loop(shop, *policy, **options) as deployment:
        holdups = "\n".join(deployment.run(600, lambda: shop.settled > 60).holdups)
    named = {int(number) for number in re.findall(r"'(1\d{3})'", holdups)}
    assert (shop.unfinished, shop.impossible) == (len(shop.open), [])
    assert shop.open.keys() == shop.doomed == named


@pytest.mark.parametrize("seed", [0, 1, 4, 7])
def test_every_order_that_can_finish_does_and_exactly_the_others_are_named(seed):
    check_unruly_shop(seed)


def test_the_agents_finish_an_unruly_shop_too(ray_cluster):
    check_unruly_shop(5, load_policy(SHIPPED), agents_per_actor=16)
