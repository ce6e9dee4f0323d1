"""A deployed agent's view of the message bus, which gathers the calls of a process's agents into batches."""

import pickle
import sys
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from camac_dra.coordination.agent import TOPIC
from camac_dra.coordination.bus.inbox import Delivery
from camac_dra.coordination.bus.outbox import encode
from camac_dra.coordination.message_bus import Envelope, MessageBus
from camac_dra.deployment.runtime.user_agents.batches import BatchExchange, Message
from camac_dra.deployment.runtime.user_agents.states import StateExchange
from camac_dra.utils.errors import BusArgumentError, UnknownAgentError, check_one_of, check_rows, check_text
from camac_dra.utils.logger import warn_once


def _refused(name: str, reason: str) -> Callable[..., NoReturn]:
    def refuse(*arguments: Any, **keywords: Any) -> NoReturn:
        raise BusArgumentError(f"bus.{name}: cannot be used by a deployed agent, because {reason}")

    return refuse


def _warn_of_waiting(timeout: float | None) -> None:
    if timeout:
        warn_once("timeout: a deployed agent does not wait, since messages travel between its decisions")


_BY_RECEIVE_MESSAGE = "its messages go to receive_message before it acts"
_BY_DEPLOYMENT = "the deployment manages the bus"


class AgentBus(MessageBus):
    """The ``bus`` of one deployed agent. Sending never waits: a full queue gives False at once.

    Attributes:
        inbox: the messages of this decision that the agent has not read yet.
        errors: the errors with which it rejected others.
        is_closed: whether the agent has left the bus, so that messages to it are dead.
    """

    def __init__(
        self,
        bus: MessageBus,
        agent_id: str,
        agent_ids: dict[str, int],
        batches: BatchExchange,
        states: StateExchange,
    ) -> None:
        """Share the connection of the process's ``bus``. ``agent_ids`` has all agents as its keys."""
        vars(self).update(vars(bus))
        self._agent_id = agent_id
        self._agent_ids = agent_ids
        self._batches = batches
        self._states = states
        self.inbox: deque[Message] = deque()
        self.errors: list[BaseException] = []
        self.is_closed = False

    def register(self, agent_id: str, **options: Any) -> None:
        """Check that ``agent_id`` is this agent's; its process is registered already."""
        self._check_own(agent_id)
        if options:
            raise BusArgumentError(f"bus.register: takes no options here, because {_BY_DEPLOYMENT}")

    def unregister(self, agent_id: str) -> None:
        """Dead-letter all further messages to this agent."""
        self._check_own(agent_id)
        self.is_closed = True

    def send(
        self, sender_id: str, recipient_id: str, message: dict[str, Any], *, timeout: float | None = None
    ) -> bool:
        """Queue a message for the next decision; return False if the recipient's queue is full.

        Raises:
            UnknownAgentError: the recipient is not one of the agents.
            MessageError: the message is not a dict, cannot be pickled or is too large.
        """
        _warn_of_waiting(timeout)
        return self._batches.add(self._encode_for(sender_id, recipient_id, message))

    def send_many(
        self, sender_id: str, items: Sequence[tuple[str, dict[str, Any]]], *, timeout: float | None = None
    ) -> list[bool]:
        """Queue (recipient, message) pairs as `send` does, or none if one is invalid."""
        _warn_of_waiting(timeout)
        rows = check_rows("items:", items, ("recipient", "message"), BusArgumentError)
        messages = [self._encode_for(sender_id, recipient, message) for recipient, message in rows]
        return [self._batches.add(message) for message in messages]

    def broadcast(self, sender_id: str, message: dict[str, Any]) -> list[str]:
        """Queue a message for all other agents, and return the sorted IDs of those that have room."""
        payload = self._encode_for(sender_id, sender_id, message).payload
        others = sorted(self._agent_ids.keys() - {sender_id})
        return [name for name in others if self._batches.add(Message(sender_id, name, payload))]

    def _encode_for(self, sender_id: str, recipient_id: str, message: dict[str, Any]) -> Message:
        self._check_own(sender_id)
        if check_text("recipient_id:", recipient_id, BusArgumentError) not in self._agent_ids:
            check_one_of("recipient_id", recipient_id, list(self._agent_ids), UnknownAgentError)
        return Message(sender_id, recipient_id, encode(message, portable=True))

    def _check_own(self, agent_id: str) -> None:
        if agent_id != self._agent_id:
            raise BusArgumentError(f"this bus belongs to {self._agent_id!r}, and cannot act for {agent_id!r}")

    def receive_envelopes(
        self, agent_id: str, max_messages: int | None = None, timeout: float | None = None
    ) -> list[Envelope]:
        """Return the unread messages of this decision at once, since no others can arrive in it."""
        self._check_own(agent_id)
        _warn_of_waiting(timeout)
        envelopes: list[Envelope] = []
        while self.inbox and len(envelopes) != max_messages:
            sender, _, payload = self.inbox.popleft()
            try:
                message = pickle.loads(payload)
            except Exception as error:  # noqa: BLE001 - unpickling can raise anything
                self.errors.append(error)
            else:
                envelopes.append(Envelope(sender, agent_id, message, Delivery("", 0, (sender, payload))))
        return envelopes

    def reject(self, envelope: Envelope, reason: str) -> None:
        """Count a received message as dead, because of the error that is being handled or for ``reason``."""
        self.errors.append(sys.exception() or BusArgumentError(f"a message was rejected: {reason}"))

    def publish(
        self, sender_id: str, topic: str, message: dict[str, Any], *, version: int | None = None
    ) -> None:
        """Set a topic's latest value, as `MessageBus.publish` does."""
        if topic == TOPIC:
            self._states.put(sender_id, message)
        else:
            super().publish(sender_id, topic, message, version=version)

    def latest_many(
        self, keys: Sequence[tuple[str, str]], *, at_least: int | None = None, timeout: float = 0.0
    ) -> list[tuple[int, dict[str, Any]] | None]:
        """Return the latest values of several topics, as `MessageBus.latest_many` does."""
        if not all(topic == TOPIC for _, topic in keys):
            return super().latest_many(keys, at_least=at_least, timeout=timeout)
        states = self._states.get([sender for sender, _ in keys])
        return [None if state is None else (0, state) for state in states]

    receive = _refused("receive", _BY_RECEIVE_MESSAGE)
    get_message_queue = _refused("get_message_queue", _BY_RECEIVE_MESSAGE)
    dead_letters = _refused("dead_letters", "only the deployment's summary counts them")
    acknowledge = _refused("acknowledge", _BY_DEPLOYMENT)
    marks = _refused("marks", _BY_DEPLOYMENT)
    flush = _refused("flush", "its messages leave at the end of the decision")
    close = _refused("close", _BY_DEPLOYMENT)
    kill_shard = _refused("kill_shard", _BY_DEPLOYMENT)
    __reduce__ = _refused("__reduce__", "its bus cannot leave its process")
