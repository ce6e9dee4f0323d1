"""An agent: a policy, a state, and a mailbox on a message bus."""

import contextlib
import inspect
import logging
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any
from weakref import WeakValueDictionary

import numpy as np

from camac_dra.coordination.agent_policy import make_policy
from camac_dra.coordination.deployed_environment import DeployedEnvironment
from camac_dra.coordination.message_bus import Envelope, MessageBus, default_bus, warn_of_bypassed_override
from camac_dra.coordination.state_sync import StateSync
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.environment.third_party.values import copy_data
from camac_dra.models.acting import JointPolicy, Policy
from camac_dra.utils.customisation import Fixed, accepts, overridden_methods, signature_of
from camac_dra.utils.errors import (
    AgentError,
    BusClosedError,
    check_array,
    check_each,
    check_instance,
    check_integer,
    check_one_of,
)
from camac_dra.utils.imports import exit_as_error
from camac_dra.utils.logger import warn_once

STATE_UPDATE = "state_update"
"""The `type` of a message whose `data` is the sender's state."""
TOPIC = "state of an Agent"  # distinctive, because user code publishes on the same bus
# Keys of the published value.
STATE = "state"
TIME = "time"

_CACHE_SECONDS = 1.0  # how long the neighbours' states are cached
_NEW_AGENT = "Close this agent, and create another"
_Call = Callable[[Callable[..., Any], dict[str, Any], str], Any]
_log = logging.getLogger(__name__)


_LOCAL_AGENTS: WeakValueDictionary[tuple[int, str], Agent] = WeakValueDictionary()
"""The agents in this process, keyed by ``(id(bus), agent_id)``."""


class Agent:
    """An agent that selects actions, keeps a state, and exchanges messages with other agents.

    The constructor adds the agent to ``env.agents`` and registers it with the bus. `close` undoes both
    steps. An agent belongs to one environment. If a second agent with the same ID is created on the same
    bus for another environment, the first agent is closed. Only sending is thread-safe.

    The agent publishes its state on the bus at its first step, and then every
    ``coordination.sync_interval`` steps. Neighbours read the published state directly, so no messages need
    to be sent. An agent that leaves the bus and later rejoins sees its neighbours' latest states immediately.

    To run a subclass in Ray actors, pass it to `camac_dra.deployment.deploy_agent` or ``deploy --agent``.

    Attributes:
        agent_id, id: the agent's ID, one of ``env.agent_ids``.
        env: the environment that the agent acts in.
        model: the model that `act` uses; assign another at any time.
        bus: the bus that carries the agent's messages.
        state: the array most recently passed to `act` or `update_state`. It is a float32 array with the
            shape of an observation or, in a third-party environment, a copy of the observation.
        infos: if the agent is deployed in a third-party environment, its entry of the simulator's infos.
        messages: a deque of the received messages other than state updates, as (sender, message) pairs,
            oldest first. When the deque is full, the oldest message is dropped with a warning, and a
            deployment counts it as dead.
    """

    agent_id = Fixed[str](_NEW_AGENT)
    id = Fixed[str](_NEW_AGENT)
    env = Fixed[Environment](_NEW_AGENT)
    bus = Fixed[MessageBus](_NEW_AGENT)

    def __init__(
        self,
        agent_id: str,
        env: Environment,
        model: Any,
        *,
        bus: MessageBus | None = None,
        keep_messages: int = 1000,
        seed: int | None = None,
    ) -> None:
        """Create the agent, add it to the environment and register it with the bus.

        Args:
            agent_id: one of ``env.agent_ids``.
            env: the environment to act in.
            model: a `BaseModel`, another torch module that maps (rows, *shape) to action scores, or any
                object with an ``act(observation)`` method. If a model does not output action scores (an
                `AttentionNetwork`, for example), an untrained action head is added. A subclass with its own
                `act` may pass None.
            bus: the bus to use; None selects the deployment's bus, or else this process's default bus.
            keep_messages: maximum length of `messages`.
            seed: seed for the weights of an added action head; None gives different weights in every run.

        Raises:
            AgentError: the environment does not define ``agent_id``, the ID is already in use there, or an
                argument has the wrong type.
            ModelError: the model does not match the observation space or the action space.
        """
        check_instance("env", env, Environment, AgentError)
        check_integer("keep_messages", keep_messages, 0, AgentError)
        check_integer("seed", seed, 0, AgentError, optional="for a random seed")
        check_one_of("agent_id", agent_id, env.agent_ids, AgentError)
        if agent_id in env.agents:
            raise AgentError(
                f"agent_id {agent_id!r} is already in use in this environment. Close the existing agent first"
            )
        self.agent_id = self.id = agent_id
        self.env = env
        self.model = model
        self._head_seed = seed
        self._wrapped_model: tuple[Any, Policy] | None = None  # the model that was last used, and its policy
        may_lack_model = isinstance(env, DeployedEnvironment) or overridden_methods(self, Agent, ["act"])
        if model is not None or not may_lack_model:
            self._wrapped_model = model, make_policy(model, env, seed)
        self.bus = _choose_bus(bus, env)
        self._is_third_party = isinstance(env, DeployedEnvironment) and env.is_third_party
        self._shape = env.observation_space.shape or ()
        self.state: Any = np.zeros(self._shape, np.float32)
        if self._is_third_party:
            self.infos: dict[str, Any] = {}
        self._sync = StateSync(agent_id, self.bus, topic=TOPIC)
        self._steps = 0  # number of state updates so far
        self._episode = 0  # `Environment.episodes_begun` at the last decision
        self._decided_at: tuple[int, int] | None = None  # the episode and its step, at the last decision
        self._envelope_sender: str | None = None  # of the message that `poll` is delivering
        # These are Unix times, so that they can be compared across machines.
        self._shared = 0.0, self.state  # (time, state) of the last publication
        self._read_at = 0.0  # when the neighbours' published states were last read
        self._received_at: dict[str, float] = {}  # when each agent's last state update arrived
        self._neighbor_states: dict[str, np.ndarray] = {}
        self._former_neighbors: set[str] = set()  # at the last reading of their states
        self.messages: deque[tuple[str | None, dict[str, Any]]] = deque(maxlen=keep_messages)
        self._counts: Counter[str] = Counter()
        previous = _LOCAL_AGENTS.get((id(self.bus), agent_id))
        if previous is not None and previous._is_active:
            previous.close()
            _log.warning("%s was recreated in a new environment; the previous agent was closed", agent_id)
        self.bus.register(agent_id)
        env.agents[agent_id] = _LOCAL_AGENTS[id(self.bus), agent_id] = self

    @property
    def neighbors(self) -> list[str]:
        """The IDs of this agent's neighbours in the topology, or in a simulator's current step."""
        if isinstance(self.env, DeployedEnvironment):
            return self.env.neighbors()
        return self.env.topology.get_neighbors(self.agent_id)

    @property
    def neighbor_states(self) -> dict[str, np.ndarray]:
        """The latest known state of each neighbour, and of any other agent that sent a state update.

        Accessing this property reads the states that the neighbours have published. The result is cached
        for one second, or until this agent next publishes its own state. A deployed agent sees the states
        that were published before the current decision.
        """
        now = time.time()
        is_stale = self._read_at <= max(self._shared[0], now - _CACHE_SECONDS)
        if is_stale or isinstance(self.env, DeployedEnvironment):  # whose bus has a cache of its own
            self._read_at = now
            neighbors = self.neighbors
            for name in self._former_neighbors.difference(neighbors, self._received_at):
                self._neighbor_states.pop(name, None)
            self._former_neighbors = set(neighbors)
            with contextlib.suppress(BusClosedError):
                self.read_states(neighbors)
        return self._neighbor_states

    @neighbor_states.setter
    def neighbor_states(self, states: dict[str, np.ndarray]) -> None:
        self._neighbor_states = states

    @property
    def _is_active(self) -> bool:
        """Whether this agent is still listed in its environment's ``agents``.

        Removing an agent from ``env.agents`` counts as closing it. The agent must then not publish its state.
        """
        return self.env.agents.get(self.agent_id) is self

    def act(self, observation: Any) -> Any:
        """Select an action for an observation, and store the observation as the agent's state.

        A recurrent policy's hidden state is reset whenever the environment has started a new episode.

        Args:
            observation: (*shape), matching the environment's observation space.

        Raises:
            AgentError: the observation has the wrong shape or is not finite, the agent has no model, or a
                recurrent policy acts twice in one step of `env`.
        """
        self.update_state(observation)
        self._counts["decisions"] += 1
        policy = self._current_policy()
        if not isinstance(policy, JointPolicy):
            return policy.act(self.state)
        name = self.agent_id if policy.team and self.agent_id in policy.team.agent_ids else None
        if self._episode != self.env.episodes_begun:
            self._episode = self.env.episodes_begun
            policy.reset(name)
        if policy.actors[0].memory_size and not isinstance(self.env, DeployedEnvironment):
            self._check_env_has_stepped()
        return policy.act(self.state, name)

    def _current_policy(self) -> Policy:
        if self.model is None:
            raise AgentError(
                f"{type(self).__name__} has no model, so Agent.act cannot choose an action. Return one from "
                "your own act, or give the agent a model (with deploy: --checkpoint)"
            )
        if self._wrapped_model is None or self._wrapped_model[0] is not self.model:
            self._wrapped_model = self.model, make_policy(self.model, self.env, self._head_seed)
        return self._wrapped_model[1]

    def _check_env_has_stepped(self) -> None:
        now = self.env.episodes_begun, self.env.core.state.time if self.env.running else 0
        if now == self._decided_at:
            raise AgentError(
                f"{self.agent_id}: a recurrent policy can act only once per step of the agent's env, which "
                "tells it when an episode starts. If that env is a copy, as in a Ray actor, use "
                "camac_dra.deployment.deploy_agent, or call the policy's own act and reset"
            )
        self._decided_at = now

    def _decide_deployed(self, observation: Any) -> Any:
        """Return the result of `act`, and update the state and the counters if an override did not."""
        steps, decisions = self._steps, self._counts["decisions"]
        action = self.act(observation)
        if self._steps == steps:
            self.update_state(observation)
        self._counts["decisions"] = decisions + 1
        return action

    def update_state(self, new_state: Any) -> None:
        """Replace the agent's state with a copy of ``new_state``, which has the shape of an observation.

        The state is published on the first call, and then once every ``sync_interval`` calls.

        Raises:
            AgentError: ``new_state`` has the wrong shape or is not finite. The state is left unchanged.
        """
        if self._is_third_party:
            state = copy_data(new_state)
        else:
            name = f"{self.agent_id}: state"
            state = check_array(name, new_state, AgentError, self._shape).astype(np.float32)
            check_each(name, state, np.isfinite(state), "finite", AgentError)
        if not isinstance(self.state, np.ndarray) and not (self._is_third_party and self._steps):
            warn_once(f"{type(self).__name__}.state is overwritten by each observation. Choose another name")
        self.state = state
        if self._steps % self.env.coordination.sync_interval == 0:
            with contextlib.suppress(BusClosedError):  # the agent can act without a bus
                self.share_state()
        self._steps += 1

    def share_state(self) -> None:
        """Publish the current state now, without waiting for the next ``sync_interval``.

        Does nothing after `close`.

        Raises:
            BusClosedError: the bus is closed.
        """
        if self._is_active:
            self._shared = time.time(), copy_data(self.state)
            self._sync.update(dict(zip((TIME, STATE), self._shared, strict=True)))
            self._sync.share()

    def read_states(self, agent_ids: Sequence[str]) -> None:
        """Load the latest published states of the given agents into `neighbor_states`.

        An agent can also send its state directly, in a message. If such a message was received after the
        state was published, the state from the message is kept.

        Raises:
            BusClosedError: the bus is closed.
        """
        local_agents = self.env.agents
        remote_ids = []
        states: dict[str, tuple[float, np.ndarray]] = {}
        for name in agent_ids:
            agent = local_agents.get(name)
            if isinstance(agent, Agent) and agent.bus is self.bus:  # same process: skip the bus
                states[name] = agent._shared
            else:
                remote_ids.append(name)
        self._sync.read(remote_ids)
        for name in remote_ids:
            if shared := self._sync.get(name):
                states[name] = shared[TIME], shared[STATE]
        states.pop(self.agent_id, None)
        received_at = self._received_at
        self._neighbor_states |= {
            n: state for n, (at, state) in states.items() if at > received_at.get(n, 0.0)
        }

    def send_message(self, recipient_id: str, content: dict[str, Any]) -> bool:
        """Send a message to another agent; see `MessageBus.send` for the delivery guarantees.

        Returns:
            True if the bus accepted the message, False if the recipient's queue stayed full until the
                timeout.

        Raises:
            MessageError: ``content`` is not a dict, cannot be pickled, or is too large.
            BusClosedError: the bus is closed.
        """
        sent = self.bus.send(self.agent_id, recipient_id, content)
        self._counts["sent" if sent else "not_sent"] += 1
        return sent

    def receive_message(self, message: dict[str, Any], sender_id: str | None = None) -> None:
        """Handle one incoming message.

        A state update, which has the form ``{"type": "state_update", "data": state}``, is stored in
        `neighbor_states`. If the sender is unknown, the update is validated but not stored. Every other
        kind of message is appended to `messages`. An override may omit ``sender_id``.

        Raises:
            AgentError: the message is not a dict, or the data of a state update are not finite numbers.
        """
        if not isinstance(message, dict):
            raise AgentError(f"{self.agent_id}: message must be a dict, got {type(message).__name__}")
        sender_id = self._envelope_sender if sender_id is None else sender_id
        if message.get("type") == STATE_UPDATE:
            self._store_state(sender_id, message)
        else:
            if len(self.messages) == self.messages.maxlen:
                self._counts["dropped"] += self._envelope_sender is not None
                warn_once(
                    f"{type(self).__name__}.messages is full, so the oldest messages are dropped. Remove "
                    "those that were read, raise keep_messages, or override receive_message"
                )
            self.messages.append((sender_id, message))
        self._counts["received"] += 1

    def poll(self, timeout: float = 0.0, max_messages: int | None = None) -> int:
        """Pass each of this agent's pending messages to `receive_message`, and return the message count.

        If `receive_message` raises, that message becomes a dead letter and the others are still handled. The
        first such error is logged with its traceback.

        Args:
            timeout: seconds to wait for the first message.
            max_messages: maximum number of messages to handle; None allows up to the bus's
                ``max_queue_size``.
        """
        envelopes = self.bus.receive_envelopes(self.agent_id, max_messages, timeout)
        for envelope in envelopes:
            self._deliver_envelope(envelope)
        return len(envelopes)

    def _deliver_envelope(self, envelope: Envelope) -> None:
        self._envelope_sender = envelope.sender
        is_deployed = isinstance(self.env, DeployedEnvironment)  # a deployment reports errors itself
        received = self._counts["received"]
        try:
            with exit_as_error() if is_deployed else contextlib.nullcontext():
                result = _call_handler(self.receive_message, envelope.message, envelope.sender)
            if inspect.iscoroutine(result):
                result.close()
                raise AgentError(
                    f"{type(self).__name__}.receive_message is never awaited. Remove its 'async'"
                )
            self._counts["received"] = received + 1  # also if an override does not call the base class
        except Exception as error:  # noqa: BLE001 - a bad message must not stop the agent
            if not (self._counts["rejected"] or is_deployed):
                _log.warning("%s: receive_message raised, so the message is dead", self.id, exc_info=True)
            self._counts["rejected"] += 1
            self.bus.reject(envelope, f"{type(error).__name__}: {error}")
        finally:
            self._envelope_sender = None

    def get_status(self) -> dict[str, Any]:
        """Return the agent's ID and activity counters.

        Returns:
            A dict with these keys:

            - `agent_id`: the agent's ID.
            - `neighbors`: the number of neighbours.
            - `known_states`: the number of entries in `neighbor_states`.
            - `kept_messages`: the number of entries in `messages`.
            - `decisions`: the number of actions selected so far.
            - `sent`, `not_sent`, `received`, `rejected`: the number of messages with each outcome.
        """
        counts = ("decisions", "sent", "not_sent", "received", "rejected")
        return {
            "agent_id": self.agent_id,
            "neighbors": len(self.neighbors),
            "known_states": len(self.neighbor_states),
            "kept_messages": len(self.messages),
            **{name: self._counts[name] for name in counts},
        }

    def close(self) -> None:
        """Remove the agent from its environment and unregister it from the bus.

        Undelivered messages to the agent become dead letters. Calling `close` again has no effect.
        """
        if self._is_active:  # a newer agent may be using this ID
            del self.env.agents[self.agent_id]
            with contextlib.suppress(BusClosedError):  # a closed bus has no mailboxes left
                self.bus.unregister(self.agent_id)

    def __repr__(self) -> str:
        return f"Agent({self.agent_id!r}, {type(self.model).__name__})"

    def _store_state(self, sender_id: str | None, message: dict[str, Any]) -> None:
        data = np.asarray(message.get("data"))
        if data.dtype.kind not in "fiub":
            raise AgentError(f"{self.agent_id}: state_update data must be numeric, got dtype {data.dtype}")
        if not np.isfinite(data).all():
            raise AgentError(f"{self.agent_id}: state_update data must be finite, got {data}")
        if sender_id is not None:
            self._neighbor_states[sender_id] = data
            self._received_at[sender_id] = time.time()


def _choose_bus(bus: MessageBus | None, env: Environment) -> MessageBus:
    if isinstance(env, DeployedEnvironment):
        if bus not in (None, env.bus):
            raise AgentError("bus: a deployed agent must use the deployment's bus. Omit this argument")
        return env.bus
    if bus is None:
        return default_bus()
    check_instance("bus", bus, MessageBus, AgentError)
    warn_of_bypassed_override(bus, "receive", "receive_envelopes")
    return bus


def _call_handler(handler: Callable[..., Any], message: dict[str, Any], sender: str) -> Any:
    """Return the handler's result for a message, and pass the sender if its signature has room for it."""
    if inspect.ismethod(handler):  # all agents of a class share its function
        return _call_of_method(handler.__func__)(handler, message, sender)
    return _call_of(handler)(handler, message, sender)


@lru_cache(maxsize=128)  # reading a signature takes longer than delivering a message
def _call_of_method(function: Callable[..., Any]) -> _Call:
    return _call_of(partial(function, None))


def _call_of(handler: Callable[..., Any]) -> _Call:
    names = list(signature_of(handler).parameters)
    if names[:2] in (["sender_id", "message"], ["sender", "message"]):
        return lambda handler, message, sender: handler(sender, message)
    if accepts(handler, {}, ""):
        return lambda handler, message, sender: handler(message, sender)
    keyword = "sender" if "sender" in names else "sender_id"
    if accepts(handler, {}, **{keyword: ""}):
        return lambda handler, message, sender: handler(message, **{keyword: sender})
    return lambda handler, message, sender: handler(message)
