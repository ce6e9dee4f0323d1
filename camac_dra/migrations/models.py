"""Files of single models of version 1, which commit 05a069e wrote, as those of version 2."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

VERSION, COMMIT = 1, "05a069e"  # the version, and who writes and reads it

_PLACES = {
    "attention_network": "networks.attention",
    "communication_network": "networks.communication",
    "graph_neural_network": "networks.graph",
    "q_network": "value_networks",
    "value_network": "value_networks",
}
# Arguments of constructors that are gone, and the value with which a model is still the same.
_WITHOUT = {"recurrent_size": None, "shared_torso": False, "message_bits": None}
# Those that say how a DQNAgent learns by itself; what it has learned does not depend on them.
_OF_LEARNING = ("n_step", "epsilon_start", "epsilon_end", "epsilon_decay", "grad_clip")


class InexactError(Exception):
    """What was saved cannot be done exactly today; the message says why."""


def described(model: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``class`` and ``config`` of a model as today.

    Raises:
        InexactError: there are no such models any more.
    """
    package, _, rest = str(model["class"]).partition("models.")
    if package != "camac_dra.":
        return {"class": model["class"], "config": model["config"]}
    module, _, name = rest.partition(".")
    config = {key: value for key, value in model["config"].items() if key not in _OF_LEARNING}
    for argument, usual in _WITHOUT.items():
        if config.pop(argument, usual) != usual:
            raise InexactError(f"a {name} has no {argument} any more, got {model['config'][argument]}")
    return {"class": f"camac_dra.models.{_PLACES.get(module, module)}.{name}", "config": config}


def migrated(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return what the file of a model holds as today, or raise as `described` does."""
    found = described(record)
    weights = dict(record["weights"])
    training = record["training"]
    name = found["class"].rpartition(".")[2]
    if found["class"].startswith("camac_dra.models."):
        weights = {renumbered(key): value for key, value in weights.items()}
    if name == "PolicyNetwork":
        weights = {
            re.sub(r"^(policy\.|(?=observation_scaler\.))", "actor.", key): weights[key] for key in weights
        }
    if name == "QNetwork" and "value.weight" in weights:  # each branch has a value of its own
        branches = found["config"]["branches"]
        for key in ("value.weight", "value.bias"):
            weights[key] = weights[key].repeat(branches, *[1] * (weights[key].ndim - 1))
    if name == "DQNAgent":
        training = {
            "optimizer": training["optimizer"] or None,
            "updates": training["updates"],
            "rng": training["generator"],
        }
    return {**record, **found, "weights": weights, "training": training}


def renumbered(name: str) -> str:
    """Return the name of a weight today, where activations count as layers."""
    return re.sub(r"\blayers\.(\d+)\.(?=weight|bias)", lambda found: f"{2 * int(found[1])}.", name)
