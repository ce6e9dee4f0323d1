"""The joint policy, which maps observations to actions in training, evaluation and deployment."""

import math
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol, runtime_checkable

import numpy as np
import torch

from camac_dra.config.schema import Config
from camac_dra.config.schema.algorithms import spec_for
from camac_dra.config.schema.model import ACTION_MODES, MOST_LIKELY, SAMPLED
from camac_dra.config.validation import shown
from camac_dra.environment.agreement import Agreement
from camac_dra.environment.finite import FLOAT32_MAX
from camac_dra.environment.third_party.hearing import Hearing
from camac_dra.environment.third_party.masks import MASK
from camac_dra.models.actor import Actor
from camac_dra.models.agent_spaces import AgentSpaces
from camac_dra.models.boards import BoardDecider, board_model_of
from camac_dra.models.deciding import (
    Audience,
    Decider,
    JointDecider,
    SilentDecider,
    decide_together,
    merge_groups,
    reproduces_actor,
)
from camac_dra.models.distributions import ActionDistribution
from camac_dra.models.layers import RecurrentTorso
from camac_dra.models.neighbour_inputs import rows_of_agent, rows_of_team
from camac_dra.models.scaling import EntityScaler, ObservationScaler, ReturnScaler  # noqa: F401 (pickles of released versions look for them here)
from camac_dra.models.stacking import (
    acting_structure,
    can_stack,
    from_rows,
    plan_stacks,
    stack_actors,
    to_rows,
)
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import (
    ConfigurationError,
    ModelError,
    check_each,
    check_integer,
    check_one_of,
    did_you_mean,
)
from camac_dra.utils.logger import warn_once

_ACTION_STREAM = 2**31 + 2  # decouples action sampling from an environment with the same seed


@runtime_checkable
class Policy(Protocol):
    """Interface of any object that maps an observation to an action."""

    def act(self, observation: np.ndarray) -> Any:
        """Return the action for one observation."""
        ...


class JointPolicy:
    """The policies of N agents, combined into one object that maps their observations to their actions.

    This object holds references to the actor networks, not copies, so weight updates take effect immediately.
    It also stores the hidden state of recurrent networks for each agent and environment, until `reset` or
    `forget` clears that state. An agent that waits keeps its state unchanged; one that returns after it was
    terminated or truncated starts afresh. A joint policy is picklable and can be evaluated like a heuristic.

    Attributes:
        actors: one network per policy.
        team: the agent-to-policy mapping. If None, the single actor acts for any agent.
        config: the configuration that the actors were trained with, if known.
        caveats: warnings about the agents' training, such as that their run is unfinished.
    """

    name = "trained"
    caveats: Sequence[str] = ()
    agreement: Agreement | None = None
    _action_mode = MOST_LIKELY
    _generator: torch.Generator | None = None
    _hearing: Hearing | None = None  # of the running episodes
    _stacking: tuple[list[Any], bool] = ([], False)  # the last `acting_structure`, and whether it stacks

    def __init__(
        self,
        actors: Sequence[Actor],
        team: PolicyMapping | None = None,
        config: Config | None = None,
        action_mode: str = MOST_LIKELY,
    ) -> None:
        self.actors = list(actors)
        self.team = team
        self.config = config
        self.action_mode = action_mode
        self.memory: torch.Tensor | None = None  # (B, N, M) hidden state of recurrent networks

    def __repr__(self) -> str:
        fields = f"name={self.name!r}, networks={len(self.actors)}, action_mode={self.action_mode!r}"
        return f"{type(self).__name__}({fields})"

    @property
    def forecasts(self) -> bool:
        """Whether the agents bid from forecasts, which they share with the others in the same call."""
        return getattr(getattr(self.actors[0], "torso", None), "forecasts", False)

    # Decisions with messages

    @property
    def audience(self) -> Audience:
        """The receivers that the networks' messages are meant for: nobody, neighbours or everyone."""
        first = self.actors[0]  # all policies have the same design
        if not isinstance(first, Actor) or (decider := first.make_decider()) is None:
            return "nobody"
        return check_one_of("a decider's audience", decider.audience, ("neighbours", "everyone"), ModelError)

    @property
    def has_boards(self) -> bool:
        """Whether the agents talk through the boards of a `BoardModel`."""
        return board_model_of(self.actors[0]) is not None

    def board_decider(self) -> BoardDecider | None:
        """Return the decider of agents that all share one network, if it is an unchanged `BoardDecider`."""
        decider = self.actors[0].make_decider() if len(self.actors) == 1 and self.has_boards else None
        return decider if type(decider) is BoardDecider else None

    @torch.no_grad()
    def decider(self, agents: np.ndarray | None = None) -> Decider:
        """Return the decider of ``agents``, by default all, until the weights change. It acts like `actions`.

        Training computes a neighbour's message from a ``graph`` observation, with the receiver's weights. So
        with several policies or other observations, nothing is sent, and agents use what they observe.

        Raises:
            ModelError: the network's decider computes something else than its ``forward``.
        """
        self._stop_training()
        first, *others = self.actors
        if self.audience == "neighbours" and (others or len(first.input_shape) != 2):
            warn_once(
                "The agents decide from their observations, without messages. Messages need one shared "
                "policy and graph observations"
            )
        elif self.has_faulty_decider():
            raise ModelError(
                "the network's decider and its forward give different outputs, so messages would not give "
                "the trained actions. Make them agree or, to send nothing, let make_decider return None"
            )
        elif self.audience != "nobody":
            choose = partial(self.choose, agents=agents, masks=None, action_mode=self.action_mode)
            return self._joint_decider(agents, 1, choose)
        return SilentDecider(partial(self.actions, agents=agents))

    @torch.no_grad()
    def has_faulty_decider(self) -> bool:
        """Return whether messages between neighbours fail to give the outputs of ``forward``."""
        self._stop_training()
        return self.audience == "neighbours" and not reproduces_actor(self.actors[0])

    def _joint_decider(self, agents: np.ndarray | None, num_envs: int, choose: Any) -> JointDecider:
        groups: Any = self._agents_by_actor(agents, num_envs)
        deciders = [(part, actor, actor.make_decider()) for part, _, actor in groups]
        return JointDecider(deciders, choose, partial(self._remember, agents))

    def _remember(self, agents: np.ndarray | None, cell: Any, features: torch.Tensor) -> torch.Tensor:
        """Advance the hidden state of ``agents`` with a GRU ``cell`` on features (B, n, H), and return it."""
        hidden = self.hidden_state(len(features))
        selector = slice(None) if agents is None else agents
        state = cell(features.flatten(0, 1), hidden[:, selector].flatten(0, 1))
        hidden[:, selector] = state.unflatten(0, features.shape[:2])
        return state

    def _stop_training(self) -> None:
        for actor in self.actors:
            if actor.training:  # dropout and population perturbations apply only in training
                actor.eval()

    # Most likely or sampled actions

    @property
    def action_modes(self) -> tuple[str, ...]:
        """The ways of selecting actions that this policy supports.

        ``most_likely`` is always supported. ``sampled`` is supported unless the policy was trained by an
        algorithm that learns no action distribution.
        """
        if self.config is not None and training_action_mode(self.config) == MOST_LIKELY:
            return (MOST_LIKELY,)
        return ACTION_MODES

    @property
    def action_mode(self) -> str:
        """The way in which the policy selects actions: ``most_likely`` or ``sampled``.

        For continuous actions, the most likely action is the mean. A loaded policy starts in the mode stored
        in its checkpoint. Setting a value that is not in `action_modes` raises ``ConfigurationError``.
        """
        return self._action_mode

    @action_mode.setter
    def action_mode(self, mode: str) -> None:
        self._action_mode = self._validate_mode(mode)

    def _validate_mode(self, mode: str) -> str:
        check_one_of("action_mode", mode, ACTION_MODES, ConfigurationError)
        if self.config is not None and mode not in self.action_modes:
            raise ConfigurationError(
                f"action_mode must be {MOST_LIKELY}, got {mode!r}. Agents trained with {self.config.learns} "
                "have no action distribution to sample from"
            )
        return mode

    def seed(self, seed: int) -> None:
        """Seed the generator that samples actions, so that the actions are reproducible.

        If this method is never called, each process uses a random seed.
        """
        check_integer("seed", seed, 0, ConfigurationError)
        state = np.random.SeedSequence([seed, _ACTION_STREAM]).generate_state(1)
        self._generator = torch.Generator().manual_seed(int(state[0]))

    # Batches of agents and environments

    @torch.no_grad()
    def sample(
        self, observations: torch.Tensor, generator: torch.Generator | None, masks: torch.Tensor | None = None
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Sample actions (B, N, *action_shape) and return them with their log-probabilities (B, N).

        ``observations`` is (B, N, *shape) float32. ``masks`` (B, N, O) is False for invalid actions.
        """
        inputs = self._head_inputs(observations)
        actions, log_probs = self._distribution(inputs.flatten(0, 1), masks).sample(generator)
        return actions.unflatten(0, inputs.shape[:2]), log_probs.unflatten(0, inputs.shape[:2])

    @torch.no_grad()
    def actions(
        self,
        observations: np.ndarray,
        agents: Sequence[int] | np.ndarray | None = None,
        masks: np.ndarray | None = None,
        *,
        action_mode: str | None = None,
        present: np.ndarray | None = None,
        senders: np.ndarray | None = None,
    ) -> np.ndarray:
        """Return the actions (B, n, *action_shape) of n agents, scaled to the action bounds.

        Args:
            observations: (B, n, *shape) observations of these agents, as the environment returns them.
            agents: (n,) distinct agent indices. Defaults to all N agents in order.
            masks: (B, n, O), False for invalid actions. Required for agents that had masks in training.
            action_mode: overrides the policy's action mode for this call.
            present: (B, N), False for the agents that do not act; see `only_for`. In a third-party
                environment, their neighbours do not hear them, and a policy that reads neighbours needs the
                observations of all agents.
            senders: (B, N, M) the indices of the agents that each one hears, padded with -1. Required if the
                simulator names the neighbours.

        Raises:
            ModelError: an output is NaN, the number of agents is wrong, or required masks are missing.
        """
        indices = None if agents is None else np.asarray(agents, int)
        if self.team is None:
            observations = np.asarray(observations, np.float32)
        else:
            count = len(self.team.assignment if indices is None else indices)
            if masks is None and self.team.masked_agents:
                raise ModelError("the agents were trained with action masks, so actions needs masks")
            if len(self.actors) > 1 and np.shape(observations)[1:2] != (count,):
                raise ModelError(
                    f"observations must have the shape (environments, {count} agents, ...), got "
                    f"{np.shape(observations)}. For some of the agents, pass their indices as agents"
                )
            observations = np.asarray(observations)
            if self.team.neighbours is None or self.team.is_converted(observations):
                observations = self.team.features(observations, indices)
            else:
                observations = rows_of_team(self.team, observations, indices, present, senders)
        with self.only_for(present):
            return self.actions_for_inputs(observations, indices, masks, action_mode)

    @torch.no_grad()
    def actions_for_inputs(
        self,
        inputs: np.ndarray,
        agents: np.ndarray | None = None,
        masks: np.ndarray | None = None,
        action_mode: str | None = None,
    ) -> np.ndarray:
        """Select actions like `actions`, but from the networks' inputs (B, n, *shape), unchecked."""
        mode = self.action_mode if action_mode is None else self._validate_mode(action_mode)
        self._stop_training()
        rows = torch.from_numpy(np.ascontiguousarray(inputs)).to(self.actors[0].device)
        return self.choose(self._head_inputs(rows, agents).cpu(), agents, masks, mode)

    def choose(
        self, inputs: torch.Tensor, agents: np.ndarray | None, masks: np.ndarray | None, action_mode: str
    ) -> np.ndarray:
        """Select actions like `actions`, but from precomputed network outputs (B, n, O)."""
        if inputs.isnan().any():
            raise ModelError("the policy network's output contains NaN")
        head = self.actors[0].head
        valid = None if masks is None else torch.from_numpy(np.ascontiguousarray(masks, bool))
        if action_mode == SAMPLED:
            return head.to_environment(self._sample_actions(inputs, agents, valid))
        best = self._distribution(inputs.flatten(0, 1), valid).mode()
        return head.to_environment(best.unflatten(0, inputs.shape[:2]))

    def _sample_actions(
        self, inputs: torch.Tensor, agents: np.ndarray | None, masks: torch.Tensor | None
    ) -> torch.Tensor:
        """Sample actions (B, n, *action_shape) for the n agents in ``agents``.

        The method draws actions for all N agents, and then discards those that were not requested. The reason
        is that agents in different processes have identically seeded generators. If each process drew only
        for its own agents, different agents would get the same random numbers.
        """
        if agents is not None and self.team is not None:
            size = len(self.team.agent_ids)
            padded_masks = None if masks is None else _pad_agents(masks, agents, size)
            return self._sample_actions(_pad_agents(inputs, agents, size), None, padded_masks)[:, agents]
        if self._generator is None:
            self._generator = torch.Generator()
            self._generator.seed()
        actions, _ = self._distribution(inputs.flatten(0, 1), masks).sample(self._generator)
        return actions.unflatten(0, inputs.shape[:2])

    def _distribution(self, inputs: torch.Tensor, masks: torch.Tensor | None) -> ActionDistribution:
        """Return the action distributions for inputs (B * n, O), restricted by masks (B, n, O)."""
        head = self.actors[0].head  # the same for all policies
        if masks is None:
            return head.distribution(inputs.t())
        return head.masked_distribution(inputs.t(), masks.flatten(0, 1).t())

    def _head_inputs(self, observations: torch.Tensor, agents: np.ndarray | None = None) -> torch.Tensor:
        """Return the networks' outputs (B, n, O), and update any recurrent hidden state."""
        if self.audience == "everyone":  # no observation holds these messages
            decider = self._joint_decider(agents, len(observations), torch.Tensor.numpy)
            return torch.from_numpy(decide_together(decider, observations.cpu().numpy())).to(
                observations.device
            )
        parts = []
        for selector, team_indices, actor in self._agents_by_actor(agents, len(observations)):
            observed = observations[:, selector]
            shape, size = observed.shape[:2], actor.stack_size
            rows = to_rows(observed, 1, size)
            if actor.memory_size:
                hidden = self.hidden_state(len(observations))
                inputs, memory = actor.step(rows, to_rows(hidden[:, team_indices], 1, size))
                hidden[:, team_indices] = from_rows(memory, shape, size)
            else:
                inputs = actor(rows)  # (O, rows)
            parts.append((selector, from_rows(inputs.t(), shape, size)))
        return merge_groups(parts)

    def _agents_by_actor(self, agents: np.ndarray | None, num_envs: int) -> Iterator[tuple[Any, Any, Actor]]:
        """Group ``agents``, by default all, by the actor or the stack of actors that controls them.

        Yields each group's positions within ``agents``, its indices among all N agents, and its network.
        """
        if len(self.actors) == 1:
            yield slice(None), slice(None) if agents is None or self.team is None else agents, self.actors[0]
            return
        assert self.team is not None
        requested = np.arange(len(self.team.assignment)) if agents is None else agents  # (n,)
        positions: dict[int, list[int]] = {}  # by policy
        for position, agent in enumerate(requested.tolist()):
            positions.setdefault(self.team.assignment[agent], []).append(position)
        if len(positions) > 1 and (structure := acting_structure(self.actors)) != self._stacking[0]:
            self._stacking = structure, can_stack(self.actors)
        rows = {policy: num_envs * len(own) for policy, own in positions.items()}
        # A stack's decider has one member for each agent.
        is_stackable = self._stacking[1] and (len(positions) == len(requested) or self.audience == "nobody")
        for stack in plan_stacks(rows) if is_stackable else [[policy] for policy in sorted(rows)]:
            selector = np.array([position for policy in stack for position in positions[policy]])
            yield selector, requested[selector], stack_actors([self.actors[policy] for policy in stack])

    # Hidden state

    def hidden_state(self, num_envs: int) -> torch.Tensor:
        """Return the hidden state (B, N, M), which is zero before the first observation."""
        shape = (num_envs, 1 if self.team is None else len(self.team.agent_ids))
        if self.memory is None:
            self.memory = torch.zeros(*shape, self.actors[0].memory_size, device=self.actors[0].device)
        if self.memory.shape[:2] != shape:
            raise ModelError(
                f"the batch shape (environments, agents) changed from {tuple(self.memory.shape[:2])} to "
                f"{shape}, but the policy's hidden state still has the old shape. Call reset() first to "
                "clear the hidden state"
            )
        return self.memory

    def reset(self, agent_id: Hashable | None = None) -> None:
        """Clear the hidden state of all agents, or of only ``agent_id`` if it is given.

        Call this at the start of an episode, or when an agent returns after it was terminated or truncated.
        """
        if agent_id is None or self.team is None:
            self.memory = None
        elif self.memory is not None:
            self.memory[:, self._agent_index(self.team, agent_id)] = 0.0

    def forget(self, copies: np.ndarray) -> None:
        """Clear the recurrent hidden state of selected environments or agents.

        ``copies`` is a boolean mask that is True for the states to clear. With shape (B,), it selects whole
        environments. With shape (B, N), it selects individual agents.
        """
        if self.memory is not None and copies.any():
            self.memory[torch.from_numpy(copies)] = 0.0

    def to_forget(self, present: np.ndarray) -> np.ndarray:
        """Return the mask (B, N) of agents whose hidden state is cleared, given those ``present``."""
        resets = self.team is not None and self.team.resets_absent_agents
        return ~present & (resets and not self.pauses_absent_agents)

    @property
    def pauses_absent_agents(self) -> bool:
        """Whether an absent agent's hidden state stands still. It does for a GRU that was trained so."""
        has_gru = isinstance(getattr(self.actors[0], "torso", None), RecurrentTorso)
        return has_gru and self.team is not None and self.team.pauses_absent_agents

    @contextmanager
    def only_for(self, present: np.ndarray | None) -> Iterator[None]:
        """Let a decision within the block count only for the agents that are ``present`` (B, N).

        Batches compute actions for absent agents too. Their hidden states are then put back, or else treated
        as they were in training. With None, all agents are present.
        """
        if present is None or self.team is None or not getattr(self.actors[0], "memory_size", 0):
            yield
            return
        present = np.asarray(present, bool)
        hidden = self.hidden_state(len(present))
        if present.shape != hidden.shape[:2]:
            raise ModelError(f"present must have the shape {tuple(hidden.shape[:2])}, got {present.shape}")
        paused = torch.from_numpy(~present & self.pauses_absent_agents)
        before = hidden[paused]
        yield
        hidden[paused] = before
        self.forget(self.to_forget(present))

    def restarting(self, env: Any) -> np.ndarray:
        """Return the mask (B, N) of agents that must be forgotten before they next act in ``env``."""
        returning = getattr(env, "returning", None) if self.pauses_absent_agents else None
        return np.zeros_like(env.present) if returning is None else returning

    # One agent

    def act(
        self,
        observation: Any,
        agent_id: Hashable | None = None,
        action_mask: np.ndarray | None = None,
        *,
        action_mode: str | None = None,
        neighbours: Mapping[Any, Any] | None = None,
        senders: Iterable[Hashable] | None = None,
    ) -> Any:
        """Return one agent's action for one observation. A discrete action is returned as an int.

        The observation must be in the agent's own observation space, or be flattened and padded to the
        common size. The returned action is in the agent's own action space.

        Args:
            observation: the observation as returned by the environment.
            agent_id: optional if all agents have the same spaces and share one non-recurrent policy that
                was trained without agent ids.
            action_mask: as the environment gives it in its infos: flags, or the valid actions. Required
                if the agent had masks in training, unless the observation holds one.
            action_mode: overrides the policy's action mode for this call.
            neighbours: the observations of the agents that act in this step, by id, for a policy that reads
                neighbours in a third-party environment. Only the agent's neighbours among them are read.
            senders: the ids of the agent's neighbours in this step, such as ``infos[agent]["neighbors"]``.
                Required if the simulator names the neighbours. No message is lost or delayed here.

        Raises:
            ModelError: the observation has the wrong shape or is not finite, ``agent_id`` is unknown, or it,
                the mask, ``neighbours`` or ``senders`` is missing when required, or the agents talk through
                boards.
            ActionError: the mask allows no action or does not match the action space.
        """
        if self.has_boards:
            raise ModelError("act: the agents read each other's notes. Pass all observations to actions")
        index = 0 if self.team is None else self._agent_index(self.team, agent_id)
        spaces = None if self.team is None else self.team.own_spaces
        if spaces is not None and agent_id is None and not spaces.same_actions:
            raise ModelError("the agents have different action spaces, so act needs agent_id")
        row, mask = self._to_network_input(observation, agent_id, index, spaces)
        if self.team is not None and self.team.neighbours is not None:
            read = partial(self._to_network_input, spaces=spaces)
            row = rows_of_agent(self.team, index, row, neighbours, senders, lambda *each: read(*each)[0])
        if action_mask is None and spaces is not None:
            action_mask = spaces.observed_mask(index, observation)
        if action_mask is not None:
            mask = self._combine_masks(mask, action_mask, index, spaces)
        elif spaces is not None and self._lacks_mask(observation, agent_id, spaces):
            raise ModelError(
                "the agent was trained with action masks, so act needs one. Pass it as action_mask, or pass "
                f"the whole observation if that has an {MASK!r}"
            )
        agents = None if self.team is None else [index]
        masks = None if mask is None else mask[None, None]
        action = self.actions(row[None, None], agents, masks, action_mode=action_mode)[0, 0]
        if spaces is not None:
            return spaces.own_action(index, action)
        return int(action) if action.ndim == 0 else action

    def _lacks_mask(self, observation: Any, agent_id: Hashable | None, spaces: AgentSpaces) -> bool:
        """Return whether the agent had masks in training, and its observation holds none."""
        masked = () if self.team is None else self.team.masked_agents
        had_masks = bool(masked) if agent_id is None else str(agent_id) in masked
        if isinstance(observation, Mapping):
            return had_masks and MASK not in observation
        return had_masks or spaces.masked

    def _to_network_input(
        self, observation: Any, agent_id: Hashable | None, index: int, spaces: AgentSpaces | None
    ) -> tuple[np.ndarray, np.ndarray | None]:
        """Return one agent's network input and action mask; no mask if continuous or without ``spaces``."""
        if spaces is None:
            return self._check_flat(observation, agent_id), None
        if agent_id is not None or spaces.same_observations:
            try:
                return spaces.read(index, observation)
            except ModelError:
                if isinstance(observation, Mapping) or not self._is_flat(observation):
                    raise
        return self._check_flat(observation, agent_id), spaces.possible_actions(index)

    def _combine_masks(
        self, possible: np.ndarray | None, action_mask: Any, index: int, spaces: AgentSpaces | None
    ) -> np.ndarray:
        """Return the mask, in the common space, of the actions that both masks allow.

        ``action_mask`` is the user's, in the common space or the agent's own.
        """
        head = self.actors[0].head
        allowed = None
        if spaces is not None and self.team is not None:
            flags = spaces.as_flags(index, action_mask, prefer_lists=self.team.lists_actions)
            allowed = spaces.common_mask(index, flags)
        if allowed is None:
            allowed = head.mask_of(action_mask)
        return allowed if possible is None else head.mask_of(allowed & possible)  # rejects an empty mask

    def _is_flat(self, observation: Any) -> bool:
        """Return whether an observation is an array whose size matches the network's input size."""
        expected = self._observation_shape
        try:
            return np.asarray(observation, np.float32).size == math.prod(expected) or not expected
        except TypeError, ValueError:
            return False

    def _check_flat(self, observation: Any, agent_id: Hashable | None) -> np.ndarray:
        """Return an observation as float64; raise `ModelError` if it has the wrong shape or is not finite."""
        if not self._is_flat(observation):
            got = observation.shape if isinstance(observation, np.ndarray) else shown(observation)
            needs_agent_id = agent_id is None and self.team is not None and self.team.own_spaces is not None
            hint = ". To use an agent-specific observation space, pass agent_id" * needs_agent_id
            raise ModelError(f"observation must have shape {self._observation_shape}, got {got}{hint}")
        row = np.asarray(observation, np.float64)
        suffix = "" if agent_id is None else f" of {agent_id!r}"
        check_each(f"observation{suffix}", row, np.abs(row) <= FLOAT32_MAX, "finite", ModelError)
        return row

    @property
    def _observation_shape(self) -> tuple[int, ...]:
        return self.actors[0].input_shape if self.team is None else self.team.environment_shape

    def _agent_index(self, team: PolicyMapping, agent_id: Hashable | None) -> int:
        agent_names = team.agent_ids
        if agent_id is not None and str(agent_id) in team.indices:
            return team.indices[str(agent_id)]
        has_kinds = team.kinds is not None and team.kinds.tells_agents_apart
        is_unambiguous = len(agent_names) == 1 or not (
            self.actors[0].memory_size or team.num_ids or team.neighbours or has_kinds
        )
        if agent_id is None and len(self.actors) == 1 and is_unambiguous:
            return 0
        hint = did_you_mean(str(agent_id), agent_names)
        if agent_id is None and team.num_ids:
            hint = " The policy was trained with agent ids (training.agent_ids)"
        raise ModelError(
            f"agent_id must be one of the {len(agent_names)} agents ({agent_names[0]}, ...), "
            f"got {agent_id!r}.{hint}"
        )

    # The interface shared with heuristics

    def begin(self, env: Any) -> None:
        """Clear the hidden state and any messages at the start of an episode."""
        self._hearing = None
        self.reset()

    def actions_in(self, env: Any) -> np.ndarray:
        """Return actions for the environment's latest observations, respecting its action masks."""
        masks = getattr(env, "action_masks", None)
        if self.memory is not None:
            self.forget(self.restarting(env))
        team = self.team
        observations = env.observations if team is None else team.observations_in(env)
        if team is not None and team.neighbours is not None and not team.is_converted(observations):
            self._hearing = hearing = self._hearing or Hearing(team.neighbours, team.channel)
            observations = hearing.rows(team.features(observations), hearing.links_in(env))
        with self.only_for(getattr(env, "present", None)):
            return self.actions(observations, masks=masks)

    def requests(self, env: Any) -> np.ndarray:
        """Choose actions for the latest observations of ``env``, and return them as resource requests.

        The requests have shape (B, N, R) and are in resource units.
        """
        return env.requests_from_actions(self.actions_in(env))


def training_action_mode(config: Config) -> str:
    """Return the mode in which agents act as they did in training, apart from any exploration."""
    return SAMPLED if spec_for(config.learns).stochastic else MOST_LIKELY


def action_mode_notes(action_mode: str | None) -> list[str]:
    """Return a line that tells the user that agents sample their actions; none for the default mode."""
    return [f"The trained agents sample their actions (--action_mode {SAMPLED})."] * (action_mode == SAMPLED)


def _pad_agents(values: torch.Tensor, agents: np.ndarray, size: int) -> torch.Tensor:
    """Place ``values`` (B, n, ...) at the indices ``agents`` of a zero tensor (B, size, ...)."""
    result = values.new_zeros(len(values), size, *values.shape[2:])
    result[:, agents] = values
    return result
