"""Per-agent spaces of a third-party environment, as stored in a checkpoint."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from camac_dra.environment.third_party.mask_sources import as_flags, observed_mask
from camac_dra.environment.third_party.spaces import MASK, CommonSpaces
from camac_dra.models.spaces import Description, describe_observation_space, describe_space, space_of
from camac_dra.utils.errors import ConfigurationError, ModelError


class AgentSpaces:
    """Converts observations and actions between each agent's own format and the one that the network uses.

    The agents of a third-party environment may have different observation and action spaces. The network uses
    one common observation space and one common action space for all of them. This class builds the spaces
    from saved descriptions, so it does not need a running environment.

    Attributes:
        descriptions: each agent's ``observation`` and ``action`` space, as plain data.
        same_observations: whether all agents have the same observation space.
        same_actions: whether all agents have the same action space.
        masked: whether observations include an action mask.
    """

    def __init__(self, agent_ids: Sequence[str], descriptions: Sequence[Mapping[str, Description]]) -> None:
        """Rebuild the spaces, or raise ``ConfigurationError`` if the descriptions are invalid."""
        self.descriptions = [dict(entry) for entry in descriptions]
        if len(descriptions) != len(agent_ids):
            raise ConfigurationError(
                f"expected space descriptions for {len(agent_ids)} agents, got {len(descriptions)}"
            )
        observations = [entry["observation"] for entry in descriptions]
        actions = [entry["action"] for entry in descriptions]
        self.same_observations = all(entry == observations[0] for entry in observations)
        self.same_actions = all(entry == actions[0] for entry in actions)
        self._common = CommonSpaces(agent_ids, _build_spaces(observations), _build_spaces(actions))
        self.masked = self._common.masked

    @classmethod
    def of(cls, agent_ids: Sequence[str], common: CommonSpaces) -> AgentSpaces:
        """Build an `AgentSpaces` from the per-agent spaces that ``common`` holds."""
        descriptions = [
            {"observation": describe_observation_space(observation), "action": describe_space(action)}
            for observation, action in zip(common.own_observations, common.own_actions, strict=True)
        ]
        return cls(agent_ids, descriptions)

    def read(self, index: int, observation: Any) -> tuple[np.ndarray, np.ndarray | None]:
        """Convert an agent's observation to (observation in the common space, unrounded; action mask).

        The action mask is None if actions are continuous.

        Raises:
            ModelError: the observation is not in the agent's space or is not finite.
        """
        common = self._common
        row = np.zeros(common.observation.shape, common.exact_dtype)
        try:
            common.write(row, index, observation)
            return row, None if common.masks is None else common.mask_of(index, observation, None)
        except ConfigurationError as error:
            raise ModelError(str(error)) from None

    def observed_mask(self, index: int, observation: Any) -> Any:
        """Return the flags that an observation holds under a name such as ``avail_actions``, or None."""
        if self.masked:
            return None
        try:
            return observed_mask(self._common, index, observation)
        except ConfigurationError as error:
            raise ModelError(str(error)) from None

    def as_flags(self, index: int, action_mask: Any, *, prefer_lists: bool) -> Any:
        """Convert a list of an agent's valid actions to flags, and return any other mask as it is."""
        return as_flags(action_mask, self._common.own_actions[index], prefer_lists=prefer_lists)

    def possible_actions(self, index: int) -> np.ndarray | None:
        """Return a mask of this agent's valid actions in the common space; None if they are continuous."""
        return None if self._common.masks is None else self._common.masks[index]

    def common_mask(self, index: int, action_mask: Any) -> np.ndarray | None:
        """Convert an agent's own action mask to a mask over the common action space.

        Returns None if actions are continuous or if the mask does not match the agent's action space.
        """
        if self._common.masks is None:
            return None
        try:
            return self._common.mask_of(index, None, {MASK: action_mask})
        except ConfigurationError:
            return None

    def own_action(self, index: int, action: np.ndarray) -> Any:
        """Convert an action from the common action space to the agent's action space."""
        return self._common.own_action(index, action)


def _build_spaces(descriptions: Sequence[Description]) -> list[Any]:
    """Build spaces from descriptions. Duplicates are built only once, since image spaces are large."""
    distinct = {repr(description): description for description in descriptions}
    built = {key: space_of(description) for key, description in distinct.items()}
    return [built[repr(description)] for description in descriptions]
