"""Learning agents that meet faulty prices or killed processes."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np

from camac_dra.cluster.ray_session import ray_session
from camac_dra.config.schema import Config
from camac_dra.coordination.plant import Effect, SimulatedPlant
from camac_dra.deployment.learning.store import LearningStore
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.deployment.trial import RecordedGrants
from camac_dra.environment.observations.forecast import ForecastObserver
from camac_dra.environment.state import Draw
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.policy_loading import load_policy
from camac_dra.training.online_learning import LearningPolicy, make_online_settings

_FAULT_INTERVAL = 101  # steps; a prime, so that faults hit every hour of the day

Fault = Callable[[Draw, Draw], Draw]  # from the true and the previous reading to the faulty one
FAULTS: dict[str, Fault] = {
    "missing_prices": lambda true, previous: replace(true, price=previous.price, price_known=False),
    "absurd_prices": lambda true, previous: replace(true, price=1e9 * np.sign(true.price - previous.price)),
}


class MisinformedAgents(LearningPolicy):
    """Learning agents that get a faulty reading in 1 % of the steps, and pay the true price."""

    def __init__(self, policy: JointPolicy, fault: Fault) -> None:
        super().__init__(policy)
        self._fault = fault

    def begin(self, env: VectorEnvironment) -> None:
        """Start an observer that sees the faulty readings."""
        super().begin(env)
        self._observer = ForecastObserver(env.constraints, env.dynamics)
        self._observer.begin(env.state.weights, None)
        self._reading = env.state.draw

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return bids, as `LearningPolicy` does."""
        state = env.state
        is_faulty = (state.time + 1) % _FAULT_INTERVAL == 0
        self._reading = self._fault(state.draw, self._reading) if is_faulty else state.draw
        env.observations = self._observer.observe(
            replace(state, draw=self._reading), np.random.default_rng(0)
        )
        return super().requests(env)


def run_with_two_kills(config: Config, checkpoint: Path) -> RecordedGrants:
    """Return the grants of learning Ray actors in two processes, one of which is killed twice."""
    policy = load_policy(checkpoint)
    plant = SimulatedPlant(config.environment.held_out(), config.training.evaluation_seed)
    steps = plant.env.episode_length
    options = Options(agents_per_actor=(plant.env.num_agents + 1) // 2)
    grants: list[np.ndarray] = []
    with (
        ray_session(1),
        LearningStore(policy, config, make_online_settings(policy, plant.env), checkpoint, None) as store,
        Deployment(plant, policy, config.coordination, options, learning=store) as deployment,
    ):

        def record(effect: Effect) -> None:
            grants.append(effect.grants)
            if len(grants) in (steps // 3, 2 * steps // 3):
                deployment.fleet.kill(0)  # it hosts the largest team

        deployment.on_effect = record
        summary = deployment.run(steps)
    if (summary.deaths, summary.over_capacity) != (2, 0):
        raise RuntimeError(f"expected 2 deaths and no decision over capacity, got {summary}")
    return RecordedGrants(grants)
