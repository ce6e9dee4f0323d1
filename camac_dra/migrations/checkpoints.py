"""Convert version 1 checkpoints, written by commit 05a069e, to version 3.

The versions differ in the names of weights, in the columns and units of observations, and in the optimiser
state. Version 1 stores that state as one flat vector, while version 3 has one entry per weight tensor.

Axes: N agents, R resources, K capacity groups, F observation features.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import torch

from camac_dra.migrations.models import InexactError, convert_model_spec, renumber_layers
from camac_dra.migrations.observations import FeatureMap, Problem
from camac_dra.migrations.settings import REPLACED, migrate

VERSION = 1
VERSION_2 = (  # the error message for version 2 checkpoints
    "version 2 cannot be converted, because the observations changed while that version was in use (commits "
    "efb2a50 to 81956b8). To use this checkpoint, load it with the commit that wrote it. That commit is "
    "recorded in the run's provenance.json"
)

Tensors = dict[str, torch.Tensor]  # by name


def convert_manifest(record: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a version 1 checkpoint's manifest to the current format.

    The result does not yet say which policy controls each agent: its list of policies is empty. If the
    manifest is damaged, this function may raise any exception.
    """
    environment = record["environment"]
    interface = environment.get("interface") or {
        "observation_shape": _parse_integers(environment["observation_space"].split("(")[2]),
        "action_space": _parse_space(environment["action_space"]),
    }
    team = {
        "agents": environment["agents"],
        "policies": [],
        "resources": environment["resources"],
        **interface,
    }
    return {**record, "team": team, "files": {name: file["sha256"] for name, file in record["files"].items()}}


def _parse_space(text: str) -> dict[str, Any]:
    """Describe a printed ``Discrete``, ``MultiDiscrete`` or ``Box`` (from 0 to 1) action space as a dict."""
    if text.startswith("Box"):
        (size,) = _parse_integers(text.split("(")[2])
        return {"kind": "continuous", "low": [0.0] * size, "high": [1.0] * size}
    sizes = _parse_integers(text)
    if text.startswith("Multi"):
        return {"kind": "multi_discrete", "sizes": sizes}
    return {"kind": "discrete", "size": sizes[0]}


def _parse_integers(text: str) -> list[int]:
    """Return the integers that appear in ``text`` before its first closing parenthesis."""
    return [int(number) for number in re.findall(r"\d+", text.partition(")")[0])]


def drop_retired_settings(
    settings: Mapping[str, Any], *, to_act: bool = False
) -> tuple[dict[str, Any], dict[str, str]]:
    """Convert a checkpoint's settings to the current format, dropping those that are no longer supported.

    Such settings are called retired. Retired training settings can always be dropped. Retired environment and
    coordination settings can be dropped only if ``to_act`` is true and they do not affect observations.
    ``to_act`` means that the policy is loaded only for inference.

    Returns:
        The converted settings, and advice for the user about each dropped setting, keyed by its dotted path.

    Raises:
        InexactError: a retired setting cannot be dropped.
    """
    result, retired = migrate(settings)
    droppable = ("training.", "environment.", "coordination.") if to_act else ("training.",)
    affect_observations = ("environment.agent_indicator", "environment.default_resource_limit")
    blocking = {
        path: rule
        for path, rule in retired.refused.items()
        if path in affect_observations or not path.startswith(droppable)
    }
    if blocking:
        raise InexactError("; ".join(f"{path} {rule}" for path, rule in blocking.items()))
    _keep_plain_inputs(result)
    return result, {path: REPLACED[path][1] for path in retired.refused if path in REPLACED}


def _keep_plain_inputs(settings: dict[str, Any]) -> None:
    """Switch off agent ids and convolutions for a third-party run that was saved before they existed."""
    environment, model, training = (settings.get(name) for name in ("environment", "model", "training"))
    if not (isinstance(environment, dict) and isinstance(model, dict) and isinstance(training, dict)):
        return  # validation reports it
    if environment.get("factory") is not None:
        training.setdefault("agent_ids", False)
        model.setdefault("convolution", False)


def split_policies(
    policies: Sequence[str], assignment: Sequence[int], problem: Problem | None
) -> dict[str, tuple[str, Sequence[int]]]:
    """Decide which agents can still share a policy after a version 1 checkpoint is converted.

    Conversion rescales a policy's inputs to the current observation units, and the scale factors can differ
    between agents. An old policy is therefore split into one copy for each group of agents with equal
    factors.

    ``assignment`` (N,) gives the index in ``policies`` of the policy that each agent was trained with.
    ``problem`` describes the environment that the policies will act in. If all agents shared one policy, that
    environment may have a different number of agents than the training run had.

    Returns:
        A mapping from each converted policy's name to (name of the old policy, agent indices).

    Raises:
        InexactError: the number of agents has changed, and the new agents would need more than one policy.
    """
    members: list[Sequence[int]] = [
        [agent for agent, assigned in enumerate(assignment) if assigned == index]
        for index in range(len(policies))
    ]
    if problem is None:
        return {policy: (policy, agents) for policy, agents in zip(policies, members, strict=True)}
    agents_changed = len(policies) == 1 and len(problem.neighbours) != len(assignment)
    if agents_changed:
        members = [[*range(len(problem.neighbours))]]
    result: dict[str, tuple[str, Sequence[int]]] = {
        policy if number == 0 else f"{policy} {number + 1}": (policy, agents)
        for policy, assigned in zip(policies, members, strict=True)
        for number, agents in enumerate(problem.group_by_units(assigned))
    }
    if agents_changed and len(result) > 1:
        raise InexactError(
            "the agents have changed since training, and the new agents' observations use different units "
            "from each other. The checkpoint's single shared policy cannot control them all"
        )
    return result


# Policies

_INPUT_WEIGHT = re.compile(r".*\btorso\.(mlp\.)?0\.weight")  # weights of input layers
_NOT_LEARNED = re.compile(r"target\.|epsilon$|(observation|return)_scaler\.")


@dataclass(frozen=True)
class LegacyPolicy:
    """One policy's version 1 weights, with the context needed to convert them."""

    weights: Tensors
    problem: Problem | None  # None: a third-party environment, whose observations are unchanged
    agents: Sequence[int]  # the agents it controls, which all observe in the same units
    components: int  # number of action components
    model: Mapping[str, Any]  # the section ``model`` of the settings, as saved in version 1

    @cached_property
    def layout(self) -> FeatureMap | None:
        """The mapping from version 1 observations to current ones, or None if they need no conversion.

        Raises:
            InexactError: the network cannot be adapted to the current observations.
        """
        if self.problem is None:
            return None
        by_row = any(name.startswith("policy.torso.model.") for name in self.weights)
        result = self.problem.layout(self.agents, by_row=by_row)
        if result.keeps_positions and set(result.factors) == {1.0}:
            return None
        if by_row and not self._has_scaler:
            raise InexactError(
                "the observation units have changed since the checkpoint was saved. Its custom network "
                "cannot be converted to the new units, because conversion supports only built-in layers"
            )
        if by_row and not result.keeps_positions and len(result.source) != result.size:
            raise InexactError(
                "the observation size has changed since the checkpoint was saved. Its custom network "
                "cannot be converted to the new size, because conversion supports only built-in layers"
            )
        return result

    @property
    def _has_scaler(self) -> bool:
        """Whether the policy normalises its observations with a stored mean and scale.

        If it does, a change of observation units is handled by adjusting those two, not the network weights.
        """
        return "observation_scaler.scale" in self.weights

    def migrate(self) -> Tensors:
        """Return the weights in the current format, or raise `InexactError`."""
        result = self._convert_tensors(self.weights, -1.0)
        if self.layout is not None and self._has_scaler:
            mean, scale = (f"observation_scaler.{name}" for name in ("mean", "scale"))
            result[mean] = self.layout.convert(result[mean], 1.0)
            moved = self.layout.convert(result[scale], -1.0)
            result[scale] = torch.where(moved > 0.0, moved, 1.0)
        if self.layout is not None and not self.layout.keeps_positions:
            models = {name.partition("model.")[0] for name in result if "torso.model." in name}
            result |= {f"{torso}places": self.layout.places for torso in models}
        # A Q-network's torso and advantage head also serve as its policy.
        for old, new in (("valued.torso.", "torso."), ("valued.advantage.", "output.")):
            result |= {name.replace(old, new): result[name] for name in [*result] if name.startswith(old)}
        return result

    def optimizer(self, old: Mapping[str, Any]) -> dict[str, Any]:
        """Convert the optimiser state from one flat vector to one entry per weight tensor."""
        learned = {name: weight for name, weight in self.weights.items() if not _NOT_LEARNED.match(name)}
        (group,) = old["param_groups"]
        flat_state = old["state"].get(0, {})
        by_weight: dict[int, dict[str, Any]] = (
            {number: {} for number in range(len(learned))} if flat_state else {}
        )
        for key, value in flat_state.items():
            parts = [value] * len(learned)
            if torch.is_tensor(value) and value.ndim:
                # Gradients change with the units of inputs.
                power = 2.0 if key in ("exp_avg_sq", "square_avg") else 1.0
                parts = [*self._convert_tensors(_split_vector(value, learned), power).values()]
            for number, part in enumerate(parts):
                by_weight[number][key] = part
        return {"state": by_weight, "param_groups": [{**group, "params": [*range(len(learned))]}]}

    def _convert_tensors(self, tensors: Tensors, power: float) -> Tensors:
        """Convert a network's version 1 weights, or their optimiser moments, to the current format.

        Unless the policy has an observation scaler, each input column is multiplied by its feature's unit
        conversion factor raised to ``power``.
        """
        result = {}
        for name, tensor in tensors.items():
            name = re.sub(r"^(online|critics)\.", "valued.", name.removeprefix("policy."))
            if "." not in self.model["type"] or "torso.model." not in name:  # skip custom models
                name = renumber_layers(name)
            if name.startswith(("valued.value.", "target.value.")):  # now one per component
                tensor = tensor.repeat(self.components, *[1] * (tensor.ndim - 1))
            if self.layout is not None and _INPUT_WEIGHT.fullmatch(name):
                tensor = self._convert_input_weight(tensor, 0.0 if self._has_scaler else power)
            if name != "epsilon":  # epsilon is derived from the step count
                result[name] = tensor
        return result

    def _convert_input_weight(self, weight: torch.Tensor, power: float) -> torch.Tensor:
        """Reorder the feature columns of an input layer's weight (H, ...). Other columns are unchanged.

        Each feature column is also multiplied by its unit conversion factor raised to ``power``.
        """
        assert self.layout is not None
        width = weight.shape[1] // self.layout.size * self.layout.size
        observed = weight[:, :width].unflatten(1, (-1, self.layout.size))
        return torch.cat([self.layout.convert(observed, power).flatten(1), weight[:, width:]], dim=1)


def _split_vector(vector: torch.Tensor, weights: Tensors) -> Tensors:
    """Split flat optimiser state into tensors like ``weights``. Padding aligns each to a multiple of 16."""
    result = {}
    start = 0
    for name, weight in weights.items():
        result[name] = vector[start : start + weight.numel()].reshape(weight.shape)
        start += (weight.numel() + 15) // 16 * 16
    if start != len(vector):
        raise InexactError(
            "the saved optimiser state cannot be matched to the network's weights. The network has "
            "tensors that were not trained, so the optimiser saved no state for them"
        )
    return result


# The rest of the training state


def convert_training_state(
    optimizers: Mapping[str, Any],
    state: Mapping[str, Any],
    metrics: Mapping[str, Any],
    policies: Mapping[str, LegacyPolicy],
) -> dict[str, Any]:
    """Convert a version 1 training state to the current format.

    Unfinished episodes and replay buffers are dropped. The result's ``lost`` entry is a message that reports
    this to the user.

    Raises:
        InexactError: the state cannot be converted exactly, for example if policies need different scalers.
    """
    _check_convertible(policies)
    layout = next(iter(policies.values())).layout
    converted = {
        name: policy.optimizer(optimizers[f"{name}_default_optimizer"]) for name, policy in policies.items()
    }
    if "trainer" in state:
        counts = state["trainer"]
        model = convert_model_spec(state["model"])
        if state["learner"].get("critic"):
            raise InexactError(
                "the saved critic weights cannot be restored. Trainer now uses a different critic "
                f"architecture for {model['class']}"
            )
        learner = _convert_learner_state(state["learner"]["moments"], state["learner"]["learner"], layout)
        trainer = {
            "episodes": counts["episodes"],
            "env_steps": counts["env_steps"],
            "calls": counts["stretches"],
        }
        return {"optimizers": converted, "state": {"trainer": trainer, "model": model, "learner": learner}}
    algorithm = state["algorithm"]
    learner = _convert_learner_state(algorithm, algorithm["learner"], layout)
    dropped = "Running episodes and the replay buffer" if "updates" in learner else "Running episodes"
    fresh_state = {"memory": None, "env_runner": None, "counters": algorithm["counters"]}
    generators = _convert_generators(state["global_generators"])
    return {
        "optimizers": converted,
        "state": {"algorithm": {"learner": learner, **fresh_state}, "global_generators": generators},
        "metrics": _convert_history(metrics),
        "lost": f"{dropped} begin anew: version 1 kept them in another form",
    }


def _check_convertible(policies: Mapping[str, LegacyPolicy]) -> None:
    """Raise ``InexactError`` if the policies' normaliser or critic has no exact current equivalent."""
    first = next(iter(policies.values()))
    layouts = [policy.layout for policy in policies.values()]
    if any(layout != layouts[0] for layout in layouts):
        raise InexactError(
            "the checkpoint stores a single observation normaliser for all agents. Each agent now needs a "
            "normaliser for its own units, because the observations are in units that differ today from "
            "agent to agent"
        )
    heads = first.model["num_heads"] or 4
    width = first.model["attention_width"] or 64
    if first.model["type"] == "communication" and (heads, width) != (4, 64):
        raise InexactError(
            "the critic of the saved communication model has 4 heads and a width of 64 in its attention "
            "layer, but model.num_heads or model.attention_width specifies a different size"
        )


def _convert_generators(rng_state: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the version 1 states of the global random generators."""
    python, numpy = rng_state["python"], rng_state["numpy"]
    return {
        "python": (python[0], tuple(python[1]), python[2]),
        "numpy": (numpy[0], torch.as_tensor(numpy[1]).tolist(), *numpy[2:]),
        "torch": rng_state["torch"],
    }


def _convert_learner_state(
    normalisers: Mapping[str, Any], learner: Mapping[str, Any], layout: FeatureMap | None
) -> dict[str, Any]:
    """Convert a learner's state, excluding its weights and optimisers."""
    moments = dict(normalisers["observation_moments"])
    if layout is not None:
        moments["mean"] = layout.convert(moments["mean"], 1.0)
        moments["squares"] = layout.convert(moments["squares"], 2.0)
    returns = normalisers.get("return_moments", normalisers.get("target_moments"))
    result = {
        "observation_moments": moments,
        "return_moments": returns,
        "generator": learner["shuffle_generator"],
    }
    if "updates" in learner:
        result |= {"updates": learner["updates"], "owed": normalisers.get("owed", 0.0)}
    return result


def _convert_history(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the metrics history, keeping only every n-th iteration of a long run (n a power of two)."""
    curves = metrics["curves"]
    iterations = len(curves.get("iteration", ()))
    every = 1 << (max(iterations - 1, 0) // 1000).bit_length()
    thinned = {name: column[::every] for name, column in curves.items()}
    return {**metrics, "iterations": iterations, "curves": thinned}
