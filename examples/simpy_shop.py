"""A running shop: the shipped agents dispatch a SimPy simulation over HTTP. Needs ``pip install simpy``.

    python -m examples.simpy_shop

Orders arrive and are cancelled, machines stop, and a foreman sometimes ignores the advice. After about half a
minute, expect the summary of the deployment, and the shop's weighted tardiness. Times are in minutes.

Most of this file is the simulation, which stands in for your own system. To connect yours, read only
`make_server` and `dispatch`. With ``--serve PORT``, the shop waits for a ``deploy --plant`` command instead,
as in docs/apps/orders.md.
"""

import argparse
import json
import math
import random
import threading
import time
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from camac_dra.apps.shop.running_shop import ShopRequest, deploy_shop

try:
    import simpy
except ModuleNotFoundError:
    raise SystemExit("This example needs SimPy: pip install simpy") from None

FAMILIES = ("steel", "brass", "nylon")
SETUP = 3
MINUTES_PER_ORDER = 38  # roughly, with set-ups


@dataclass
class Order:
    """An order and the steps that it has left."""

    number: int
    release: float
    due: float
    weight: int
    family: str
    steps: dict[int, dict[str, int]]  # the time on each possible machine, by step
    machine: Machine | None = None  # while its first step runs

    def rows(self) -> list[dict[str, Any]]:
        """Return a row for each remaining step and possible machine."""
        shared = {"release": self.release, "due": self.due, "weight": self.weight, "family": self.family}
        return [
            {"order": self.number, "step": step, "machine": name, "time": minutes, "setup": SETUP, **shared}
            for step, choices in self.steps.items()
            for name, minutes in choices.items()
        ]


@dataclass
class Machine:
    """A machine, which is idle once the clock has passed ``back`` and it has no order."""

    name: str
    family: str | None = None
    order: Order | None = None
    end: float = 0.0  # of its operation
    back: float = 0.0  # the end of its latest stop


def random_orders(count: int, machines: int = 6, seed: int = 0, load: float = 1.0) -> list[Order]:
    """Return orders of two to four steps, which arrive at about ``load`` times the shop's capacity."""
    rng = random.Random(seed)
    names = [f"M{index + 1}" for index in range(machines)]
    orders, clock = [], 0.0
    for number in range(1001, 1001 + count):
        clock += rng.expovariate(load * machines / MINUTES_PER_ORDER)
        steps = {
            10 * (index + 1): {name: rng.randint(4, 18) for name in rng.sample(names, rng.randint(1, 2))}
            for index in range(rng.randint(2, 4))
        }
        due = round(clock + len(steps) * rng.uniform(10, 30))
        orders.append(Order(number, round(clock), due, rng.choice((1, 1, 2, 4)), rng.choice(FAMILIES), steps))
    return orders


class SimPyShop:
    """The shop. `state` and `start` are all that ``deploy`` needs.

    Attributes:
        started: the order, step and machine of every operation that has begun.
        tardiness: the weighted tardiness of the finished orders.
    """

    def __init__(
        self,
        orders: list[Order] | None = None,
        *,
        speed: float = 0.0,
        tick: float = 0.0,
        faults: float = 0.0,
        max_open: float = math.inf,
        seed: int = 0,
    ) -> None:
        """Open an empty shop.

        Args:
            speed: minutes per second, from the first read. With 0, the shop runs in lock-step: every read but
                the first moves the clock to the next event.
            tick: in lock-step, the clock moves by this many minutes instead, if it is above 0.
            faults: the probability that an order is cancelled, that a machine stops when an order arrives,
                and that the foreman ignores a start.
            max_open: further orders wait outside, and their dates move accordingly.
        """
        orders = random_orders(60) if orders is None else orders
        names = {row["machine"] for order in orders for row in order.rows()}
        self.env = simpy.Environment()
        self.machines = {name: Machine(name) for name in sorted(names)}
        self.open: dict[int, Order] = {}
        self.unfinished = len(orders)
        self.started: list[tuple[int, int, str]] = []
        self.tardiness = 0.0
        self._speed, self._tick, self._faults = speed, tick, faults
        self._rng = random.Random(seed)
        self._room = simpy.Container(self.env, init=min(max_open, len(orders)))
        self._first_read: float | None = None
        self.env.process(self._arrive(orders))

    def state(self) -> dict[str, Any]:
        """Return the time, the remaining work, and a row for each machine."""
        self._run_clock()
        now, rows = self.env.now, []
        for order in self.open.values():
            own = order.rows()
            if (machine := order.machine) is not None:
                own[0] |= {"running": True, "time": machine.end - max(now, machine.back), "setup": 0}
            rows += own
        for machine in self.machines.values():
            back = machine.back if machine.back > now else None
            rows.append({"machine": machine.name, "family": machine.family, "unavailable_until": back})
        return {"now": now, "orders": rows}

    def start(self, starts: list[dict[str, Any]]) -> None:
        """Apply the advice, which the foreman sometimes overrides with the longest-waiting order."""
        for start in starts:
            machine = self.machines[start["machine"]]
            if self._rng.random() >= self._faults:
                self._try_start(self.open.get(start["order"]), start["step"], machine)
            elif self._rng.random() < 0.5:
                for order in self.open.values():
                    self._try_start(order, min(order.steps), machine)

    def result(self) -> str:
        """Return a line on the work so far."""
        work = f"{len(self.started)} operations, {self.unfinished} orders left"
        return f"Shop:        {work}, weighted tardiness {self.tardiness:.0f}"

    def _try_start(self, order: Order | None, step: int, machine: Machine) -> None:
        """Start a step only if it can start now. This check makes repeated and outdated advice harmless."""
        is_waiting = order is not None and order.machine is None and step == min(order.steps)
        is_idle = machine.order is None and machine.back <= self.env.now
        if order is not None and is_waiting and is_idle and machine.name in order.steps[step]:
            minutes = order.steps[step][machine.name]
            machine.end = self.env.now + minutes + SETUP * (machine.family != order.family)
            machine.order, machine.family, order.machine = order, order.family, machine
            order.steps[step] = {machine.name: minutes}
            self.started.append((order.number, step, machine.name))
            self.env.process(self._work(order, step, machine))

    def _run_clock(self) -> None:
        env = self.env
        if self._first_read is None:
            self._first_read = time.monotonic()
            return
        if self._speed:
            until = self._speed * (time.monotonic() - self._first_read)
        elif self._tick:
            until = env.now + self._tick
        else:
            while self.started and env.peek() == env.now:  # the starts since the last read
                env.step()
            until = env.now if env.peek() == math.inf else env.peek()
        env.timeout(max(until - env.now, 0))
        while env.peek() <= until:
            env.step()

    def _arrive(self, orders: list[Order]) -> Generator[simpy.Event, Any]:
        for order in orders:
            yield self.env.timeout(max(order.release - self.env.now, 0))
            yield self._room.get(1)
            order.due += self.env.now - order.release
            order.release = self.env.now
            self.open[order.number] = order
            if self._rng.random() < self._faults:
                self.env.process(self._cancel(order))
            if self._rng.random() < self._faults:
                self._stop(self._rng.choice(list(self.machines.values())), self._rng.randint(5, 40))

    def _work(self, order: Order, step: int, machine: Machine) -> Generator[simpy.Event, Any]:
        while self.env.now < machine.end:  # a stop moves the end
            yield self.env.timeout(machine.end - self.env.now)
        machine.order = order.machine = None
        del order.steps[step]
        if not order.steps:
            self.tardiness += order.weight * max(self.env.now - order.due, 0)
            self._close(order)

    def _cancel(self, order: Order) -> Generator[simpy.Event, Any]:
        yield self.env.timeout(self._rng.randint(1, 30))
        if order.number in self.open and order.machine is None:
            self._close(order)
        elif order.machine is not None:  # the running step is finished first
            order.steps = {min(order.steps): order.steps[min(order.steps)]}

    def _stop(self, machine: Machine, minutes: int) -> None:
        if machine.back <= self.env.now:
            machine.back = self.env.now + minutes
            machine.end += minutes
            self.env.timeout(minutes)  # its return is an event

    def _close(self, order: Order) -> None:
        del self.open[order.number]
        self._room.put(1)
        self.unfinished -= 1


def make_server(shop: SimPyShop, port: int = 0) -> HTTPServer:
    """Return a server on loopback for ``GET /state`` and ``POST /starts``. It takes one request at a time."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._reply(shop.state() if self.path == "/state" else None)

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if self.path == "/starts":
                shop.start(json.loads(body)["starts"])
            self._reply({} if self.path == "/starts" else None)

        def _reply(self, document: dict[str, Any] | None) -> None:
            self.send_response(404 if document is None else 200)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        def log_message(self, *_: Any) -> None:
            pass

    return HTTPServer(("127.0.0.1", port), Handler)


def dispatch(shop: SimPyShop, server: HTTPServer) -> None:
    """Deploy the shipped agents as Ray actors until all orders are done."""
    threading.Thread(target=server.serve_forever, daemon=True).start()
    request = ShopRequest(checkpoint="builtin:order_book", interval=0.0)
    url = f"http://127.0.0.1:{server.server_port}"
    deployed = deploy_shop(url, request, stop=lambda: not shop.unfinished)
    server.shutdown()
    print(deployed.text())
    print(shop.result())


def serve(shop: SimPyShop, server: HTTPServer) -> None:
    """Answer requests until Ctrl-C."""
    while shop.unfinished:
        server.handle_request()
    print(shop.result(), flush=True)
    server.serve_forever()


def main() -> None:
    """Open a shop, and dispatch or only serve it."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--serve", type=int, metavar="PORT", help="only serve the shop, until Ctrl-C")
    parser.add_argument("--orders", type=int, default=30, help="the number of orders")
    parser.add_argument("--speed", type=float, default=0.0, help="minutes per second; 0 for lock-step")
    parser.add_argument("--faults", type=float, default=0.05, help="the probability of each kind of fault")
    args = parser.parse_args()
    shop = SimPyShop(random_orders(args.orders), speed=args.speed, faults=args.faults)
    with make_server(shop, args.serve or 0) as server, suppress(KeyboardInterrupt):
        print(f"The shop is at http://127.0.0.1:{server.server_port}", flush=True)
        if args.serve is None:
            dispatch(shop, server)
        else:
            serve(shop, server)


if __name__ == "__main__":
    main()
