"""Baselines that defer work to cheap steps of a price trace, tuned by grid search on the training period.

Axes: T steps, B parallel environments, G grid points, N agents, C agent classes, R resources,
P steps until the deadline, W steps in the price window.
"""

from abc import abstractmethod
from itertools import product

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.agreement import PerfectAgreement
from camac_dra.environment.allocation.deadlines import add_arrivals, deferrable_backlog, late_prices
from camac_dra.environment.dynamics.pooling import AgentClasses
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.heuristics.history import History, published_within_deadline
from camac_dra.models.heuristics.urgent_first import UrgentFirst
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.time_limit import check_time_left

NEEDS_PRICE = "needs a price trace (set environment.dynamics.replay.price)"
_WINDOW_DAYS = 2
_QUANTILES = np.linspace(0.05, 1.0, 20)  # quantiles of the training prices, tried as thresholds
_RELAXED_RANKS = (0.0, 0.15, 0.3, 0.45, 0.6, 1.0)
_URGENT_RANKS = (0.45, 0.6, 0.75, 0.9, 1.0)
_TIE = 1e-9  # relative tolerance within which two scores are tied


class PriceRule(Heuristic):
    """Base class for rules that serve urgent work first and defer the rest depending on the price.

    Slack is the number of steps left until a deadline. Call `tune` before use.

    Attributes:
        settings: the rule's parameters, which `tune` selects from the rows of `grid`; None before tuning.
    """

    agreement = PerfectAgreement()
    settings: np.ndarray | None = None

    @classmethod
    def lacks(cls, problem: EnvironmentConfig) -> str | None:
        """Return None if the problem has a price trace, or else a message that this baseline needs one."""
        return None if problem.dynamics.has_price_trace else NEEDS_PRICE

    @abstractmethod
    def grid(self, price: np.ndarray, num_slacks: int) -> np.ndarray:
        """Return the candidate settings (G, ...) for the grid search, given the training prices (T, R).

        If several candidates score equally well, `tune` selects the last of them.
        """

    @abstractmethod
    def max_slack(self, settings: np.ndarray, window: np.ndarray, num_slacks: int) -> np.ndarray:
        """Return the urgency threshold that decides which work is served at the current price.

        The threshold (G or B, R) is a slack, which is the number of steps left until a deadline. Work with at
        most this much slack is served now. ``settings`` (G or 1, ...) holds the rule's parameters. ``window``
        (W, B or 1, R) holds recent and published prices, and ends with the current price.
        """

    def window_lengths(self, history: History) -> list[int]:
        """Return the candidate lengths of the price window, in steps."""
        return [_WINDOW_DAYS * history.day]

    def tune(self, training: EnvironmentConfig) -> None:
        """Choose the rule's parameters by grid search on the training data.

        The last prices in that data are also stored. They serve as the recent prices when an episode starts.
        """
        history = History.of(training)
        price = _price_signal(history.price, training)
        dynamics = history.dynamics
        grid = self.grid(price, UrgentFirst(training, dynamics.constraints, dynamics.patience).num_slacks)
        lengths = self.window_lengths(history)
        scores = np.stack([self.scores(grid, history, length) for length in lengths])
        window, row = np.argwhere(scores >= scores.max() - _TIE * np.abs(scores).max())[-1]
        self.settings = grid[row]
        self._window_length = lengths[window]
        self._last_prices = price[-self._window_length :]

    def scores(self, grid: np.ndarray, history: History, window_length: int | None = None) -> np.ndarray:
        """Return the objective (G,) of each candidate in ``grid``, simulating all candidates in one pass.

        Work that is still waiting at the end of ``history`` is treated as served at the mean price.
        """
        dynamics = history.dynamics
        problem = history.dynamics.problem
        window_length = window_length or _WINDOW_DAYS * history.day
        classes = AgentClasses.of(problem, dynamics.constraints, dynamics.patience, history.weights)
        service = UrgentFirst(problem, classes.constraints, classes.patience)
        signal = _price_signal(history.price, problem)[:, None]  # (T, 1, R)
        arrivals = classes.pooled(history.arrivals)  # (T, C, R)
        waiting, served, paid, waited = np.zeros((4, len(grid), *arrivals.shape[1:]))  # (G, C, R)
        recent = np.zeros((1, *arrivals.shape[1:], service.num_slacks + 1))
        late_price = late_prices(history.price, dynamics.patience)
        for step, price in enumerate(history.price):
            check_time_left()
            pending = waiting + arrivals[step]
            recent = add_arrivals(recent, arrivals[step][None])
            window = signal[max(step + 1 - window_length, 0) : step + 1]
            if history.published is not None:
                window = _with_published(window, _price_signal(history.published[step][None], problem))
            due = service.due(pending, recent)
            wanted = _work_within_slack(due, self.max_slack(grid, window, service.num_slacks))
            grants = service.grants(due, wanted, history.capacity[step][None])
            waiting = np.minimum(pending - grants, service.backlog_limit)
            if classes.patience is not None:
                waiting = np.minimum(waiting, deferrable_backlog(recent, classes.patience))
            served += grants
            paid += price * grants + late_price[step] * (pending - grants - waiting)
            waited += waiting
        objective = Objective.of(classes.weights, classes.constraints, problem)
        lost = arrivals.sum(axis=0) - served - waiting
        paid += history.price.mean(axis=0) * waiting
        earned = objective.served * (served + waiting) - objective.price * paid
        return (earned - objective.waiting * waited - objective.lost * lost).sum(axis=(1, 2))

    def begin(self, env: VectorEnvironment) -> None:
        """Start an episode by filling the window of recent prices with the last prices of the training data.

        Raises:
            ConfigurationError: the rule has not been tuned.
        """
        if self.settings is None:
            raise ConfigurationError(
                f"{self.name}: this heuristic's parameters have not been tuned. Create the heuristic with "
                "make_heuristic, which tunes them"
            )
        self._service = UrgentFirst(env.config, env.constraints, getattr(env.dynamics, "patience", None))
        self._window = np.repeat(self._last_prices[:, None], env.num_envs, axis=1)  # (W, B, R)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Request the work (B, N, R) that is urgent enough to serve at the current price, up to capacity."""
        assert self.settings is not None  # see `begin`
        state = env.state
        price = np.broadcast_to(_price_signal(state.price[:, 0], env.config), self._window.shape[1:])
        self._window = np.concatenate([self._window, price[None]])[-self._window_length :]
        window = self._window
        if (published := published_within_deadline(env.dynamics, state.draw)) is not None:
            window = _with_published(window, _price_signal(published, env.config))
        slack = self.max_slack(self.settings[None], window, self._service.num_slacks)
        due = self._service.due(state.pending, state.offer.recent)
        return self._service.grants(due, _work_within_slack(due, slack), state.capacity)


class CheapHours(PriceRule):
    """A rule that defers work while the price is above a threshold, unless the work is urgent.

    Work is urgent if its slack, the number of steps left until its deadline, is at most a given limit. The
    rule's tuned settings are that limit and one price threshold per resource.
    """

    name = "cheap_hours"
    description = "waits for a price below a tuned threshold, unless a deadline is near"

    def grid(self, price: np.ndarray, num_slacks: int) -> np.ndarray:
        """Return the candidate settings (G, 1 + R) for the grid search.

        Each row holds a slack limit, followed by one price threshold per resource. Work with no more steps
        left than the slack limit is served at any price. The candidate limits are fixed fractions of the
        longest time that work may wait. The candidate thresholds are quantiles of the training prices.
        """
        thresholds = np.quantile(price, _QUANTILES, axis=0)
        slacks = _slacks_at(num_slacks, (0.0, 1 / 12, 1 / 6, 1 / 3, 2 / 3))
        serve_immediately = [num_slacks - 1, *thresholds[-1]]
        return np.array([*([slack, *row] for slack, row in product(slacks, thresholds)), serve_immediately])

    def max_slack(self, settings: np.ndarray, window: np.ndarray, num_slacks: int) -> np.ndarray:
        """Return the largest slack that work may have and still be served at the current price."""
        return np.where(window[-1] <= settings[:, 1:], num_slacks - 1, settings[:, :1]).astype(int)


class PriceRank(PriceRule):
    """A rule that defers work until the current price is low compared with recent prices.

    The rank of the current price is the fraction of steps in the last two days that had a lower price. Work
    is served if this rank is at most a limit. The limit is higher for more urgent work, so such work accepts
    higher prices.

    Prices that are published up to the longest deadline replace the oldest ones in that window, and the
    window's length is then tuned too.

    The rule has three settings:

    - a number of steps: work that is at most this close to its deadline is served at any price;
    - the rank limit for the least urgent work;
    - the rank limit for the most urgent work.
    """

    name = "price_rank"
    description = "waits until the price is low relative to recent and published ones; urgent work waits less"

    def window_lengths(self, history: History) -> list[int]:
        """Return two days and, if prices are published, also one day and the longest deadline."""
        lengths = super().window_lengths(history)
        if history.published is None:
            return lengths
        return sorted({history.published.shape[1] + 1, history.day, *lengths})

    def grid(self, price: np.ndarray, num_slacks: int) -> np.ndarray:
        """Return the candidate settings (G, 3) for the grid search.

        The first column is a slack limit: work with no more steps left than this is served at any price. Its
        candidates are fixed fractions of the longest time that work may wait. The other two columns give the
        highest acceptable price for the least urgent and the most urgent work. Both are expressed as ranks
        among recent prices, from 0 (cheapest) to 1.
        """
        rows = product(_slacks_at(num_slacks, (0.0, 1 / 6, 1 / 3)), _RELAXED_RANKS, _URGENT_RANKS)
        return np.array([(slack, relaxed, urgent) for slack, relaxed, urgent in rows if relaxed <= urgent])

    def max_slack(self, settings: np.ndarray, window: np.ndarray, num_slacks: int) -> np.ndarray:
        """Return the largest slack (steps left until the deadline) at which work is served now.

        The limit on the price's rank falls linearly with the slack: work that can wait needs a lower price.
        """
        rank = (window < window[-1]).mean(axis=0)  # (B or 1, R)
        min_slack, relaxed, urgent = settings.T[..., None]  # (G or 1, 1) each
        limits = urgent + (relaxed - urgent) * np.linspace(0.0, 1.0, num_slacks)  # (G or 1, P)
        admitted = (rank[..., None] <= limits[:, None]).sum(axis=2)
        return np.maximum(admitted - 1, min_slack).astype(int)


def _slacks_at(num_slacks: int, parts: tuple[float, ...]) -> list[int]:
    """Return the distinct slacks, in steps, at fractions of their range: 0, 0.5 and 1 of 12 give 0, 6, 11."""
    return sorted({min(round(part * num_slacks), num_slacks - 1) for part in parts})


def _price_signal(price: np.ndarray, problem: EnvironmentConfig) -> np.ndarray:
    """Return the prices (..., R) that a rule reads: their mean, if the resources must be used together."""
    if problem.coupling != "leontief":
        return price
    return np.broadcast_to(price.mean(axis=-1, keepdims=True), price.shape)


def _with_published(window: np.ndarray, published: np.ndarray) -> np.ndarray:
    """Return the window (W, B, R) with its oldest prices replaced by the published ones (B or 1, P, R)."""
    coming = published.swapaxes(0, 1)[: len(window) - 1]
    window = window.copy()
    np.copyto(window[: len(coming)], coming, where=~np.isnan(coming))
    return window


def _work_within_slack(due: np.ndarray, slack: np.ndarray) -> np.ndarray:
    """Return the amount of work (B, N, R) that has at most ``slack`` (B, R) steps left until its deadline.

    ``due`` (B, N, R, P) is cumulative: ``due[..., p]`` is the amount of work with at most p steps left.
    """
    return np.take_along_axis(due, slack[:, None, :, None], axis=3)[..., 0]
