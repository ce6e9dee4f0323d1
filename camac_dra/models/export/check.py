"""Compares an exported graph with its policy, on random inputs."""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import torch
from gymnasium import spaces

from camac_dra.environment.third_party.action_parts import choices, leaf_values
from camac_dra.environment.third_party.spaces import MASK, OBSERVATION
from camac_dra.models.acting import JointPolicy
from camac_dra.models.distributions import MASKED_LOGIT
from camac_dra.models.export.graph import (
    AGENT,
    NEIGHBOURS,
    NEXT_STATE,
    NOISE,
    PRESENT,
    SCORES,
    SENDERS,
    STATE,
    PolicyGraph,
    parts_of,
)
from camac_dra.models.export.sampling import sample_with
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import CapabilityError

Arrays = Mapping[str, np.ndarray]
_BATCH_SIZES = (1, 15, *[16] * 7)  # small, because a row may be a large picture
_SCORE_TOLERANCE = 1e-4  # relative to the largest value; runtimes round differently
_ACTION_TOLERANCE = 1e-6  # the same, for continuous actions from equal scores
_SAMPLE_TOLERANCE = 1e-5  # the same, if they are sampled


def random_inputs(graph: PolicyGraph, rows: int, rng: np.random.Generator) -> dict[str, np.ndarray]:
    """Return a batch of inputs. Floats are in [0, 1), which any network accepts."""
    inputs: dict[str, np.ndarray] = {}
    for name, spec in graph.inputs.items():
        if np.issubdtype(spec.dtype, np.floating):
            inputs[name] = rng.random((rows, *spec.shape), spec.dtype)
        else:
            inputs[name] = rng.integers(spec.low, spec.high, (rows, *spec.shape), spec.dtype)
    if graph.observed_mask is not None:
        inputs[graph.observed_mask] = inputs[graph.observed_mask].round()
    if SENDERS in inputs:
        agents = np.array(graph.agents)[inputs.get(AGENT, np.full(rows, -1))]
        everyone = np.arange(len(graph.team.agent_ids))
        others = np.array([rng.permutation(np.delete(everyone, agent)) for agent in agents])
        inputs[SENDERS] = others[:, : inputs[SENDERS].shape[1]].copy()
    return inputs


def check_graph(policy: JointPolicy, graph: PolicyGraph, run: Callable[[Arrays], Arrays]) -> None:
    """Raise ``CapabilityError`` unless ``run`` gives each row the action of `JointPolicy.act`."""
    rng = np.random.default_rng(0)
    reference = _Reference(policy.actors, policy.team, policy.config, policy.action_mode)
    pairs = []
    for rows in _BATCH_SIZES:
        inputs = random_inputs(graph, rows, rng)
        for row, outputs in zip(_rows(inputs), _rows(run(inputs)), strict=True):
            pairs.append((outputs, reference.outputs(graph, row, outputs[SCORES])))
    action_tolerance = _SAMPLE_TOLERANCE if NOISE in graph.inputs else _ACTION_TOLERANCE
    for name in reversed(graph.outputs):
        found, expected = (np.array([outputs[name] for outputs in side]) for side in zip(*pairs, strict=True))
        tolerance = action_tolerance if name in graph.action_outputs else _SCORE_TOLERANCE
        tolerance *= expected.dtype.kind == "f"
        found, expected = found.astype(np.float64), expected.astype(np.float64)
        largest = np.abs(expected[expected != MASKED_LOGIT]).max(initial=0.0)
        if found.shape != expected.shape or not np.allclose(found, expected, 0.0, tolerance * largest):
            raise CapabilityError(
                f"the exported graph and the policy differ in their {name}. A network must not be random, "
                "keep a state of its own, or mix the rows of a batch"
            )


class _Reference(JointPolicy):
    """A policy that records its networks' scores, and then chooses from the exported ones.

    Rounding can tip a near tie, so equal actions can be demanded only for equal scores.
    """

    def outputs(self, graph: PolicyGraph, row: Arrays, exported_scores: np.ndarray) -> dict[str, Any]:
        """Return the outputs that the graph should have for one row of inputs."""
        self._exported_scores = torch.tensor(exported_scores)
        self._noise = row.get(NOISE)
        agent = graph.agents[row.get(AGENT, -1)]
        observation = _own_observation(graph, OBSERVATION, row)
        mask: Any = None
        if MASK in row and (row[MASK].any() or graph.observed_mask is None):
            parts = np.split(row[MASK], np.cumsum(choices(graph.action_space))[:-1])
            mask = np.concatenate([part if part.any() else ~part for part in parts])
        if graph.is_masked:
            observation[MASK] = mask
        state = self.hidden_state(1)[0, agent]
        if STATE in row:
            state.copy_(torch.tensor(row[STATE]))
        senders = _senders(graph.team, agent, row)
        heard = _neighbours(graph, senders, row)
        action = self.act(observation, graph.team.agent_ids[agent], mask, neighbours=heard, senders=senders)
        arrays = zip(graph.action_outputs, leaf_values(graph.action_space, action), strict=True)
        return {**dict(arrays), NEXT_STATE: state.numpy().copy(), SCORES: self._scores}

    def choose(self, inputs: torch.Tensor, *arguments: Any, **options: Any) -> np.ndarray:
        self._scores = inputs[0, 0].numpy()
        return super().choose(self._exported_scores[None, None], *arguments, **options)

    def _sample_actions(
        self, inputs: torch.Tensor, agents: np.ndarray | None, masks: torch.Tensor | None
    ) -> torch.Tensor:
        return sample_with(self._distribution(inputs[0], masks), torch.tensor(self._noise)[:, None])[None]


def _senders(team: PolicyMapping, agent: int, row: Arrays) -> list[str]:
    """Return the ids of an agent's neighbours. If moving ones are all alike, any others will do."""
    if SENDERS in row:
        return [team.agent_ids[other] for other in row[SENDERS]]
    slots = team.neighbours[agent] if team.neighbours else ()
    if team.channel.moving:
        return [other for other in team.agent_ids if other != team.agent_ids[agent]][: len(slots)]
    return [team.agent_ids[other] for other in slots if other >= 0]


def _neighbours(graph: PolicyGraph, senders: list[str], row: Arrays) -> dict[str, Any]:
    """Return the observations of the present ones among an agent's ``senders``, by id."""
    heard = {}
    for slot, other in enumerate(senders):
        if row[PRESENT][slot]:
            parts = {name: value[slot] for name, value in row.items() if name.startswith(NEIGHBOURS)}
            is_own = graph.neighbour_space is graph.observation_space
            observation = _own_observation(graph, NEIGHBOURS, parts) if is_own else parts[NEIGHBOURS]
            heard[other] = observation
    return heard


def _rows(arrays: Arrays) -> list[dict[str, Any]]:
    return [dict(zip(arrays, row, strict=True)) for row in zip(*arrays.values(), strict=True)]


def _own_observation(graph: PolicyGraph, name: str, row: Arrays) -> Any:
    observation = _nest(graph.observation_space, name, row)
    return observation if graph.observation_key is None else {graph.observation_key: observation}


def _nest(space: Any, name: str, row: Arrays) -> Any:
    """Assemble an observation from the inputs that hold its parts."""
    if not isinstance(space, spaces.Dict | spaces.Tuple):
        return row[name]
    return {key: _nest(part, path, row) for key, path, part in parts_of(space, name)}
