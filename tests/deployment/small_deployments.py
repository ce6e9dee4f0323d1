"""Policies and plants for tests of deployments."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config, ModelConfig
from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.validation import validated
from camac_dra.coordination.agreement import CommunicationCost
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import Effect, MeasuredPlant, Measurement, SimulatedPlant
from camac_dra.deployment.runtime.allocation_host import AgentHost
from camac_dra.deployment.runtime.decision import DecisionInputs
from camac_dra.deployment.runtime.host import HostSpec
from camac_dra.environment.allocation.market import PRICES
from camac_dra.environment.observations.observer import LAST_REQUEST
from camac_dra.models.acting import JointPolicy
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping

PROBLEM = {
    "environment.num_agents": 4,
    "environment.topology": "ring",
    "environment.max_episode_length": 25,
    "environment.credit": "individual",
}


def make_config(protocol: str = "none", **coordination: Any) -> Config:
    """Return the configuration of a small problem that uses the given agreement protocol."""
    plain = build_config(None, PROBLEM).model_dump()
    return validated(
        {**plain, "coordination": {"protocol": protocol, "message_timeout": 3.0, **coordination}}
    )


def make_policy(config: Config, seed: int = 0) -> JointPolicy:
    """Return a policy with seeded random weights, whose actions depend on the state."""
    env = SimulatedPlant(config.environment, 0).env
    torch.manual_seed(seed)
    team = PolicyMapping.of(env)
    model = ModelConfig(hidden_sizes=[16], activation="relu")
    plain = config.with_value("training.normalize_observations", False)
    actor = make_actor(plain.model_copy(update={"model": model}), team)
    with torch.no_grad():
        for weight in actor.parameters():
            weight.mul_(5.0)
    return JointPolicy([actor], team)


@dataclass
class ConstantPolicy:
    """A constant-action policy that can be made to raise, hang or run slowly."""

    action: int = 9
    fail_after: int | None = None  # raise after this many decisions
    hang: Path | None = None  # while this file exists, agent 0's process hangs
    seconds: float = 0.0  # duration of each decision

    decisions: int = 0  # decisions made so far

    def actions(self, observations: np.ndarray, agents: Any = None) -> np.ndarray:
        """Return the same action for every agent."""
        assert threading.current_thread() is threading.main_thread()  # users' policies may use signals
        self.decisions += 1
        if self.fail_after is not None and self.decisions > self.fail_after:
            raise ValueError("the weights are missing")
        time.sleep(self.seconds)
        while self.hang is not None and 0 in agents and self.hang.exists():
            time.sleep(0.01)
        return np.full(observations.shape[:2], self.action)


class PriceWatcher:
    """A policy whose bids fall as the last observed price rises."""

    def actions(self, observations: np.ndarray, agents: Any = None) -> np.ndarray:
        """Return bids (B, n, P, R) for the five resources of the default problem."""
        last_price = observations[:, :, None, 5 * LAST_REQUEST : 5 * (LAST_REQUEST + 1)]
        urgency = 1.0 + np.arange(4)[slice(None) if agents is None else agents][:, None, None]
        return np.exp(-(1.0 + urgency * last_price) * PRICES[:, None])

    def forget(self, done: np.ndarray) -> None:
        """Do nothing, since this policy has no hidden state."""


class FlakyPlant(SimulatedPlant):
    """A plant whose connection breaks at every other call."""

    calls = 0

    def apply(self, grants: np.ndarray) -> Effect:
        """Apply the grants, or raise `ConnectionResetError` on every other call."""
        self.calls += 1
        if self.calls % 2:
            raise ConnectionResetError("reset by peer")
        return super().apply(grants)


class ReadOnlyPlant(MeasuredPlant):
    """A read-only measured plant in which every agent uses a tenth of its fair share."""

    def measure(self) -> Measurement:
        """Return a demand of ten times each agent's fair share."""
        fair = self.env.constraints.fair_share
        return Measurement(10.0 * fair, used=0.1 * fair)

    def actuate(self, grants: np.ndarray) -> None:
        """Fail the test: this plant must not be written to."""
        raise AssertionError("the read-only plant was written to")


def read_only_plant(config: EnvironmentConfig, seed: int) -> ReadOnlyPlant:
    """Return a `ReadOnlyPlant`; a factory for ``--plant``."""
    return ReadOnlyPlant(config, 0.0)


def returns_none(config: EnvironmentConfig, seed: int) -> None:
    """Return None, as an invalid factory for ``--plant``."""


def unreachable(config: EnvironmentConfig, seed: int) -> None:
    """Raise a connection error, like a plant that is offline."""
    raise ConnectionRefusedError("the plant is offline")


def communication_config(**environment: Any) -> Config:
    """Return the configuration of a small problem whose agents exchange learned messages."""
    changes = {f"environment.{name}": value for name, value in environment.items()}
    plain = build_config(None, {**PROBLEM, "environment.observation_type": "graph", **changes}).model_dump()
    model = {"type": "communication", "message_size": 5, "hidden_sizes": [16]}
    return validated({**plain, "model": model, "coordination": {"message_timeout": 30.0}})


def communication_policy(config: Config, seed: int = 0, **options: Any) -> JointPolicy:
    """Return a seeded policy for `communication_config`, whose actions depend on the messages it receives."""
    env = SimulatedPlant(config.environment, 0).env
    torch.manual_seed(seed)
    team = PolicyMapping.of(env)
    model = ModelConfig(type="communication", hidden_sizes=[16], activation="tanh", message_size=5, **options)
    actor = make_actor(config.model_copy(update={"model": model}), team)
    assert actor.observation_scaler is not None
    with torch.no_grad():
        for weight in actor.parameters():
            weight.mul_(3.0)
        actor.output.weight.mul_(30.0)
        actor.observation_scaler.mean.uniform_(-0.5, 0.5)
        actor.observation_scaler.scale.uniform_(0.5, 2.0)
    return JointPolicy([actor], team)


def make_hosts(config: Any, policy: Any, bus: MessageBus, per_actor: int) -> list[AgentHost]:
    names = config.environment.agent_ids
    groups = [range(first, min(first + per_actor, len(names))) for first in range(0, len(names), per_actor)]
    mailboxes = {names[agent]: names[group[0]] for group in groups for agent in group}
    return [
        AgentHost(
            HostSpec(tuple(group), config.environment, config.coordination, deepcopy(policy), mailboxes), bus
        )
        for group in groups
    ]


def decide(hosts: list[AgentHost], plant: SimulatedPlant) -> tuple[np.ndarray, CommunicationCost]:
    """Run all hosts concurrently, since each waits for the others' messages."""
    state = plant.observe()
    with ThreadPoolExecutor(len(hosts)) as pool:
        answers = list(
            pool.map(lambda host: host.decide(DecisionInputs(state.of(host.agent_indices), 20.0)), hosts)
        )
    return np.concatenate([a.requests for a in answers]), sum((a.cost for a in answers), CommunicationCost())
