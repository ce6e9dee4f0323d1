"""A slow, straightforward reference implementation of the step: plain loops over lists, for one environment.

It is written from the problem's description, and uses only the package's mechanisms.
Exogenous events and weights are inputs, since they do not depend on any decision.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.environment.allocation import get_mechanism
from camac_dra.environment.allocation.groups import Groups
from camac_dra.environment.state import EnvironmentState

Matrix = list[list[float]]


@dataclass
class Events:
    """The exogenous events of one environment in one step."""

    arrivals: Matrix  # [agent][resource]
    capacity: Matrix  # [group][resource]
    price: list[float]  # [resource]
    present: list[bool]  # [agent]
    leaving: list[bool]  # [agent]
    service_yield: Matrix  # [agent][resource]

    @classmethod
    def of(cls, state: EnvironmentState, env_index: int) -> Events:
        """Extract one environment's events from ``state``, whose arrays may be broadcast or missing."""

        def row(array: np.ndarray | None, otherwise: Any) -> Any:
            return otherwise if array is None else array[min(env_index, len(array) - 1)].tolist()

        draw = state.draw
        arrivals = state.draw.arrivals[env_index].tolist()
        num_agents = len(arrivals)
        ones = [[1.0] * len(arrivals[0]) for _ in range(num_agents)]
        return cls(
            arrivals=arrivals,
            capacity=row(state.capacity, None),
            price=row(state.price[:, 0], None),
            present=row(draw.present, [True] * num_agents),
            leaving=row(draw.leaving, [False] * num_agents),
            service_yield=row(draw.service_yield, ones),
        )


@dataclass
class Limits:
    """Capacity groups, per-agent limits and access rights."""

    membership: list[list[int]]  # [group][agent]
    capacity: Matrix  # [group][resource], infinite where a group does not bind
    agent_limit: Matrix  # [agent][resource]
    access: list[list[int]]  # [agent][resource]

    @classmethod
    def of(cls, config: EnvironmentConfig) -> Limits:
        """Read the limits that ``config`` describes."""
        agents = config.num_agents
        resources = config.resource_ids
        pool = list(config.capacities.values())
        section = config.constraints
        membership: list[list[int]] = [[] for _ in range(section.num_groups)]
        for agent in range(agents):
            home = agent * section.num_groups // agents
            for group, row in enumerate(membership):
                row.append(int(group == home))
        capacity = [[limit * sum(row) / agents for limit in pool] for row in membership]
        for group in section.groups or []:
            members = {a if isinstance(a, int) else config.agent_ids.index(a) for a in group.agents}
            membership.append([int(agent in members) for agent in range(agents)])
            capacity.append([group.limits.get(name, math.inf) for name in resources])
        agent_limit = [
            [section.agent_limits.get(name, math.inf) for name in resources] for _ in range(agents)
        ]
        allowed = section.access or {}
        access = [
            [
                int(name not in allowed or agent in allowed[name] or config.agent_ids[agent] in allowed[name])
                for name in resources
            ]
            for agent in range(agents)
        ]
        for members, row in zip(membership, capacity, strict=True):
            for agent in range(agents):
                for resource, amount in enumerate(row):
                    if members[agent] and amount == 0.0:
                        access[agent][resource] = 0
        return cls(membership, capacity, agent_limit, access)

    def groups_of(self, agent: int) -> list[int]:
        """Return the groups that ``agent`` is in."""
        return [group for group, row in enumerate(self.membership) if row[agent]]

    def fair_shares(self, capacity: Matrix, present: list[bool]) -> Matrix:
        """Return [agent][resource]: the smallest capacity per present member, or else the agent's limit."""
        return [
            [self._fair_share(agent, resource, capacity, present) for resource in range(len(capacity[0]))]
            for agent in range(len(present))
        ]

    def _fair_share(self, agent: int, resource: int, capacity: Matrix, present: list[bool]) -> float:
        least = math.inf
        for group in self.groups_of(agent):
            members = 0
            for other, is_member in enumerate(self.membership[group]):
                if is_member and present[other] and self.access[other][resource]:
                    members += 1
            least = min(least, capacity[group][resource] / max(members, 1))
        return least if math.isfinite(least) else self.agent_limit[agent][resource]


@dataclass
class Outcome:
    """The result of one step of one environment."""

    requests: Matrix
    load: Matrix  # [group][resource] as a share of the capacity
    overload: Matrix
    grants: Matrix
    served: Matrix
    backlog: Matrix
    lost: Matrix
    values: list[float] = field(default_factory=list)
    rewards: list[float] = field(default_factory=list)


class ReferenceEnvironment:
    """A single environment, simulated step by step."""

    def __init__(
        self,
        config: EnvironmentConfig,
        weights: list[float],
        agree: bool = False,
        rng: np.random.Generator | None = None,
        limits: Limits | None = None,
    ) -> None:
        """Start an episode with these ``weights``; ``agree`` enables proportional agreement."""
        self.config = config
        self.weights = weights
        self.agree = agree
        self.rng = rng
        self.limits = limits or Limits.of(config)
        self.groups = Groups.from_membership(self.limits.membership, self.limits.access)
        self.agents = range(config.num_agents)
        self.resources = range(config.num_resources)
        all_present = [True] * config.num_agents
        shares = self.limits.fair_shares(self.limits.capacity, all_present)
        # The unit of value is the same for all agents: the resource's largest fair share.
        self.unit = [max(row[r] for row in shares) or 1.0 for r in self.resources]
        self.nominal_share = [[share or 1.0 for share in row] for row in shares]
        self.backlog = self._zeros()
        self.demanded = self._zeros()
        self.served = self._zeros()
        self.fairness = 0.0

    def step_action(self, action: Any, events: Events) -> Outcome:
        """Advance by an action: [agent] levels, [agent][resource] levels or numbers."""
        return self.step_requests(self.requests(action, events), events)

    def step_requests(self, intended: Matrix, events: Events) -> Outcome:
        """Advance by requests that do not exceed the pending demand."""
        pending = self._pending(events)
        outcome = self._resolve(intended, pending, events)
        outcome.values = self._values(outcome, events)
        for i, r in self._cells():
            self.demanded[i][r] += events.arrivals[i][r]
            self.served[i][r] += outcome.served[i][r]
        outcome.rewards = self._rewards(intended, pending, outcome, events)
        self.backlog = outcome.backlog
        return outcome

    def requests(self, action: Any, events: Events) -> Matrix:
        """Convert an action to requests: min(amount that serves all demand, limit, level * fair share)."""
        config = self.config
        pending = self._pending(events)
        needed = [[pending[i][r] / events.service_yield[i][r] for r in self.resources] for i in self.agents]
        share = self.limits.fair_shares(events.capacity, events.present)
        requests = self._zeros()
        for i, r in self._cells():
            if config.action_type == "continuous":
                part = action[i][r]
            else:
                level = action[i] if config.action_type == "discrete" else action[i][r]
                part = level / (config.action_size - 1)
            limit = self.limits.agent_limit[i][r]
            if config.max_multiple is not None:
                wanted = part * config.max_multiple * share[i][r]
            elif math.isfinite(limit):
                wanted = part * limit
            else:
                wanted = part * needed[i][r]
            requests[i][r] = min(needed[i][r], limit, wanted)
        return requests

    def _resolve(self, intended: Matrix, pending: Matrix, events: Events) -> Outcome:
        """Agree, contend, allocate, serve and queue."""
        config = self.config
        limits = self.limits
        requests = intended
        if self.agree:
            requests = self._allocate("proportional", intended, events.capacity)
        groups = range(len(limits.membership))
        load = [[0.0 for _ in self.resources] for _ in groups]
        overload = [[0.0 for _ in self.resources] for _ in groups]
        usable = [[0.0 for _ in self.resources] for _ in groups]
        for k in groups:
            for r in self.resources:
                capacity = events.capacity[k][r]
                asked = sum(requests[i][r] for i in self.agents if limits.membership[k][i])
                if math.isfinite(capacity):
                    load[k][r] = asked / capacity if capacity > 0.0 else (math.inf if asked > 0.0 else 0.0)
                overload[k][r] = max(load[k][r] - 1.0, 0.0)
                lost = config.contention * overload[k][r] if config.contention > 0.0 else 0.0
                usable[k][r] = capacity * max(config.contention_floor, 1.0 - lost) if lost > 0.0 else capacity
        grants = self._allocate(config.mechanism, requests, usable)
        served = self._serve(pending, grants, events)
        backlog = self._zeros()
        lost_amounts = self._zeros()
        for i, r in self._cells():
            rest = pending[i][r] - served[i][r]
            if config.backlog_limit is None:
                backlog[i][r] = rest
            else:
                backlog[i][r] = min(rest, config.backlog_limit * self.nominal_share[i][r])
            if events.leaving[i]:
                backlog[i][r] = 0.0
            lost_amounts[i][r] = rest - backlog[i][r]
        return Outcome(requests, load, overload, grants, served, backlog, lost_amounts)

    def _allocate(self, mechanism: str, requests: Matrix, capacity: Matrix) -> Matrix:
        (grants,) = get_mechanism(mechanism)(
            np.array([requests], float) * self.groups.access,
            np.array([capacity], float),
            self.groups,
            weights=np.array([self.weights]),
            rng=self.rng,
        )
        return grants.tolist()

    def _serve(self, pending: Matrix, grants: Matrix, events: Events) -> Matrix:
        served = self._zeros()
        for i in self.agents:
            useful = [grants[i][r] * events.service_yield[i][r] for r in self.resources]
            if self.config.coupling == "leontief":
                parts = [useful[r] / pending[i][r] for r in self.resources if pending[i][r] > 0.0]
                scarcest = min(parts, default=0.0)
                useful = [scarcest * pending[i][r] for r in self.resources]
            served[i] = useful
        return served

    def _values(self, outcome: Outcome, events: Events) -> list[float]:
        """Return each agent's efficiency objective: in units of value, mean over resources."""
        config = self.config
        values = []
        for i in self.agents:
            total = 0.0
            for r in self.resources:
                weight = self.weights[i]
                value = weight * outcome.served[i][r] - events.price[r] * outcome.grants[i][r]
                value -= config.holding_cost * weight * outcome.backlog[i][r]
                value -= config.loss_cost * weight * outcome.lost[i][r]
                total += value / self.unit[r]
            values.append(total / len(self.resources))
        return values

    def _rewards(self, intended: Matrix, pending: Matrix, outcome: Outcome, events: Events) -> list[float]:
        config = self.config
        values = outcome.values
        if config.reward_function != "efficiency":
            fairness = self._fair_service_so_far()
            change = fairness - self.fairness
            self.fairness = fairness
            change /= max(sum(events.present), 1)
            mix = 1.0 if config.reward_function == "fairness" else 0.3
            values = [(1.0 - mix) * value + mix * change for value in values]
        present_agents = [i for i in self.agents if events.present[i]]
        if config.credit == "team":
            mean = sum(values[i] for i in present_agents) / max(len(present_agents), 1)
            values = [mean] * len(values)
        elif config.credit == "marginal":
            values = [self._marginal(i, intended, pending, outcome, events) for i in self.agents]
        return [values[i] if events.present[i] else 0.0 for i in self.agents]

    def _marginal(
        self, agent: int, intended: Matrix, pending: Matrix, outcome: Outcome, events: Events
    ) -> float:
        """Return the difference reward of ``agent``, by resolving the step again without its request.

        That is ``v_i - sum over j != i of (v_j with request_i = 0, minus v_j)``.
        """
        without = [[0.0] * len(row) if i == agent else list(row) for i, row in enumerate(intended)]
        values = self._values(self._resolve(without, pending, events), events)
        gain = sum(values[j] - outcome.values[j] for j in self.agents if j != agent)
        return outcome.values[agent] - gain

    def _fair_service_so_far(self) -> float:
        """Return total service times Jain's index of the service ratios of agents with demand."""
        ratios = []
        total = 0.0
        for i in self.agents:
            demanded = sum(self.demanded[i][r] / self.unit[r] for r in self.resources)
            served = sum(self.served[i][r] / self.unit[r] for r in self.resources)
            total += served / len(self.resources)
            if demanded > 0.0:
                ratios.append(served / demanded)
        squares = sum(ratio * ratio for ratio in ratios)
        return total * sum(ratios) ** 2 / (len(ratios) * squares) if squares > 0.0 else 0.0

    def _pending(self, events: Events) -> Matrix:
        return [[self.backlog[i][r] + events.arrivals[i][r] for r in self.resources] for i in self.agents]

    def _cells(self) -> Iterator[tuple[int, int]]:
        return ((i, r) for i in self.agents for r in self.resources)

    def _zeros(self) -> Matrix:
        return [[0.0 for _ in self.resources] for _ in self.agents]
