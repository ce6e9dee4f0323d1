"""The parts of an agent process that all problems share. `Host` needs no Ray; `AgentActor` wraps one.

Axes: N agents, n agents of one process, M neighbours.
"""

import pickle
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Protocol

import numpy as np
import ray
import torch
from gymnasium import spaces

from camac_dra.config.schema import CoordinationConfig, EnvironmentConfig
from camac_dra.coordination.agreement import Channel, CommunicationCost, MessageFaults
from camac_dra.coordination.bus.pickling import dumps
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.runtime.broadcast_exchange import BROADCASTS, BroadcastExchange
from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.failures import Failure, add_failure
from camac_dra.deployment.runtime.message_exchange import MESSAGES, MessageExchange
from camac_dra.environment.mailbox import Links
from camac_dra.environment.topology import Topology
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Decider, Heard, SilentDecider, sums_messages
from camac_dra.training.online.learner import LearnerState, OnlineSettings
from camac_dra.utils.imports import exit_as_error
from camac_dra.utils.machine import keep_freed_memory

_MESSAGE_TIME_SHARE = 0.5  # fraction of a decision's time budget for exchanging learned messages


class BatchPolicy(Protocol):
    """A picklable policy that acts for a batch of agents, such as `models.JointPolicy`."""

    def actions(
        self, observations: np.ndarray, agents: Sequence[int] | np.ndarray | None = None
    ) -> np.ndarray:
        """Return the actions (1, n, *action_shape) of n agents, given their observations (1, n, *shape)."""
        ...


@dataclass(frozen=True)
class HostSpec:
    """The arguments needed to start or restart an agent process."""

    agents: tuple[int, ...]  # indices of the hosted agents
    environment: EnvironmentConfig
    coordination: CoordinationConfig
    policy: BatchPolicy | None  # None: a user's agents decide without one
    mailboxes: Mapping[str, str]  # maps each agent to its process's mailbox on the bus
    faults: MessageFaults | None = None
    learning: OnlineSettings | None = None  # None: the weights are frozen
    learned: LearnerState | None = None  # learner state to resume from
    host: Callable[..., Any] | None = None  # the factory of an `AgentActor`'s host, or of its wrapper


@dataclass(frozen=True)
class Proposal:
    """The policy's decision for the n agents of one process, with all that it follows from."""

    observations: np.ndarray  # (n, ...) as the networks take them
    masks: np.ndarray | None  # (n, A)
    heard: Heard | None
    hidden: torch.Tensor | None  # (1, N, size) before the decision; kept only for a `Delegate`
    actions: np.ndarray  # (n, ...) in the common action space


@dataclass(frozen=True)
class Turn:
    """A decision that a host leaves to a `Delegate`. Agents are keyed by their position among the n."""

    proposal: Proposal | None  # None without a policy
    views: Mapping[int, tuple[Any, Any]]  # each present agent's own observation, and its infos or None
    submit: Callable[[int, Any], None]  # takes an agent's own kind of action, or raises `ActionError`


type Delegate = Callable[[Turn, float], None]  # also gets the monotonic start of the decision


class DelegatingHost(Protocol):
    """The members with which a `Host` lets a user's agents decide in its problem."""

    delegate: Delegate | None
    topology: Topology | None  # None if it has only `neighbours`

    def decide(self, inputs: DecisionInputs) -> AgentAnswer:
        """See `Host.decide`."""

    def make_decider(self, agents: np.ndarray) -> Decider:
        """See `Host.make_decider`."""

    def own_spaces(self, agent: int) -> tuple[spaces.Space[Any], spaces.Space[Any]]:
        """Return the observation space and the action space of the agent with this index."""

    def neighbours(self, agent: int) -> list[str]:
        """Return the IDs of an agent's neighbours in the current decision."""

    def to_inputs(self, agent: int, observation: Any, row: np.ndarray, mask: Any) -> tuple[np.ndarray, Any]:
        """Return an agent's ``row`` and ``mask`` of a `Proposal` as they would be for an ``observation``."""

    def own_action(self, agent: int, action: np.ndarray) -> Any:
        """Convert an action from the common space to the agent's own."""


class Host(ABC):
    """Runs the n agents of one process, and exchanges their learned messages over the bus.

    Attributes:
        delegate: decides in the policy's place, in a `DelegatingHost`.
    """

    def __init__(self, spec: HostSpec, bus: MessageBus) -> None:
        """Register with the bus."""
        self.delegate: Delegate | None = None
        self.agent_indices = np.array(spec.agents)  # (n,)
        self._policy: Any = spec.policy
        self._mailbox = list(spec.mailboxes.values())[spec.agents[0]]
        self._environment = spec.environment
        self._agent_ids = list(spec.mailboxes)
        self._bus = bus
        bus.register(self._mailbox)
        self._episode_start = 0
        self._faults = spec.faults or MessageFaults()
        self._make_channel = partial(Channel, spec.agents, spec.mailboxes, bus=bus, faults=spec.faults)
        self._exchange: MessageExchange | BroadcastExchange | None = None

    def decide(self, inputs: DecisionInputs) -> AgentAnswer:
        """Return the decision of this process's agents for one step, or the error that prevented it."""
        if inputs.episode_start != self._episode_start:
            self._episode_start = inputs.episode_start
            self._begin_episode()
        with self._bus.batched():
            try:
                with exit_as_error():
                    return self._answer(inputs, time.monotonic())
            except Exception as error:  # noqa: BLE001 - a user's network may raise anything
                failures: dict[str, Failure] = {}
                add_failure(failures, self._mailbox, error)
                return AgentAnswer(-1, np.empty(0), failures=failures, has_raised=True)

    def make_decider(self, agents: np.ndarray) -> Decider:
        """Return the decider of the agents with these indices, with the weights of training."""
        if isinstance(self._policy, JointPolicy):
            return self._policy.decider(agents)
        return SilentDecider(lambda observations: self._policy.actions(observations, agents))

    @abstractmethod
    def _answer(self, inputs: DecisionInputs, started: float) -> AgentAnswer:
        """Make a decision that has ``started`` at this monotonic time."""

    def _links(self, inputs: DecisionInputs) -> Links:
        """Return the links to this process's agents in a decision. Only agents with neighbours need it."""
        raise NotImplementedError(f"the agents of {type(self).__name__} have no neighbours")

    def _begin_episode(self) -> None:
        if isinstance(self._policy, JointPolicy):
            self._policy.reset()

    def _among_all(self, values: np.ndarray) -> np.ndarray:
        """Return values (1, n, ...) as (1, N, ...), with zeros for the agents of other processes."""
        padded = np.zeros((1, len(self._agent_ids), *values.shape[2:]), values.dtype)
        padded[:, self.agent_indices] = values
        return padded

    def _open_exchange(self, decider: Decider, delay: np.ndarray, loss: float) -> None:
        """Prepare for the decider's messages. Links to neighbours have a ``delay`` (N, M) and a ``loss``."""
        if decider.audience == "neighbours":
            # Injected faults raise the loss between processes to ``drop``, for each link on its own.
            drop = (self._faults.drop - loss) / (1.0 - loss) if self._faults.drop > loss else 0.0
            channel = self._make_channel(topic=MESSAGES, faults=self._faults.model_copy(update={"drop": 0.0}))
            self._exchange = MessageExchange(channel, delay, drop)
        elif decider.audience == "everyone":
            channel = self._make_channel(topic=BROADCASTS, retries=False)
            num_boards = self._environment.num_resources if sums_messages(decider) else None
            self._exchange = BroadcastExchange(channel, num_boards)

    def _propose(
        self,
        decider: Decider,
        observations: np.ndarray,
        masks: np.ndarray | None,
        inputs: DecisionInputs,
        started: float,
    ) -> tuple[Proposal, CommunicationCost]:
        """Exchange the learned messages, if there are any; return the policy's decision, and their cost."""
        policy, hidden = self._policy, None
        if self.delegate is not None and isinstance(policy, JointPolicy) and policy.actors[0].memory_size:
            hidden = policy.hidden_state(1).clone()
        prepared = replace(decider.prepare(observations[None]), masks=None if masks is None else masks[None])
        heard, cost = None, CommunicationCost()
        if self._exchange is not None:
            assert prepared.message is not None
            deadline = started + _MESSAGE_TIME_SHARE * inputs.seconds
            if isinstance(self._exchange, MessageExchange):
                heard, cost = self._exchange.run(prepared.message, inputs, deadline, self._links(inputs))
            else:
                heard, cost = self._exchange.run(prepared.message, inputs, deadline)
        return Proposal(observations, masks, heard, hidden, decider.act(prepared, heard)[0]), cost


@ray.remote(num_cpus=0, enable_task_events=False)  # Ray's head would store 100,000 task events
class AgentActor:
    """A `Host` that runs as a Ray actor with one thread. It needs no setup call after it starts."""

    def __init__(self, pickled_spec: bytes, bus: MessageBus) -> None:
        torch.set_num_threads(1)
        spec: HostSpec = pickle.loads(pickled_spec)  # as Ray's own argument, its arrays would be read-only
        if spec.learning is not None:
            keep_freed_memory()
        assert spec.host is not None
        self._host = spec.host(spec, bus)

    def decide_pickled(self, inputs: bytes) -> bytes:
        """Call `Host.decide` with pickled inputs and answer: Ray passes bytes much faster than objects."""
        return dumps(self._host.decide(pickle.loads(inputs)), portable=True)

    def call_pickled(self, method: str) -> bytes:
        """Return the pickled `AgentAnswer` of another of the host's methods."""
        return dumps(getattr(self._host, method)(), portable=True)

    def call(self, method: str, *arguments: Any) -> Any:
        """Return the result of another of the host's methods."""
        return getattr(self._host, method)(*arguments)
