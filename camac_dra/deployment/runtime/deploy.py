"""A trained policy at work: agents as Ray actors around a plant, from a checkpoint to a summary."""

from __future__ import annotations

import hashlib
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict, dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import ray

from camac_dra.deployment.runtime.agent_actor import BatchPolicy
from camac_dra.deployment.runtime.connection import close_plant, describe_plant, open_plant
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.runtime.telemetry import Summary, described
from camac_dra.environment.heuristic import Heuristic
from camac_dra.models.heuristics import heuristics_of
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.training.progress import SECONDS_BETWEEN_LINES, EventWriter, StopRequest
from camac_dra.training.ray_session import ray_session
from camac_dra.training.run_directory import run_of
from camac_dra.utils.errors import CapabilityError, ConfigurationError, PlantError, check_one_of
from camac_dra.utils.file_handler import StrPath, writable_directory
from camac_dra.utils.page import MOST_RESOURCES, Curves, Finding, Line, Page, Section, Table, by_name
from camac_dra.utils.ray_settings import pinned
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.environment import EnvironmentConfig
from camac_dra.utils.shipping import data_files

_DECISIONS_DRAWN = 5_000  # the last ones
_AS_GOOD = 0.005  # of what was earned: less is no difference


@dataclass(frozen=True)
class Request:
    """What is to be deployed, on what, and for how long."""

    checkpoint: StrPath | None  # of the policy
    rule: str | None = None  # name of a heuristic that decides instead
    seed: int | None = None  # of the simulated plant; None: training.evaluation_seed
    steps: int | None = None  # decisions; None: one episode
    plant: str | None = None  # one of `PLANTS` and where it is, or the dotted path of what makes a plant from
    # (environment section, seed); None: a simulated one
    options: Options = field(default_factory=Options)
    address: str | None = None  # of a Ray cluster; None: one is started here
    log_dir: StrPath | None = None  # of TensorBoard events; None: no events
    trust: bool = False  # import whatever code the checkpoint names

    def __post_init__(self) -> None:
        """Raise `ConfigurationError` where a number is out of range."""
        if self.steps is not None and self.steps < 1:
            raise ConfigurationError(f"--steps: must be at least 1, got {self.steps}")


@dataclass(frozen=True)
class Deployed:
    """How it ended."""

    summary: Summary
    signal_number: int | None  # of what stopped it early; None: nothing did
    problems: dict[str, int]  # what agents and the plant raised, and how often
    failure: PlantError | None = None  # what ended it early, or kept the plant from being put back
    figures: Sequence[Mapping[str, float]] = ()  # of the last decisions, by TensorBoard tag
    simulated: bool = True  # whether there was no real plant

    def to_dict(self) -> dict[str, Any]:
        """Return the figures as plain values, for JSON."""
        return {"problems": self.problems, **asdict(self.summary)}

    def page(self, title: str, again: str, configuration: str) -> Page:
        """Return what happened as a page."""
        summary, lines = self.summary, described(self.summary)
        answer = f"The agents decided {summary.decisions:,} times."
        lead = "Nothing real was changed." if self.simulated else "The plant was given their grants."
        if estimate := lines.pop("Estimate", None):
            gain = summary.shadow_gain * summary.decisions / max(abs(summary.reward), 1e-12)
            how = "as well" if abs(gain) < _AS_GOOD else "better" if gain > 0.0 else "worse"
            answer = f"The agents would have done {how}."
            other = "a fair share for everybody, as no plant was connected" if self.simulated else "the plant"
            lead = f"{estimate[0].upper()}{estimate[1:]}. They are compared with {other}."
        cautions = [f"{problem} ({times} times)" for problem, times in self.problems.items()]
        if self.failure is not None:
            cautions.insert(0, f"It ended early: {self.failure}")
        if summary.fallbacks:
            cautions.append(f"Where agents did not answer in time, others did: {lines['Fallbacks']}.")
        facts = [
            (f"{1e3 * summary.latency_p99:.0f} ms", "or less is what 99 of 100 decisions took"),
            (f"{100 * summary.conflict_rate:.0f} %", "of the time more was asked for than there is"),
            (f"{summary.over_capacity}", "times more was given than there is"),
        ]
        waits = {name: sum(found.values()) for name, found in summary.waiting.items()}
        scarcest = sorted(waits, key=lambda name: -waits[name] / max(summary.applied[name], 1e-12))
        sections = [self._shared(name, place) for place, name in enumerate(scarcest[:MOST_RESOURCES])]
        table = Table("Over all decisions", ("what", "how much"), [*lines.items()])
        subject = f"{title}: {'no plant was connected' if self.simulated else 'on a plant'}"
        found = Finding(
            subject, [answer], lead, cautions, facts, [*sections, Section("All figures", table=table)]
        )
        return Page([found], (), {"The command of this run:": [again]}, configuration)

    def _shared(self, name: str, place: int) -> Section:
        """Return who gets a resource and who waits; in the shadow, who would get it and who got it."""
        summary = self.summary
        words, compared = ("Who gets", "gets ●", "waits ○"), summary.waiting
        drawn = {"the agents": f"granted/{name}"}
        if summary.shadow:
            words, compared = ("Who would get", "would get ●", "got ○"), summary.applied_to
            drawn["what happened"] = f"applied/{name}"
        heading, ours, other = words
        columns = {other: [*compared[name].values()], ours: [*summary.granted_to[name].values()]}
        lines = [Line(who, [row.get(tag, 0.0) for row in self.figures]) for who, tag in drawn.items()]
        return Section(
            f"{heading} {name}",
            curves=Curves(f"granted_{place}", f"Units of {name}, decision by decision.", lines),
            table=by_name(f"Units of {name} per decision", [*compared[name]], columns, (other, ours)),
        )


def deploy(config: Config, request: Request, say: Callable[[str], None] = lambda text: None) -> Deployed:
    """Start bus and agents, run the decision loop, end everything, and return the figures.

    Ctrl-C and SIGTERM end it after the decision under way, and do not wait for a plant that hangs.

    Raises:
        CapabilityError: the problem is somebody else's environment.
        CheckpointError: there is no policy there, or it does not fit the problem.
        ConfigurationError: a setting is wrong, or the plant cannot be made.
        FleetError: agents do not start.
    """
    if config.environment.factory is not None:
        raise CapabilityError(
            f"environment.factory: deploy works on the allocation problem, whose plant it knows, got "
            f"{config.environment.factory!r}: camac_dra.models.load_policy(checkpoint).act(observation) acts "
            "anywhere"
        )
    environment = config.environment.held_out()
    policy: BatchPolicy | Heuristic
    if request.rule is not None or request.checkpoint is None:
        policy = rule_of(environment, request.rule)
    else:
        policy = load_policy_for(request.checkpoint, environment, trust=request.trust or config)
    seed = config.training.evaluation_seed if request.seed is None else request.seed
    steps = environment.max_episode_length if request.steps is None else request.steps
    unclosed: list[PlantError] = []
    with ExitStack() as stack:
        if request.address is not None:  # first: a second deploy must not touch the plant
            stack.enter_context(ray_session(1, request.address, data_files(config)))
            stack.enter_context(_sole_owner(None if request.options.shadow else request.plant))
        options = request.options
        plant = open_plant(request.plant, environment, seed, options.interval, shadow=options.shadow)
        stack.callback(close_plant, plant, unclosed)
        say(describe_plant(plant, request.plant, options.interval, shadow=options.shadow))
        stack.enter_context(ray_session(0 if request.rule else 1))
        # Made only now, so that a deployment that is refused leaves nothing behind.
        folder = None if request.log_dir is None else writable_directory(request.log_dir)
        writer = None if folder is None else stack.enter_context(closing(EventWriter(folder)))
        figures: deque[Mapping[str, float]] = deque(maxlen=_DECISIONS_DRAWN)
        tell = _teller(say, steps)

        def report(step: int, now: dict[str, float]) -> None:
            figures.append(now)
            tell(step, now)
            if writer is not None:
                writer.add_scalars(now, step)

        deployment = stack.enter_context(
            Deployment(
                plant, policy, config.coordination, request.options, report=report, say=say, folder=folder
            )
        )
        stop = stack.enter_context(StopRequest(lambda: say("Stopping after this decision")))
        say(f"Making {steps} decision{'s' * (steps > 1)}")
        failure = None
        try:
            deployment.run(steps, lambda: bool(stop))
        except PlantError as error:
            failure = error
        summary, simulated = deployment.summary(), request.plant is None
    failure = failure or next(iter(unclosed), None)
    return Deployed(summary, stop.signal_number, deployment.problems, failure, figures, simulated)


@contextmanager
def _sole_owner(plant: str | None) -> Iterator[None]:
    """Be the cluster's only deployment that writes to a plant, by a name that dies with this process."""
    if plant is None:
        yield
        return

    class Owner:
        pass

    name = f"plant {hashlib.sha256(plant.encode()).hexdigest()[:16]}"  # its address may hold a secret
    try:
        named = ray.remote(**pinned())(Owner)
        owner = named.options(name=name, namespace="camac-dra").remote()
    except ValueError:
        raise ConfigurationError(
            "--plant: another deploy on this cluster is writing to it: stop that one, or add --shadow"
        ) from None
    try:
        yield
    finally:
        ray.kill(owner)


def _teller(say: Callable[[str], None], steps: int) -> Callable[[int, Mapping[str, float]], None]:
    """Return what is told the figures of every decision, and passes some on from time to time."""
    said = time.monotonic()

    def tell(step: int, now: Mapping[str, float]) -> None:
        nonlocal said
        if time.monotonic() - said < SECONDS_BETWEEN_LINES:
            return
        said, took = time.monotonic(), 1000.0 * now["decision/latency"]
        say(f"{step + 1} of {steps} decisions: {now['allocation/reward']:.4g} earned, in {took:.0f} ms")

    return tell


def rule_of(problem: EnvironmentConfig, name: str | None) -> Heuristic:
    """Return the heuristic of that name.

    Raises:
        ConfigurationError: it cannot decide on this problem, or there is none.
    """
    known = heuristics_of(problem)
    return known[check_one_of("--policy:", name, known, ConfigurationError)]()


def log_folder(checkpoint: Path | None, what: str = "deployed") -> Path:
    """Return a new place for what is done with a checkpoint: in its run, or else in ``runs``."""
    run = None if checkpoint is None else run_of(checkpoint)
    return (run or Path("runs")) / f"{what}_{datetime.now():%Y%m%d_%H%M%S}"
