"""Deploys the order book's agents, or one of its rules, in a running shop."""

from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any

from camac_dra.apps.shop.running_shop.deployment import ShopDeployment
from camac_dra.apps.shop.running_shop.odd_rows import PartialState
from camac_dra.apps.shop.running_shop.plant import RunningShop, open_shop
from camac_dra.apps.shop.running_shop.report import ShopDeployed
from camac_dra.apps.shop.running_shop.state import NAME, read_state
from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.deploy import Request, Session, load_agents
from camac_dra.deployment.runtime.loop import Options
from camac_dra.deployment.runtime.plant_thread import PlantThread
from camac_dra.environment.dynamics_api import dynamics_class, fit_run_to_data
from camac_dra.environment.scenarios.job_shop.order_book.baselines import TunedRule
from camac_dra.environment.scenarios.job_shop.order_book.dynamics import OrderBook
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Rule
from camac_dra.environment.scenarios.job_shop.order_file import refuse_dropped_options
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.tables.order_table.option_rules import invalid_options
from camac_dra.tables.order_table.options import ReadOptions
from camac_dra.utils.errors import (
    CapabilityError,
    ConfigurationError,
    PlantError,
    TraceError,
    check_one_of,
    refuse_doubts,
)
from camac_dra.utils.files import StrPath

SHIPPED = "builtin:order_book"
INTERVAL = 5.0  # seconds between decisions, by default
_FIRST_READ_SECONDS = 30.0
RULES: dict[str, Any] = {rule.name: rule for rule in OrderBook.heuristics if issubclass(rule, TunedRule)}


@dataclass(frozen=True)
class ShopRequest:
    """The arguments of a deployment in a running shop. Those without a comment are as in `Request`."""

    checkpoint: StrPath | None = SHIPPED
    rule: str | None = None  # edd, atcs, expert or mwkr, instead of the agents
    steps: int | None = None  # decisions; None: until stopped
    reading: ReadOptions = ReadOptions()  # noqa: RUF009 - frozen; the state supplies ``now``
    interval: float = INTERVAL
    shadow: bool = False
    agents_per_actor: int | None = None
    chaos: ChaosSpec | None = None
    log_dir: StrPath | None = None
    address: str | None = None
    seed: int | None = None
    action_mode: str | None = None
    trust: bool = False

    def __post_init__(self) -> None:
        """Raise `ConfigurationError` if an argument is out of range, or would have no effect."""
        if self.rule is None and self.checkpoint is None:
            raise ConfigurationError(f"--checkpoint: is required without --policy. Pass {SHIPPED}, or a run")
        if self.rule == "search":
            raise CapabilityError(
                "--policy: search follows a plan, but a running shop is dispatched from each state anew. Use "
                f"{', '.join(RULES)}, or the command `schedule` for a plan"
            )
        if self.rule is not None:
            check_one_of("--policy:", self.rule, RULES, ConfigurationError)
            for name in ("agents_per_actor", "chaos", "seed", "action_mode"):
                if getattr(self, name) is not None:
                    raise ConfigurationError(f"--{name}: has no effect on a rule, which runs without agents")
        for name in self.reading.given(("now", "sheet")):
            raise ConfigurationError(f"--{name}: has no effect, because the shop reports its own state")
        for name, rule in invalid_options(self.reading):
            raise ConfigurationError(f"--{name}: {rule}")
        self.for_runtime(None)

    def for_runtime(self, plant: str | None) -> Request:
        """Return the arguments that all deployments have."""
        chaos = self.chaos or ChaosSpec()
        options = Options(self.agents_per_actor, interval=self.interval, shadow=self.shadow, chaos=chaos)
        names = ("checkpoint", "rule", "seed", "steps", "address", "log_dir", "trust", "action_mode")
        return Request(plant=plant, options=options, **{name: getattr(self, name) for name in names})


def deploy_shop(
    shop: RunningShop | str,
    request: ShopRequest | None = None,
    *,
    config: Config | None = None,
    stop: Callable[[], bool] = lambda: False,
    say: Callable[[str], None] = lambda text: None,
) -> ShopDeployed:
    """Dispatch a shop until ``request.steps`` decisions are made, ``stop()`` is true, or a signal arrives.

    ``shop`` may also be a value of ``--plant``. ``config`` defaults to the checkpoint's. If the shop fails
    for good after its first state, or never makes a start, or an agent fails, the error is the result's
    ``failure``.

    Raises:
        ConfigurationError: the agents are not those of an order book, or the shop cannot be read.
        TraceError: the shop's first state is malformed as a whole, or in all of its orders.
        FleetError: the agents do not start.
    """
    request = request or ShopRequest()
    common = request.for_runtime(shop if isinstance(shop, str) else "")  # an instance has no address
    config = config or _stored_config(request)
    check_scenario(config)
    problem = fit_run_to_data(config.with_value("environment.dynamics.options", {}))  # without a run's files
    policy = _load_rule(request.rule, config) if request.rule else _load_bidders(problem, common, say)
    plant = open_shop(shop) if isinstance(shop, str) else shop
    notes = _first_notes(plant, request.reading, config.environment.held_out().dynamics.options)
    for note in notes:
        say(note)
    with Session(problem, common, say) as session:
        session.join_cluster()
        session.prepare(plant)
        session.start(
            partial(ShopDeployment, plant, policy, problem, request.reading, notes=notes), request.steps
        )
        session.run(stop, None if request.steps else "decisions until Ctrl-C")
    return session.result(ShopDeployed, data_notes=notes)


def check_scenario(config: Config) -> None:
    """Raise `CapabilityError` unless the problem is an order book with the standard auction."""
    problem = config.environment
    if problem.factory is not None or not issubclass(dynamics_class(problem), OrderBook):
        raise CapabilityError(
            f"--plant: a running shop needs the agents or rules of the order book. Those of "
            f"{problem.factory or problem.dynamics.kind!r} know no due dates, set-ups or choice of machines. "
            f"Use --checkpoint {SHIPPED}, or a run of --config own_shop"
        )
    if problem.mechanism != "highest_bid":
        raise CapabilityError(
            f"environment.mechanism: must be 'highest_bid' in a running shop, got {problem.mechanism!r}"
        )


def _first_notes(plant: RunningShop, reading: ReadOptions, stored: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the notes on the shop's first state. Raise `TraceError` if it is doubtful or unreadable."""
    document = _first_state(plant)
    first = PartialState(document, reading)
    if first.orders and first.state.shop is None:
        raise TraceError(next(iter(first.orders.values())))
    refuse_doubts(first.state.doubts)
    # An empty shop cannot show that an option has no effect.
    refuse_dropped_options(NAME, stored, reading, lambda each: read_state(document, each).shop or each)
    return first.state.notes


def _stored_config(request: ShopRequest) -> Config:
    stored = None if request.checkpoint is None else load_policy(request.checkpoint, trust=request.trust)
    return (stored and stored.config) or build_config("order_book")


def _load_rule(name: str, config: Config) -> Rule:
    """Return a rule with the constants that `evaluate` would give it."""
    baseline = RULES[name]()
    baseline.tune(config.environment)
    return baseline.rule


def _load_bidders(config: Config, request: Request, say: Callable[[str], None]) -> JointPolicy:
    problem = config.environment
    policy = load_agents(config, request, problem, say)
    assert policy.team is not None
    is_shared = len(policy.actors) == 1 and not policy.team.num_ids
    is_plain = policy.audience == "nobody" and not policy.actors[0].memory_size
    if not (
        is_shared and is_plain and (problem.observation_type, problem.action_type) == ("field", "priority")
    ):
        raise CapabilityError(
            "--checkpoint: a running shop needs agents that bid from the order book's features alone, with "
            f"one shared policy and no agent ids, hidden state or messages. Those of {SHIPPED} and of "
            "--config own_shop do"
        )
    return policy


def _first_state(shop: RunningShop) -> object:
    """Read the state once, without retries, so that a wrong address is reported before Ray starts."""
    with closing(PlantThread()) as thread:
        try:
            return thread.call(shop.state, _FIRST_READ_SECONDS)
        except PlantError as error:
            raise ConfigurationError(f"--plant: {error}") from None
        except Exception as error:  # a user's shop may raise anything
            raise ConfigurationError(f"--plant: state() raised {type(error).__name__}: {error}") from error
