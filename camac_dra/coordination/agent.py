"""An agent in this process: a policy, a state, and a mailbox on a bus."""

from __future__ import annotations

import contextlib
import logging
import time
from collections import Counter, deque
from collections.abc import Sequence
from typing import Any
from weakref import WeakValueDictionary

import numpy as np
from gymnasium import spaces

from camac_dra.coordination.message_bus import MessageBus, default_bus
from camac_dra.coordination.state_sync import StateSync
from camac_dra.environment.adapters.dicts import Environment
from camac_dra.models.acting import JointPolicy, Policy
from camac_dra.models.base import BaseModel
from camac_dra.models.factory import as_policy, must_take
from camac_dra.utils.errors import (
    AgentError,
    BusClosedError,
    check_array,
    check_each,
    check_kind,
    check_one_of,
    check_whole,
)

STATE_UPDATE = "state_update"
"""Type of the messages whose `data` is the sender's state."""
TOPIC = "state of an Agent"  # programs have topics of their own on the same bus
STATE, TIME = "state", "time"  # keys of the published value

_CACHE_SECONDS = 1.0  # seconds in which others' states are not read again without need
_log = logging.getLogger(__name__)


_LOCAL_AGENTS: WeakValueDictionary[tuple[int, str], Agent] = WeakValueDictionary()
"""The agents of this process, by the identity of their bus, and their name."""


class Agent:
    """Decides on observations, keeps a state, and talks to other agents.

    An agent acts in one environment: who makes another of its name for a new one, on the same bus, closes it.
    An agent enters itself into ``env.agents`` and registers with its bus; `close` takes it out of both. It is
    used from one thread.

    Every ``coordination.sync_interval`` steps it shares its state over the bus, beginning with the first, so
    that its neighbours know of it without messages. Whoever was away knows theirs as soon as it is back.

    Attributes:
        agent_id, id: its name, one of the environment's.
        env: the environment.
        model: what decides, as given.
        bus: what carries its messages.
        state: (*shape) float32, the last observation that was decided on, or what `update_state` was given.
        messages: other messages that came, oldest first, as (sender, message); the oldest give way.
    """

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
        """Enter the environment and the bus.

        Args:
            agent_id: one of ``env.agent_ids``.
            env: where it acts.
            model: a `BaseModel`, another torch module that maps (rows, *shape) to scores of actions, or what
                has a method ``act(observation)``. Where a model's outputs are no scores of actions, as those
                of an `AttentionNetwork`, an action head with initial weights is put on top.
            bus: None takes the process's default bus.
            keep_messages: size of `messages`.
            seed: of the weights of an added action head.

        Raises:
            AgentError: the environment has no such agent, or has one of that name already; or an argument is
                of another kind.
            ModelError: the model does not fit what agents see, or their actions.
        """
        check_kind("env", env, Environment, AgentError)
        check_whole("keep_messages", keep_messages, 0, AgentError)
        check_whole("seed", seed, 0, AgentError, optional="for others in every run")
        if bus is not None:
            check_kind("bus", bus, MessageBus, AgentError)
        check_one_of("agent_id", agent_id, env.agent_ids, AgentError)
        if agent_id in env.agents:
            raise AgentError(
                f"agent_id must be new to the environment, got {agent_id!r}, which is there: "
                "close that agent first"
            )
        self.agent_id = self.id = agent_id
        self.env = env
        self.model = model
        if isinstance(model, BaseModel):
            must_take(model, env.observation_space.shape)
        self._policy = _make_policy(model, env.action_space, seed)
        self.bus = default_bus() if bus is None else bus
        self._shape = env.observation_space.shape
        self.state: np.ndarray = np.zeros(self._shape, np.float32)
        self._sync = StateSync(agent_id, self.bus, env.coordination.sync_interval, topic=TOPIC)
        self._steps = 0  # states that it has had
        self._episode = 0  # `Environment.episodes_begun` at its last decision
        # Times are in seconds since 1970, which other machines count too.
        self._shared = 0.0, self.state  # what was shared last, and when
        self._read_at = 0.0  # when it last read what others have shared
        self._received_at: dict[str, float] = {}  # when a message brought the state of an agent
        self._neighbor_states: dict[str, np.ndarray] = {}
        self.messages: deque[tuple[str | None, dict[str, Any]]] = deque(maxlen=keep_messages)
        self._counts: Counter[str] = Counter()
        previous = _LOCAL_AGENTS.get((id(self.bus), agent_id))
        if previous is not None and previous._is_active:
            previous.close()
            _log.warning("%s acts in a new environment, and has left its earlier one", agent_id)
        self.bus.register(agent_id)
        env.agents[agent_id] = _LOCAL_AGENTS[id(self.bus), agent_id] = self

    @property
    def neighbors(self) -> list[str]:
        """Those whom it hears, by the topology."""
        return self.env.topology.get_neighbors(self.agent_id)

    @property
    def neighbor_states(self) -> dict[str, np.ndarray]:
        """The last state that each neighbour has shared, and that any other agent has told in a message.

        What was shared is read when this is looked at: again after a second, or once this agent has shared
        its own.
        """
        now = time.time()
        if self._read_at <= max(self._shared[0], now - _CACHE_SECONDS):
            self._read_at = now
            with contextlib.suppress(BusClosedError):
                self.read_states(self.neighbors)
        return self._neighbor_states

    @neighbor_states.setter
    def neighbor_states(self, states: dict[str, np.ndarray]) -> None:
        self._neighbor_states = states

    @property
    def _is_active(self) -> bool:
        """Whether it is in its environment: who has left has no voice on the bus."""
        return self.env.agents.get(self.agent_id) is self

    def act(self, observation: np.ndarray) -> Any:
        """Return the policy's action for an observation (*shape), which becomes the agent's state.

        A recurrent policy's hidden state is cleared whenever the environment has begun a new episode.

        Raises:
            AgentError: the observation has another shape or is not finite.
        """
        self.update_state(observation)
        self._counts["decisions"] += 1
        policy = self._policy
        if not isinstance(policy, JointPolicy):
            return policy.act(self.state)
        name = self.agent_id if policy.team and self.agent_id in policy.team.agent_ids else None
        if self._episode != self.env.episodes_begun:
            self._episode = self.env.episodes_begun
            policy.reset(name)
        return policy.act(self.state, name)

    def update_state(self, new_state: np.ndarray) -> None:
        """Replace the state by a copy of ``new_state`` (*shape).

        Raises:
            AgentError: it has another shape or is not finite; then the state is as it was.
        """
        name = f"{self.agent_id}: state"
        state = check_array(name, new_state, AgentError, self._shape).astype(np.float32)
        check_each(name, state, np.isfinite(state), "finite", AgentError)
        self.state = state
        if self._steps % self._sync.sync_interval == 0:
            with contextlib.suppress(BusClosedError):  # it decides without
                self.share_state()
        self._steps += 1

    def share_state(self) -> None:
        """Have others know of its state at once, and not only every ``sync_interval`` steps."""
        if self._is_active:
            self._shared = time.time(), self.state.copy()
            self._sync.update(dict(zip((TIME, STATE), self._shared, strict=True)))
            self._sync.share()

    def read_states(self, agent_ids: Sequence[str]) -> None:
        """Take in the states that these agents have shared last, but for those that told a newer one."""
        local_agents = self.env.agents
        remote_ids = []
        states: dict[str, tuple[float, np.ndarray]] = {}
        for name in agent_ids:
            agent = local_agents.get(name)
            if isinstance(agent, Agent) and agent.bus is self.bus:  # in this process: nothing has to travel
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
        """Send a message; return whether the bus admitted it, after which it is not lost."""
        sent = self.bus.send(self.agent_id, recipient_id, content)
        self._counts["sent" if sent else "not_sent"] += 1
        return sent

    def receive_message(self, message: dict[str, Any], sender_id: str | None = None) -> None:
        """Take in a message: a state goes into `neighbor_states`, everything else into `messages`.

        Raises:
            AgentError: the message is no dict, or its data are no state where they should be one.
        """
        if not isinstance(message, dict):
            raise AgentError(f"{self.agent_id}: message must be a dict, got {type(message).__name__}")
        if message.get("type") == STATE_UPDATE:
            self._store_state(sender_id, message)
        else:
            self.messages.append((sender_id, message))
        self._counts["received"] += 1

    def poll(self, timeout: float = 0.0, max_messages: int | None = None) -> int:
        """Take in what waits on the bus; return how many messages that were.

        Waits up to ``timeout`` seconds for the first. A message that `receive_message` refuses becomes a dead
        letter on the bus; the others are taken in, and the agent goes on.
        """
        envelopes = self.bus.receive_envelopes(self.agent_id, max_messages, timeout)
        for envelope in envelopes:
            try:
                self.receive_message(envelope.message, envelope.sender)
            except Exception as error:  # noqa: BLE001 - the message's end, not the agent's
                self._counts["rejected"] += 1
                self.bus.reject(envelope, f"{type(error).__name__}: {error}")
        return len(envelopes)

    def get_status(self) -> dict[str, Any]:
        """Return who it is, how much it has done, and what waits for it."""
        counts = ("decisions", "sent", "not_sent", "received", "rejected")
        return {
            "agent_id": self.agent_id,
            "neighbors": len(self.neighbors),
            "known_states": len(self.neighbor_states),
            "kept_messages": len(self.messages),
            **{name: self._counts[name] for name in counts},
        }

    def close(self) -> None:
        """Leave environment and bus; messages that still wait become dead letters."""
        if self._is_active:  # another may have its name by now
            del self.env.agents[self.agent_id]
            with contextlib.suppress(BusClosedError):  # with the bus went its mailboxes
                self.bus.unregister(self.agent_id)

    def __repr__(self) -> str:
        return f"Agent({self.agent_id!r}, {type(self.model).__name__})"

    def _store_state(self, sender_id: str | None, message: dict[str, Any]) -> None:
        data = np.asarray(message.get("data"))
        if data.dtype.kind not in "fiub":
            raise AgentError(f"{self.agent_id}: data of a state_update must be numbers, got {data.dtype}")
        if not np.isfinite(data).all():
            raise AgentError(f"{self.agent_id}: data of a state_update must be finite, got {data}")
        if sender_id is not None:
            self._neighbor_states[sender_id] = data
            self._received_at[sender_id] = time.time()


def _make_policy(model: Any, space: spaces.Space[Any], seed: int | None) -> Policy:
    """Return what acts with ``model`` on one observation at a time."""
    if isinstance(space, spaces.Discrete):
        return as_policy(model, int(space.n), seed=seed)
    if isinstance(model, Policy):
        return model
    raise AgentError(
        f"model must have a method act(observation) where actions are {space}, got {type(model).__name__}"
    )
