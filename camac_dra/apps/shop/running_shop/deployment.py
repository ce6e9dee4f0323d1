"""The decision loop of a running shop: read the state, hold the auctions, send the starts.

Axes: K bidders.
"""

import logging
import re
import time
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import Any

import numpy as np
import ray

from camac_dra.apps.shop.running_shop.dispatcher import Auction, Dispatcher
from camac_dra.apps.shop.running_shop.host import BidderHost, Bidders
from camac_dra.apps.shop.running_shop.odd_rows import PartialState
from camac_dra.apps.shop.running_shop.plant import RunningShop
from camac_dra.apps.shop.running_shop.report import ShopSummary
from camac_dra.apps.shop.running_shop.state import Operation, ShopState, name_of, read_state
from camac_dra.apps.shop.running_shop.watch import Watch, describe
from camac_dra.config.schema import Config
from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.deployment.runtime.decision import AGENTS, BASELINE, fallback_reason
from camac_dra.deployment.runtime.host import BatchPolicy
from camac_dra.deployment.runtime.loop import DecisionLoop, Options
from camac_dra.deployment.runtime.plant_thread import PlantThread, count_problem
from camac_dra.deployment.runtime.ray_metrics import RuntimeMetrics
from camac_dra.deployment.runtime.reporter import OPEN_ORDERS
from camac_dra.deployment.runtime.runtime_telemetry import RuntimeTelemetry
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Rule
from camac_dra.reporting.reports import escape_csv_cell
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.utils.errors import CamacError, PlantError, TraceError

UNOPPOSED = "unopposed"
_NUMBER = re.compile(r"-?[\d.]+")
_MAX_NOTES = 100  # some quote a cell, so their number has no natural bound
_MAX_WARNINGS = 10  # per decision; the others follow
_REMINDER = 720  # decisions between two warnings of one subject: an hour at the default interval
_BID_DIGITS = 9  # as in the mechanism highest_bid
# Two orders and one machine: their auction loads the compiled code.
_WARM_UP = {"now": 0, "orders": [{"order": name, "step": 1, "machine": "M", "time": 1} for name in "AB"]}

_log = logging.getLogger(__name__)


@dataclass
class _Decision:
    """The auctions and starts of one state."""

    deadline: float  # monotonic; later auctions are left to the rule
    starts: list[Operation] = field(default_factory=list)
    accepted: list[Operation] | None = None  # None if the shop acknowledged no message
    winners: dict[str, tuple[Operation | None, str]] = field(default_factory=dict)  # by machine; source
    fallbacks: list[tuple[int, str]] = field(default_factory=list)  # the agent and the reason, per bid
    auctions: int = 0


class ShopDeployment(DecisionLoop[ShopSummary]):
    """Dispatches a running shop with trained agents, or with a rule in this process.

    Guarantees:

    - Starts follow from the state that was just read, and ignored ones are decided anew.
    - Whatever keeps work from starting is named and set aside (see `Watch`), and the rest goes on.
    - A state that is malformed as a whole is counted as a problem, and nothing is sent.
    - A decision waits for the agents for at most the message timeout, over all of its auctions.
    - The order of a dead, late or failing agent wins exactly if the rule prefers it to all other bidders.
    """

    log_columns = "time decision now advice order step machine decided_by sent seconds".split()  # noqa: SIM905

    def __init__(
        self,
        shop: RunningShop,
        policy: BatchPolicy | Rule,
        config: Config,
        reading: ReadOptions,
        options: Options,
        *,
        notes: Iterable[str] = (),
        **outputs: Any,
    ) -> None:
        """Start the bus and the agent processes, as `Deployment` does. ``notes`` have already been shown."""
        self._rule = policy if isinstance(policy, Rule) else None
        hosted = None if isinstance(policy, Rule) else policy
        _load_compiled_code()
        problem = config.environment
        agents = problem.agent_ids
        super().__init__(agents, hosted, BidderHost, problem, config.coordination, options, **outputs)
        self._warn_of_message_faults()
        self._shop = shop
        self._reading = reading
        self._dispatcher = Dispatcher()
        self._watch = Watch()
        self._is_malformed = False  # the latest state, as a whole
        self._warned: dict[str, int] = {}  # the decision of each subject's latest warning
        self._warnings: Counter[str] = Counter()  # apart, so that they crowd out no error
        self._unsent: list[Operation] = []  # in the latest decision
        self._plant_thread = PlantThread(self._is_stopped)
        self._cleanup.callback(self._plant_thread.close)
        self._telemetry = RuntimeTelemetry()
        self._metrics = RuntimeMetrics(agents) if ray.is_initialized() else None
        self._totals: Counter[str] = Counter()
        self._open_orders = 0
        self._malformed = ""  # the problem of the latest state, as first reported
        self._announced = {_NUMBER.sub("", note) for note in notes}
        self._failing_since: float | None = None  # of the calls to `RunningShop.start`

    @property
    def problems(self) -> dict[str, int]:
        """The count of each warning, malformed state, and error of the shop or the agents."""
        return dict(self.fleet.problems + self._plant_thread.problems + self._warnings)

    def step(self) -> list[Operation]:
        """Read the state, decide, and send the starts unless in shadow mode. Return the starts.

        Raises:
            PlantError: the shop kept failing for longer than `Options` allows.
        """
        self._inject_faults()
        self.fleet.supervise()
        started = time.monotonic()
        document = self._plant_thread.call_with_retries(self._shop.state, self.options.outage)
        observed = time.monotonic()
        try:
            readable = PartialState(document, self._reading)
        except TraceError as error:
            self._note_malformed(f"Nothing was started: {error}")
            self._count(_Decision(observed), time.monotonic() - observed, started)
            return []
        self._is_malformed = False
        if readable.reasons:
            self._totals["malformed"] += 1
        if readable.state.shop is not None:
            self._totals["readable"] += 1
        self._announce([*readable.state.notes, *(f"Warning: {each}" for each in readable.state.doubts)])
        self._open_orders = readable.state.num_orders + len(readable.orders)
        state = self._watch.review(readable)
        self._warn(self._watch.faults)
        decision = _Decision(time.monotonic() + self._timeout)
        decision.starts = self._dispatcher.decide(state, partial(self._choose, decision))
        latency = time.monotonic() - observed
        try:
            if not self.options.shadow:
                self._send(decision)
        finally:
            self._write_log(self._rows(state, decision, latency))
            self._count(decision, latency, started)
        return decision.starts

    def summary(self) -> ShopSummary:
        """Return a summary of all decisions so far."""
        return ShopSummary(
            **vars(self._runtime_summary(self._telemetry)),
            shadow=self.options.shadow,
            starts=self._totals["starts"],
            auctions=self._totals["auctions"],
            malformed_states=self._totals["malformed"],
            open_orders=self._open_orders,
            holdups=(
                *([self._malformed] if self._is_malformed else []),
                *self._watch.holdups(),
                *(f"{describe(each)} was not accepted" for each in self._unsent),
            ),
        )

    @property
    def failure(self) -> CamacError | None:
        """A `PlantError` if no order was ever readable or no start was ever made; else that of the agents."""
        if not self._totals["readable"] and (self._is_malformed or self._open_orders):
            return PlantError("none of the shop's orders could be read")
        if self._totals["starts"] and not self._totals["accepted"] and not self.options.shadow:
            return PlantError(f"the shop accepted none of the {self._totals['starts']:,} advised starts")
        if self._watch.ignores_advice:
            return PlantError("the shop acknowledged the advised starts, but never made one")
        return super().failure

    def _warn(self, faults: dict[str, str]) -> None:
        """Warn of each new subject, and now and then of those that last or recur."""
        number = self._telemetry.decisions
        self._warned = {subject: last for subject, last in self._warned.items() if number - last < _REMINDER}
        for subject in [subject for subject in faults if subject not in self._warned][:_MAX_WARNINGS]:
            self._warned[subject] = number
            problem = f"{subject} {faults[subject]}"
            count_problem(self._warnings, problem)
            _log.warning("%s", problem[0].upper() + problem[1:])

    def _announce(self, notes: Iterable[str]) -> None:
        """Say each new kind of note on the reading of a state, such as that a column is ignored."""
        for note in notes:
            if (kind := _NUMBER.sub("", note)) not in self._announced and len(self._announced) < _MAX_NOTES:
                self._announced.add(kind)
                self._say(note)

    def _note_malformed(self, problem: str) -> None:
        """Count a malformed state. Warn once of a fault that lasts or recurs, even with other numbers."""
        if _NUMBER.sub("", problem) != _NUMBER.sub("", self._malformed):
            self._malformed = problem
            _log.warning("%s", problem)
        self._is_malformed = True
        count_problem(self.fleet.problems, self._malformed)
        self._totals["malformed"] += 1

    def _choose(self, decision: _Decision, auction: Auction) -> int:
        """Return the index of an auction's winner, and record it in the ``decision``."""
        decision.auctions += 1
        if self._rule is not None:
            winner, source = auction.choice_of(self._rule), BASELINE
        else:
            bids, sources = self._collect_bids(decision, auction)
            winner = int(bids.round(_BID_DIGITS).argmax())
            if (sources != AGENTS).any() and sources[choice := auction.choice_of()] != AGENTS:
                winner = choice
            source = sources[winner]
        decision.winners[name_of(auction.machine)] = auction.bidders[winner], source
        return winner

    def _collect_bids(self, decision: _Decision, auction: Auction) -> tuple[np.ndarray, np.ndarray]:
        """Return the bids (K,), with minus infinity for missing ones, and each one's source (K,)."""
        names = [auction.machine if bidder is None else bidder.order for bidder in auction.bidders]
        agents = np.array([agent_of(name, len(self._agents)) for name in names])
        seats = {process: np.isin(agents, members) for process, members in enumerate(self._members)}
        seats = {process: own for process, own in seats.items() if own.any()}
        number = self._totals["auctions"] + decision.auctions
        dead = self.fleet.dead
        idle = [process for process in self.fleet.idle if process in seats]
        answers = {}
        if idle and (seconds := decision.deadline - time.monotonic()) > 0.0:
            answers = self._ask_agents(Bidders(number, agents, auction.features()), idle, seconds)
        bids, sources = np.full(len(agents), -np.inf), np.full(len(agents), AGENTS, object)
        for process, own in seats.items():
            answer = answers.get(process)
            if answer is None or answer.step != number:
                sources[own] = fallback_reason(answer, is_dead=process in dead + self.fleet.dead)
            else:
                bids[own] = answer.requests
        self._sources.update(sources)
        missing = sources != AGENTS
        decision.fallbacks += zip(agents[missing].tolist(), sources[missing], strict=True)
        return bids, sources

    def _send(self, decision: _Decision) -> None:
        """Send the starts, and record which were accepted. The next state replaces a retry."""
        began, outage, starts = time.monotonic(), self.options.outage, decision.starts
        if (error := self._post(starts)) is None:
            decision.accepted = starts
        else:
            problem = f"{type(error).__name__}: {error}"
            self._note_problem(f"The starts may not have arrived: {problem}")
            if starts:
                decision.accepted = self._send_in_steps(starts, began + outage)
        self._unsent = [start for start in starts if start not in (decision.accepted or ())]
        if decision.accepted is not None:
            self._failing_since = None
            self._totals["accepted"] += len(decision.accepted)
            self._watch.expect(starts)
            return
        self._failing_since = self._failing_since or began
        if time.monotonic() - self._failing_since >= outage:
            raise PlantError(
                f"the shop accepted no starts for {outage:g} s. Last error: {problem}"
            ) from error

    def _send_in_steps(self, starts: list[Operation], deadline: float) -> list[Operation] | None:
        """Return those of a rejected message's starts that are accepted, or None if no message is.

        Each message adds one start to those accepted so far, since it replaces all earlier advice.
        """

        def is_accepted(message: list[Operation]) -> bool:
            return time.monotonic() < deadline and not self._is_stopped() and self._post(message) is None

        accepted: list[Operation] = []
        for start in starts:
            if len(starts) > 1 and is_accepted([*accepted, start]):
                accepted.append(start)
        return accepted if accepted or is_accepted([]) else None

    def _post(self, starts: list[Operation]) -> Exception | None:
        """Send one message, and return its error, if any."""
        message = [start.as_start() for start in starts]
        try:
            self._plant_thread.call(partial(self._shop.start, message), self.options.outage)
        except Exception as error:  # noqa: BLE001 - a user's shop may raise anything
            return error
        return None

    def _count(self, decision: _Decision, latency: float, started: float) -> None:
        """Add a decision to the summary and the metrics. It ``started`` at this monotonic time."""
        number = self._telemetry.decisions
        self._totals.update(starts=len(decision.starts), auctions=decision.auctions)
        if self._metrics is not None:
            reasons = dict(decision.fallbacks)
            self._metrics.count(latency, np.array([reasons.get(n, AGENTS) for n in range(len(self._agents))]))
        fallbacks = Counter(reason for _, reason in decision.fallbacks)
        duration = time.monotonic() - started
        metrics = self._telemetry.count(fallbacks, CommunicationCost(), (), latency, duration) | {
            OPEN_ORDERS: self._open_orders,
            "shop/starts": len(decision.starts),
            "shop/auctions": decision.auctions,
            "shop/malformed_states": self._totals["malformed"],
        }
        self._report_metrics(number, metrics)

    def _rows(self, state: ShopState, decision: _Decision, latency: float) -> Iterator[list[object]]:
        """Yield a row for each start, and for each machine that was auctioned and stays idle."""
        when = (datetime.now(UTC).isoformat(timespec="milliseconds"), self._telemetry.decisions, state.now)
        winners = dict(decision.winners)
        rows: list[tuple[object, ...]] = []
        for start in decision.starts:
            winner, source = winners.pop(name_of(start.machine), (None, UNOPPOSED))
            is_sent = start in (decision.accepted or ())
            rows.append(("start", *start, source if winner == start else UNOPPOSED, is_sent))
        for machine, (winner, source) in winners.items():
            advice = ("idle", None, None, machine) if winner is None else ("wait", *winner)
            rows.append((*advice, source, decision.accepted is not None))
        for row in rows:
            cells = (*when, *row, f"{latency:.4f}")
            yield [escape_csv_cell(cell) if isinstance(cell, str) else cell for cell in cells]


def agent_of(name: object, num_agents: int) -> int:
    """Return the agent that bids for an order, or for a machine. It is the same after a restart."""
    return zlib.crc32(ascii(name).encode()) % num_agents


def _load_compiled_code() -> None:
    """Play a small auction, since loading or compiling the simulator would make the first advice stale."""

    def choose(auction: Auction) -> int:
        auction.features()
        return auction.choice_of()

    Dispatcher().decide(read_state(_WARM_UP), choose)
