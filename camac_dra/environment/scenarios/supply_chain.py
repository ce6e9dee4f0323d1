"""Serial supply chain: each stage orders from the stage upstream, and goods arrive after a lead time.

Agent 0 sells to customers, and the last agent produces from unlimited raw material. The order of events and
the default parameters follow or-gym's inventory problem (Hubbs et al. 2020, "OR-Gym: a reinforcement learning
library for operations research problems"). In each period:

1. all stages order, and their suppliers ship from stock;
2. goods shipped ``lead_time`` periods ago arrive;
3. customers buy, and unmet demand is either lost or backordered until stock is available;
4. holding and shortage costs are charged.

Orders are capped at the supplier's stock; a stage that needs more must order again. The resource pool is the
transport capacity per period, which all stages share.

Axes, always in this order: T periods, B parallel environments, N stages; M periods until goods arrive.
"""

from collections.abc import Sequence
from typing import Annotated, Any

import numpy as np
from pydantic import Field
from scipy import stats
from scipy.optimize import differential_evolution

from camac_dra.config.schema.base import CountOrZero, NonNegative, Positive, Section
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import Dynamics, Offer, Outcome, Plan, World, repeated
from camac_dra.environment.heuristic import Heuristic
from camac_dra.environment.linear_programme import Solver
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.logger import warn_once
from camac_dra.utils.time_limit import StepBudget

TUNING_EPISODES = 32  # simulated episodes used to compare candidate base-stock levels


class OrderWhatWasSold(Heuristic):
    """A policy in which every stage reorders the amount that was demanded of it in the previous period.

    The retailer orders the last customer demand. Every other stage orders the amount that it last shipped to
    the stage below it. Customer demand thus moves upstream by one stage per period.
    """

    name = "what_was_sold"
    description = "every stage orders the demand that it saw in the last period"

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return each stage's order (B, N, 1), which equals the demand on it in the previous period."""
        self.field(env)
        return env.state.world["flow"][:, :-1, None]


class BaseStock(Heuristic):
    """Echelon base-stock policy: every stage orders up to its own target inventory position.

    The targets, called base-stock levels, are chosen to maximise profit in simulated episodes. These episodes
    do not depend on the evaluation seed.
    """

    name = "base_stock"
    description = "every stage orders up to a base-stock level tuned by simulation"

    def __init__(self, levels: Sequence[float] | None = None) -> None:
        """Set each stage's target inventory position to ``levels`` (N,), listed from the retailer upstream.

        If ``levels`` is None, the targets are optimised by simulation.
        """
        self._fixed_levels = levels

    def begin(self, env: VectorEnvironment) -> None:
        """Set each stage's base-stock level (its target inventory position) before an episode.

        If no levels were passed to the constructor, they are computed by `compute_levels`.
        """
        chain: SupplyChain = self.field(env)
        self.levels = (
            self.compute_levels(chain) if self._fixed_levels is None else np.array(self._fixed_levels)
        )  # (N,)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return the orders (B, N, 1) that raise each stage's inventory position to its target."""
        return self.orders(self.field(env), env.state.world, self.levels)[..., None]

    def orders(self, chain: SupplyChain, world: World, levels: np.ndarray) -> np.ndarray:
        """Return the order quantities (B, N), given the base-stock ``levels`` (N,) or (B, N)."""
        return np.maximum(levels - chain.position(world), 0.0)

    def compute_levels(self, chain: SupplyChain) -> np.ndarray:
        """Return the most profitable base-stock levels (N,).

        All candidate levels are simulated with the same customer demand.
        """
        simulated = type(chain)(chain.problem, chain.constraints, TUNING_EPISODES)
        rng = np.random.default_rng(0)
        start = simulated.begin(rng, 0)
        draws = [simulated.draw(rng, t) for t in range(chain.episode_length)]

        def loss(levels: np.ndarray) -> np.ndarray:  # of S candidates (N, S)
            candidates = levels.shape[1]
            world = repeated(start, candidates, TUNING_EPISODES)
            targets = np.repeat(levels.T, TUNING_EPISODES, axis=0)
            for draw in draws:
                sent = np.minimum(self.orders(chain, world, targets), chain.available(world))
                world, _ = chain.settle(world, np.tile(draw, candidates), sent[..., None])
            return -world["profit"].reshape(candidates, TUNING_EPISODES).mean(axis=1)

        bounds = [(0.0, 1.5 * level) for level in Newsvendor().compute_levels(chain)]
        options = {"vectorized": True, "updating": "deferred", "polish": False, "rng": rng}
        return differential_evolution(loss, bounds, **options).x


class RunOut(BaseStock):
    """Base-stock policy that stops ordering once goods would arrive too late to be sold."""

    name = "run_out"
    description = "a base-stock policy that stops ordering once goods would arrive too late to be sold"

    def orders(self, chain: SupplyChain, world: World, levels: np.ndarray) -> np.ndarray:
        """Return the base-stock orders (B, N), with 0 where goods would arrive too late to be sold."""
        left = chain.episode_length - world["period"][:, None]
        return super().orders(chain, world, levels) * (left >= chain.risk_period)


class Newsvendor(BaseStock):
    """A policy in which each stage orders up to a base-stock level given by the newsvendor formula.

    The formula returns a quantile of the total demand over a stage's risk period, which is the number of
    periods that the stage's order has to cover. The quantile balances the cost of holding a unit against the
    cost of being one unit short. The latter is the shortage cost, plus the sales margin if the sale is lost.

    For each stage, the formula is applied twice: with the retailer's holding cost, and with the stage's own.
    The stage's base-stock level is the mean of the two results.

    See Shang and Song, "Newsvendor bounds and heuristic for optimal policies in serial supply chains",
    Management Science 49, 2003.
    """

    name = "newsvendor"
    description = "every stage orders up to a base-stock level from the newsvendor formula"

    def compute_levels(self, chain: SupplyChain) -> np.ndarray:
        """Return the base-stock levels (N,) from the newsvendor formula."""
        settings = chain.settings
        holding = np.array(chain.settings.holding_cost)
        missing = settings.shortage_cost + settings.lost_sales * (settings.price - settings.material_cost)
        above = missing + np.append(holding[1:], 0.0)  # plus the supplier's unit holding cost
        mean = settings.demand * chain.risk_period
        deviation = settings.demand_deviation
        if deviation == 0.0:
            return mean
        demand = stats.poisson(mean)
        if deviation is not None:
            demand = stats.norm(mean, deviation * np.sqrt(chain.risk_period))
        max_service_level = 0.9999  # cap on the service level, needed if holding stock is free
        levels = [
            demand.ppf(np.minimum(above / (missing + cost), max_service_level))
            for cost in (holding[0], holding)
        ]
        return np.mean(levels, axis=0)


class RollingOrderPlan(Heuristic):
    """A rolling-horizon policy that plans the orders of all stages again in every period.

    Each plan assumes that demand equals its mean for the rest of the episode. Only the orders for the current
    period are placed.
    """

    name = "rolling_plan"
    description = "a central planner replans in every period, assuming mean demand until the end"
    central = True

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return requests (B, N, 1)."""
        chain: SupplyChain = self.field(env)
        expected = np.full(env.episode_length - env.state.time, chain.settings.demand)
        solver = Solver()
        plans = [
            chain.best_orders(env.state.world, env_index, expected, solver)[0]
            for env_index in range(env.num_envs)
        ]
        return np.stack([plan[0] for plan in plans])[..., None]


class SupplyChain(Dynamics):
    """A supply chain of N stages in series, with one product. The module docstring describes the dynamics."""

    class Settings(Section):
        """The options of the supply chain. Lists have one entry per stage, starting with the retailer.

        Amounts are in units of the product, and costs are in money.
        """

        demand: Positive = Field(20.0, description="Set the mean customer demand per period.")
        demand_deviation: NonNegative | None = Field(
            None,
            description="Sample demand from a normal distribution with this standard deviation. If null, "
            "demand is Poisson distributed.",
        )
        lost_sales: bool = Field(True, description="Treat unmet demand as lost. If false, it is backordered.")
        stock: list[NonNegative] = Field([100.0, 100.0, 200.0], description="Set each stage's initial stock.")
        lead_time: list[CountOrZero] = Field(
            [3, 5, 10], description="Set the number of periods that a shipment takes to reach each stage."
        )
        capacity: list[Positive] = Field(
            [100.0, 90.0, 80.0], description="Set the maximum shipment to each stage per period."
        )
        holding_cost: list[NonNegative] = Field(
            [0.15, 0.1, 0.05], description="Set each stage's cost of holding one unit for one period."
        )
        shortage_cost: NonNegative = Field(
            0.1, description="Set the cost of one unit of unmet demand per period."
        )
        price: NonNegative = Field(2.0, description="Set the price that customers pay for one unit.")
        material_cost: NonNegative = Field(0.5, description="Set the cost of raw material per unit.")
        discount: Annotated[float, Field(gt=0, le=1)] = Field(
            0.97, description="Discount revenue and costs by this factor per period."
        )
        terminates: bool = Field(
            False,
            description="Terminate the agents after the last period. If false, the episode is truncated, so "
            "a critic expects profit beyond it.",
        )

    heuristics = (OrderWhatWasSold, Newsvendor, BaseStock, RunOut, RollingOrderPlan)
    num_features = 6

    @classmethod
    def room_for_data(cls, problems: Sequence[EnvironmentConfig]) -> dict[str, Any]:
        """Raise a transport limit that was not chosen for this chain, so that it is no bottleneck."""
        problem = problems[0]
        name, limit = next(iter(problem.capacities.items()))
        is_chosen = "resource_limits" in problem.model_fields_set and limit != sum(
            SupplyChain.Settings().capacity
        )
        total = max(sum(cls.options_of(each).capacity) for each in problems)
        return {} if is_chosen or limit >= total else {"resource_limits": {**problem.capacities, name: total}}

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Build the supply chain and check its configuration.

        Each list setting, such as ``lead_time``, must have one entry per stage.

        Profit is the only objective, and the environment's general settings must not distort it. The
        ``environment`` section must therefore have no ``weights``, a ``holding_cost`` of 1 and a
        ``loss_cost`` of 0.
        """
        super().__init__(problem, constraints, num_envs)
        settings = self.settings
        stages = self.num_agents
        for name in ("stock", "lead_time", "capacity", "holding_cost"):
            if (count := len(getattr(settings, name))) != stages:
                rule = f"must have an entry for each of the {stages} agents, got {count}"
                raise ConfigurationError(f"environment.dynamics.options.{name}: {rule}")
        kind = "with kind 'supply_chain'"
        problem.must_have(kind, num_resources=1, holding_cost=1.0, loss_cost=0.0, weights=None)
        transport = constraints.capacity[0, 0]
        if transport < (needed := np.minimum(settings.capacity, settings.demand).sum()):
            warn_once(
                f"environment.resource_limits: all suppliers together may ship {transport:g} units per "
                f"period, but passing on the mean demand takes {needed:g}. If transport is no bottleneck, "
                f"set it to {sum(settings.capacity):g}"
            )
        self._stages = np.arange(stages)  # (N,)
        self._lead = np.array(settings.lead_time)  # (N,)
        self.risk_period = np.cumsum(self._lead + 1)  # (N,) periods of demand that an order has to cover
        deviation = settings.demand_deviation
        self._deviation = np.sqrt(settings.demand) if deviation is None else deviation
        self._unit = constraints.unit[0]  # cancels the objective's scaling, so that rewards are in money

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Return the initial state: starting stock and no goods in transit."""
        batch_size, stages = self.cells[:2]
        return {
            "period": np.zeros(batch_size),
            "stock": np.tile(np.array(self.settings.stock), (batch_size, 1)),  # (B, N)
            # (B, N, M) by periods until arrival
            "transit": np.zeros((batch_size, stages, self._lead.max() + 1)),
            "owed": np.zeros(batch_size),
            "profit": np.zeros(batch_size),
            "filled": np.zeros(batch_size),  # demand so far that was met from stock
            # Customer demand and shipments to each stage: latest values, running sums and sums of squares.
            "flow": np.zeros((batch_size, stages + 1)),
            "flow_sum": np.zeros((batch_size, stages + 1)),
            "flow_squares": np.zeros((batch_size, stages + 1)),
        }

    def draw(self, rng: np.random.Generator, time: int) -> np.ndarray:
        """Sample customer demand (B,)."""
        mean = self.settings.demand
        deviation = self.settings.demand_deviation
        if deviation is None:
            return rng.poisson(mean, self.num_envs).astype(float)
        return np.maximum(rng.normal(mean, deviation, self.num_envs), 0.0)

    def offer(self, world: World, demand: np.ndarray) -> Offer:
        """Return this period's `Offer`, which limits each stage's order to the most its supplier can ship."""
        max_order = self.available(world)
        price = np.zeros((*max_order.shape, 1))
        price[:, -1, 0] = self.settings.material_cost * self._money_value(world)
        return Offer(max_order[..., None], price=price, features=self._features(world, max_order))

    def settle(self, world: World, demand: np.ndarray, grants: np.ndarray) -> tuple[World, Outcome]:
        """Simulate one period's shipments, deliveries and sales.

        The outcome is measured in money, discounted to the start of the episode.
        """
        settings = self.settings
        sent = grants[..., 0]
        money_value = self._money_value(world)
        transit = world["transit"].copy()
        transit[:, self._stages, self._lead] += sent
        stock = world["stock"] + transit[..., 0]
        stock[:, 1:] -= sent[:, :-1]
        total_demand = demand + world["owed"]
        sold = np.minimum(total_demand, stock[:, 0])
        stock[:, 0] -= sold
        missing = total_demand - sold
        cost = stock * settings.holding_cost
        cost[:, 0] += settings.shortage_cost * missing
        earned = settings.price * sold - settings.material_cost * sent[:, -1] - cost.sum(axis=1)
        flow = np.concatenate([demand[:, None], sent], axis=1)
        after = {
            "period": world["period"] + 1.0,
            "stock": stock,
            "transit": np.concatenate([transit[..., 1:], np.zeros((*stock.shape, 1))], axis=2),
            "owed": missing * (not settings.lost_sales),
            "profit": world["profit"] + earned * money_value / self._unit,
            "filled": world["filled"] + np.maximum(sold - world["owed"], 0.0),
            "flow": flow,
            "flow_sum": world["flow_sum"] + flow,
            "flow_squares": world["flow_squares"] + flow**2,
        }
        money = np.zeros((3, *grants.shape))
        money[:, :, 0, 0] = (
            np.stack([demand, sold, missing * settings.lost_sales]) * settings.price * money_value
        )
        demanded, served, lost = money
        ended = np.zeros(sent.shape, bool)
        ended[after["period"] >= self.episode_length] = settings.terminates
        return after, Outcome(demanded, served, (cost * money_value[:, None])[..., None], lost, ended)

    def figures(self, world: World) -> dict[str, np.ndarray]:
        """Return the profit, the fill rate and the bullwhip ratio.

        The bullwhip ratio is the variance of the last stage's orders over the variance of customer demand.
        """
        periods = np.maximum(world["period"], 1.0)[:, None]
        variance = world["flow_squares"] / periods - (world["flow_sum"] / periods) ** 2  # (B, N + 1)
        return {
            "profit": world["profit"],
            "fill_rate": world["filled"] / np.maximum(world["flow_sum"][:, 0], 1e-9),
            "bullwhip": variance[:, -1] / np.maximum(variance[:, 0], 1e-9),
        }

    def available(self, world: World) -> np.ndarray:
        """Return the maximum shipment (B, N) to each stage in this period."""
        stock = world["stock"]
        unlimited = np.full((len(stock), 1), np.inf)
        return np.minimum(np.concatenate([stock[:, 1:], unlimited], axis=1), self.settings.capacity)

    def position(self, world: World) -> np.ndarray:
        """Return each stage's echelon inventory position (B, N).

        A stage's echelon consists of that stage and all stages downstream of it. The position is the
        echelon's stock, plus the goods in transit to its stages, minus the customers' backorders.
        """
        return np.cumsum(world["stock"] + world["transit"].sum(axis=2), axis=1) - world["owed"][:, None]

    def plan(self, weights: np.ndarray, draws: Sequence[np.ndarray]) -> Plan:
        """Return the optimal orders, computed with full knowledge of future demand.

        One linear programme is solved for each environment.
        """
        start = self.begin(np.random.default_rng(), 0)
        budget = StepBudget(self.num_envs)
        solver = Solver()
        grants = np.zeros((len(draws), *self.cells))
        bound = np.zeros(self.num_envs)
        for env_index, demand in enumerate(np.stack(draws, axis=1)):  # (T,)
            with budget.step():
                grants[:, env_index, :, 0], bound[env_index] = self.best_orders(
                    start, env_index, demand, solver
                )
        return Plan(grants, bound)

    def best_orders(
        self, world: World, env_index: int, demand: np.ndarray, solver: Solver | None = None
    ) -> tuple[np.ndarray, float]:
        """Solve for the most profitable orders in the remaining T periods of environment ``env_index``.

        ``demand`` (T,) is the customer demand to assume. Returns the orders (T, N) and the profit they earn.
        Calls that share a ``solver`` are warm-started from each other's solutions.

        Raises:
            OracleError: the solver failed.
        """
        settings = self.settings
        steps = len(demand)
        discounts = settings.discount ** (world["period"][env_index] + np.arange(steps))
        stock = world["stock"][env_index][:, None]  # (N, 1)
        incoming = world["transit"][env_index].cumsum(axis=1)  # (N, M)
        # Stocks (N, T) after and before goods arrive, assuming no sales and no orders.
        after = stock + incoming[:, np.minimum(np.arange(steps), incoming.shape[1] - 1)]
        before = np.concatenate([stock, after[:, :-1]], axis=1)
        sales_limit = demand if settings.lost_sales else world["owed"][env_index] + demand.cumsum()
        uses, gain = self._build_lp(discounts)
        upper = np.repeat([np.inf, *settings.capacity], steps)
        transport = np.repeat(self.constraints.capacity[:, 0], steps)
        limits = np.concatenate([after[0], *before[1:], sales_limit, transport])
        solution = (solver or Solver()).maximise(gain, uses, limits, upper)
        fixed = discounts @ (settings.shortage_cost * sales_limit + settings.holding_cost @ after)
        return solution.x.reshape(-1, steps)[1:].T, solution.value - fixed

    def _build_lp(self, discounts: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the linear programme's constraint matrix and objective, given discount factors (T,).

        The matrix has (N + 1) T columns: in each period, one for sales and one for the shipment to each
        stage. A sale or shipment reduces the sender's stock from that period on. A shipment adds to the
        receiver's stock when it arrives.

        The matrix has (N + 1 + K) T rows. In each period, N rows limit each stage's outflow to its stock, one
        row limits sales to demand, and K rows limit each group's shipments to its transport capacity.
        """
        settings = self.settings
        steps = len(discounts)
        stages = self.num_agents
        uses = np.zeros((stages + 1, steps, stages + 1, steps))
        gain = np.zeros((stages + 1, steps))
        gain[0] = settings.price * discounts
        gain[-1] = -settings.material_cost * discounts
        for i, (lead, cost) in enumerate(zip(settings.lead_time, settings.holding_cost, strict=True)):
            uses[i, :, i] = np.tri(steps)
            uses[i, :, i + 1] = -np.tri(steps, k=-lead - (i > 0))  # suppliers send before they receive
            gain[i] += cost * discounts @ np.tri(steps)
            gain[i + 1] -= cost * discounts @ np.tri(steps, k=-lead)
        uses[-1, :, 0] = np.eye(steps) if settings.lost_sales else np.tri(steps)
        gain[0] += settings.shortage_cost * discounts @ uses[-1, :, 0]
        members = np.pad(self.constraints.membership, ((0, 0), (1, 0)))  # (K, N + 1) customers need none
        return np.concatenate([uses.reshape(gain.size, -1), np.kron(members, np.eye(steps))]), gain.ravel()

    def _money_value(self, world: World) -> np.ndarray:
        """Return the factor (B,) that converts this period's revenue and costs into `Outcome` amounts.

        The factor has two parts. One discounts money to the start of the episode. The other is the resource
        unit by which the objective later divides all amounts; including it keeps the rewards in money.
        """
        return self._unit * self.settings.discount ** world["period"]

    def _features(self, world: World, max_order: np.ndarray) -> np.ndarray:
        """Return the stage features (B, N, 6), given each stage's ``max_order`` (B, N).

        A stage's risk period is the number of periods of demand that its order has to cover. Its inventory
        cover is its inventory position (see `position`) divided by the mean demand. The features are:

        1. a suggested order, encoded as ``logit(order / max_order) / 2``. The order raises the inventory
           position to the mean demand over the risk period, plus one standard deviation. If the episode ends
           before the risk period does, only the remaining periods count;
        2. the risk period minus the inventory cover;
        3. the time left in the episode minus the inventory cover;
        4. the time left in the episode minus the risk period;
        5. the risk period divided by the longest risk period of any stage;
        6. whether the stage is the retailer.

        Features 2 to 4 are in units of five periods.
        """
        demand = self.settings.demand
        left = self.episode_length - world["period"][:, None]  # (B, 1)
        cover = self.position(world) / demand  # (B, N) periods
        ahead = np.minimum(self.risk_period, left)
        order = (ahead - cover) * demand + self._deviation * np.sqrt(ahead)
        share = np.clip(order / np.maximum(max_order, 1e-9), 0.01, 0.99)
        features = np.empty((*max_order.shape, self.num_features))
        features[..., 0] = np.log(share / (1.0 - share)) / 2.0
        times = (self.risk_period - cover, left - cover, left - self.risk_period)
        features[..., 1:4] = np.clip(np.stack(times, axis=2) / 5.0, -3.0, 3.0)
        features[..., 4] = self.risk_period / self.risk_period[-1]
        features[..., 5] = self._stages == 0
        return features
