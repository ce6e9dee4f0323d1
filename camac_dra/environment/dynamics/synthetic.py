"""Synthetic dynamics: daily demand cycles with noise and bursts, time-of-use prices and outages.

Agents may also leave and rejoin during an episode.
"""

import math

import numpy as np

from camac_dra.config.schema.environment import EnvironmentConfig
from camac_dra.config.schema.traces import SyntheticConfig
from camac_dra.environment.allocation.constraints import Constraints
from camac_dra.environment.dynamics import World
from camac_dra.environment.dynamics.queues import Draw, Queues

# Random numbers are drawn for many steps at once, up to this many per array. This limits both the call
# overhead of small problems and the memory use of large ones.
_CHUNK_CELLS = 1 << 16


class SyntheticDynamics(Queues):
    """Generates random demand with a daily cycle, noise and occasional bursts.

    An agent's demand is ``load * fair_share * base * day * noise * burst / E[burst]``:

    - ``load`` is the mean demand as a multiple of ``fair_share``, the agent's fair share of the capacity.
    - ``base`` makes some agents demand more than others. It is a Dirichlet sample over the agents, scaled to
      a mean of 1, and is drawn per episode and resource.
    - ``day`` is a daily sine wave. Its phase is drawn per episode, with a random offset for each agent.
    - ``noise`` and ``burst`` are drawn per agent and step, and apply to all of the agent's resources.

    `SyntheticConfig` holds the parameters of these factors.
    """

    settings: SyntheticConfig

    Settings = SyntheticConfig

    def __init__(self, problem: EnvironmentConfig, constraints: Constraints, num_envs: int) -> None:
        """Set up the demand generator; each agent's demand is scaled by its fair share in ``constraints``."""
        super().__init__(problem, constraints, num_envs)
        settings = self.settings
        length = self.episode_length
        self.steps_per_day = settings.day_length
        expected_burst = 1.0 + settings.burst_probability * (settings.burst_size - 1.0)
        self._scale = settings.load * constraints.fair_share / expected_burst  # (N, R)
        if constraints.access is not None:
            self._scale = self._scale * constraints.access
        self._chunk_length = max(1, min(length + 1, _CHUNK_CELLS // (num_envs * self.num_agents)))
        nominal = constraints.capacity[None]  # (1, K, R)
        left = np.where(np.isfinite(nominal), 1.0 - settings.outage_fraction, 1.0)
        self._nominal = nominal
        self._reduced = nominal * left
        self._omega = 2.0 * math.pi / settings.day_length
        price = self.tariff(np.arange(length + 1))  # (T + 1,)
        self._prices = np.repeat(price[:, None, None], self.num_resources, axis=2)  # (T + 1, 1, R)
        self._arrays: dict[str, np.ndarray] = {}
        self._chunk_start = 0

    def tariff(self, time: np.ndarray) -> np.ndarray:
        """Return the price (T,) at the given steps. It is known in advance, and equal for all resources."""
        swing = np.sin(self._omega * time + 1.0)  # radians; the demand's phase is random
        return np.maximum(self.settings.price_base + self.settings.price_amplitude * swing, 0.0)

    def begin(self, rng: np.random.Generator, episode: int) -> World:
        """Sample each agent's mean demand, daily phase and usable share of grants, fixed for an episode."""
        settings = self.settings
        shape = self.cells[:2]
        base = np.ones(self.cells)  # (B, N, R)
        if settings.base_concentration is not None:
            alpha = np.full(self.num_agents, settings.base_concentration)
            drawn = rng.dirichlet(alpha, size=(self.num_envs, self.num_resources))  # (B, R, N)
            base = np.ascontiguousarray(drawn.transpose(0, 2, 1)) * self.num_agents
        day = rng.uniform(0.0, 2.0 * math.pi, (self.num_envs, 1))  # (B, 1)
        phase = day + rng.normal(0.0, 1.0, shape) * settings.phase_spread  # (B, N)
        self._arrays = {"base": base * self._scale, "phase": phase}
        if settings.yield_low < 1.0:
            self._arrays["yield"] = rng.uniform(settings.yield_low, 1.0, self.cells)  # (B, N, R)
        if settings.outage_probability > 0.0:
            groups = (self.num_envs, *self._nominal.shape[1:])
            self._arrays["outage"] = np.zeros(groups, np.int64)  # (B, K, R)
        if settings.leave_probability > 0.0:
            self._arrays["present"] = np.ones(shape, bool)  # (B, N)
        self._draw_chunk(rng, 0)
        return super().begin(rng, episode)

    def draw(self, rng: np.random.Generator, time: int) -> Draw:
        """Sample the arrivals, prices, outages and departures for step ``time``."""
        if time >= self._chunk_start + self._chunk_length:
            self._draw_chunk(rng, time)
        step = time - self._chunk_start
        arrivals = self._arrays["base"] * self._arrays["level"][step]  # (B, N, R) * (B, N, 1)
        draw = Draw(arrivals, self._prices[time], service_yield=self._arrays.get("yield"))
        if "outage" in self._arrays:
            self._outage(rng, draw)
        if "present" in self._arrays:
            self._churn(rng, draw)
        return draw

    def clock(self, time: int) -> tuple[float, float]:
        """Return sine and cosine of the time of day."""
        return math.sin(self._omega * time), math.cos(self._omega * time)

    def _draw_chunk(self, rng: np.random.Generator, start: int) -> None:
        """Sample demand multipliers (daily cycle, noise and bursts) for a block of steps from ``start``."""
        settings = self.settings
        shape = (self._chunk_length, self.num_envs, self.num_agents)
        hours = self._omega * np.arange(start, start + self._chunk_length)[:, None, None]  # (S, 1, 1)
        level = np.sin(hours + self._arrays["phase"])  # (S, B, N)
        level *= settings.day_amplitude
        level += 1.0
        level *= np.exp(rng.standard_normal(shape) * settings.noise - 0.5 * settings.noise**2)
        level[rng.random(shape) < settings.burst_probability] *= settings.burst_size
        self._arrays["level"] = level[..., None]
        self._chunk_start = start

    def _outage(self, rng: np.random.Generator, draw: Draw) -> None:
        """Start random outages, and reduce the capacity of the affected capacity groups in ``draw``."""
        left = self._arrays["outage"]
        starts = (rng.random(left.shape) < self.settings.outage_probability) & (left == 0)
        left[starts] = self.settings.outage_duration
        draw.capacity = np.where(left > 0, self._reduced, self._nominal)
        np.maximum(left - 1, 0, out=left)

    def _churn(self, rng: np.random.Generator, draw: Draw) -> None:
        """Sample which agents leave at the end of this step and which agents rejoin in the next step."""
        present = self._arrays["present"]
        chance = rng.random(present.shape)  # (B, N)
        draw.present = present
        draw.leaving = present & (chance < self.settings.leave_probability)
        draw.arrivals *= present[..., None]
        joins = ~present & (chance < self.settings.join_probability)
        self._arrays["present"] = (present & ~draw.leaving) | joins
