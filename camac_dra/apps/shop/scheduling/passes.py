"""Passes through a shop: complete schedules by a dispatching rule, or by the agents' bids.

Axes: B passes, Q bids, X features.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop import auctions as plain_auctions
from camac_dra.environment.scenarios.job_shop.events import Floor, schedule_of
from camac_dra.environment.scenarios.job_shop.features import describe_bidders
from camac_dra.environment.scenarios.job_shop.order_book import baselines
from camac_dra.environment.scenarios.job_shop.order_book.auctions import open_book, settle_rounds
from camac_dra.environment.scenarios.job_shop.order_book.features import describe_round
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Rule, play_rule
from camac_dra.environment.scenarios.job_shop.order_book.survey import Book
from camac_dra.environment.scenarios.job_shop.own_route import describe_routes
from camac_dra.utils.errors import CapabilityError
from camac_dra.utils.shop import Schedule, Shop

Scores = Callable[[np.ndarray], np.ndarray]
"""A policy, which maps the features (Q, X) of bids to their scores (Q,).

That of talking agents maps the routes of all orders (B, orders, operations, X) to scores (B, orders).
"""


@dataclass(frozen=True)
class Agents:
    """Trained agents.

    Attributes:
        plain: whether they come from the ``job_shop`` scenario, and so observe only routes and times.
        caveats: warnings about their training.
        options: those of their run's scenario.
        talk: whether they observe only their own routes, and each other's notes.
    """

    scores: Scores
    plain: bool
    caveats: tuple[str, ...] = ()
    options: Mapping[str, Any] = field(default_factory=dict)
    talk: bool = False


def rules_for(shop: Shop) -> dict[str, Rule]:
    """Return the dispatching rules for a shop's objective, by name. The first is the textbook one."""
    rules: tuple[type[baselines.TunedRule], ...] = (baselines.MostWorkRemaining,)
    if shop.due is not None:
        rules = (baselines.EarliestDueDate, baselines.TardinessCostWithSetups, baselines.Expert)
    return {each.name: each.rule for each in rules}


def rule_pass(shop: Shop, rule: Rule) -> Schedule:
    """Return the schedule of a dispatching rule."""
    world = open_book([shop], [shop.time], 0.0)
    play_rule(world, rule)
    return schedule_of(world, 0, shop)


def agent_passes(
    shop: Shop,
    agents: Agents,
    noise: np.ndarray,
    rng: np.random.Generator,
    report: Callable[[float], None] = lambda share: None,
) -> list[Schedule]:
    """Play a batch of passes, in which the scores get Gumbel noise of the scales ``noise`` (B,).

    Plain agents play the shop without its releases and set-ups, so only their sequences are of use.
    Before each auction, ``report`` gets the share of the operations that have started.

    Raises:
        CapabilityError: plain agents would have to choose between machines.
    """

    def bids(world: World, features: np.ndarray, bidding: np.ndarray) -> np.ndarray:
        report(world["begun"].sum() / world["length"].sum())
        values = np.full(bidding.shape, -np.inf)
        passes = np.nonzero(bidding)[0]
        scores = agents.scores(features)[bidding] if agents.talk else agents.scores(features[bidding])
        values[bidding] = scores + noise[passes] * rng.gumbel(size=len(passes))
        return values

    if agents.plain:
        world = _play_job_shop(shop, len(noise), bids, describe_routes if agents.talk else describe_bidders)
    else:
        world = _play_order_book(shop, len(noise), bids)
    return [schedule_of(world, index, shop) for index in range(len(noise))]


def _play_order_book(shop: Shop, count: int, bids: Callable[..., np.ndarray]) -> World:
    world = open_book([shop] * count, [shop.time] * count, 0.0)
    floor, book = Floor.of(world), Book.of(world)
    num_bids = book.auction["num_bids"]  # (B,)
    while width := num_bids.max():  # every auction takes one round
        bidders = np.arange(width)
        values = bids(world, describe_round(world, width), bidders < num_bids[:, None])
        settle_rounds(floor, book, bidders == values.argmax(axis=1)[:, None], is_planned=False)
    return world


def _play_job_shop(
    shop: Shop, count: int, bids: Callable[..., np.ndarray], describe: Callable[..., np.ndarray]
) -> World:
    if len(shop.first_option) < len(shop.time):
        raise CapabilityError(
            "--checkpoint: job shop agents cannot choose between machines, as these orders require. Omit it, "
            "or pass a run of --config own_shop"
        )
    plain = replace(shop, release=None, setup=None)
    size = len(shop.orders), len(shop.machines)
    world = plain_auctions.open_shops([plain] * count, [shop.time] * count, 0.0, *size)
    while (bidding := world["bidding"]).any():
        values = bids(world, describe(plain_auctions.view_of(world), bidding), bidding)
        plain_auctions.run_in_place(world, _highest_bidders(world, values), min_bidders=2)
    return world


def _highest_bidders(world: World, values: np.ndarray) -> np.ndarray:
    """Return the mask (B, orders) of each machine's winner. Ties go to waiting orders, and then by index."""
    passes, orders = np.nonzero(world["bidding"])
    auction = passes * world["free"].shape[1] + world["machine"][passes, orders]
    ranking = np.lexsort((world["running"][passes, orders], -values[passes, orders], auction))
    best = ranking[np.diff(auction[ranking], prepend=-1) > 0]
    winners = np.zeros(values.shape, bool)
    winners[passes[best], orders[best]] = True
    return winners
