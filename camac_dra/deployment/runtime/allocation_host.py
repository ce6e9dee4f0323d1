"""The agent process of the allocation problem: computes its agents' actions and runs the agreement protocol.

Axes: n agents of one process, R resources, K capacity groups.
"""

import contextlib
import math
from dataclasses import replace
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.coordination.agreement import OBJECTIVES, TOPIC, CommunicationCost, Negotiator, play_together
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant_state import PlantState
from camac_dra.coordination.state_sync import StateSync
from camac_dra.deployment.learning.background import BackgroundLearner, LearningProgress
from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs, fallback_requests
from camac_dra.deployment.runtime.host import Host, HostSpec, Turn
from camac_dra.environment.agreement import in_fair_shares
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.allocation.market import PRICES, capacity_per_served_unit, price_at
from camac_dra.environment.mailbox import Links, draw_losses, edge_delays
from camac_dra.environment.observations.observer import with_premium
from camac_dra.environment.request_reader import RequestReader
from camac_dra.environment.topology import Topology
from camac_dra.models.acting import JointPolicy
from camac_dra.training.online_learning import make_online_learner
from camac_dra.utils.errors import ActionError, AgentError, BusClosedError, check_array


class AgentHost(Host):
    """Runs the n agents of one process, computing all their actions in one forward pass.

    In the agreement protocol, which fits the agents' requests to the capacity, the n agents act together as
    one participant.

    The host also publishes each agent's maximum request on the message bus. It does so at the first
    decision, and then every ``coordination.sync_interval`` decisions.
    """

    def __init__(self, spec: HostSpec, bus: MessageBus, observation_space: Any = None) -> None:
        """Load the policy and register with the bus. A `DelegatingHost` needs the ``observation_space``."""
        super().__init__(spec, bus)
        self._observation_space = observation_space
        environment = spec.environment
        coordination = spec.coordination
        self._learner = _make_learner(spec)
        self._decider = self.make_decider(self.agent_indices)
        constraints = Constraints.from_config(environment)
        self._fair_share = constraints.fair_share[self.agent_indices]  # (n, R), nominal
        topology = Topology.generate(
            environment.topology, environment.agent_ids, environment.topology_options
        )
        self._reader = RequestReader(environment, constraints, 1)
        self._objective = OBJECTIVES[coordination.objective]
        self._bids = environment.action_type == "bids"
        self.topology = topology
        self._mailboxes = spec.mailboxes
        self._sync = StateSync(self._mailbox, bus, coordination.sync_interval)
        self._decisions = 0
        self._cut: frozenset[str] = frozenset()
        width = environment.max_neighbors if self._decider.audience == "neighbours" else 0
        self._senders, weight = topology.neighbor_arrays(width)  # (N, M)
        self._open_exchange(
            self._decider, edge_delays(weight, environment.message_delay), environment.message_loss
        )
        self._negotiator: Negotiator | None = None
        if coordination.protocol in ("distributed_consensus", "gossip"):
            self._negotiator = Negotiator(
                self._make_channel(topic=TOPIC), coordination, topology, constraints, bids=self._bids
            )

    def _answer(self, inputs: DecisionInputs, started: float) -> AgentAnswer:
        """Compute the requests of this process's agents for one step, and report any learning progress."""
        if self._learner is None:
            return self._decide(inputs, started)
        progress = self._learner.collect()
        with self._learner.deciding():
            answer = self._decide(inputs, started)
        return replace(answer, progress=progress, updating=self._learner.updating)

    def finish_update(self, seconds: float) -> LearningProgress | None:
        """Wait at most ``seconds`` for a learning update to finish; return the agents' learning progress."""
        return None if self._learner is None else self._learner.finish(seconds)

    def own_spaces(self, agent: int) -> tuple[spaces.Space[Any], spaces.Space[Any]]:
        """Return the observation space and the action space, which all agents share."""
        return self._observation_space, self._reader.space

    def neighbours(self, agent: int) -> list[str]:
        """Return the IDs of an agent's neighbours in the topology."""
        return self.topology.get_neighbors(self._agent_ids[agent])

    def to_inputs(self, agent: int, observation: Any, row: np.ndarray, mask: None) -> tuple[np.ndarray, None]:
        """Return the observation as float32, which needs no conversion and has no mask."""
        return check_array("observation", observation, AgentError, row.shape).astype(np.float32), None

    def own_action(self, agent: int, action: np.ndarray) -> Any:
        """Return a copy of an action; an int if it is discrete."""
        return action.item() if action.ndim == 0 else action.copy()

    def _links(self, inputs: DecisionInputs) -> Links:
        step, agents = inputs.state.step, self.agent_indices
        lost = None
        if loss := self._environment.message_loss:
            lost = draw_losses(
                self._faults.seed + int(agents[0]), step, self._senders[None, agents].shape, loss
            )
        present = np.ones((1, len(agents)), bool)  # as in the simulation, absent agents are still heard
        return Links(self._senders[None, agents], present, np.array([step - inputs.episode_start]), lost)

    def _begin_episode(self) -> None:
        super()._begin_episode()
        if self._negotiator is not None:
            self._negotiator.level = np.zeros_like(self._negotiator.level)

    def _decide(self, inputs: DecisionInputs, started: float) -> AgentAnswer:
        """Compute the agents' actions, then run the agreement protocol on the resulting requests."""
        state: PlantState = inputs.state
        self._cut = inputs.cut
        self._sync.update({"agents": self.agent_indices, "askable": state.askable})
        with contextlib.suppress(BusClosedError):  # a closed bus must not block the decision
            self._sync.tick(self._decisions)
        self._decisions += 1
        with self._only_for(state.present):
            intended, message_cost = self._compute_requests(inputs, started)
        intended[~state.present] = 0.0
        if self._negotiator is None:
            return AgentAnswer(state.step, intended, message_cost)
        if not self._bids:
            queues = in_fair_shares(state.askable, self._fair_share)
            intended = self._objective.demand(intended, state.weights, queues)
        deadline = started + inputs.seconds
        unreachable = {"gone": inputs.gone, "cut": inputs.cut}
        negotiation = self._negotiator.agree(state.step, intended, state.capacity, deadline, **unreachable)
        ((requests, cost),) = play_together([negotiation])
        prices = price_at(self._negotiator.level) if self._bids else np.nan
        return AgentAnswer(state.step, requests, cost + message_cost, prices)

    def get_status(self, agent: int) -> dict[str, Any]:
        """Return the status of the agent with this index; see `Deployment.get_status`."""
        names = self._agent_ids
        resources = self._environment.resource_ids
        neighbors = self.neighbours(agent)
        mailboxes = {self._mailboxes[name] for name in neighbors}
        self._sync.read(
            mailbox for mailbox in mailboxes if (mailbox in self._cut) == (self._mailbox in self._cut)
        )
        published = {
            names[index]: dict(zip(resources, amounts, strict=True))
            for shared in map(self._sync.get, mailboxes)
            if shared
            for index, amounts in zip(shared["agents"], shared["askable"].tolist(), strict=True)
        }
        states = {name: published[name] for name in neighbors if name in published}
        return {
            "agent_id": names[agent],
            "neighbors": len(neighbors),
            "known_states": len(states),
            "decisions": self._decisions,
            "neighbor_states": states,
        }

    def _only_for(self, present: np.ndarray) -> contextlib.AbstractContextManager[None]:
        """Return `JointPolicy.only_for` this process's agents that are ``present`` (n,)."""
        if not (isinstance(self._policy, JointPolicy) and self._policy.pauses_absent_agents):
            return contextlib.nullcontext()
        return self._policy.only_for(self._among_all(present[None].astype(bool)))

    def _compute_requests(
        self, inputs: DecisionInputs, started: float
    ) -> tuple[np.ndarray, CommunicationCost]:
        """Return the agents' requests (n, R) or bids (n, P, R), and the cost of their learned messages."""
        state: PlantState = inputs.state
        observations = self._observations(state)
        decider = self._decider
        if self._learner is not None:
            self._learner.observe(state.step, observations)
            decider = self._learner.decider
        proposal, cost = None, CommunicationCost()
        if self._policy is not None:
            proposal, cost = self._propose(decider, observations, None, inputs, started)
            if self.delegate is None:
                return self._requests(state, slice(None), proposal.actions), cost
        intended = fallback_requests(state, len(PRICES) if self._bids else None)  # unless the agent decides

        def submit(position: int, action: Any) -> None:
            try:
                own = slice(position, position + 1)
                intended[own] = self._requests(state, own, self._as_row(action))
            except TypeError, ValueError, RuntimeError:
                raise ActionError(f"an action must be in {self._reader.space}, got {action!r:.80}") from None

        views = {n: (observations[n].copy(), None) for n in np.flatnonzero(state.present).tolist()}
        assert self.delegate is not None
        self.delegate(Turn(proposal, views, submit), started)
        return intended, cost

    def _requests(self, state: PlantState, own: slice, actions: np.ndarray) -> np.ndarray:
        """Return the requests that the ``actions`` of some of this process's agents stand for."""
        menu = None if state.menu is None else state.menu[own]
        pending = None if state.pending is None else state.pending[own]
        return self._reader.from_agent_actions(
            actions, self.agent_indices[own], state.askable[own], state.fair_share[own], menu, pending
        )

    def _as_row(self, action: Any) -> np.ndarray:
        """Return an action as a batch of one. A number stands for an array of one number, and vice versa."""
        shape = self._reader.space.shape or ()
        array = np.asarray(action)
        if array.size == math.prod(shape) == 1:
            array = array.reshape(shape)
        return array[None]

    def _observations(self, state: PlantState) -> np.ndarray:
        """Return the plant's observations, with the last price if the agents negotiate it themselves."""
        if not self._bids or self._negotiator is None:
            return state.observations
        needed = 1.0 if state.pending is None else capacity_per_served_unit(state.askable, state.pending)
        return with_premium(state.observations, price_at(self._negotiator.level) * needed)


def _make_learner(spec: HostSpec) -> BackgroundLearner | None:
    """Return the online learner for a process's agents, or None if the weights are frozen."""
    if spec.learning is None:
        return None
    assert isinstance(spec.policy, JointPolicy)
    learner = make_online_learner(spec.policy, spec.agents, spec.learning)
    if spec.learned is not None:
        learner.set_state(spec.learned)
    return BackgroundLearner(learner)
