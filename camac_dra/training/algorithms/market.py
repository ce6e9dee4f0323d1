"""Learning what waiting is worth, by looking back.

Agents bid by what one more unit that waits is worth to them at each length of the queue (see
``models/networks/bidding.py``). After an episode each looks back: had one more unit waited here, when would
it have been served, and what would that have gained over the price; or would it have been lost? The network
is fitted to that by least squares, and the next episodes are played with it. That is approximate policy
iteration on the derivative of the value function, without any gradient through the problem.

The look-back tries the world's own rules again, `Dynamics.settle`, with a little more in every queue.

Axes: T steps, B copies, n agents of a policy, R resources, L lengths of the queue.
"""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.market import at_length, cleared, demand_of, per_served
from camac_dra.environment.dynamics import make_dynamics, repeated
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.state import EnvironmentState
from camac_dra.models.actor import Actor
from camac_dra.models.factory import make_actor
from camac_dra.models.networks.bidding import LENGTHS, BiddingNetwork, served
from camac_dra.models.team import Team
from camac_dra.training.algorithms.learner import Batch, UpdateMetrics, Fragment, Learner, as_tensor
from camac_dra.utils.errors import CapabilityError
from camac_dra.utils.schema import Config

_BUFFER_ITERATIONS = 5  # iterations that are learned from
_MAX_STORED_ROWS = 100_000  # of each that are kept: neighbouring steps are alike
_MAX_NEW_ROWS = 200_000  # rows that teach something new: with many agents those of an episode are alike as well
_POLYAK_RATE = 0.004  # by which the network that acts follows the one that learns, at each step
_DELTA = 1e-3  # units of the queue


class Bidder(Actor):
    """What bids, and the network that learns, whose weights it follows."""

    def __init__(self, actor: Actor) -> None:
        super().__init__(actor.head, actor.input_shape, actor.torso.requires_grad_(False), None)
        self.learned: BiddingNetwork = copy.deepcopy(actor.torso).requires_grad_(True)

    @torch.no_grad()
    def follow(self, rate: float) -> None:
        """Move what acts towards what learns."""
        acting = list(self.torso.parameters())
        torch._foreach_lerp_(acting, list(self.learned.parameters()), rate)


class Market(Learner):
    """Plays whole episodes, looks back, and fits the value of waiting to what came of it."""

    whole_episodes = True
    on_gpu = False
    reused_iterations = _BUFFER_ITERATIONS - 1

    def __init__(self, config: Config, team: Team, policies: Mapping[str, Bidder] | None = None) -> None:
        """Take over the networks, or make them.

        Raises:
            CapabilityError: the problem has no queues.
        """
        problem = config.environment
        self._constraints = Constraints.from_config(problem)
        self._dynamics = make_dynamics(problem, self._constraints, 1)
        if not isinstance(self._dynamics, Queues):
            raise CapabilityError(
                "model.type: 'market' learns what waiting in a queue is worth; environment.dynamics.kind "
                f"{problem.dynamics.kind!r} has no queues: take actor_critic"
            )
        self._buffers: dict[str, deque[Batch]] = {name: deque(maxlen=_BUFFER_ITERATIONS) for name in team.policies}
        super().__init__(config, team, policies)

    def make_policy(self, generator: torch.Generator) -> Bidder:
        """Return what bids, and what learns."""
        bidder = Bidder(make_actor(self.config, self.team, generator))
        problem = self.config.environment
        for network in (bidder.torso, bidder.learned):
            network.mean_weight.fill_(problem.mean_weight)
            if problem.backlog_limit is not None:
                network.queue_unit.fill_(problem.backlog_limit / (LENGTHS - 1))
        return bidder

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the copies, 20 unless agents are many or ``training.num_envs`` says another number, and
        a whole episode.
        """
        problem = config.environment
        fitting = max(1, min(20, 2_000 // (problem.num_agents * problem.num_resources)))
        return config.training.num_envs or fitting, problem.max_episode_length

    @staticmethod
    def watch(env: Any) -> Any:
        """Return the state before every step, which is never changed."""
        return env.state

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Look back on the fragments, and learn from them and the last ones before."""
        rows = 0
        for fragment in fragments:
            if not fragment.done[-1].all():
                continue  # time was up, and nobody knows how the episodes would have ended
            rows += fragment.agent_steps * self._constraints.unit.size
            self.remember(fragment)
        updates = round(
            min(rows, _MAX_NEW_ROWS) * self.num_epochs / self.config.training.batch_size / len(self.policies)
        )
        return self.update(self._minibatches(updates), env_steps)

    def set_memory(self, memory: dict[str, Any] | None) -> None:
        """Forget what was played: the last episodes are played again, see `remember`."""
        for parts in self._buffers.values():
            parts.clear()

    def lost_on_resume(self) -> str | None:
        """Say what a training that was just resumed begins without, None where nothing is missing."""
        if any(self._buffers.values()):
            return None
        return "The last episodes are not in the checkpoint: at first, it learns from the new ones only"

    def _calibrate_queue_unit(self, fragment: Fragment) -> None:
        """Choose the unit of queues without a limit, before anything is learned: most are shorter than 8."""
        if self.config.environment.backlog_limit is not None or any(
            policy.learned.has_learned for policy in self.policies.values()
        ):
            return
        waiting = np.stack([state.pending for state in fragment.seen]) / self._constraints.fair_share
        if (waiting > 0.0).any():
            unit = float(np.quantile(waiting[waiting > 0.0], 0.95)) / (LENGTHS - 1)
            for policy in self.policies.values():
                policy.torso.queue_unit.fill_(unit)
                policy.learned.queue_unit.fill_(unit)

    def remember(self, fragment: Fragment) -> None:
        """Keep some rows of what every policy's agents saw, and of what came of waiting."""
        self._calibrate_queue_unit(fragment)
        seen = {name: self._seen(name, fragment) for name in self.policies}
        gain = np.zeros((*fragment.rewards.shape, self._constraints.unit.size, LENGTHS + 1))
        for name, (_, gains) in seen.items():
            gain[:, :, self.team.members(name)] = gains
        came = self._compute_targets(fragment, gain)  # (T, B, N, R, L + 1)
        mean_weight = self.config.environment.mean_weight
        for name, (looked, _) in seen.items():
            agents = self.team.members(name)
            rows = torch.from_numpy(np.flatnonzero(fragment.active[:, :, agents]))
            rows = rows[torch.randperm(len(rows), generator=self.generator)[: _MAX_STORED_ROWS // looked.shape[1]]]
            weights = np.stack([state.weights[:, agents] for state in fragment.seen]) / mean_weight  # (T, B, n)
            mine = torch.from_numpy(came[:, :, agents]).flatten(0, 2)[rows].float()  # (rows, R, L + 1)
            weight = torch.from_numpy(weights).flatten()[rows].float()
            looked = looked[rows]  # (rows, R, S)
            if not self.policies[name].learned.has_learned:
                for network in (self.policies[name].torso, self.policies[name].learned):
                    network.scaler.mean.copy_(looked.mean((0, 1)))
                    network.scaler.scale.copy_(1.0 / (looked.flatten(0, 1).std(0) + 1e-2))
            self._buffers[name].append({"seen": looked, "came": mine, "weight": weight[:, None, None]})

    @torch.no_grad()
    def _seen(self, name: str, fragment: Fragment) -> tuple[torch.Tensor, np.ndarray]:
        """Return what a policy's network saw (T * B * n, R, S), and what its agents gained by being served
        (T, B, n, R, L + 1).
        """
        network: BiddingNetwork = self.policies[name].torso
        x = as_tensor(fragment.observations[:-1, :, self.team.members(name)])  # (T, B, n, F)
        memory = x.new_zeros(x.shape[1] * x.shape[2], network.memory_size)
        looks = []
        gains = []
        for now in x.flatten(1, 2):
            looked, memory = network.look(now, memory)
            looks.append(looked)
            gains.append(network.gain(now, network.waiting(looked)))
        return torch.cat(looks), torch.stack(gains).unflatten(1, x.shape[1:3]).double().numpy()

    def _compute_targets(self, fragment: Fragment, gain: np.ndarray) -> np.ndarray:
        """Return what came of one more unit that waited after each step, at each length of the queue, where
        agents gained that much by being served, both (T, B, N, R, L + 1), in mean weights.
        """
        came = np.empty_like(gain)
        ahead = np.zeros_like(gain[0])
        for t in reversed(range(len(gain))):
            state = fragment.seen[t]
            paid = self._paid(fragment, t)
            came[t] = self._marginal_values(state, paid, None, ahead)
            ahead = self._marginal_values(state, paid, gain[t], ahead)
        return came

    def _paid(self, fragment: Fragment, t: int) -> np.ndarray:
        """Return what a unit cost over its tariff in a step (B, N or 1, R), in mean weights."""
        state: EnvironmentState = fragment.seen[t]
        demand = demand_of(fragment.actions[t], state.offer.most, state.pending)
        return cleared(demand, state.capacity, self._constraints.groups)[1]

    def _marginal_values(
        self, state: EnvironmentState, paid: np.ndarray, gain: np.ndarray | None, ahead: np.ndarray
    ) -> np.ndarray:
        """Return what comes of one more unit at each length of the queue (B, N, R, L + 1).

        The queue has that length before the step, and agents are served as they would have bid; without
        ``gain`` it has that length at the end of the step. ``ahead`` is what comes of it in the steps after.
        """
        problem = self.config.environment
        copies = len(state.weights)
        unit = float(next(iter(self.policies.values())).learned.queue_unit)
        size = unit * self._constraints.fair_share  # (N, R)
        more = np.maximum(np.arange(LENGTHS + 1.0), _DELTA)
        lengths = np.concatenate([more - _DELTA, more])  # (2 L + 2,)
        waiting = lengths[:, None, None, None] * np.broadcast_to(size, (copies, *size.shape))  # (.., B, N, R)
        shape = waiting.shape
        number = len(lengths)
        world = {**repeated(state.world, number, copies), "waiting": waiting.reshape(-1, *size.shape)}
        draw = repeated(state.draw, number, copies)
        grants = np.zeros_like(world["waiting"])
        if gain is None:
            if "recent" in world:  # what has arrived stays as young as it is
                world["recent"] = world["recent"] + np.maximum(draw.arrivals, 0.0)[..., None]
            draw = replace(draw, arrivals=np.zeros_like(grants))
        else:
            offer = self._dynamics.offer(world, draw)
            assert offer.pending is not None  # queues say so
            pending = (offer.pending / size).reshape(shape)
            each = paid * per_served(offer.most, offer.pending).reshape(shape)
            taken = served(
                *(torch.from_numpy(np.ascontiguousarray(a)) for a in (gain, each, pending))
            ).numpy()
            shares = (taken / np.maximum(pending, 1e-9)).reshape(-1, *size.shape)
            grants = demand_of(shares[:, :, None], offer.most, offer.pending)[:, :, 0]
        after, outcome = self._dynamics.settle(world, draw, grants)
        objective = Objective.of(state.weights, self._constraints, problem)
        price = repeated(np.broadcast_to(state.price + paid * problem.mean_weight, shape[1:]), number, copies)
        value = repeated(objective, number, copies).by_resource(price, grants, outcome)
        value = value / (objective.price * size * problem.mean_weight)
        rest = after["waiting"] / size
        (less, worth), (fewer, left) = value.reshape(2, -1, *shape[1:]), rest.reshape(2, -1, *shape[1:])
        found = (
            (worth - less) + (left - fewer) * np.moveaxis(at_length(ahead, np.moveaxis(left, 0, -1)), -1, 0)
        ) / _DELTA
        return np.moveaxis(found, 0, -1)

    def _minibatches(self, updates: int) -> Iterator[dict[str, Any]]:
        """Yield so many random draws of what is remembered."""
        played = {
            name: {key: torch.cat([part[key] for part in parts]) for key in parts[0]}
            for name, parts in self._buffers.items()
            if parts
        }
        for _ in range(updates if played else 0):
            draws = {}
            for name, columns in played.items():
                size = (max(1, self.config.training.batch_size // columns["came"].shape[1]),)
                rows = torch.randint(len(columns["came"]), size, generator=self.generator)
                draws[name] = {key: column[rows] for key, column in columns.items()}
            yield draws

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the mean squared error of what waiting is worth."""
        values = self.policies[name].learned.waiting(batch["seen"]) * batch["weight"]
        return (values - batch["came"]).square().mean(), {"value_of_waiting": values.mean()}

    def after_step(self) -> None:
        """Let what acts follow what learns."""
        for bidder in self.policies.values():
            bidder.follow(_POLYAK_RATE)
