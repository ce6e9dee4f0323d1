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

from camac_dra.coordination.agreement import Channel, CommunicationCost, MessageFaults
from camac_dra.coordination.bus.pickling import dumps
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.deployment.runtime.broadcast_exchange import BROADCASTS, BroadcastExchange
from camac_dra.deployment.runtime.decision import AgentAnswer, DecisionInputs
from camac_dra.deployment.runtime.failures import Failure, add_failure
from camac_dra.deployment.runtime.message_exchange import MESSAGES, MessageExchange
from camac_dra.environment.mailbox import Links
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import Decider, Heard, Prepared, sums_messages
from camac_dra.training.online_learning import LearnerState, OnlineSettings
from camac_dra.utils.imports import exit_as_error
from camac_dra.utils.machine import keep_freed_memory
from camac_dra.utils.schema import CoordinationConfig, EnvironmentConfig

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
    policy: BatchPolicy
    mailboxes: Mapping[str, str]  # maps each agent to its process's mailbox on the bus
    faults: MessageFaults | None = None
    learning: OnlineSettings | None = None  # None: the weights are frozen
    learned: LearnerState | None = None  # learner state to resume from
    host: Callable[..., Host] | None = None  # the factory of an `AgentActor`'s host


class Host(ABC):
    """Runs the n agents of one process, and exchanges their learned messages over the bus."""

    def __init__(self, spec: HostSpec, bus: MessageBus) -> None:
        """Register with the bus."""
        self.agent_indices = np.array(spec.agents)  # (n,)
        self._policy = spec.policy
        self._mailbox = list(spec.mailboxes.values())[spec.agents[0]]
        self._num_resources = spec.environment.num_resources
        self._bus = bus
        bus.register(self._mailbox)
        self._episode_start = 0
        self._faults = spec.faults or MessageFaults()
        self._make_channel = partial(Channel, spec.agents, spec.mailboxes, bus=bus, faults=spec.faults)
        self._exchange: MessageExchange | BroadcastExchange | None = None
        self._failures: dict[str, Failure] = {}  # in this decision

    def decide(self, inputs: DecisionInputs) -> AgentAnswer:
        """Return the decision of this process's agents for one step, or the error that prevented it."""
        self._failures = {}
        if inputs.episode_start != self._episode_start:
            self._episode_start = inputs.episode_start
            self._begin_episode()
        with self._bus.batched():
            try:
                with exit_as_error():
                    return replace(self._answer(inputs, time.monotonic()), failures=self._failures)
            except Exception as error:  # noqa: BLE001 - a user's network may raise anything
                add_failure(self._failures, self._mailbox, error)
                return AgentAnswer(-1, np.empty(0), failures=self._failures, has_raised=True)

    @abstractmethod
    def _answer(self, inputs: DecisionInputs, started: float) -> AgentAnswer:
        """Make a decision that has ``started`` at this monotonic time."""

    def _links(self, inputs: DecisionInputs) -> Links:
        """Return the links to this process's agents in a decision. Only agents with neighbours need it."""
        raise NotImplementedError(f"the agents of {type(self).__name__} have no neighbours")

    def _begin_episode(self) -> None:
        if isinstance(self._policy, JointPolicy):
            self._policy.reset()

    def _open_exchange(self, decider: Decider, delay: np.ndarray, loss: float) -> None:
        """Prepare for the decider's messages. Links to neighbours have a ``delay`` (N, M) and a ``loss``."""
        if decider.audience == "neighbours":
            # Injected faults raise the loss between processes to ``drop``, for each link on its own.
            drop = (self._faults.drop - loss) / (1.0 - loss) if self._faults.drop > loss else 0.0
            channel = self._make_channel(topic=MESSAGES, faults=self._faults.model_copy(update={"drop": 0.0}))
            self._exchange = MessageExchange(channel, delay, drop)
        elif decider.audience == "everyone":
            channel = self._make_channel(topic=BROADCASTS, retries=False)
            self._exchange = BroadcastExchange(
                channel, self._num_resources if sums_messages(decider) else None
            )

    def _exchange_messages(
        self, prepared: Prepared, inputs: DecisionInputs, started: float
    ) -> tuple[Heard | None, CommunicationCost]:
        """Send the prepared messages, if there are any; return those that arrived, and the cost."""
        if self._exchange is None:
            return None, CommunicationCost()
        assert prepared.message is not None
        deadline = started + _MESSAGE_TIME_SHARE * inputs.seconds
        if isinstance(self._exchange, MessageExchange):
            return self._exchange.run(prepared.message, inputs, deadline, self._links(inputs))
        return self._exchange.run(prepared.message, inputs, deadline)


@ray.remote(num_cpus=0, enable_task_events=False)  # Ray's head would store 100,000 task events
class AgentActor:
    """A `Host` that runs as a Ray actor with one thread. It needs no setup call after it starts."""

    def __init__(self, spec: HostSpec, bus: MessageBus) -> None:
        torch.set_num_threads(1)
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
