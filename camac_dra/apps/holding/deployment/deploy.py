"""Runs the holding policy against a scheduler until it is stopped, and then releases every held job."""

import hashlib
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from camac_dra.apps.holding.deployment.agents import Agents
from camac_dra.apps.holding.deployment.controller import STOPPED, Controller
from camac_dra.apps.holding.deployment.history import History
from camac_dra.apps.holding.deployment.journal import REPORT, Journal
from camac_dra.apps.holding.deployment.price_feed import PriceFeed
from camac_dra.apps.holding.deployment.report import SHADOW_NOTE, Report
from camac_dra.apps.holding.policy import WAIT_COST, check_wait_cost
from camac_dra.apps.holding.schedulers import open_scheduler
from camac_dra.apps.holding.schedulers.scheduler import UNITS
from camac_dra.cluster.ray_session import ray_session
from camac_dra.migrations.stored_state import unrecorded_holding_unit
from camac_dra.tables.cells.timestamps import HOUR
from camac_dra.tables.prices.options import PriceOptions
from camac_dra.utils.errors import ConfigurationError, PlantError
from camac_dra.utils.job_paths import runs_folder
from camac_dra.utils.signals import HANGUP, handling

_NAP = 0.1  # seconds between checks for a stop request
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, *HANGUP)
_STOPPING = "Stopping. Releasing thousands of jobs can take a minute"


@dataclass(frozen=True)
class HoldingRequest:
    """The options of ``deploy`` for a scheduler. A value out of range raises `ConfigurationError`."""

    plant: str
    price: PriceOptions
    shadow: bool = False
    wait_cost: float = WAIT_COST
    interval: float = 60.0  # seconds between polls
    steps: int | None = None  # None: until stopped
    agents_per_actor: int | None = None
    address: str | None = None
    log: str | None = None
    unit: str | None = None  # a key of `UNITS`; None: that of the log folder, or else the scheduler's

    def __post_init__(self) -> None:
        check_wait_cost(self.wait_cost)
        if self.unit not in (None, *UNITS):
            raise ConfigurationError(f"--unit: must be {' or '.join(UNITS)}, got {self.unit!r}")
        if not 0.0 < self.interval <= HOUR:
            raise ConfigurationError(
                f"--interval: must be above 0 and at most {HOUR:g} seconds, got {self.interval:g}"
            )
        for name, count in (("steps", self.steps), ("agents_per_actor", self.agents_per_actor)):
            if count is not None and count < 1:
                raise ConfigurationError(f"--{name}: must be at least 1, got {count}")

    @property
    def folder(self) -> Path:
        """The log folder. The default is the same after a restart."""
        key = _digest(self.plant, self.shadow, self.price.file, self.price.column, self.price.node)
        return Path(self.log or runs_folder() / f"holding_{key}")


def hold_jobs(request: HoldingRequest, say: Callable[[str], None]) -> tuple[Report, int | None]:
    """Poll until the last step or a signal, and return the report and the signal's number.

    Raises:
        ConfigurationError: the price, the scheduler, the log folder or Ray is unusable. No job was changed.
        OutputError: the log cannot be written. As after any later error, the held jobs were released.
        FleetError: Ray's head node was lost.
        PlantError: jobs may still be held after the stop.
    """
    feed = PriceFeed(request.price)
    with ExitStack() as stack:
        scheduler = stack.enter_context(closing(open_scheduler(request.plant, shadow=request.shadow)))
        stack.enter_context(ray_session(1, request.address))
        report = Report(request.shadow, request.wait_cost, unit="")
        owner = _digest(request.plant, request.shadow, feed.unit)
        journal = stack.enter_context(closing(Journal(request.folder, owner, report, say)))
        scheduler.unit = journal.history.unit = _choose_unit(request, journal.history, scheduler.unit)
        report.unit = f"{feed.unit or 'price'} x {scheduler.unit} x hours"
        agents = stack.enter_context(closing(Agents(request.wait_cost, request.agents_per_actor)))
        controller = Controller(scheduler, journal.history, shadow=request.shadow)
        # Even a second signal interrupts nothing, since a release must be completed and logged.
        signals = stack.enter_context(handling(_STOP_SIGNALS, lambda number: say(_STOPPING)))
        stack.callback(journal.save)
        if request.shadow:
            say(SHADOW_NOTE)
        else:
            stack.callback(_release_at_stop, controller, journal)
        say(f"Jobs are weighed by their {scheduler.unit} (see --unit)")
        say(f"Polling every {request.interval:g} s, and logging to {request.folder}")
        due = time.monotonic()
        while not signals and report.steps != request.steps:
            agents.check_head()
            if (remaining := due - time.monotonic()) > 0.0:
                time.sleep(min(remaining, _NAP))
                continue
            now = time.time()
            due = time.monotonic() + min(request.interval, HOUR - now % HOUR)  # most releases are on the hour
            report.steps += 1
            journal.add(controller.step(now, feed.read(now), agents.decide))
    return report, signals[0] if signals else None


def _choose_unit(request: HoldingRequest, history: History, detected: str) -> str:
    """Return the unit of job sizes. A log folder keeps its first one, whatever the cluster has by now."""
    stored = history.unit or (_unrecorded_unit(request) if history.listed or len(history.finished) else None)
    unit = UNITS[request.unit] if request.unit else stored or detected
    if stored not in (None, unit):
        raise ConfigurationError(
            f"--unit: the history in {request.folder} counts {stored}, not {unit}. Pass a new folder as --log"
        )
    return unit


def _unrecorded_unit(request: HoldingRequest) -> str | None:
    try:
        page = (request.folder / REPORT).read_bytes()
    except OSError:
        page = b""
    return unrecorded_holding_unit(request.plant, page)


def _release_at_stop(controller: Controller, journal: Journal) -> None:
    for _ in range(2):  # perhaps a job changed just after it was listed
        poll = controller.release_all(time.time(), STOPPED)
        journal.add(poll)
        if not poll.problems:
            return
    raise PlantError(
        f"jobs may stay held until their latest time: {poll.problems[0]}. Run `clean` to release them"
    )


def _digest(*values: object) -> str:
    """Return a short name for values that may hold secrets."""
    return hashlib.sha256(repr(values).encode()).hexdigest()[:12]
