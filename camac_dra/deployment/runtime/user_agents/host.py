"""The wrapper of a `Host` that runs a user's subclass of `Agent`, with the policy's actions in batches.

Axes: n agents of one process.
"""

import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import deepcopy
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import Any, NoReturn

import numpy as np

from camac_dra.coordination.agent import Agent
from camac_dra.coordination.deployed_environment import DeployedEnvironment
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.runtime.failures import Failure, add_failure, user_traceback
from camac_dra.deployment.runtime.host import BatchPolicy, DelegatingHost, HostSpec, Proposal, Turn
from camac_dra.deployment.runtime.user_agents.agent_bus import AgentBus
from camac_dra.deployment.runtime.user_agents.batches import BatchExchange
from camac_dra.deployment.runtime.user_agents.loading import agent_type
from camac_dra.deployment.runtime.user_agents.output import OutputRecorder, log_levels
from camac_dra.deployment.runtime.user_agents.receipts import BriefedInputs, UserAnswer
from camac_dra.deployment.runtime.user_agents.states import StateExchange
from camac_dra.environment.third_party.seeding import seeded_process, shared_generators
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Heard
from camac_dra.utils.customisation import accepts
from camac_dra.utils.errors import ActionError, AgentError, WorkerStartError
from camac_dra.utils.imports import exit_as_error

_WAITING_TIME_SHARE = 0.75  # of a decision's time budget, for messages and states to arrive
_MIN_CLOSE_SECONDS = 5.0


@dataclass(frozen=True)
class AgentSpec:
    """The class of a user's agents, with the seed of their generators and the main process's log levels."""

    make_agent: Callable[..., Agent]
    seed: int = 0
    log_levels: Mapping[str, int] = field(default_factory=log_levels)


class UserAgentHost:
    """Wraps a `DelegatingHost`: delivers the messages of a user's agents, and lets `Agent.act` decide."""

    def __init__(
        self, make_host: Callable[..., Any], user: AgentSpec, spec: HostSpec, bus: MessageBus
    ) -> None:
        """Build the host and the agents. An error in their constructor keeps the process from starting."""
        host: DelegatingHost = make_host(spec, bus)
        self.host = host
        host.delegate = self._take_turns
        self._spec = spec
        self._output = OutputRecorder(user.log_levels)
        processes = {mailbox: index for index, mailbox in enumerate(dict.fromkeys(spec.mailboxes.values()))}
        process_of = {name: processes[mailbox] for name, mailbox in spec.mailboxes.items()}
        ids = list(process_of)
        process = process_of[ids[spec.agents[0]]]
        self._batches = BatchExchange(bus, process, process_of, spec.coordination.max_queue_size)
        self._states = StateExchange(bus, process, process_of)
        self._trained = spec.policy and TrainedActions(host, spec.policy, spec.agents)
        self._buses = {
            ids[index]: AgentBus(bus, ids[index], process_of, self._batches, self._states)
            for index in spec.agents
        }
        self._failures: dict[str, Failure] = {}  # in this call
        self._has_failed = np.zeros(len(spec.agents), bool)  # (n,) in this decision
        self._agents: list[Agent] = []
        self._num_closed = 0
        env = DeployedEnvironment(spec.environment, spec.coordination, ids, host.topology)
        shared = shared_generators(agent_type(user.make_agent))
        for index, (name, own_bus) in zip(spec.agents, self._buses.items(), strict=True):
            observation_space, action_space = host.own_spaces(index)
            with self._output.capturing(), seeded_process(user.seed, index, shared):
                action_space = deepcopy(action_space)
                action_space.seed()
                own = env.of_agent(own_bus, observation_space, action_space, partial(host.neighbours, index))
                self._agents.append(self._build(user.make_agent, name, own))

    def _build(self, make_agent: Callable[..., Agent], name: str, env: DeployedEnvironment) -> Agent:
        model = self._trained and TrainedModel(self._trained, len(self._agents), name)
        keywords = {} if accepts(make_agent, name, env, model) else {"bus": env.bus}
        try:
            with exit_as_error():
                agent = make_agent(name, env, model, **keywords)
        except Exception as error:
            raise WorkerStartError(
                f"--agent: the constructor of {name} raised:\n{user_traceback(error)}"
            ) from error
        if env.agents.get(name) is not agent:
            raise WorkerStartError(
                f"--agent: {type(agent).__name__}.__init__ must call super().__init__(agent_id, env, model)"
            )
        return agent

    def decide(self, inputs: BriefedInputs) -> UserAnswer:
        """Return the host's answer, with the errors, the receipt and the output of the agents."""
        self._inputs = inputs
        self._failures = {}
        self._has_failed = np.zeros_like(self._has_failed)
        answer = self.host.decide(inputs)
        self._failures |= answer.failures
        parts: dict[str, Any] = vars(answer) | {"failed": self._has_failed, "failures": self._failures}
        receipt = None if answer.has_raised else self._batches.receipt
        return UserAnswer(**parts, receipt=receipt, output=self._output.take())

    def get_status(self, agent: int) -> dict[str, Any]:
        """Return `Agent.get_status` of the agent with this index."""
        return self._agents[self._spec.agents.index(agent)].get_status()

    def close_next(self) -> UserAnswer:
        """Call the next agent's `Agent.close`, and interrupt it after `close_seconds`."""
        unsent = self._batches.close()
        position, self._failures = self._num_closed, {}
        self._num_closed += 1
        agent, seconds = self._agents[position], close_seconds(self._spec.coordination.message_timeout)

        def cut_off(*_: object) -> NoReturn:
            problem = f"close() of {agent.id} was cut off after {seconds:g} s (coordination.message_timeout)"
            self._failures[problem] = Failure(problem, "", 1)
            raise _CutOff

        with self._output.capturing(), suppress(_CutOff), _alarm(seconds, cut_off):
            self._guarded(position, agent.close)
        return UserAnswer(0, np.empty(0), failures=self._failures, unsent=unsent, output=self._output.take())

    def _take_turns(self, turn: Turn, started: float) -> None:
        """Deliver the agents' messages, let the present ones act, and send their new messages."""
        if self._trained:
            self._trained.set(turn.proposal, turn.views)
        for position, agent in enumerate(self._agents):
            agent.env.episodes_begun = self._inputs.episodes_begun
            if position in turn.views and (infos := turn.views[position][1]) is not None:
                agent.infos = infos
        with self._output.capturing():
            self._deliver(started + _WAITING_TIME_SHARE * self._inputs.seconds)
            for position in turn.views:
                if not self._has_failed[position]:
                    self._guarded(position, self._act, position, turn)
        self._batches.send()
        self._batches.receipt.has_published = self._states.publish()

    def _deliver(self, deadline: float) -> None:
        self._states.begin(self._inputs.briefing, deadline)
        for message in self._batches.receive(self._inputs.briefing, deadline):
            self._buses[message.recipient].inbox.append(message)
        for position, (name, bus) in enumerate(self._buses.items()):
            agent = self._agents[position]
            if bus.inbox:
                self._guarded(position, _poll_all, agent, bus)
            for error in bus.errors:
                add_failure(self._failures, name, error)
                self._has_failed[position] = True
            dropped = agent._counts.pop("dropped", 0)
            self._batches.receipt.rejected += len(bus.errors) + len(bus.inbox) + dropped
            bus.errors.clear()
            bus.inbox.clear()

    def _act(self, position: int, turn: Turn) -> None:
        agent = self._agents[position]
        action = agent._decide_deployed(turn.views[position][0])
        try:
            turn.submit(position, action)
        except ActionError as error:
            raise ActionError(f"{type(agent).__name__}.act returned an invalid action: {error}") from None

    def _guarded(self, position: int, function: Callable[..., Any], *arguments: Any) -> None:
        """Call a user's code; if it raises, count the error, and let the agent at ``position`` fall back."""
        try:
            with exit_as_error():
                function(*arguments)
        except Exception as error:  # noqa: BLE001 - one agent's error must not stop the others
            add_failure(self._failures, self._agents[position].id, error)
            self._has_failed[position] = True


def close_seconds(message_timeout: float) -> float:
    """Return the time that each agent has for its `Agent.close`."""
    return max(message_timeout, _MIN_CLOSE_SECONDS)


class _CutOff(BaseException):
    """Interrupts a user's code, even if that catches `Exception`."""


@contextmanager
def _alarm(seconds: float, handler: Callable[..., Any]) -> Iterator[None]:
    """Call ``handler`` in the main thread if the block takes ``seconds``."""
    previous = signal.signal(signal.SIGALRM, handler), signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, *previous[1])
        signal.signal(signal.SIGALRM, previous[0])


def _poll_all(agent: Agent, bus: AgentBus) -> None:
    """Call `Agent.poll` until the agent has read its messages, since an override may read only some."""
    while (unread := len(bus.inbox)) and not bus.is_closed:
        agent.poll()
        if len(bus.inbox) == unread:
            raise AgentError(f"{type(agent).__name__}.poll left messages unread. Call super().poll() in it")


class TrainedActions:
    """Hands out a `Proposal`'s actions, and recomputes that of an agent which passes another observation.

    An agent's hidden state advances once per decision, on the last observation that it passed. Its learned
    message is always that of the plant's observation.
    """

    def __init__(self, host: DelegatingHost, policy: BatchPolicy, agents: tuple[int, ...]) -> None:
        self.policy = policy
        self._host = host
        self._agents = agents  # (n,) indices
        self._decider_of = cache(lambda agent: host.make_decider(np.array([agent])))
        self.set(None, {})

    def set(self, proposal: Proposal | None, views: Mapping[int, tuple[Any, Any]]) -> None:
        """Begin a decision, given the parts of its `Turn`."""
        self._proposal = proposal
        self._contents = {position: _content(view[0]) for position, view in views.items()}
        self._recomputed: dict[int, tuple[np.ndarray, Any, np.ndarray]] = {}  # row, mask and action

    def act(self, position: int, observation: Any) -> Any:
        """Return the action of the agent at ``position`` among the n agents, in its own space."""
        if (proposal := self._proposal) is None:
            raise AgentError("the trained model can act only in a decision, so call it from the agent's act")
        agent = self._agents[position]
        content = _content(observation)
        if content and content == self._contents.get(position) and position not in self._recomputed:
            return self._host.own_action(agent, proposal.actions[position])
        given: Any = (
            proposal.observations[position],
            None if proposal.masks is None else proposal.masks[position],
        )
        row, mask = self._host.to_inputs(agent, observation, *given)
        last_row, last_mask, action = self._recomputed.get(position) or (*given, proposal.actions[position])
        if not (np.array_equal(row, last_row) and (mask is last_mask or np.array_equal(mask, last_mask))):
            action = self._recompute(proposal, position, row, mask)
            self._recomputed[position] = row, mask, action
        return self._host.own_action(agent, action)

    def _recompute(self, proposal: Proposal, position: int, row: np.ndarray, mask: Any) -> np.ndarray:
        agent = self._agents[position]
        if proposal.hidden is not None:
            assert isinstance(self.policy, JointPolicy)
            self.policy.hidden_state(1)[:, agent] = proposal.hidden[:, agent]
        heard = proposal.heard
        if heard is not None and heard.mask is not None:  # from neighbours, so each agent has its own
            own = slice(position, position + 1)
            heard = Heard(heard.messages[:, own], heard.mask[:, own])
        decider = self._decider_of(agent)
        prepared = replace(decider.prepare(row[None, None]), masks=None if mask is None else mask[None, None])
        return decider.act(prepared, heard)[0, 0]


def _content(observation: Any) -> tuple[Any, ...]:
    """Return a quickly compared copy of an array, and nothing for other observations."""
    is_array = type(observation) is np.ndarray
    return (observation.dtype, observation.shape, observation.tobytes()) if is_array else ()


@dataclass(frozen=True)
class TrainedModel:
    """The ``model`` of a deployed agent: its part of the trained policy."""

    _actions: TrainedActions
    _position: int
    agent_id: str

    @property
    def policy(self) -> BatchPolicy:
        """The `JointPolicy`, which the agents of one process share."""
        return self._actions.policy

    def act(self, observation: Any, agent_id: str | None = None) -> Any:
        """Return the agent's trained action for an observation in the current decision."""
        if agent_id not in (None, self.agent_id):
            raise AgentError(f"this model acts for {self.agent_id!r}, and cannot act for {agent_id!r}")
        return self._actions.act(self._position, observation)
