"""Online learning: agents that bid by slack keep fitting their own networks to the prices that they meet.

Each agent has three networks. The *acting* one bids. The *candidate* is fitted to the hindsight targets of
the agent's recent history. The *trained* one never changes: targets are shrunk towards it while the history
is short. A guard replays the last days, and lets the candidate act only if it would have been cheaper and
fits about as well.

Axes: n agents, R resources, T steps of history, C columns of an observation, K knots.
"""

from __future__ import annotations

import copy
import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
import torch

from camac_dra.environment.agreement import Agreement
from camac_dra.environment.observations.slack import NUM_COLUMNS, day_length, pool_load
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models.acting import JointPolicy
from camac_dra.models.networks.slack import SlackNetwork
from camac_dra.training.algorithms.hindsight import ObservationHistory, compute_hindsight, squared_error

LearnerState = dict[str, np.ndarray]
"""Everything that n agents have learned. Every array has the agents as its first axis."""

_UPDATES_PER_DAY = 2
_HISTORY_DAYS = 28
_HALF_LIFE_DAYS = 10.0  # after which a step is drawn half as often
_PRIOR_DAYS = 12.0  # half-life of the trained network's share in the targets
_TRIAL_DAYS = 5
_MIN_TRIAL_DAYS = 2
_MAX_HISTORY = 2048  # steps, unless deadlines need more
_GRADIENT_STEPS = 6
_BATCH_SIZE = 64
_MOMENTS = ("exp_avg", "exp_avg_sq")  # of Adam
_MAX_LOAD = 0.85  # mean arrivals over capacity during the trial
_MAX_LOSS_RATIO = 1.1  # of the candidate to the acting network


@dataclass(frozen=True)
class OnlineSettings:
    """The pace of online learning, in steps."""

    day: int
    learning_rate: float
    seed: int

    @property
    def interval(self) -> int:
        """Steps between two updates."""
        return max(1, self.day // _UPDATES_PER_DAY)


@dataclass(frozen=True)
class Update:
    """The result of one update, by agent (n,)."""

    loss: np.ndarray  # of the candidate; NaN if no step of the history was valid
    accepted: np.ndarray  # bool, whether the candidate acts now


class OnlineLearner:
    """The networks, optimisers and histories of n agents.

    The networks are stacked for speed only: an agent learns the same alone as beside others. `update` may
    run in another thread than `act` and `observe`, one call at a time.

    Attributes:
        acting: the networks that bid; an update replaces the object, and never changes it.
        steps: observations so far.
    """

    def __init__(
        self, networks: Sequence[SlackNetwork], agents: Sequence[int], settings: OnlineSettings
    ) -> None:
        """Start from copies of the trained ``networks``; the ``agents``' indices seed their minibatches."""
        self._agents = list(agents)
        self._settings = settings
        self._trained = SlackNetwork.stack(networks)
        self.acting = copy.deepcopy(self._trained)
        self._candidate = copy.deepcopy(self._trained)
        self._optimizer = torch.optim.Adam(self._candidate.parameters(), settings.learning_rate, fused=True)
        for part in self._candidate.parameters():  # Adam's own initial state, so that there always is one
            moments = {name: torch.zeros_like(part) for name in _MOMENTS}
            self._optimizer.state[part] = {"step": torch.zeros(()), **moments}
        slacks = self._trained.num_slacks
        length = max(min(_HISTORY_DAYS * settings.day, _MAX_HISTORY), 4 * slacks)
        self._trial_steps = max(_TRIAL_DAYS * settings.day, 3 * slacks)
        # A trial's last steps are never settled; with short steps, the history may be less than two days.
        self._min_settled = min(max(_MIN_TRIAL_DAYS * settings.day - slacks, 2 * slacks), length // 2)
        self._history: deque[np.ndarray] = deque(maxlen=length)  # (n, R, C) each
        self._accepted = np.zeros(len(self._agents), int)
        self.steps = 0

    @torch.no_grad()
    def act(self, observations: np.ndarray) -> np.ndarray:
        """Return bids (n, P, R) for observations (n, F)."""
        bids = self.acting(torch.tensor(observations, dtype=torch.float32))
        return bids.unflatten(1, (-1, self.acting.num_resources)).numpy()

    def observe(self, observations: np.ndarray) -> None:
        """Add observations (n, F) to the history."""
        tables = observations.reshape(len(observations), -1, self._trained.num_resources)
        self._history.append(tables[:, :NUM_COLUMNS].swapaxes(1, 2).astype(np.float32))
        self.steps += 1

    def mark_gap(self) -> None:
        """Note that the next observation does not follow the last one."""
        if self._history:
            self._history.append(np.full_like(self._history[-1], np.nan))

    @property
    def update_is_due(self) -> bool:
        """Whether it is time for an update; the first one needs a day of history."""
        return self.steps >= self._settings.day and self.steps % self._settings.interval == 0

    def update(self, pause: Callable[[], object] = lambda: None) -> Update:
        """Fit the candidates, and let those act that pass the guard.

        ``pause`` is called between short pieces of work, and may block to give way to a decision.
        """
        history = ObservationHistory.of(torch.from_numpy(np.stack(self._history.copy(), axis=2)))
        loss, acting_loss = self._fit(history, pause)
        self._reset_diverged()
        pause()
        fits = loss < _MAX_LOSS_RATIO * acting_loss  # wild weights may be lucky for days, but do not fit
        trial = history.last(self._trial_steps)
        settled = trial.settled(self._trained.num_slacks)
        accepted = fits & self._is_conclusive(trial, settled) & self._is_cheaper(trial, settled)
        acting = copy.deepcopy(self.acting)
        _copy_rows(self._candidate, acting, accepted)
        self.acting = acting
        self._accepted += accepted.numpy()
        return Update(loss.numpy(), accepted.numpy())

    def _fit(self, history: ObservationHistory, pause: Callable[[], object]) -> tuple[torch.Tensor, torch.Tensor]:
        """Take gradient steps; return the final loss (n,) of the candidates and of the acting networks."""
        hindsight = compute_hindsight(self._candidate, history)
        rows = self._draw_rows(hindsight.known)  # (n, steps * batch)
        agents = torch.arange(len(rows))[:, None]
        columns = history.columns.flatten(1, 2)[agents, rows]
        known = hindsight.known.flatten(1)[agents, rows]
        with torch.no_grad():
            targets = self._shrink_targets(hindsight.targets.flatten(1, 2)[agents, rows], columns)

        def loss_of(network: SlackNetwork, batch: torch.Tensor | slice = slice(None)) -> torch.Tensor:
            return (squared_error(network, columns[:, batch], targets[:, batch]) * known[:, batch]).mean(1)

        for batch in torch.arange(rows.shape[1]).split(_BATCH_SIZE):
            pause()
            self._optimizer.zero_grad()
            loss_of(self._candidate, batch).sum().backward()
            self._optimizer.step()
        with torch.no_grad():
            return torch.where(known.any(1), loss_of(self._candidate), math.nan), loss_of(self.acting)

    def _shrink_targets(self, targets: torch.Tensor, columns: torch.Tensor) -> torch.Tensor:
        """Return targets (n, rows, K) moved towards the trained network, since a few days can mislead.

        Its share fades with time, and at once if it predicts worse than a constant, as after a new tariff.
        """
        trained = self._trained.estimate(columns)
        error = (trained - targets).square().mean((1, 2))
        skill = (targets.var(1).mean(1) / error).nan_to_num(1.0).clamp(max=1.0)
        fading = 0.5 ** (self.steps / (_PRIOR_DAYS * self._settings.day))
        return targets.lerp(trained, fading * skill[:, None, None])

    def _draw_rows(self, known: torch.Tensor) -> torch.Tensor:
        """Draw each agent's rows among its known ones (n, R, T), recent ones more often."""
        age = np.arange(known.shape[2])[::-1]
        odds = known.numpy() * 0.5 ** (age / (_HALF_LIFE_DAYS * self._settings.day))
        cumulative = odds.reshape(len(odds), -1).cumsum(axis=1)
        rows = []
        for agent, bounds in zip(self._agents, cumulative, strict=True):
            rng = np.random.default_rng([self._settings.seed, agent, self.steps])
            rows.append(bounds.searchsorted(rng.random(_GRADIENT_STEPS * _BATCH_SIZE) * bounds[-1]))
        return torch.from_numpy(np.stack(rows))

    def _reset_diverged(self) -> None:
        """Restart from the acting weights any candidate whose weights are not finite."""
        parameters = list(self._candidate.parameters())
        diverged = ~torch.cat([part.detach().flatten(1) for part in parameters], 1).isfinite().all(1)
        if diverged.any():
            _copy_rows(self.acting, self._candidate, diverged)
            for part in parameters:
                for name in _MOMENTS:
                    self._optimizer.state[part][name][diverged] = 0.0

    def _is_conclusive(self, trial: ObservationHistory, settled: torch.Tensor) -> torch.Tensor:
        """Return for which agents (n,) a replay at recorded prices says anything about new bids.

        One with few ``settled`` steps (n, R, T) does not. Nor does one of a nearly full pool: there, new
        bids mostly move the price.
        """
        load = pool_load(trial.columns).where(trial.valid, 0.0).sum(2) / trial.valid.sum(2).clamp(min=1)
        return (load.amax(1) <= _MAX_LOAD) & (settled.sum(2).amin(1) >= self._min_settled)

    def _is_cheaper(self, trial: ObservationHistory, settled: torch.Tensor) -> torch.Tensor:
        """Return which candidates (n,) would have run the work of the ``settled`` steps for less."""
        saved = compute_hindsight(self.acting, trial).costs - compute_hindsight(self._candidate, trial).costs
        return saved.where(settled, 0.0).sum((1, 2)) > 0.0

    def get_state(self) -> LearnerState:
        """Return a copy of the state; not during an update."""
        count = len(self._agents)
        observed = self._history.copy()
        length = self._history.maxlen or 0
        history = np.full((count, length, self._trained.num_resources, NUM_COLUMNS), np.nan, np.float32)
        if observed:
            np.stack(observed, axis=1, out=history[:, length - len(observed) :])
        optimizer_steps = int(next(iter(self._optimizer.state.values()))["step"])
        return {
            **{name: tensor.numpy().copy() for name, tensor in self._tensors().items()},
            "history": history,
            "optimizer_steps": np.full(count, optimizer_steps),
            "steps": np.full(count, self.steps),
            "accepted": self._accepted.copy(),
        }

    def set_state(self, state: LearnerState) -> None:
        """Continue from a state, whose agents may have been in different learners.

        Raises:
            KeyError, ValueError: the state is that of other networks.
        """
        for name, tensor in self._tensors().items():
            tensor.copy_(torch.tensor(state[name].reshape(tensor.shape)))
        for moments in self._optimizer.state.values():
            moments["step"].fill_(int(state["optimizer_steps"].max()))
        self.steps = int(state["steps"].max())
        self._accepted = state["accepted"].reshape(len(self._agents)).copy()
        shape = (len(self._agents), -1, self._trained.num_resources, NUM_COLUMNS)
        rows = state["history"].reshape(shape).swapaxes(0, 1).copy()  # (T, n, R, C)
        begun = np.logical_or.accumulate(np.isfinite(rows).any(axis=(1, 2, 3)))
        self._history.clear()
        self._history.extend(rows[begun])

    def _tensors(self) -> dict[str, torch.Tensor]:
        """Return the weights and the optimiser's moments by name; they are not copies."""
        networks = {"acting": self.acting, "candidate": self._candidate, "trained": self._trained}
        tensors = {
            f"{role}.{name}": tensor
            for role, network in networks.items()
            for name, tensor in network.state_dict().items()
        }
        for name, part in self._candidate.named_parameters():
            tensors |= {f"{moment}.{name}": self._optimizer.state[part][moment] for moment in _MOMENTS}
        return tensors


@torch.no_grad()
def _copy_rows(source: SlackNetwork, target: SlackNetwork, chosen: torch.Tensor) -> None:
    for new, old in zip(source.parameters(), target.parameters(), strict=True):
        old[chosen] = new[chosen]


def learns_online(policy: object) -> bool:
    """Return whether a policy's agents can keep learning while they work."""
    return isinstance(policy, JointPolicy) and isinstance(policy.actors[0].torso, SlackNetwork)


def networks_of(policy: JointPolicy, agents: Sequence[int]) -> list[SlackNetwork]:
    """Return the network that bids for each of these agents."""
    assert policy.team is not None
    return [policy.actors[policy.team.assignment[agent]].torso for agent in agents]


def settings_of(
    policy: JointPolicy, env: VectorEnvironment, learning_rate: float | None = None
) -> OnlineSettings:
    """Return how a policy learns in an environment; the learning rate defaults to that of its training."""
    assert policy.config is not None
    rate = policy.config.model.learning_rate if learning_rate is None else learning_rate
    return OnlineSettings(day_length(env.dynamics), rate, policy.config.training.seed)


class LearningPolicy:
    """Agents that learn online, on arrays: ``deploy --learn`` without Ray.

    Every episode starts from the trained weights.
    """

    name = "learning"
    description = "the trained agents, each learning on its own while it works"
    agreement: Agreement | None = None

    def __init__(self, policy: JointPolicy, learning_rate: float | None = None) -> None:
        self._policy = policy
        self._learning_rate = learning_rate
        self.learner: OnlineLearner

    def begin(self, env: VectorEnvironment) -> None:
        """Give every agent of every environment its own copy of the trained network."""
        agents = [*range(env.num_agents)] * env.num_envs
        settings = settings_of(self._policy, env, self._learning_rate)
        self.learner = OnlineLearner(networks_of(self._policy, agents), agents, settings)

    def requests(self, env: VectorEnvironment) -> np.ndarray:
        """Return bids (B, N, P, R), then learn if an update is due."""
        observations = env.observations.reshape(env.num_envs * env.num_agents, -1)
        bids = self.learner.act(observations)
        self.learner.observe(observations)
        if self.learner.update_is_due:
            self.learner.update()
        return env.requests_from_actions(bids.reshape(env.num_envs, env.num_agents, *bids.shape[1:]))
