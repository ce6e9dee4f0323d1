"""Convert version 1 model files, written by commit 05a069e, to version 2."""

import re
from collections.abc import Mapping
from typing import Any

VERSION = 1
COMMIT = "05a069e"  # the commit that writes and reads this version

_MOVED_MODULES = {
    "attention_network": "networks.attention",
    "communication_network": "networks.communication",
    "graph_neural_network": "networks.graph",
    "q_network": "value_networks",
    "value_network": "value_networks",
}
# Removed constructor arguments, each with the value that matches the current behaviour.
_REMOVED_ARGUMENTS = {"recurrent_size": None, "shared_torso": False, "message_bits": None}
# Removed arguments that only control a DQNAgent's training; its trained policy does not depend on them.
_LEARNING_ARGUMENTS = ("n_step", "epsilon_start", "epsilon_end", "epsilon_decay", "grad_clip")


class InexactError(Exception):
    """Raised if converting saved data would change its behaviour. The message gives the reason."""


def convert_model_spec(model: Mapping[str, Any]) -> dict[str, Any]:
    """Return a model's ``class`` and ``config`` in the current format.

    Raises:
        InexactError: the model uses an option that has been removed.
    """
    package, _, rest = str(model["class"]).partition("models.")
    if package != "camac_dra.":
        return {"class": model["class"], "config": model["config"]}
    module, _, name = rest.partition(".")
    config = {key: value for key, value in model["config"].items() if key not in _LEARNING_ARGUMENTS}
    for argument, default in _REMOVED_ARGUMENTS.items():
        if config.pop(argument, default) != default:
            raise InexactError(
                f"the model was saved with the option {argument}, which has since been removed: "
                f"a {name} has no {argument} any more, "
                f"got {model['config'][argument]}"
            )
    return {"class": f"camac_dra.models.{_MOVED_MODULES.get(module, module)}.{name}", "config": config}


def migrate(record: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a model file's contents to the current format. Raises `InexactError` for a removed option."""
    spec = convert_model_spec(record)
    weights = dict(record["weights"])
    training = record["training"]
    name = spec["class"].rpartition(".")[2]
    if spec["class"].startswith("camac_dra.models."):
        weights = {renumber_layers(key): value for key, value in weights.items()}
    if name == "PolicyNetwork":
        weights = {
            re.sub(r"^(policy\.|(?=observation_scaler\.))", "actor.", key): weights[key] for key in weights
        }
    if name == "QNetwork" and "value.weight" in weights:  # each branch has a value of its own
        branches = spec["config"]["branches"]
        for key in ("value.weight", "value.bias"):
            weights[key] = weights[key].repeat(branches, *[1] * (weights[key].ndim - 1))
    if name == "DQNAgent":
        training = {
            "optimizer": training["optimizer"] or None,
            "updates": training["updates"],
            "rng": training["generator"],
        }
    return {**record, **spec, "weights": weights, "training": training}


def renumber_layers(name: str) -> str:
    """Convert the name of a weight tensor from version 1 to the current format.

    Activations now count as layers, so layer indices double: ``layers.1.weight`` becomes ``2.weight``.
    """
    return re.sub(r"\blayers\.(\d+)\.(?=weight|bias)", lambda match: f"{2 * int(match[1])}.", name)
