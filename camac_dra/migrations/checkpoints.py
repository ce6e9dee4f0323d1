"""Checkpoints of version 1, which commit 05a069e wrote, as those of version 3.

Since then weights have other names, observations have other columns and units, and an optimiser has a state
for each weight instead of one for the vector of all.

Axes: N agents, R resources, K capacity groups, F numbers that an agent sees.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import torch

from camac_dra.migrations.models import InexactError, described, renumbered
from camac_dra.migrations.observations import Layout, Problem
from camac_dra.migrations.settings import REPLACED, migrated

VERSION = 1
VERSION_2 = (  # what is to be said of it
    "commits efb2a50 to 81956b8 wrote version 2, and what agents see changed between them: load it with the "
    "commit that wrote it, which provenance.json of its run has"
)

Tensors = dict[str, torch.Tensor]  # by name


def manifest(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return the manifest that says the same today, but for which policy decides for whom.

    Raises whatever comes where it is damaged.
    """
    known = record["environment"]
    seen_and_done = known.get("interface") or {
        "observation_shape": _numbers(known["observation_space"].split("(")[2]),
        "action_space": _space(known["action_space"]),
    }
    team = {"agents": known["agents"], "policies": [], "resources": known["resources"], **seen_and_done}
    return {**record, "team": team, "files": {name: file["sha256"] for name, file in record["files"].items()}}


def _space(text: str) -> dict[str, Any]:
    """Return what Gymnasium's text for a space of actions says: levels, or shares from 0 to 1."""
    if text.startswith("Box"):
        (size,) = _numbers(text.split("(")[2])
        return {"kind": "continuous", "low": [0.0] * size, "high": [1.0] * size}
    sizes = _numbers(text)
    if text.startswith("Multi"):
        return {"kind": "multi_discrete", "sizes": sizes}
    return {"kind": "discrete", "size": sizes[0]}


def _numbers(text: str) -> list[int]:
    """Return the whole numbers in what stands before a closing bracket."""
    return [int(number) for number in re.findall(r"\d+", text.partition(")")[0])]


def without_retired(
    settings: Mapping[str, Any], *, to_act: bool = False
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return settings as today, and by path what there is instead of those that are gone, and not needed.

    Not needed is what only trainings heeded and, where policies are only ``to_act``, what they do not see.

    Raises:
        InexactError: something else is gone.
    """
    found, retired = migrated(settings)
    unneeded = ("training.", "environment.", "coordination.") if to_act else ("training.",)
    seen = ("environment.agent_indicator", "environment.default_resource_limit")
    needed = {
        path: rule for path, rule in retired.refused.items() if path in seen or not path.startswith(unneeded)
    }
    if needed:
        raise InexactError("; ".join(f"{path} {rule}" for path, rule in needed.items()))
    return found, {path: REPLACED[path][1] for path in retired.refused if path in REPLACED}


def kinds(
    policies: Sequence[str], assignment: Sequence[int], problem: Problem | None
) -> dict[str, tuple[str, Sequence[int]]]:
    """Return the policies that are needed today: by name, the one whose networks it has, and for whom.

    ``assignment`` (N,) are the places in ``policies`` of those that decided for the agents of the training. A
    single one may decide for others.

    Raises:
        InexactError: those others would need several.
    """
    members: list[Sequence[int]] = [
        [agent for agent, own in enumerate(assignment) if own == place] for place in range(len(policies))
    ]
    if problem is None:
        return {policy: (policy, agents) for policy, agents in zip(policies, members, strict=True)}
    others = len(policies) == 1 and len(problem.neighbours) != len(assignment)
    if others:
        members = [[*range(len(problem.neighbours))]]
    found: dict[str, tuple[str, Sequence[int]]] = {
        policy if number == 0 else f"{policy} {number + 1}": (policy, agents)
        for policy, own in zip(policies, members, strict=True)
        for number, agents in enumerate(problem.alike(own))
    }
    if others and len(found) > 1:
        raise InexactError("these other agents would see in units that differ from agent to agent")
    return found


# What a policy is

_FIRST = re.compile(r".*\btorso\.(mlp\.)?0\.weight")  # of layers that read what agents see
_NOT_LEARNED = re.compile(r"target\.|epsilon$|(observation|return)_scaler\.")


@dataclass(frozen=True)
class Policy:
    """The networks of one policy: their weights then, and what is needed to have the same today."""

    weights: Tensors
    problem: Problem | None  # None: somebody else's environment, which shows what it did
    agents: Sequence[int]  # for whom it decides, who are `Problem.alike`
    components: int  # of an action
    model: Mapping[str, Any]  # the section ``model`` of the settings, as it was written then

    @cached_property
    def layout(self) -> Layout | None:
        """How what its agents see has moved; None: not at all.

        Raises:
            InexactError: its network cannot be told.
        """
        if self.problem is None:
            return None
        by_row = any(name.startswith("policy.torso.model.") for name in self.weights)
        found = self.problem.layout(self.agents, by_row=by_row)
        if found.in_place and set(found.factors) == {1.0}:
            return None
        if by_row and not self._scales:
            raise InexactError("agents see in other units, which only layers of our own can be told")
        if by_row and not found.in_place and len(found.source) != found.size:
            raise InexactError("agents see more or fewer numbers, which only layers of our own can be told")
        return found

    @property
    def _scales(self) -> bool:
        """Whether what agents see is scaled before the first layer: factors go into that."""
        return "observation_scaler.scale" in self.weights

    def migrated(self) -> Tensors:
        """Return the weights as today's networks have them, or raise `InexactError`."""
        found = self._renamed(self.weights, -1.0)
        if self.layout is not None and self._scales:
            mean, scale = (f"observation_scaler.{name}" for name in ("mean", "scale"))
            found[mean], moved = self.layout.moved(found[mean], 1.0), self.layout.moved(found[scale], -1.0)
            found[scale] = torch.where(moved > 0.0, moved, 1.0)
        if self.layout is not None and not self.layout.in_place:
            models = {name.partition("model.")[0] for name in found if "torso.model." in name}
            found |= {f"{torso}places": self.layout.places for torso in models}
        # A Q-network's torso and advantages are the policy, too.
        for old, new in (("valued.torso.", "torso."), ("valued.advantage.", "output.")):
            found |= {name.replace(old, new): found[name] for name in [*found] if name.startswith(old)}
        return found

    def optimizer(self, old: Mapping[str, Any]) -> dict[str, Any]:
        """Return an optimiser's state by weight, made of that of the vector of all weights."""
        learned = {name: weight for name, weight in self.weights.items() if not _NOT_LEARNED.match(name)}
        (group,), kept = old["param_groups"], old["state"].get(0, {})
        by_weight: dict[int, dict[str, Any]] = {number: {} for number in range(len(learned))} if kept else {}
        for what, value in kept.items():
            parts = [value] * len(learned)
            if torch.is_tensor(value) and value.ndim:
                # Gradients change with the units of inputs.
                power = 2.0 if what in ("exp_avg_sq", "square_avg") else 1.0
                parts = [*self._renamed(_cut(value, learned), power).values()]
            for number, part in enumerate(parts):
                by_weight[number][what] = part
        return {"state": by_weight, "param_groups": [{**group, "params": [*range(len(learned))]}]}

    def _renamed(self, tensors: Tensors, power: float) -> Tensors:
        """Return tensors of the weights' shapes by today's names, those of first layers in today's order."""
        found = {}
        for name, tensor in tensors.items():
            name = re.sub(r"^(online|critics)\.", "valued.", name.removeprefix("policy."))
            if "." not in self.model["type"] or "torso.model." not in name:  # else it is the user's own
                name = renumbered(name)
            if name.startswith(("valued.value.", "target.value.")):  # today one for each component
                tensor = tensor.repeat(self.components, *[1] * (tensor.ndim - 1))
            if self.layout is not None and _FIRST.fullmatch(name):
                tensor = self._moved(tensor, 0.0 if self._scales else power)
            if name != "epsilon":  # which follows from the steps so far
                found[name] = tensor
        return found

    def _moved(self, weight: torch.Tensor, power: float) -> torch.Tensor:
        """Return the weight (H, ...) of a layer that reads what agents see, and then perhaps more."""
        assert self.layout is not None
        whole = weight.shape[1] // self.layout.size * self.layout.size
        seen = weight[:, :whole].unflatten(1, (-1, self.layout.size))
        return torch.cat([self.layout.moved(seen, power).flatten(1), weight[:, whole:]], dim=1)


def _cut(vector: torch.Tensor, weights: Tensors) -> Tensors:
    """Return the parts of a vector that belong to the weights, each of which begins at a multiple of 16."""
    found = {}
    start = 0
    for name, weight in weights.items():
        found[name] = vector[start : start + weight.numel()].reshape(weight.shape)
        start += -(-weight.numel() // 16) * 16
    if start != len(vector):
        raise InexactError(
            "the network has numbers that are not learned, which the optimiser's state leaves out"
        )
    return found


# What else a training goes on from


def training(
    optimizers: Mapping[str, Any],
    state: Mapping[str, Any],
    metrics: Mapping[str, Any],
    policies: Mapping[str, Policy],
) -> dict[str, Any]:
    """Return these parts as today, but for running episodes and what replay remembers; ``lost`` says so.

    Raises:
        InexactError: policies would have to scale the same observations by numbers of their own.
    """
    first = next(iter(policies.values()))
    layouts = [policy.layout for policy in policies.values()]
    if any(layout != layouts[0] for layout in layouts):
        raise InexactError("agents see in units that differ today, and are trained on one scale")
    heads = first.model["num_heads"] or 4
    width = first.model["attention_width"] or 64
    if first.model["type"] == "communication" and (heads, width) != (4, 64):
        raise InexactError(
            "the critic of agents that communicate had 4 heads and a width of 64, whatever was set"
        )
    parts: dict[str, Any] = {
        "optimizers": {
            name: policy.optimizer(optimizers[f"{name}_default_optimizer"])
            for name, policy in policies.items()
        }
    }
    if "trainer" in state:
        counts = state["trainer"]
        model = described(state["model"])
        if state["learner"].get("critic"):
            raise InexactError(f"a Trainer's critic beside a {model['class']} has another form today")
        learner = _learner(state["learner"]["moments"], state["learner"]["learner"], layouts[0])
        trainer = {
            "episodes": counts["episodes"],
            "env_steps": counts["env_steps"],
            "calls": counts["stretches"],
        }
        return {
            **parts,
            "state": {"trainer": trainer, "model": model, "learner": learner},
        }
    algorithm = state["algorithm"]
    drawn = state["global_generators"]
    learner = _learner(algorithm, algorithm["learner"], layouts[0])
    what = "Episodes and replay" if "updates" in learner else "Episodes"
    begun = {"memory": None, "env_runner": None, "counters": algorithm["counters"]}
    generators = {
        "python": (drawn["python"][0], tuple(drawn["python"][1]), drawn["python"][2]),
        "numpy": (drawn["numpy"][0], torch.as_tensor(drawn["numpy"][1]).tolist(), *drawn["numpy"][2:]),
        "torch": drawn["torch"],
    }
    return {
        **parts,
        "state": {"algorithm": {"learner": learner, **begun}, "global_generators": generators},
        "metrics": _history(metrics),
        "lost": f"{what} begin anew: version 1 kept them in another form",
    }


def _learner(
    normalisers: Mapping[str, Any], learner: Mapping[str, Any], layout: Layout | None
) -> dict[str, Any]:
    """Return a learner's state, but for weights and optimisers."""
    seen = dict(normalisers["observation_moments"])
    if layout is not None:
        seen |= {"mean": layout.moved(seen["mean"], 1.0), "squares": layout.moved(seen["squares"], 2.0)}
    returns = normalisers.get("return_moments", normalisers.get("target_moments"))
    found = {
        "observation_moments": seen,
        "return_moments": returns,
        "generator": learner["shuffle_generator"],
    }
    if "updates" in learner:
        found |= {"updates": learner["updates"], "owed": normalisers.get("owed", 0.0)}
    return found


def _history(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return the history as today, which of long trainings has every second, fourth, ... iteration."""
    curves = metrics["curves"]
    iterations = len(curves.get("iteration", ()))
    every = 1 << (max(iterations - 1, 0) // 1000).bit_length()
    thinned = {name: column[::every] for name, column in curves.items()}
    return {**metrics, "iterations": iterations, "curves": thinned}
