"""Tunes the baselines on the agents' training shops. The results repeat, and a process computes each once."""

import hashlib
import pickle
from dataclasses import dataclass, field
from functools import lru_cache

import numpy as np

from camac_dra.environment.dynamics import World
from camac_dra.environment.scenarios.job_shop.order_book.annealing import Margins
from camac_dra.environment.scenarios.job_shop.order_book.auctions import copied, open_book
from camac_dra.environment.scenarios.job_shop.order_book.metrics import objective
from camac_dra.environment.scenarios.job_shop.order_book.priorities import Rule, play_rule
from camac_dra.environment.scenarios.job_shop.order_book.replanning import play_search
from camac_dra.environment.scenarios.job_shop.order_book.settings import Settings
from camac_dra.utils.shop import Shop
from camac_dra.utils.time_limit import check_time_left

_POPULATION = 16  # in mirrored pairs
_ELITE = 5
_SPREADS = (0.9, 0.3)  # of the constants' logarithms, in the first and in the last generation
_GENERATIONS_PER_CONSTANT = 4
_BATCH_OPERATIONS = 2_400  # fewer rank the trials mostly by chance
_BATCH_SIZES = (10, 40)  # the fewest and the most shops
_MIN_START = 0.1  # a smaller constant has too little effect for the strategy to notice it
_MARGINS = (
    Margins(flow_time=0.01, machine_time=0.1, stretch=1.0),
    Margins(flow_time=0.01, machine_time=0.03, stretch=1.0),
    Margins(flow_time=0.03, machine_time=0.1, stretch=1.1),
    Margins(flow_time=0.03, machine_time=0.4, stretch=1.1),
    Margins(flow_time=0.1, machine_time=0.1, stretch=1.3),
    Margins(flow_time=0.0, machine_time=0.4, stretch=1.3),
)
_TRIAL_MOVES = 0.1  # the share of the search's budget with which margins are compared


@dataclass(frozen=True)
class TrainingShops:
    """A source of batches of training shops. Two are equal if their options and data are."""

    settings: Settings = field(compare=False)
    file: tuple[Shop, ...] = field(compare=False)
    batch_size: int
    digest: bytes

    @classmethod
    def of(cls, settings: Settings, batch_size: int | None = None) -> TrainingShops:
        """Read the file of ``settings``, if it has one. By default, small shops get larger batches."""
        file = settings.read()
        if batch_size is None:
            size = max([len(shop.first_option) for shop in file] or settings.sizes)
            batch_size = int(np.clip(_BATCH_OPERATIONS // size, *_BATCH_SIZES))
        return cls(settings, file, batch_size, hashlib.sha256(pickle.dumps((repr(settings), file))).digest())

    def draw(self, rng: np.random.Generator) -> World:
        """Return the initial state of a new batch."""
        numbers = rng.integers(2**31, size=self.batch_size).tolist()
        return open_book(*self.settings.draw(self.file, numbers, rng), self.settings.sigma)


@lru_cache
def tune_rule(start: Rule, shops: TrainingShops) -> Rule:
    """Return ``start`` with better constants, from an evolution strategy on their logarithms.

    Every generation plays a new batch, and the result is the mean of the last third of the generations.

    Raises:
        OutOfTimeError: the active time limit is exceeded.
    """
    rng = np.random.default_rng(0)
    constants = np.array([max(value, _MIN_START) if value else 0.0 for value in start[1:]])

    def rule_at(shifts: np.ndarray) -> Rule:
        return Rule(start.formula, *(constants * np.exp(shifts)).tolist())

    centres = [np.zeros(len(constants))]
    generations = _GENERATIONS_PER_CONSTANT * int(np.count_nonzero(constants))
    for spread in np.geomspace(*_SPREADS, generations):
        batch = shops.draw(rng)
        steps = spread * rng.standard_normal((_POPULATION // 2, len(constants)))
        trials = centres[-1] + np.vstack([steps, -steps])
        costs = np.array([rule_cost(rule_at(trial), batch) for trial in trials])
        is_elite = costs <= np.sort(costs)[_ELITE - 1]  # with ties, so that a plateau causes no drift
        centres.append(trials[is_elite].mean(axis=0))
    return rule_at(np.mean(centres[-(generations // 3) :], axis=0))


def rule_cost(rule: Rule, batch: World) -> float:
    """Return the mean objective that ``rule`` reaches from the state ``batch``, which stays unchanged."""
    check_time_left()
    world = copied(batch)
    play_rule(world, rule)
    return float(objective(world).mean())


@lru_cache
def tune_margins(rule: Rule, shops: TrainingShops) -> Margins:
    """Return the best of a few margins for a search whose drafts come from ``rule``.

    Raises:
        OutOfTimeError: the active time limit is exceeded.
    """
    batch = shops.draw(np.random.default_rng(0))

    def cost(margins: Margins) -> float:
        world = copied(batch)
        play_search(world, rule, margins, round(_TRIAL_MOVES * shops.settings.search_moves))
        return float(objective(world).mean())

    return min(_MARGINS, key=cost)
