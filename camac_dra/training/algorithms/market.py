"""Learns the marginal value of queued work, from targets that are computed in hindsight.

An agent's bids depend on the value of having one more unit of work in its queue, at each queue length (see
``models/networks/bidding.py``). After an episode, the learner computes for every step what would have
happened to one extra queued unit. The unit would either have been lost, or have been served at some later
step for a gain equal to its value minus the price. These outcomes are the regression targets. The network is
fitted to the targets by least squares, and then acts in the next episodes. This is approximate policy
iteration on the derivative of the value function, with no gradient through the environment.

The targets are computed by finite differences: the environment's transition (`Dynamics.settle`) is run again
with slightly longer queues.

Axes: T steps, B environments, n agents of a policy, R resources, L queue lengths.
"""

import copy
import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from camac_dra.config.problem_sizes import sizes_of
from camac_dra.config.requirements import envs_per_worker
from camac_dra.config.schema import Config
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.market import (
    capacity_per_served_unit,
    clear_market,
    demand_curves,
    interpolate_at_length,
)
from camac_dra.environment.dynamics import make_dynamics, repeated
from camac_dra.environment.dynamics.queues import Queues
from camac_dra.environment.rewards.objective import Objective
from camac_dra.environment.state import EnvironmentState
from camac_dra.models.actor import Actor
from camac_dra.models.factory import make_actor
from camac_dra.models.networks.bidding import LENGTHS, BiddingNetwork, served
from camac_dra.models.team import PolicyMapping
from camac_dra.training.algorithms.batches import concatenate
from camac_dra.training.algorithms.learner import Batch, Fragment, Learner, UpdateMetrics, as_tensor
from camac_dra.utils.errors import CapabilityError

_BUFFER_ITERATIONS = 5  # number of recent iterations to train on
_MAX_STORED_ROWS = 100_000  # per iteration; neighbouring steps are nearly redundant
_MAX_NEW_ROWS = 200_000  # caps the number of updates; with many agents, an episode's rows are redundant too
_POLYAK_RATE = 0.004  # rate at which the acting network tracks the trained one, per optimiser step
_CHUNK_ROWS = 400  # agent steps per forward pass, so that the activations fit into the CPU's cache
_DELTA = 1e-3  # finite-difference step, in queue units


class Bidder(Actor):
    """An actor whose acting network is a moving average of the ``learned`` one, which is trained."""

    def __init__(self, actor: Actor) -> None:
        super().__init__(actor.head, actor.input_shape, actor.torso.requires_grad_(False), None)
        self.learned: BiddingNetwork = copy.deepcopy(actor.torso).requires_grad_(True)

    @torch.no_grad()
    def follow(self, rate: float) -> None:
        """Move the weights of the acting network a fraction ``rate`` of the way to the trained network's."""
        acting = list(self.torso.parameters())
        torch._foreach_lerp_(acting, list(self.learned.parameters()), rate)


class Market(Learner[Bidder]):
    """A learner that estimates the value of keeping one more unit of work waiting in an agent's queue.

    It trains on complete episodes. The regression targets are computed in hindsight, by working out what
    would have happened to the extra unit in the rest of the episode.
    """

    sharing = "experience"
    whole_episodes = True
    on_gpu = False
    reused_iterations = _BUFFER_ITERATIONS - 1

    def __init__(
        self, config: Config, team: PolicyMapping, policies: Mapping[str, Bidder] | None = None
    ) -> None:
        """Use the networks in ``policies``, or create new ones.

        Raises:
            CapabilityError: the scenario has no queues.
        """
        problem = config.environment
        self._constraints = Constraints.from_config(problem)
        self._dynamics = make_dynamics(problem, self._constraints, 1)
        if not isinstance(self._dynamics, Queues):
            raise CapabilityError(
                "model.type: 'market' needs an environment with queues, because it learns the value of "
                "waiting in a queue. This environment has no queues (environment.dynamics.kind is "
                f"{problem.dynamics.kind!r}). Set model.type to 'actor_critic'"
            )
        super().__init__(config, team, policies)

    def make_policy(self, generator: torch.Generator) -> Bidder:
        """Create one policy's `Bidder`, which has one network for acting and one for training."""
        bidder = Bidder(make_actor(self.config, self.team, generator))
        problem = self.config.environment
        for network in (bidder.torso, bidder.learned):
            network.mean_weight.fill_(problem.mean_weight)
            if problem.backlog_limit is not None:
                network.queue_unit.fill_(problem.backlog_limit / (LENGTHS - 1))
        return bidder

    def start_from(self, weights: Mapping[str, Mapping[str, torch.Tensor]]) -> None:
        """Train on from the acting networks, with prices in units of this problem's mean weight."""
        super().start_from(weights)
        for bidder in self.policies.values():
            bidder.torso.mean_weight.fill_(self.config.environment.mean_weight)
            bidder.learned.load_state_dict(bidder.torso.state_dict())

    @classmethod
    def sampled(cls, config: Config) -> tuple[int, int]:
        """Return the environments per worker (by default, a share of at most 20) and the episode length."""
        problem = config.environment
        default = max(1, min(20, 2_000 // (problem.num_agents * problem.num_resources)))
        return envs_per_worker(config, default), problem.max_episode_length

    @staticmethod
    def watch(env: Any) -> Any:
        """Return the environment's state, to be stored in the fragment.

        State objects are never mutated, so no array is copied. The offer's recent arrivals are not needed.
        """
        return replace(env.state, offer=replace(env.state.offer, recent=None))

    @classmethod
    def watched_bytes(cls, config: Config) -> float:
        """Count the recent arrivals, of which a state holds one total per step of patience."""
        return 8 * sizes_of(config.environment).patience * config.environment.num_resources

    def learn(self, fragments: list[Fragment], env_steps: int) -> dict[str, UpdateMetrics]:
        """Compute targets for the new fragments, then train on both the new data and recent stored data."""
        complete = self.complete_fragments(fragments)  # the outcomes of the others are unknown
        for fragment in complete:
            self.remember(fragment)
        agent_steps = self.peers.gather(sum(fragment.agent_steps for fragment in complete)).sum()
        rows = int(agent_steps) * self._constraints.unit.size
        updates = round(
            min(rows, _MAX_NEW_ROWS) * self.num_epochs / self.config.training.batch_size / len(self.policies)
        )
        return self.update(self._minibatches(updates), env_steps)

    def set_memory(self, memory: dict[str, Any] | None) -> None:
        """Clear the buffers of recent training data, ignoring ``memory``.

        These buffers are not saved in checkpoints. A resumed run refills them by running its most recent
        episodes again.
        """
        for parts in self.recent_batches.values():
            parts.clear()

    def lost_on_resume(self) -> str | None:
        """Return a warning if recent training data was not restored on resume, and None otherwise."""
        if any(self.recent_batches.values()):
            return None
        return "The last episodes are not in the checkpoint: at first, it learns from the new ones only"

    def _calibrate_queue_unit(self, fragment: Fragment) -> None:
        """Choose the networks' unit of queue length, so that 95 % of non-empty queues are at most 8 units.

        The unit stays fixed after the first gradient update, or if a maximum queue length determines it.
        """
        if self.config.environment.backlog_limit is not None or any(
            policy.learned.has_learned for policy in self.policies.values()
        ):
            return
        waiting = np.stack([state.pending for state in fragment.seen]) / self._constraints.fair_share
        longest = np.quantile(waiting[waiting > 0.0], 0.95) if (waiting > 0.0).any() else 0.0
        by_worker = self.peers.gather(longest)  # (W,)
        if by_worker.any():
            unit = float(by_worker[by_worker > 0.0].mean()) / (LENGTHS - 1)
            for policy in self.policies.values():
                policy.torso.queue_unit.fill_(unit)
                policy.learned.queue_unit.fill_(unit)

    def remember(self, fragment: Fragment) -> None:
        """Add a random subset of the fragment's training examples to each policy's buffer.

        An example consists of the network's inputs in one step, and regression targets that are computed in
        hindsight from the rest of the episode.
        """
        self._calibrate_queue_unit(fragment)
        replayed = {name: self._inputs_and_gains(name, fragment) for name in self.policies}
        gain = np.zeros((*fragment.rewards.shape, self._constraints.unit.size, LENGTHS + 1))
        for name, (_, gains) in replayed.items():
            gain[:, :, self.team.members(name)] = gains
        targets = self._compute_targets(fragment, gain)  # (T, B, N, R, L + 1)
        mean_weight = self.config.environment.mean_weight
        weights = np.stack([state.weights for state in fragment.seen]) / mean_weight  # (T, B, N)
        examples = {}
        for name, (inputs, _) in replayed.items():
            agents = self.team.members(name)
            rows = torch.from_numpy(np.flatnonzero(fragment.active[:, :, agents]))
            limit = _MAX_STORED_ROWS // self.peers.workers // inputs.shape[1]
            rows = rows[torch.randperm(len(rows), generator=self.generator)[: max(2, limit)]]
            own_targets, weight = (  # (rows, R, L + 1), (rows,)
                torch.from_numpy(array[:, :, agents]).flatten(0, 2)[rows].float()
                for array in (targets, weights)
            )
            examples[name] = {"inputs": inputs[rows], "targets": own_targets, "weight": weight[:, None, None]}
        for name, parts in self.peers.route_rows(examples).items():
            batch = concatenate(parts)
            if not self.policies[name].learned.has_learned:
                self._fit_input_scaler(self.policies[name], batch["inputs"])
            self.recent_batches[name].append(batch)

    def _fit_input_scaler(self, bidder: Bidder, inputs: torch.Tensor) -> None:
        """Make both of a policy's networks standardise inputs like ``inputs`` (rows, R, S)."""
        mean = self.peers.average(inputs.mean((0, 1)), len(inputs))
        std = self.peers.average(inputs.flatten(0, 1).std(0), len(inputs))
        for network in (bidder.torso, bidder.learned):
            network.scaler.mean.copy_(mean)
            network.scaler.scale.copy_(1.0 / (std + 1e-2))

    @torch.no_grad()
    def _inputs_and_gains(self, name: str, fragment: Fragment) -> tuple[torch.Tensor, np.ndarray]:
        """Replay a fragment through a policy's network, and return its inputs and the agents' gains.

        A gain is the benefit to an agent of having one unit of its queued work served now instead of later.
        The inputs have the shape (T * B * n, R, S), with S features per resource. The gains have the shape
        (T, B, n, R, L + 1), with one entry per queue length.
        """
        network: BiddingNetwork = self.policies[name].torso
        x = as_tensor(fragment.observations[:-1, :, self.team.members(name)])  # (T, B, n, F)
        memory = x.new_zeros(x.shape[1] * x.shape[2], network.memory_size)
        steps = []
        for observed in x.flatten(1, 2):
            step_inputs, memory = network.build_features(observed, memory)
            steps.append(step_inputs)
        inputs = torch.cat(steps)
        waiting = torch.cat([network.waiting(chunk) for chunk in inputs.split(_CHUNK_ROWS)])
        return inputs, network.gain(x.flatten(0, 2), waiting).unflatten(0, x.shape[:3]).double().numpy()

    def _compute_targets(self, fragment: Fragment, gain: np.ndarray) -> np.ndarray:
        """Return the value, in hindsight, of an extra unit of work added at the end of each step.

        ``gain`` is the benefit of having one queued unit served. It and the result are (T, B, N, R, L + 1),
        in multiples of ``environment.mean_weight``.
        """
        targets = np.empty_like(gain)
        future = np.zeros_like(gain[0])
        for t in reversed(range(len(gain))):
            state = fragment.seen[t]
            premium = self._premium(fragment, t)
            targets[t] = self._marginal_values(state, premium, None, future)
            future = self._marginal_values(state, premium, gain[t], future)
        return targets

    def _premium(self, fragment: Fragment, t: int) -> np.ndarray:
        """Return the amount by which the market price exceeds the base price (the tariff) in step ``t``.

        The amount is divided by ``environment.mean_weight``, the agents' mean weight in the objective. The
        result has the shape (B, N, R), or (B, 1, R) if all agents face the same market price.
        """
        if t + 1 < len(fragment.seen):
            return fragment.seen[t + 1].last_paid
        state: EnvironmentState = fragment.seen[t]  # no later state records the last step's price
        demand = demand_curves(fragment.actions[t], state.offer.most, state.pending)
        return clear_market(demand, state.capacity, self._constraints.groups)[1]

    def _marginal_values(
        self, state: EnvironmentState, premium: np.ndarray, gain: np.ndarray | None, future: np.ndarray
    ) -> np.ndarray:
        """Return the value (B, N, R, L + 1) of one extra unit of work in a queue, at each queue length.

        With ``gain``, the benefit of having one unit served, the unit is added at the start of the step, and
        agents bid as they would at that length. Without it, the unit is added at the end, too late to be
        served. Lengths refer to that moment. ``future`` is the value of a unit that still waits next step.
        """
        problem = self.config.environment
        num_envs = len(state.weights)
        unit = float(next(iter(self.policies.values())).learned.queue_unit)
        size = unit * self._constraints.fair_share  # (N, R)
        upper = np.maximum(np.arange(LENGTHS + 1.0), _DELTA)
        lengths = np.concatenate([upper - _DELTA, upper])  # (2 L + 2,)
        num_lengths = len(lengths)
        shape = (num_lengths, num_envs, *size.shape)  # (2 L + 2, B, N, R)
        waiting = lengths[:, None, None, None] * np.broadcast_to(size, shape[1:])
        world = {**repeated(state.world, num_lengths, num_envs), "waiting": waiting.reshape(-1, *size.shape)}
        draw = repeated(state.draw, num_lengths, num_envs)
        grants = np.zeros_like(world["waiting"])
        if gain is None:
            if "recent" in world:  # work that has already arrived keeps its age
                world["recent"] = world["recent"] + np.maximum(draw.arrivals, 0.0)[..., None]
            draw = replace(draw, arrivals=np.zeros_like(grants))
        else:
            offer = self._dynamics.offer(world, draw)
            assert offer.pending is not None  # queue dynamics always set it
            pending = (offer.pending / size).reshape(shape)
            unit_price = premium
            if offer.most is not offer.pending:  # otherwise, the price is the same at every queue length
                unit_price = premium * capacity_per_served_unit(offer.most, offer.pending).reshape(shape)
            taken = served(
                *(torch.from_numpy(np.ascontiguousarray(a)) for a in (gain, unit_price, pending))
            ).numpy()
            shares = (taken / np.maximum(pending, 1e-9)).reshape(-1, *size.shape)
            grants = np.minimum(shares * np.maximum(offer.most, offer.pending), offer.most)
        after, outcome = self._dynamics.settle(world, draw, grants)
        objective = Objective.of(state.weights, self._constraints, problem)
        market_price = np.broadcast_to(state.price + premium * problem.mean_weight, shape[1:])
        price = repeated(market_price, num_lengths, num_envs)
        value = repeated(objective, num_lengths, num_envs).by_resource(price, grants, outcome)
        value = value / (objective.price * size * problem.mean_weight)
        rest = after["waiting"] / size
        lower_value, upper_value = value.reshape(2, -1, *shape[1:])
        lower_rest, upper_rest = rest.reshape(2, -1, *shape[1:])
        future_value = np.moveaxis(interpolate_at_length(future, np.moveaxis(upper_rest, 0, -1)), -1, 0)
        slope = ((upper_value - lower_value) + (upper_rest - lower_rest) * future_value) / _DELTA
        return np.moveaxis(slope, 0, -1)

    def _minibatches(self, updates: int) -> Iterator[dict[str, Any]]:
        """Yield random minibatches of stored training examples, enough for ``updates`` gradient updates."""
        stored = {name: concatenate(parts) for name, parts in self.recent_batches.items() if parts}
        batch_size = math.ceil(self.config.training.batch_size / self.peers.replicas)
        for _ in range(updates):
            draws = {}
            for name, columns in stored.items():
                size = (max(1, batch_size // columns["targets"].shape[1]),)
                rows = torch.randint(len(columns["targets"]), size, generator=self.generator)
                draws[name] = {key: column.index_select(0, rows) for key, column in columns.items()}
            yield draws

    def loss(self, name: str, batch: Batch) -> tuple[torch.Tensor, UpdateMetrics]:
        """Return the mean squared error in predicting the value of one more unit of queued work."""
        values = self.policies[name].learned.waiting(batch["inputs"]) * batch["weight"]
        return (values - batch["targets"]).square().mean(), {"value_of_waiting": values.mean()}

    def after_step(self) -> None:
        """Move the weights of each policy's acting network towards those of the network being trained."""
        for bidder in self.policies.values():
            bidder.follow(_POLYAK_RATE)
