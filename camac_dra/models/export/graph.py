"""`JointPolicy.act` as one torch module, from raw observations to actions in the agents' own spaces.

The networks, scalers and heads are the policy's own. The conversions of ``environment/third_party`` are NumPy
code, which the exporter cannot trace, so this file has their equivalents in torch.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch
from gymnasium import spaces
from torch import nn
from torch.nn import functional

from camac_dra.config.schema.model import SAMPLED
from camac_dra.environment.third_party.action_parts import (
    CONTAINERS,
    choices,
    entries,
    first_choices,
    is_simplex,
    leaf_columns,
    unit_limits,
)
from camac_dra.environment.third_party.actions import SIMPLEX_GAIN, common_box, float_bounds, unit_scaling
from camac_dra.environment.third_party.mask_sources import observed_mask_key
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.environment.third_party.spaces import MASK, OBSERVATION, is_plain, without_mask
from camac_dra.environment.third_party.training_view import needs_kind_index
from camac_dra.models.acting import JointPolicy
from camac_dra.models.export.sampling import noise_size, sample_with
from camac_dra.models.spaces import space_of
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import CapabilityError

AGENT, STATE, ACTION, NEXT_STATE = "agent", "state", "action", "next_state"
NEIGHBOURS, PRESENT, SENDERS = "neighbours", "present", "senders"
NOISE = "noise"
SCORES = "scores"  # the network's outputs, which only the check reads


@dataclass(frozen=True)
class Input:
    """One row of an input: its shape and dtype and, for integers, their range ``low <= value < high``."""

    shape: tuple[int, ...]
    dtype: type
    low: Any = 0
    high: Any = 2


def _own_spaces(team: PolicyMapping, agent: int) -> tuple[Any, Any]:
    """Return the spaces of the observations that `JointPolicy.act` takes, and of the actions it returns."""
    if team.own_spaces is None:
        return spaces.Box(-np.inf, np.inf, team.environment_shape), team.action_space
    description = team.own_spaces.descriptions[agent]
    return space_of(description["observation"]), space_of(description["action"])


def parts_of(space: Any, name: str) -> Iterator[tuple[Any, str, Any]]:
    """Yield the key, the input name and the space of each entry of a Dict or Tuple."""
    for key, part in entries(space):
        yield key, f"{name}.{key}", part


def _leaf_names(space: Any, name: str) -> list[str]:
    """Return the name of each array in a value of ``space``."""
    if not isinstance(space, CONTAINERS):
        return [name]
    return [leaf for _, path, part in parts_of(space, name) for leaf in _leaf_names(part, path)]


class PolicyGraph(nn.Module):
    """The actions of agents that share a network and their spaces, one agent's turn per row.

    They are sampled with the input ``noise`` if that is the policy's ``action_mode``.

    Attributes:
        agents: the indices of these agents in the team. The input ``agent`` is an index into this list.
        observation_key, observation_space: the results of `without_mask`.
        is_masked: whether every observation comes with a mask.
        observed_mask: the input whose flags stand in for an empty mask, if there is one.
        neighbour_space: of a neighbour's observation, which is flat and padded if the agents' spaces differ.
        inputs: the arguments of `forward`, by name.
        action_outputs: the names of the arrays of an action, one for each of its space's `leaves`.
        outputs: the names of its results.
    """

    def __init__(self, policy: JointPolicy, agents: Sequence[int]) -> None:
        """Raise ``CapabilityError`` if a part of the observations has no tensor form."""
        super().__init__()
        assert policy.team is not None
        assert policy.config is not None
        self.team = team = policy.team
        self.agents = list(agents)
        self.actor = policy.actors[team.assignment[agents[0]]]
        whole, self.action_space = _own_spaces(team, agents[0])
        self.observation_key, self.observation_space = without_mask(whole)
        self.is_masked = self.observation_space is not whole
        key = None if self.is_masked else observed_mask_key(whole, self.action_space)
        self.observed_mask = None if key is None else f"{OBSERVATION}.{key}"
        self.neighbour_space = self.observation_space
        if team.own_spaces is not None and not team.own_spaces.same_observations:
            self.neighbour_space = spaces.Box(-np.inf, np.inf, (math.prod(team.environment_shape),))
        self.inputs = self._observed_inputs()
        if choices(self.action_space) and (team.own_spaces or policy.config.environment.factory):
            self.inputs[MASK] = Input((sum(choices(self.action_space)),), np.bool_)
        if self.actor.memory_size:
            self.inputs[STATE] = Input((self.actor.memory_size,), np.float32)
        if policy.action_mode == SAMPLED:
            self.inputs[NOISE] = Input((noise_size(self.actor.head),), np.float32)
        self.action_outputs = _leaf_names(self.action_space, ACTION)
        self.outputs = [*self.action_outputs, *[NEXT_STATE] * (STATE in self.inputs), SCORES]
        self._scale_down = None if team.picture is None else _ScaleDown(team.picture)
        self._to_own = None if team.own_spaces is None else OwnActions(team, agents[0])

    def _observed_inputs(self) -> dict[str, Input]:
        """Return the inputs that hold observations, and those that tell whose they are."""
        team, kinds = self.team, self.team.kinds
        real = np.float32 if kinds is None or kinds.offsets is None else np.float64
        inputs = dict(_observation_inputs(self.observation_space, OBSERVATION, real))
        needs_agent = bool(team.num_ids)
        if kinds is not None and kinds.has_effect:
            needs_agent |= len({kinds.indices[agent] for agent in self.agents}) > 1
        if team.neighbours and (slots := len(team.neighbours[0])):
            for name, spec in _observation_inputs(self.neighbour_space, NEIGHBOURS, real):
                inputs[name] = replace(spec, shape=(slots, *spec.shape))
            inputs[PRESENT] = Input((slots,), np.bool_)
            if not team.channel.moving:
                needs_agent = True
            elif team.num_ids or (kinds is not None and kinds.tells_agents_apart):
                inputs[SENDERS] = Input((slots,), np.int64, high=len(team.agent_ids))
        if needs_agent and len(self.agents) > 1:
            inputs[AGENT] = Input((), np.int64, high=len(self.agents))
        return inputs

    def forward(self, *tensors: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Map the `inputs` to the `outputs`, all with the batch as their first axis."""
        inputs = dict(zip(self.inputs, tensors, strict=True))
        rows = self._network_inputs(inputs)
        if STATE in inputs:
            scores, *state = self.actor.step(rows, inputs[STATE])
        else:
            scores, state = self.actor(rows), []
        head = self.actor.head
        if MASK in inputs:
            distribution = head.masked_distribution(scores, self._common_mask(self._own_mask(inputs)).t())
        else:
            distribution = head.distribution(scores)
        chosen = sample_with(distribution, inputs[NOISE].t()) if NOISE in inputs else distribution.mode()
        actions = head.to_bounds(chosen)
        return *([actions] if self._to_own is None else self._to_own(actions)), *state, scores.t()

    def _network_inputs(self, inputs: Mapping[str, torch.Tensor]) -> torch.Tensor:
        """Return the networks' inputs, equal to those of `JointPolicy.act`."""
        rows = _flatten(self.observation_space, OBSERVATION, inputs)
        agents = torch.tensor(self.agents)
        agents = _look_up(agents, inputs[AGENT]) if AGENT in inputs else agents[:1].expand(rows.shape[0])
        if self._scale_down is not None:
            return self._with_tags(self._scale_down(rows, inputs[OBSERVATION].dtype == torch.uint8), agents)
        rows = functional.pad(rows, (0, math.prod(self.team.environment_shape) - rows.shape[1]))
        rows = self._with_tags(self._without_offsets(rows, agents), agents)
        if self.team.neighbours is None:
            return rows.unflatten(1, self.team.observation_shape)
        own = functional.pad(rows[:, None], (0, 1), value=1.0)
        if PRESENT not in inputs:
            return own
        senders = torch.tensor(self.team.neighbours)[agents]  # (batch, M)
        is_silent = ~inputs[PRESENT] if self.team.channel.moving else ~inputs[PRESENT] | (senders < 0)
        senders = inputs.get(SENDERS, senders.clamp(min=0)).masked_fill(is_silent, 0)
        senders = _look_up(torch.arange(len(self.team.agent_ids)), senders.flatten())
        heard = self._without_offsets(_flatten(self.neighbour_space, NEIGHBOURS, inputs), senders)
        heard = functional.pad(self._with_tags(heard, senders), (0, 1), value=1.0)
        heard = heard.unflatten(0, (-1, is_silent.shape[1]))
        return torch.cat([own, heard.masked_fill(is_silent[..., None], 0.0)], 1)

    def _without_offsets(self, rows: torch.Tensor, agents: torch.Tensor) -> torch.Tensor:
        """Return the flat observations of ``agents`` (batch,) less their offsets, as float32."""
        kinds = self.team.kinds
        if kinds is None or kinds.offsets is None:
            return rows
        offsets = torch.tensor(kinds.offsets, dtype=torch.float64)[torch.tensor(kinds.indices)[agents]]
        return (rows.double() - offsets.repeat(1, rows.shape[1] // offsets.shape[1])).float()

    def _with_tags(self, rows: torch.Tensor, agents: torch.Tensor) -> torch.Tensor:
        """Append the one-hot ids of ``agents`` (batch,), or their kinds' indices, if inputs have them."""
        team = self.team
        if team.num_ids:
            return torch.cat([rows, _one_hot(agents, team.num_ids)], 1)
        if team.kinds is not None and needs_kind_index(team.kinds, team.num_ids):
            return torch.cat([rows, torch.tensor(team.kinds.indices)[agents, None].float()], 1)
        return rows

    def _own_mask(self, inputs: Mapping[str, torch.Tensor]) -> torch.Tensor:
        mask = inputs[MASK]
        if self.observed_mask is None:
            return mask
        observed = inputs[self.observed_mask].flatten(1) > 0.5
        return mask | (observed & ~mask.any(1, keepdim=True))

    def _common_mask(self, mask: torch.Tensor) -> torch.Tensor:
        """Convert the joined masks of an agent's components to the layout of `CommonSpaces.mask_of`."""
        common = choices(self.team.action_space)
        parts = [part | ~part.any(1, keepdim=True) for part in mask.split(choices(self.action_space), 1)]
        parts = [functional.pad(part.float(), (0, max(common) - part.shape[1])) for part in parts]
        rows = torch.cat(parts, 1)
        return functional.pad(rows, (0, len(common) * max(common) - rows.shape[1]), value=1.0) > 0.0


def _observation_inputs(space: Any, name: str, real: type) -> Iterator[tuple[str, Input]]:
    """Yield an input for each array of an observation. A Box has the dtype ``real``, or holds bytes."""
    if isinstance(space, spaces.Dict | spaces.Tuple):
        for _, path, part in parts_of(space, name):
            yield from _observation_inputs(part, path, real)
    elif choices(space):
        high = space.start + np.reshape(choices(space), space.shape)
        yield name, Input(space.shape, np.int64, space.start, high)
    elif not isinstance(space, spaces.Box):
        raise CapabilityError(
            f"its {name} is a {type(space).__name__} space. Use Box, Discrete, MultiDiscrete or "
            "MultiBinary, or a Dict or Tuple of them"
        )
    elif space.dtype == np.uint8 and Picture.of(space):
        yield name, Input(space.shape, np.uint8, high=256)
    else:
        yield name, Input(space.shape, real)


def _flatten(space: Any, name: str, inputs: Mapping[str, torch.Tensor]) -> torch.Tensor:
    """Return observations as floats (batch, F), as `flatten_observation` does."""
    if isinstance(space, spaces.Dict | spaces.Tuple):
        return torch.cat([_flatten(part, path, inputs) for _, path, part in parts_of(space, name)], 1)
    values = inputs[name].reshape(-1, math.prod(space.shape))
    if not choices(space):
        return values if values.is_floating_point() else values.float()
    indices = (values - torch.tensor(np.ravel(space.start).tolist())).unbind(1)
    pairs = zip(indices, choices(space), strict=True)
    return torch.cat([_one_hot(_look_up(torch.arange(size), index), size) for index, size in pairs], 1)


def _look_up(table: torch.Tensor, indices: torch.Tensor) -> torch.Tensor:
    """Return ``table[indices]``, so that the runtime rejects any index out of range, even a negative one."""
    return table.index_select(0, indices.masked_fill(indices < 0, len(table)))


def _one_hot(indices: torch.Tensor, size: int) -> torch.Tensor:
    return (indices[:, None] == torch.arange(size)).float()


class _ScaleDown(nn.Module):
    """`Picture.scale_down` as two matrix products. ONNX's own resizing would round bytes differently."""

    def __init__(self, picture: Picture) -> None:
        super().__init__()
        self.picture = picture
        self.weights = []  # for the width and then the height: (before, after), and the unit of torch's int16
        for before, after in zip((picture.width, picture.height), picture.resolution[::-1], strict=True):
            identity = torch.eye(before, dtype=torch.float64)[None, None]
            weights = functional.interpolate(identity, (before, after), mode="bilinear", antialias=True)[0, 0]
            bits = max(bits for bits in range(23) if 0.5 + weights.max() * 2**bits < 2**15)
            self.weights.append((weights, 2.0**bits))

    def forward(self, rows: torch.Tensor, are_bytes: bool) -> torch.Tensor:
        picture = self.picture
        if picture.resolution == (picture.height, picture.width):
            return rows
        pixels = picture.to_channels_first(rows.double(), (picture.height, picture.width))
        for weights, unit in self.weights:
            if are_bytes:
                pixels = (pixels @ (weights * unit + 0.5).floor() / unit + 0.5).floor().clamp(max=255.0).mT
            else:
                pixels = (pixels @ weights).mT
        return (pixels if picture.channels_first else pixels.permute(0, 2, 3, 1)).flatten(1).float()


class OwnActions(nn.Module):
    """Converts actions from the common space to one agent's, as `CommonSpaces.own_array` does.

    Attributes:
        composite: as in `CommonSpaces`.
    """

    def __init__(self, team: PolicyMapping, agent: int) -> None:
        super().__init__()
        assert team.own_spaces is not None
        everyone: list[Any] = [space_of(entry["action"]) for entry in team.own_spaces.descriptions]
        self.composite = not is_plain(everyone)
        self._common: Any = team.action_space
        self._leaves = leaf_columns(everyone[agent], len(choices(self._common)))
        self._unit_scale = not (self.composite or choices(self._common)) and common_box(everyone) is None

    def forward(self, actions: torch.Tensor) -> list[torch.Tensor]:
        """Return a tensor (batch, *leaf.shape) for each leaf of the agent's space."""
        actions = actions.reshape(actions.shape[0], -1)
        return [
            self._convert(leaf, actions[:, columns]).to(_torch_dtype(leaf)).reshape(-1, *leaf.shape)
            for leaf, columns in self._leaves
        ]

    def _convert(self, leaf: Any, components: torch.Tensor) -> torch.Tensor:
        if choices(leaf):
            indices = components.long()
            start = torch.tensor(first_choices(leaf).tolist())
            return indices * (indices < torch.tensor(choices(leaf))) + start
        if is_simplex(leaf):
            return (SIMPLEX_GAIN * components.double()).reshape(-1, *leaf.shape).softmax(-1)
        if not self.composite:
            return self._plain_box(leaf, components)
        center, scale = map(torch.from_numpy, unit_scaling(*float_bounds(leaf)))
        limits = torch.from_numpy(unit_limits(leaf))
        values = center + scale * components.double().clamp(-limits, limits)
        return _clip(leaf, values, *_bounds(leaf, np.float64))

    def _plain_box(self, box: Any, actions: torch.Tensor) -> torch.Tensor:
        size = math.prod(box.shape)
        low, high = _bounds(box, np.result_type(box.dtype, np.float32))
        values = actions.to(low.dtype)
        if self._unit_scale:
            values = 2.0 * (low / 2.0 + (high / 2.0 - low / 2.0) * ((actions + 1.0) / 2.0).to(low.dtype))
        values = _clip(box, values, low, high)
        values = torch.where(actions <= torch.from_numpy(self._common.low[:size]), low, values)
        return torch.where(actions >= torch.from_numpy(self._common.high[:size]), high, values)


def _bounds(box: Any, precision: Any) -> list[torch.Tensor]:
    return [torch.from_numpy(bound.ravel().astype(precision)) for bound in (box.low, box.high)]


def _clip(box: Any, values: torch.Tensor, low: torch.Tensor, high: torch.Tensor) -> torch.Tensor:
    return (values if box.dtype.kind == "f" else values.round()).clamp(low, high)


def _torch_dtype(space: Any) -> torch.dtype:
    return torch.from_numpy(np.zeros(0, space.dtype)).dtype
