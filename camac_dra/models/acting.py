"""From observations to actions, in training, evaluation and deployment alike: the policy of all agents."""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Any, Protocol, runtime_checkable

import numpy as np
import torch

from camac_dra.environment.agreement import Agreement
from camac_dra.models.actor import Actor
from camac_dra.models.agent_spaces import AgentSpaces
from camac_dra.models.distributions import ActionDistribution
from camac_dra.models.scaling import (  # noqa: F401 (pickles of released versions look for them here)
    EntityScaler,
    ObservationScaler,
    ReturnScaler,
)
from camac_dra.models.team import Team
from camac_dra.utils.config.validation import shown, warn_once
from camac_dra.utils.errors import (
    ConfigurationError,
    ModelError,
    check_each,
    check_integer,
    check_one_of,
    did_you_mean,
)
from camac_dra.utils.schema import Config
from camac_dra.utils.schema.model import ACTION_MODES, ALGORITHMS, MOST_LIKELY, SAMPLED, STOCHASTIC

_ACTION_STREAM = 2**31 + 2  # keeps action draws apart from an environment's of the same seed


@runtime_checkable
class Policy(Protocol):
    """What acts on observations."""

    def act(self, observation: np.ndarray) -> Any:
        """Return the action for one observation."""
        ...


class JointPolicy:
    """The policies of N agents as one, from observations to actions.

    Actors are used, not copied: what they learn shows at once. The hidden state of recurrent networks is kept
    here, for each agent of each copy of the environment, until `reset` or `forget`. It pickles, and
    evaluation takes it as it takes heuristics.

    Attributes:
        actors: the networks, one for each policy of the team.
        team: whom they decide for; None: the only actor decides for whoever comes.
        config: of the training that they come from, where that is known.
    """

    name = "trained"
    agreement: Agreement | None = None
    _action_mode = MOST_LIKELY
    _generator: torch.Generator | None = None

    def __init__(
        self,
        actors: Sequence[Actor],
        team: Team | None = None,
        config: Config | None = None,
        action_mode: str = MOST_LIKELY,
    ) -> None:
        self.actors = list(actors)
        self.team = team
        self.config = config
        self.action_mode = action_mode
        self.memory: torch.Tensor | None = None  # (B, N, M) what was seen, where networks remember

    # Most likely or sampled actions

    @property
    def action_modes(self) -> tuple[str, ...]:
        """The modes in which it can act; only a learned distribution can be sampled."""
        if self.config is not None and self.config.learns in ALGORITHMS.keys() - STOCHASTIC:
            return (MOST_LIKELY,)
        return ACTION_MODES

    @property
    def action_mode(self) -> str:
        """``most_likely`` (the means of continuous actions) or ``sampled``; it starts as the checkpoint's.

        A value that is not in `action_modes` raises ``ConfigurationError``.
        """
        return self._action_mode

    @action_mode.setter
    def action_mode(self, mode: str) -> None:
        self._action_mode = self._checked_mode(mode)

    def _checked_mode(self, mode: str) -> str:
        check_one_of("action_mode", mode, ACTION_MODES, ConfigurationError)
        if self.config is not None and mode not in self.action_modes:
            raise ConfigurationError(
                f"action_mode must be {MOST_LIKELY} for agents trained by {self.config.learns}, which learn "
                f"no distribution of actions, got {mode!r}"
            )
        return mode

    def seed(self, seed: int) -> None:
        """Make sampled actions reproducible. Without a seed, every process draws its own."""
        check_integer("seed", seed, 0, ConfigurationError)
        state = np.random.SeedSequence([seed, _ACTION_STREAM]).generate_state(1)
        self._generator = torch.Generator().manual_seed(int(state[0]))

    # Rows of many agents and copies

    @torch.no_grad()
    def sample(
        self, observations: torch.Tensor, generator: torch.Generator | None, masks: torch.Tensor | None = None
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Draw actions (B, N, *action_shape); return them and their log-probabilities (B, N).

        ``observations`` are (B, N, *shape) float32; where ``masks`` (B, N, O) is false, an action is
        impossible.
        """
        actions = []
        log_probs = []
        for who, inputs in self._head_inputs(observations):
            action, log_prob = self._distribution(inputs, None if masks is None else masks[:, who]).sample(
                generator
            )
            actions.append((who, action))
            log_probs.append((who, log_prob))
        return _together(actions, observations), _together(log_probs, observations)

    @torch.no_grad()
    def actions(
        self,
        observations: np.ndarray,
        agents: Sequence[int] | np.ndarray | None = None,
        masks: np.ndarray | None = None,
        *,
        action_mode: str | None = None,
    ) -> np.ndarray:
        """Return the actions (B, n, *action_shape) of n agents, scaled to the bounds.

        Args:
            observations: (B, n, *shape) of those agents, float32.
            agents: (n,) their numbers, each once; None: all N in order.
            masks: (B, n, O) false where an action is impossible; None: all are possible.
            action_mode: for this call; None: the policy's.

        Raises:
            ModelError: the network's outputs are not finite.
        """
        mode = self.action_mode if action_mode is None else self._checked_mode(action_mode)
        for actor in self.actors:
            if actor.training:  # dropout, variants of a population and the like are for learning
                actor.eval()
        rows = torch.from_numpy(np.ascontiguousarray(observations, np.float32)).to(self.actors[0].device)
        numbers = None if agents is None else np.asarray(agents, int)
        inputs = _together(self._head_inputs(rows, numbers), rows)
        return self.choose(inputs.cpu(), numbers, masks, mode)

    def choose(
        self, inputs: torch.Tensor, agents: np.ndarray | None, masks: np.ndarray | None, action_mode: str
    ) -> np.ndarray:
        """Return `actions` for the head's inputs (B, n, O), which the networks have computed."""
        if inputs.isnan().any():
            raise ModelError("policy must give numbers, got nan from its network")
        head = self.actors[0].head
        possible = None if masks is None else torch.from_numpy(np.ascontiguousarray(masks, bool))
        if action_mode == SAMPLED:
            return head.to_environment(self._draw(inputs, agents, possible))
        best = self._distribution(inputs.flatten(0, 1), possible).mode()
        return head.to_environment(best.unflatten(0, inputs.shape[:2]))

    def _draw(
        self, inputs: torch.Tensor, agents: np.ndarray | None, masks: torch.Tensor | None
    ) -> torch.Tensor:
        """Return sampled actions (B, n, *action_shape).

        It draws for the whole team and keeps these agents' actions. Otherwise agents in different processes,
        whose generators are copies, would all draw the same numbers.
        """
        if agents is not None and self.team is not None:
            size = len(self.team.agent_ids)
            padded_masks = None if masks is None else _padded(masks, agents, size)
            return self._draw(_padded(inputs, agents, size), None, padded_masks)[:, agents]
        if self._generator is None:
            self._generator = torch.Generator()
            self._generator.seed()
        actions, _ = self._distribution(inputs.flatten(0, 1), masks).sample(self._generator)
        return actions.unflatten(0, inputs.shape[:2])

    def _distribution(self, inputs: torch.Tensor, masks: torch.Tensor | None) -> ActionDistribution:
        """Return the distributions of inputs (B * n, O), without the actions that masks (B, n, O) forbid."""
        head = self.actors[0].head  # the same for all policies
        if masks is None:
            return head.distribution(inputs.t())
        return head.masked_distribution(inputs.t(), masks.flatten(0, 1).t())

    def _head_inputs(
        self, observations: torch.Tensor, agents: np.ndarray | None = None
    ) -> list[tuple[Any, torch.Tensor]]:
        """Return each policy's agents among the n and their outputs (rows, O); advance their hidden state."""
        parts = []
        for who, mine, actor in self._deciding(agents):
            rows = observations[:, who].flatten(0, 1)
            if actor.memory_size:
                remembered = self.remembered(len(observations))
                inputs, memory = actor.step(rows, remembered[:, mine].flatten(0, 1))
                remembered[:, mine] = memory.unflatten(0, (len(observations), -1))
            else:
                inputs = actor(rows)  # (O, rows)
            parts.append((who, inputs.t()))
        return parts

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

    def reset(self, agent_id: Hashable | None = None) -> None:
        """Clear the hidden state of all agents, when an episode begins, or of one that joins again."""
        if agent_id is None or self.team is None:
            self.memory = None
        elif self.memory is not None:
            self.memory[:, self._number(self.team, agent_id)] = 0.0

    def forget(self, copies: np.ndarray) -> None:
        """Clear the hidden state in those copies (B,) bool whose episodes begin anew, or of agents (B, N)."""
        if self.memory is not None and copies.any():
            self.memory[torch.from_numpy(copies)] = 0.0

    def to_forget(self, present: np.ndarray) -> np.ndarray:
        """Return the agents (B, N) whose hidden state is void after a decision of the ``present`` ones."""
        return ~present & (self.team is not None and self.team.blind_while_absent)

    # One agent

    def act(
        self,
        observation: Any,
        agent_id: Hashable | None = None,
        action_mask: np.ndarray | None = None,
        *,
        action_mode: str | None = None,
    ) -> Any:
        """Return an agent's action for one observation: an int where actions are discrete.

        Both are values of the agent's own spaces. The flat vector that the network sees is accepted too.

        Args:
            observation: as the environment gives it.
            agent_id: may be left out if one policy without hidden state decides for agents of equal spaces.
            action_mask: false where an action is impossible, as environments give it in infos.
            action_mode: for this call; None: the policy's.

        Raises:
            ModelError: the observation has another shape or is not finite, or the agent is not known or has
                to be named.
            ActionError: no action is possible, or the mask does not fit the actions.
        """
        index = 0 if self.team is None else self._number(self.team, agent_id)
        spaces = self._own_spaces(agent_id)
        row, mask = self._read(observation, agent_id, index, spaces)
        if action_mask is not None:
            mask = self._restricted(mask, action_mask, index, spaces)
        agents = None if self.team is None else [index]
        masks = None if mask is None else mask[None, None]
        action = self.actions(row[None, None], agents, masks, action_mode=action_mode)[0, 0]
        if spaces is not None:
            return spaces.own_action(index, action)
        return int(action) if action.ndim == 0 else action

    def _own_spaces(self, agent_id: Hashable | None) -> AgentSpaces | None:
        """Return the agents' own spaces; None if there are none, or it is unclear whose are meant."""
        spaces = None if self.team is None else self.team.own_spaces
        if spaces is None or agent_id is not None or spaces.same_actions:
            return spaces
        warn_once(
            "act: the agents' action spaces differ; without agent_id, an action may not be the agent's own"
        )
        return None

    def _read(
        self, observation: Any, agent_id: Hashable | None, index: int, spaces: AgentSpaces | None
    ) -> tuple[np.ndarray, np.ndarray | None]:
        """Return the network's input for an observation, and the agent's possible actions, if known."""
        if spaces is None:
            return self._flat(observation, agent_id), None
        if agent_id is not None or spaces.same_observations:
            try:
                return spaces.read(index, observation)
            except ModelError:
                if isinstance(observation, Mapping) or not self._is_flat(observation):
                    raise
        return self._flat(observation, agent_id), spaces.possible_actions(index)

    def _restricted(
        self, possible: np.ndarray | None, action_mask: Any, index: int, spaces: AgentSpaces | None
    ) -> np.ndarray:
        """Return the ``possible`` actions that a mask of the agent's space, or the common one, allows."""
        head = self.actors[0].head
        allowed = None if spaces is None else spaces.common_mask(index, action_mask)
        if allowed is None:
            allowed = head.mask_of(action_mask)
        return allowed if possible is None else head.mask_of(allowed & possible)  # refuses an empty mask

    def _is_flat(self, observation: Any) -> bool:
        """Return whether an observation is an array of the size that the network takes."""
        expected = self._observation_shape
        try:
            return np.asarray(observation, np.float32).size == math.prod(expected) or not expected
        except (TypeError, ValueError):
            return False

    def _flat(self, observation: Any, agent_id: Hashable | None) -> np.ndarray:
        """Return an observation as the network's input, or raise ``ModelError``."""
        if not self._is_flat(observation):
            got = observation.shape if isinstance(observation, np.ndarray) else shown(observation)
            unnamed = agent_id is None and self.team is not None and self.team.own_spaces is not None
            hint = "; for a value of an agent's own space, give its agent_id" * unnamed
            raise ModelError(f"observation must have shape {self._observation_shape}, got {got}{hint}")
        row = np.asarray(observation, np.float32)
        whose = "" if agent_id is None else f" of {agent_id!r}"
        check_each(f"observation{whose}", row, np.isfinite(row), "finite", ModelError)
        return row

    @property
    def _observation_shape(self) -> tuple[int, ...]:
        return self.actors[0].input_shape if self.team is None else self.team.observation_shape

    def _number(self, team: Team, agent_id: Hashable | None) -> int:
        known = team.agent_ids
        if agent_id is not None and str(agent_id) in known:
            return known.index(str(agent_id))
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
        actions = self.actions(env.observations, masks=getattr(env, "action_masks", None))
        if self.memory is not None:
            self.forget(self.to_forget(env.present))
        return actions

    def requests(self, env: Any) -> np.ndarray:
        """Return requests (B, N, R) in the resources' units for the environment's last observations."""
        return env.requests_from_actions(self.actions_in(env))


def mode_notes(action_mode: str | None) -> list[str]:
    """Return a sentence for the user if agents sample their actions, which is not the usual mode."""
    return [f"The trained agents sample their actions (--action_mode {SAMPLED})."] * (action_mode == SAMPLED)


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


def _padded(values: torch.Tensor, agents: np.ndarray, size: int) -> torch.Tensor:
    """Return (B, size, ...) with the values (B, n, ...) at these agents, and zeros elsewhere."""
    whole = values.new_zeros(len(values), size, *values.shape[2:])
    whole[:, agents] = values
    return whole
