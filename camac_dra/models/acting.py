"""From observations to actions, in training, evaluation and deployment alike: an `Actor` for each policy,
and the `JointPolicy` of all agents.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Protocol, runtime_checkable

import numpy as np
import torch
from torch import nn

from camac_dra.environment.agreement import Agreement
from camac_dra.models.distributions import ActionDistribution, ActionHead
from camac_dra.models.scaling import ObservationScaler
from camac_dra.models.team import Team
from camac_dra.utils.errors import CheckpointError, ModelError, check_each, did_you_mean
from camac_dra.utils.schema import Config


@runtime_checkable
class Policy(Protocol):
    """What acts on observations."""

    def act(self, observation: np.ndarray) -> Any:
        """Return the action for one observation."""
        ...


class Actor(nn.Module):
    """Scales observations, maps them to features, and these to the inputs of an action distribution.

    The networks of algorithms extend it by critics and the like. ``ACTS`` are the parts of the weights that
    acting needs: they are what is sent to sampling processes, and what a checkpoint's policy is made of.

    Attributes:
        head: how outputs are read as distributions of actions.
        input_shape: of one observation as the network takes it: (F,), or (E, F + 1) for rows of entities with
            a mask in the last column; () for whatever comes.
        torso: maps scaled observations (rows, *input_shape) to features (rows, H).
        output: maps features to what the head reads; None: the features are that.
    """

    ACTS: tuple[str, ...] = ("observation_scaler.", "torso.", "output.", "log_std")

    def __init__(
        self,
        head: ActionHead,
        input_shape: tuple[int, ...],
        torso: Any,
        output: nn.Linear | None,
        observation_scaler: ObservationScaler | None = None,
    ) -> None:
        super().__init__()
        self.head, self.input_shape = head, input_shape
        self.observation_scaler, self.torso, self.output = observation_scaler, torso, output
        deviations = head.num_deviations
        self.log_std = nn.Parameter(torch.full((deviations,), -0.5)) if deviations else None

    @property
    def device(self) -> torch.device:
        """Where the weights are; the CPU for a model without any."""
        return next((p.device for p in self.parameters()), torch.device("cpu"))

    @property
    def memory_size(self) -> int:
        """M, numbers that the network remembers between steps."""
        return getattr(self.torso, "memory_size", 0)

    def forward(self, observations: torch.Tensor) -> torch.Tensor:
        """Return the head's inputs (O, rows) for raw observations (rows, *shape) float32."""
        return self.from_features(self.torso(self.scaled(observations)))

    def step(self, observations: torch.Tensor, memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the head's inputs (O, rows) and the memories (rows, M) after raw observations."""
        features, memory = self.torso.remember(self.scaled(observations), memory)
        return self.from_features(features), memory

    def scaled(self, observations: torch.Tensor) -> torch.Tensor:
        """Return observations (..., *shape) as the networks take them, (rows, *input_shape)."""
        x = observations.reshape(-1, *self.input_shape) if self.input_shape else observations
        return x if self.observation_scaler is None else self.observation_scaler(x)

    def from_features(self, features: torch.Tensor) -> torch.Tensor:
        """Return the head's inputs (O, rows) for features (rows, H)."""
        if type(self.output) is nn.Linear:  # a tall product is faster than a wide one and a transposed copy
            outputs = torch.addmm(self.output.bias[:, None], self.output.weight, features.t())
        else:
            outputs = (features if self.output is None else self.output(features)).t()
        if self.log_std is None:
            return outputs
        return torch.cat([outputs, self.log_std[:, None].expand_as(outputs)])

    def acting_weights(self) -> dict[str, torch.Tensor]:
        """Return copies of the weights that acting needs, by name."""
        return {name: value.detach().to("cpu", copy=True) for name, value in self._acting(self.state_dict())}

    def load_acting_weights(self, weights: Mapping[str, torch.Tensor]) -> None:
        """Take over what acting needs of a policy's weights.

        Raises:
            CheckpointError: they do not fit.
        """
        try:
            missing, _ = self.load_state_dict(dict(self._acting(weights)), strict=False)
        except RuntimeError as error:
            raise CheckpointError(
                f"weights do not fit the network: {str(error).splitlines()[-1].strip()}"
            ) from None
        if lost := [name for name, _ in self._acting(dict.fromkeys(missing))]:
            raise CheckpointError(f"weights do not fit the network: {lost[0]} is missing")

    def _acting(self, weights: Mapping[str, Any]) -> list[tuple[str, Any]]:
        return [(name, value) for name, value in weights.items() if name.startswith(self.ACTS)]


class JointPolicy:
    """The policies of N agents as one, from observations to actions.

    Actors are used, not copied: what they learn shows at once. What networks with memory remember is kept
    here, for each agent of each copy of the environment, until `reset` or `forget`. It pickles, and
    evaluation takes it as it takes heuristics.

    Attributes:
        actors: the networks, one for each policy of the team.
        team: whom they decide for; None: the only actor decides for whoever comes.
        config: of the training that they come from, where that is known.
    """

    name = "trained"
    agreement: Agreement | None = None

    def __init__(
        self, actors: Sequence[Actor], team: Team | None = None, config: Config | None = None
    ) -> None:
        self.actors, self.team, self.config = list(actors), team, config
        self.memory: torch.Tensor | None = None  # (B, N, M) what was seen, where networks remember

    # Rows of many agents and copies

    @torch.no_grad()
    def sample(
        self, observations: torch.Tensor, generator: torch.Generator | None, masks: torch.Tensor | None = None
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Draw actions (B, N, *action_shape); return them and their log-probabilities (B, N).

        ``observations`` are (B, N, *shape) float32; where ``masks`` (B, N, O) is false, an action is
        impossible.
        """
        drawn = [(who, d.sample(generator)) for who, d in self._distributions(observations, masks)]
        actions, log_probs = ([(who, pair[i]) for who, pair in drawn] for i in (0, 1))
        return _together(actions, observations), _together(log_probs, observations)

    @torch.no_grad()
    def actions(
        self,
        observations: np.ndarray,
        agents: Sequence[int] | np.ndarray | None = None,
        masks: np.ndarray | None = None,
    ) -> np.ndarray:
        """Return the most likely actions of n agents (the means of continuous ones), scaled to the bounds.

        Args:
            observations: (B, n, *shape) of those agents, float32.
            agents: (n,) their numbers, each once; None: all N in order.
            masks: (B, n, O) false where an action is impossible; None: all are possible.

        Raises:
            ModelError: the network's outputs are not finite.
        """
        for actor in self.actors:
            if actor.training:  # dropout, variants of a population and the like are for learning
                actor.eval()
        rows = torch.from_numpy(np.ascontiguousarray(observations, np.float32)).to(self.actors[0].device)
        given = None if masks is None else torch.from_numpy(np.ascontiguousarray(masks, bool)).to(rows.device)
        numbers = None if agents is None else np.asarray(agents, int)
        best = [(who, d.mode()) for who, d in self._distributions(rows, given, numbers, finite=True)]
        return self.actors[0].head.to_environment(_together(best, rows).cpu())

    def _distributions(
        self,
        observations: torch.Tensor,
        masks: torch.Tensor | None,
        agents: np.ndarray | None = None,
        finite: bool = False,
    ) -> Iterator[tuple[Any, ActionDistribution]]:
        """Yield what picks the agents of each policy out of the n that ask, and the distributions of what
        they do, (B * those agents) rows.
        """
        for who, mine, actor in self._deciding(agents):
            rows = observations[:, who].flatten(0, 1)
            if actor.memory_size:
                remembered = self.remembered(len(observations))
                inputs, memory = actor.step(rows, remembered[:, mine].flatten(0, 1))
                remembered[:, mine] = memory.unflatten(0, (len(observations), -1))
            else:
                inputs = actor(rows)  # (O, rows)
            if finite and inputs.isnan().any():
                raise ModelError("policy must give numbers, got nan from its network")
            if masks is None:
                yield who, actor.head.distribution(inputs)
            else:
                yield who, actor.head.masked_distribution(inputs, masks[:, who].flatten(0, 1).t())

    def _deciding(self, agents: np.ndarray | None) -> Iterator[tuple[Any, Any, Actor]]:
        """Yield what picks an actor's agents out of the n that ask, and out of all; and the actor."""
        if len(self.actors) == 1:
            yield slice(None), slice(None) if agents is None or self.team is None else agents, self.actors[0]
            return
        assert self.team is not None
        assigned = np.asarray(self.team.assignment)  # (N,)
        asking = np.arange(len(assigned)) if agents is None else agents  # (n,)
        for number, actor in enumerate(self.actors):
            who = np.flatnonzero(assigned[asking] == number)
            if len(who):
                yield who, asking[who], actor

    # Memory

    def remembered(self, copies: int) -> torch.Tensor:
        """Return what is remembered, (B, N, M); zero where nothing was seen yet."""
        shape = (copies, 1 if self.team is None else len(self.team.agent_ids))
        if self.memory is None:
            self.memory = torch.zeros(*shape, self.actors[0].memory_size, device=self.actors[0].device)
        if self.memory.shape[:2] != shape:
            raise ModelError(
                f"observations must be of {tuple(self.memory.shape[:2])} copies and agents as before, got "
                f"{shape}: the policy remembers what each saw; call reset() first"
            )
        return self.memory

    def reset(self) -> None:
        """Forget what was seen: episodes begin."""
        self.memory = None

    def forget(self, copies: np.ndarray) -> None:
        """Forget what was seen in those copies (B,) bool, whose episodes begin anew."""
        if self.memory is not None and copies.any():
            self.memory[torch.from_numpy(copies)] = 0.0

    # One agent

    def act(
        self, observation: np.ndarray, agent_id: str | None = None, action_mask: np.ndarray | None = None
    ) -> Any:
        """Return the action for one observation (*shape) of an agent: an int where actions are discrete.

        ``agent_id`` may be left out where one policy decides for all and remembers nothing; ``action_mask``
        is false where an action is impossible, as environments give it in observations or infos.

        Raises:
            ModelError: the observation has another shape or is not finite, or the agent is not known or has
                to be named.
            ActionError: no action is possible, or the mask does not fit the actions.
        """
        row, taken = np.asarray(observation, np.float32), self.actors[0].input_shape
        expected = self.team.observation_shape if self.team is not None else taken
        if expected and row.size != math.prod(expected):
            raise ModelError(f"observation must have shape {expected}, got {row.shape}")
        whose = "" if agent_id is None else f" of {agent_id!r}"
        check_each(f"observation{whose}", row, np.isfinite(row), "finite", ModelError)
        masks = None if action_mask is None else self.actors[0].head.mask_of(action_mask)[None, None]
        agents = None if self.team is None else [self._number(self.team, agent_id)]
        action = self.actions(row[None, None], agents, masks)[0, 0]
        return int(action) if action.ndim == 0 else action

    def _number(self, team: Team, agent_id: str | None) -> int:
        known = team.agent_ids
        if agent_id in known:
            return known.index(agent_id)
        alone = len(known) == 1 or not self.actors[0].memory_size  # else: whose?
        if agent_id is None and len(self.actors) == 1 and alone:
            return 0
        raise ModelError(
            f"agent_id must be one of the {len(known)} agents ({known[0]}, ...), "
            f"got {agent_id!r}.{did_you_mean(str(agent_id), known)}"
        )

    # In an environment, as heuristics act

    def begin(self, env: Any) -> None:
        """Forget what was seen."""
        self.reset()

    def actions_in(self, env: Any) -> np.ndarray:
        """Return the environment's actions for its last observations, those that are possible."""
        return self.actions(env.observations, masks=getattr(env, "action_masks", None))

    def requests(self, env: Any) -> np.ndarray:
        """Return requests (B, N, R) in the resources' units for the environment's last observations."""
        return env.requests_from_actions(self.actions_in(env))


def _together(parts: list[tuple[Any, torch.Tensor]], observations: torch.Tensor) -> torch.Tensor:
    """Return one tensor (B, n, ...) of parts (rows, ...), each with what picks its agents out of the n."""
    cells = observations.shape[:2]
    first = parts[0][1]
    if len(parts) == 1:
        return first.unflatten(0, cells)
    whole = first.new_empty(*cells, *first.shape[1:])
    for who, part in parts:
        whole[:, who] = part.unflatten(0, (cells[0], -1))
    return whole
