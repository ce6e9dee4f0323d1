"""Online learning: bidding agents keep training their own networks on the prices that they observe.

This applies to agents whose bids depend on slack, which is the time left until a deadline. Each agent has
three networks:

- The *acting* network makes the bids.
- The *candidate* network is fitted to targets computed in hindsight from the agent's recent history.
- The *trained* network is the result of offline training, and never changes. While the history is short, the
  targets are pulled towards this network's predictions.

The candidate replaces the acting network only if it passes all checks in `OnlineLearner._accept_or_reject`.

Axes: n agents, R resources, T steps of history, C observation columns, K knots (the slack values at which a
network predicts the cost of waiting).
"""

import copy
import itertools
import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Self

import numpy as np
import torch

from camac_dra.environment.observations.slack import NUM_COLUMNS, SlackFeature, pool_load
from camac_dra.models.networks.slack import SlackNetwork
from camac_dra.training.algorithms.hindsight import ObservationHistory, compute_hindsight, squared_error
from camac_dra.training.algorithms.update_rules import OPTIMIZERS
from camac_dra.training.online.learner import (
    AgentLearner,
    LearnerState,
    OnlineSettings,
    Update,
    assign_rows,
    select_rows,
)

_HISTORY_DAYS = 28
_HALF_LIFE_DAYS = 10.0  # age at which a step is sampled half as often
_PRIOR_DAYS = 12.0  # half-life of the trained network's share in the targets
_TRIAL_DAYS = 5
_MIN_TRIAL_DAYS = 2
_MAX_HISTORY = 2048  # steps, unless deadlines need more
_GRADIENT_STEPS = 6
_BATCH_SIZE = 64
_ADAM = OPTIMIZERS["adam"]
_ADAM_OPTIONS = {**_ADAM.options, "eps": 1e-8}
_MAX_LOAD = 0.85  # mean arrivals over capacity during the trial
_MAX_LOSS_RATIO = 1.1  # candidate's loss over the acting network's loss


class OnlineLearner(AgentLearner[SlackNetwork]):
    """The networks, optimisers and histories of n agents that bid by slack."""

    def __init__(
        self,
        networks: Sequence[SlackNetwork],
        agents: Sequence[int],
        settings: OnlineSettings,
        *,
        skips_urgent: bool = False,
    ) -> None:
        """Initialise the agents with copies of the offline-trained ``networks``.

        ``agents`` holds each agent's index in the whole team. That index is part of the random seed with
        which the agent samples its minibatches. With ``skips_urgent``, agents whose work cannot wait are not
        trained, and their loss is NaN. Their bids are the same either way.
        """
        super().__init__(networks, settings)
        self._agents = list(agents)
        self._skips_urgent = skips_urgent
        self._trained = copy.deepcopy(self.acting)
        self._candidate = copy.deepcopy(self._trained)
        self._adam_states = {part: _ADAM.initial_state(part) for part in self._candidate.parameters()}
        slacks = self._trained.num_slacks
        length = max(min(_HISTORY_DAYS * settings.day, _MAX_HISTORY), 4 * slacks)
        self._trial_steps = max(_TRIAL_DAYS * settings.day, 3 * slacks)
        # A trial's last steps are never settled; with short steps, the history may be less than two days.
        self._min_settled = min(max(_MIN_TRIAL_DAYS * settings.day - slacks, 2 * slacks), length // 2)
        self._history: deque[np.ndarray] = deque(maxlen=length)  # (n, R, C) each

    @classmethod
    def build(cls, networks: Sequence[SlackNetwork], agents: Sequence[int], settings: OnlineSettings) -> Self:
        """Return a learner that does not train agents whose work cannot wait."""
        return cls(networks, agents, settings, skips_urgent=True)

    @torch.no_grad()
    def act(self, observations: np.ndarray) -> np.ndarray:
        """Return the agents' bids (n, P, R), their demand at P price levels, for observations (n, F)."""
        bids = self.acting(torch.tensor(observations, dtype=torch.float32))
        return bids.unflatten(1, (-1, self.acting.num_resources)).numpy()

    def observe(self, observations: np.ndarray) -> None:
        """Add observations (n, F) to the history."""
        tables = observations.reshape(len(observations), -1, self._trained.num_resources)
        self._history.append(tables[:, :NUM_COLUMNS].swapaxes(1, 2).astype(np.float32))
        self.steps += 1

    def mark_gap(self) -> None:
        """Add a marker to the observation history to show that some steps were missed at this point."""
        if self._history:
            self._history.append(np.full_like(self._history[-1], np.nan))

    def update(self, pause: Callable[[], object] = lambda: None) -> Update:
        """Train each agent's candidate network on recent observations, and bid with it if it proves better.

        The candidate is a separate copy of the network that currently makes the agent's bids. It replaces
        that network only if it passes the checks in `_accept_or_reject`.

        ``pause`` is called at short intervals during the update. It may block, so that an urgent bidding
        decision can use the CPU first.
        """
        observed = np.stack(self._history.copy(), axis=2)  # (n, R, T, C)
        can_wait = observed[..., SlackFeature.PATIENCE].max(axis=(1, 2)) > 1.0
        rows = can_wait if self._skips_urgent else np.ones_like(can_wait)
        if not rows.any():
            return Update.of(rows)
        part = self._select(rows)
        update = Update.of(rows, *part._train(observed[rows], pause))
        self._assign(rows, part)
        self._accepted += update.accepted
        return update

    def _select(self, rows: np.ndarray) -> OnlineLearner:
        """Return a learner with copies of the networks and moments of the agents in the mask ``rows``."""
        part = copy.copy(self)
        part._agents = list(itertools.compress(self._agents, rows))
        part.acting = select_rows(self.acting, rows)
        part._candidate = select_rows(self._candidate, rows)
        part._trained = select_rows(self._trained, rows)
        part._adam_states = {  # the step counts stay shared
            parameter: state | {name: state[name][rows] for name in _ADAM.moments}
            for parameter, state in zip(part._candidate.parameters(), self._adam_states.values(), strict=True)
        }
        return part

    def _assign(self, rows: np.ndarray, part: OnlineLearner) -> None:
        """Copy the weights and Adam's moments back from a learner that `_select` returned."""
        assign_rows(self._candidate, rows, part._candidate)
        for state, learned in zip(self._adam_states.values(), part._adam_states.values(), strict=True):
            for name in _ADAM.moments:
                state[name][rows] = learned[name]
        acting = copy.deepcopy(self.acting)
        assign_rows(acting, rows, part.acting)
        self.acting = acting

    def _train(self, observed: np.ndarray, pause: Callable[[], object]) -> tuple[np.ndarray, np.ndarray]:
        """Update the networks in place; return the candidates' losses and the mask of those accepted."""
        history = ObservationHistory.of(torch.from_numpy(observed))
        loss, acting_loss = self._fit(history, pause)
        self._reset_diverged()
        pause()
        accepted = self._accept_or_reject(history, loss, acting_loss).numpy()
        assign_rows(self.acting, accepted, select_rows(self._candidate, accepted))
        return loss.numpy(), accepted

    def _accept_or_reject(
        self, history: ObservationHistory, loss: torch.Tensor, acting_loss: torch.Tensor
    ) -> torch.Tensor:
        """Return a mask (n,) of the agents that should start bidding with their newly trained network.

        The newly trained network is the candidate, and the one that currently bids is the acting network.
        Both are backtested: their bids are replayed against the prices of the last few days. A candidate is
        rejected for any of these reasons:

        - Its loss is NaN, or at least ``_MAX_LOSS_RATIO`` times the acting network's loss. This catches a
          diverged network, which can do well in the backtest by luck but cannot fit the regression targets.
        - The backtest has too few usable steps. A step is usable only if, for work that arrives in that step,
          all prices up to the deadline are known.
        - The load on the resource pool exceeds ``_MAX_LOAD``. At such a load, different bids would have led
          to different prices, so a backtest at the recorded prices is misleading.
        - Its cost in the backtest is not lower than the acting network's cost.
        """
        trial = history.last(self._trial_steps)
        settled = trial.settled(self._trained.num_slacks)  # (n, R, T)
        load = pool_load(trial.columns).where(trial.valid, 0.0).sum(2) / trial.valid.sum(2).clamp(min=1)
        saved = compute_hindsight(self.acting, trial).costs - compute_hindsight(self._candidate, trial).costs

        fits_targets = loss < _MAX_LOSS_RATIO * acting_loss
        has_enough_prices = settled.sum(2).amin(1) >= self._min_settled
        pool_has_room = load.amax(1) <= _MAX_LOAD
        is_cheaper = saved.where(settled, 0.0).sum((1, 2)) > 0.0
        return fits_targets & has_enough_prices & pool_has_room & is_cheaper

    def _fit(
        self, history: ObservationHistory, pause: Callable[[], object]
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Train the candidates on ``history``; return their losses (n,) on it, then the acting networks'."""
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
            self._gradient_step(loss_of(self._candidate, batch).sum())
        with torch.no_grad():
            return torch.where(known.any(1), loss_of(self._candidate), math.nan), loss_of(self.acting)

    def _gradient_step(self, loss: torch.Tensor) -> None:
        self._candidate.zero_grad()
        loss.backward()
        parameters = list(self._adam_states)
        gradients = [part.grad for part in parameters]
        states = list(self._adam_states.values())
        with torch.no_grad():
            _ADAM.function(parameters, gradients, states, lr=self._settings.learning_rate, **_ADAM_OPTIONS)

    def _shrink_targets(self, targets: torch.Tensor, columns: torch.Tensor) -> torch.Tensor:
        """Blend the regression ``targets`` (n, rows, K) with the offline-trained network's predictions.

        Blending guards against overfitting to a few days of data. The weight given to the predictions decays
        as more steps are observed. That weight is also reduced when the predictions match ``targets`` worse
        than a constant would, for example after a tariff change.
        """
        trained = self._trained.estimate(columns)
        error = (trained - targets).square().mean((1, 2))
        skill = (targets.var(1).mean(1) / error).nan_to_num(1.0).clamp(max=1.0)
        fading = 0.5 ** (self.steps / (_PRIOR_DAYS * self._settings.day))
        return targets.lerp(trained, fading * skill[:, None, None])

    def _draw_rows(self, known: torch.Tensor) -> torch.Tensor:
        """Return the indices of random training examples from each agent's history, favouring recent steps.

        An example is one resource in one step. ``known`` (n, R, T) marks the examples that may be sampled.
        The returned indices refer to its last two axes, flattened.
        """
        age = np.arange(known.shape[2])[::-1]
        odds = known.numpy() * 0.5 ** (age / (_HALF_LIFE_DAYS * self._settings.day))
        cumulative = odds.reshape(len(odds), -1).cumsum(axis=1)
        rows = []
        for agent, bounds in zip(self._agents, cumulative, strict=True):
            rng = np.random.default_rng([self._settings.seed, agent, self.steps])
            rows.append(bounds.searchsorted(rng.random(_GRADIENT_STEPS * _BATCH_SIZE) * bounds[-1]))
        return torch.from_numpy(np.stack(rows))

    def _reset_diverged(self) -> None:
        """Reset each candidate network whose weights are no longer finite to the network that bids."""
        parameters = list(self._candidate.parameters())
        diverged = ~torch.cat([part.detach().flatten(1) for part in parameters], 1).isfinite().all(1).numpy()
        if diverged.any():
            assign_rows(self._candidate, diverged, select_rows(self.acting, diverged))
            for part in parameters:
                for name in _ADAM.moments:
                    self._adam_states[part][name][diverged] = 0.0

    def get_state(self) -> LearnerState:
        """Return a copy of the state. Do not call this during an update."""
        count = len(self._agents)
        observed = self._history.copy()
        length = self._history.maxlen or 0
        history = np.full((count, length, self._trained.num_resources, NUM_COLUMNS), np.nan, np.float32)
        if observed:
            np.stack(observed, axis=1, out=history[:, length - len(observed) :])
        optimizer_steps = int(next(iter(self._adam_states.values()))["step"])
        return {
            **super().get_state(),
            "history": history,
            "optimizer_steps": np.full(count, optimizer_steps),
        }

    def set_state(self, state: LearnerState) -> None:
        """Restore the networks, optimisers and histories."""
        super().set_state(state)
        for moments in self._adam_states.values():
            moments["step"].fill_(int(state["optimizer_steps"].max()))
        shape = (len(self._agents), -1, self._trained.num_resources, NUM_COLUMNS)
        rows = state["history"].reshape(shape).swapaxes(0, 1).copy()  # (T, n, R, C)
        started = np.logical_or.accumulate(np.isfinite(rows).any(axis=(1, 2, 3)))
        self._history.clear()
        self._history.extend(rows[started])

    def _tensors(self) -> dict[str, torch.Tensor]:
        """Return the networks' weights and the optimiser's moments by name, without copying them."""
        networks = {"acting": self.acting, "candidate": self._candidate, "trained": self._trained}
        tensors = {
            f"{role}.{name}": tensor
            for role, network in networks.items()
            for name, tensor in network.state_dict().items()
        }
        for name, part in self._candidate.named_parameters():
            tensors |= {f"{moment}.{name}": self._adam_states[part][moment] for moment in _ADAM.moments}
        return tensors
