"""The agent process that runs a user's subclass of `Agent`, one instance per hosted agent.

Axes: n agents of one process, R resources, P price levels.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from gymnasium import spaces

from camac_dra.coordination.agent import Agent
from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.coordination.deployed_environment import DeployedEnvironment
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant_state import PlantState
from camac_dra.deployment.runtime.allocation_host import AgentHost
from camac_dra.deployment.runtime.decision import DecisionInputs, fallback_requests
from camac_dra.deployment.runtime.failures import add_failure, user_traceback
from camac_dra.deployment.runtime.host import HostSpec
from camac_dra.deployment.runtime.user_agents.agent_bus import AgentBus
from camac_dra.deployment.runtime.user_agents.batches import BatchExchange
from camac_dra.deployment.runtime.user_agents.output import OutputRecorder
from camac_dra.deployment.runtime.user_agents.receipts import BriefedInputs, UserAnswer
from camac_dra.deployment.runtime.user_agents.states import StateExchange
from camac_dra.deployment.runtime.user_agents.trained_actions import TrainedActions, TrainedModel
from camac_dra.environment.allocation.market import PRICES
from camac_dra.utils.customisation import accepts
from camac_dra.utils.errors import ActionError, AgentError, WorkerStartError
from camac_dra.utils.imports import exit_as_error

_WAITING_TIME_SHARE = 0.75  # of a decision's time budget, for messages and states to arrive


class NoPolicy:
    """The policy of hand-written agents, which have no trained model."""

    def actions(self, observations: np.ndarray, agents: Any = None) -> np.ndarray:
        """Return empty actions (1, n, 0)."""
        return np.empty((*observations.shape[:2], 0))


@dataclass(frozen=True)
class AgentSpec:
    """The class and observation space of a user's agents, which complete a process's `HostSpec`."""

    make_agent: Callable[..., Agent]
    observation_space: spaces.Box


class UserAgentHost(AgentHost):
    """Delivers the messages of a user's agents, and lets each one's `Agent.act` decide."""

    def __init__(self, spec: HostSpec, bus: MessageBus, agent_spec: AgentSpec) -> None:
        """Build the agents. An error in their constructor keeps the process from starting."""
        super().__init__(spec, bus)
        self._output = OutputRecorder()
        processes = {mailbox: index for index, mailbox in enumerate(dict.fromkeys(spec.mailboxes.values()))}
        process_of = {name: processes[mailbox] for name, mailbox in spec.mailboxes.items()}
        process = processes[self._mailbox]
        self._batches = BatchExchange(bus, process, process_of, spec.coordination.max_queue_size)
        self._states = StateExchange(bus, process, process_of)
        self._trained = TrainedActions(spec.policy, self.agent_indices)
        all_ids = spec.environment.agent_ids
        self._buses = {
            name: AgentBus(bus, name, process_of, self._batches, self._states)
            for name in (all_ids[agent] for agent in spec.agents)
        }
        self._env = DeployedEnvironment(
            spec.environment,
            spec.coordination,
            self._topology,
            agent_spec.observation_space,
            self._reader.space,
            self._buses.__getitem__,
        )
        with self._output.capturing():
            self._agents = [
                self._build(agent_spec.make_agent, position, name)
                for position, name in enumerate(self._buses)
            ]
        self._has_failed = np.zeros(len(self._agents), bool)  # (n,) in this decision

    def _build(self, make_agent: Callable[..., Agent], position: int, name: str) -> Agent:
        model = None if isinstance(self._policy, NoPolicy) else TrainedModel(self._trained, position, name)
        keywords = {} if accepts(make_agent, name, self._env, model) else {"bus": self._buses[name]}
        try:
            with exit_as_error():
                agent = make_agent(name, self._env, model, **keywords)
        except Exception as error:
            raise WorkerStartError(
                f"--agent: the constructor of {name} raised:\n{user_traceback(error)}"
            ) from error
        if self._env.agents.get(name) is not agent:
            raise WorkerStartError(
                f"--agent: {type(agent).__name__}.__init__ must call super().__init__(agent_id, env, model)"
            )
        return agent

    def get_status(self, agent: int) -> dict[str, Any]:
        """Return `Agent.get_status` of the agent with this index."""
        return self._agents[self.agent_indices.tolist().index(agent)].get_status()

    def close_agents(self) -> UserAnswer:
        """Call each agent's `Agent.close`, and return only their errors and output."""
        self._batches.close()
        self._failures = {}
        with self._output.capturing():
            for position, agent in enumerate(self._agents):
                self._guarded(position, agent.close)
        return UserAnswer(0, np.empty(0), failures=self._failures, output=self._output.take())

    def _begin_episode(self) -> None:
        super()._begin_episode()
        self._env.episodes_begun += 1

    def _answer(self, inputs: DecisionInputs, started: float) -> UserAnswer:
        answer = super()._answer(inputs, started)
        parts: dict[str, Any] = vars(answer) | {"failed": self._has_failed, "receipt": self._batches.receipt}
        return UserAnswer(**parts, output=self._output.take())

    def _compute_requests(
        self, inputs: DecisionInputs, started: float
    ) -> tuple[np.ndarray, CommunicationCost]:
        """Deliver the agents' messages, and return their requests (n, R) or bids (n, P, R)."""
        assert isinstance(inputs, BriefedInputs)
        state: PlantState = inputs.state
        observations = self._observations(state)
        self._trained.keep_hidden_state()
        actions, heard, cost = self._act(observations, inputs, started)
        self._trained.set(observations, actions, heard)
        intended = fallback_requests(state, len(PRICES) if self._bids else None)  # unless the agent decides
        self._has_failed = np.zeros(len(self._agents), bool)
        with self._output.capturing():
            self._deliver(inputs, started + _WAITING_TIME_SHARE * inputs.seconds)
            for position in np.flatnonzero(state.present & ~self._has_failed).tolist():
                self._guarded(position, self._take_turn, position, observations[position], state, intended)
        self._batches.send()
        self._batches.receipt.has_published = self._states.publish()
        return intended, cost

    def _deliver(self, inputs: BriefedInputs, deadline: float) -> None:
        self._states.begin(inputs.briefing, deadline)
        for message in self._batches.receive(inputs.briefing, deadline):
            self._buses[message.recipient].inbox.append(message)
        for position, (name, bus) in enumerate(self._buses.items()):
            self._guarded(position, _poll_all, self._agents[position], bus)
            for error in bus.errors:
                add_failure(self._failures, name, error)
                self._has_failed[position] = True
            self._batches.receipt.rejected += len(bus.errors) + len(bus.inbox)
            bus.errors.clear()
            bus.inbox.clear()

    def _take_turn(
        self, position: int, observation: np.ndarray, state: PlantState, intended: np.ndarray
    ) -> None:
        """Write the request of the agent at ``position`` into ``intended``."""
        agent = self._agents[position]
        action = agent._decide_deployed(observation.copy())
        own = slice(position, position + 1)
        menu = None if state.menu is None else state.menu[own]
        pending = None if state.pending is None else state.pending[own]
        try:
            intended[own] = self._reader.from_agent_actions(
                self._as_row(action),
                self.agent_indices[own],
                state.askable[own],
                state.fair_share[own],
                menu,
                pending,
            )
        except TypeError, ValueError, RuntimeError:
            space = self._reader.space
            raise ActionError(
                f"{type(agent).__name__}.act must return an action in {space}, got {action!r:.80}"
            ) from None

    def _as_row(self, action: Any) -> np.ndarray:
        """Return an action as a batch of one. A number stands for an array of one number, and vice versa."""
        shape = self._reader.space.shape or ()
        array = np.asarray(action)
        if array.size == math.prod(shape) == 1:
            array = array.reshape(shape)
        return array[None]

    def _guarded(self, position: int, function: Callable[..., Any], *arguments: Any) -> None:
        """Call a user's code; if it raises, count the error, and let the agent at ``position`` fall back."""
        try:
            with exit_as_error():
                function(*arguments)
        except Exception as error:  # noqa: BLE001 - one agent's error must not stop the others
            add_failure(self._failures, self._environment.agent_ids[self.agent_indices[position]], error)
            self._has_failed[position] = True


def _poll_all(agent: Agent, bus: AgentBus) -> None:
    """Call `Agent.poll` until the agent has read its messages, since an override may read only some."""
    while (unread := len(bus.inbox)) and not bus.is_closed:
        agent.poll()
        if len(bus.inbox) == unread:
            raise AgentError(f"{type(agent).__name__}.poll left messages unread. Call super().poll() in it")
