"""What every model is: a torch module that knows its sizes, saves itself, and can be asked for actions.

``model.outputs(observations)`` maps observations as environments give them, (rows, *shape), to
(rows, output_size). Where ``model.action_size`` is a number, these outputs are scores of so many actions
(logits or Q-values: the best is the highest). Where it is None, as of an `AttentionNetwork` without
``output_size``, they are features.

A model of one's own needs a constructor with ``input_size`` and ``output_size`` and a ``forward``::

    class CustomModel(BaseModel):
        def __init__(self, input_size: int, output_size: int):
            super().__init__(input_size, output_size)
            self.fc = nn.Linear(input_size, output_size)

        def forward(self, state):
            return self.fc(state)

Further arguments go to ``super().__init__`` by name as well, for `BaseModel.save`.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import torch
from torch import nn

from camac_dra.models.checkpoints import TrainedPolicy, folder_of_weights, read_policy
from camac_dra.models.files import fitting, load_weights, read_model_file, write_model_file
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError, check_integer
from camac_dra.utils.file_handler import StrPath
from camac_dra.utils.schema.model import NETWORKS


class BaseModel(nn.Module, ABC):
    """Abstract base class of all models.

    ``input_size`` is the number of features of a state, ``output_size`` that of outputs per state.
    """

    def __init__(self, input_size: int, output_size: int, **options: Any) -> None:
        """``options`` are further arguments of the constructor, plain values: `get_config` returns them."""
        super().__init__()
        self._options = options
        self.input_size = check_integer("input_size", input_size, 1, ConfigurationError)
        self.output_size = check_integer("output_size", output_size, 1, ConfigurationError)

    @abstractmethod
    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map states (..., input_size) float32 to outputs (..., output_size)."""

    @property
    def action_size(self) -> int | None:
        """Number of discrete actions that the outputs score; None where they are no scores."""
        return self.output_size

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Map observations as environments give them, (rows, *shape), to outputs (rows, output_size)."""
        return self(observations)

    # Saving

    def get_config(self) -> dict[str, Any]:
        """Return the constructor's arguments, without which weights it began with: plain values only."""
        return {"input_size": self.input_size, "output_size": self.output_size, **self._options}

    def training_state(self) -> dict[str, Any]:
        """Return what learning goes on from besides the weights: tensors and plain values."""
        return {}

    def load_training_state(self, state: dict[str, Any]) -> None:
        """Continue learning from what ``training_state`` returned."""

    def save(self, path: StrPath) -> None:
        """Write class, configuration and weights into one file; it is there whole, or all is as it was.

        Raises:
            OutputError: it cannot be written there, or the disk is full.
            ModelError: ``get_config`` does not return the constructor's arguments.
        """
        config = self.get_config()
        name = type(self).__name__
        try:
            inspect.signature(type(self)).bind(**config)
        except TypeError as error:
            raise ModelError(
                f"{name}.get_config must return the arguments of its constructor, got {config}: {error}"
            ) from None
        own = {"class": class_path(type(self)), "config": config}
        write_model_file(path, {**own, "weights": self.state_dict(), "training": self.training_state()})

    def load(self, path: StrPath, policy: str | None = None) -> None:
        """Take over the weights in a file, or stay as it was. Nothing in it is run.

        Args:
            path: what ``save`` of an equal model wrote; or ``model_weights.pt`` in the folder of a
                checkpoint, after which the model acts as that policy does.
            policy: which of several policies in a checkpoint.

        Raises:
            CheckpointError: there is none, it is foreign, damaged, or of another model.
        """
        if (folder := folder_of_weights(path)) is not None:
            with fitting(path):
                self.act_as(read_policy(folder, policy))
            return
        content = read_model_file(path)
        own = (class_path(type(self)), self.get_config())
        if (content["class"], content["config"]) != own:
            raise CheckpointError(
                f"{path}: belongs to another model: {content['class']} with {content['config']}, this one is "
                f"{own[0]} with {own[1]}"
            )
        load_weights(self, content["weights"], str(path))
        self.load_training_state(content["training"])

    def act_as(self, trained: TrainedPolicy) -> None:
        """Take over the weights of a policy that this class was trained in, or stay as it was.

        Raises:
            CheckpointError: it was trained otherwise, or sees observations in another way than this model.
        """
        said = trained.settings["model"]
        own = self.get_config()
        said = {**said, **said["options"]}
        name = type(self).__name__
        path = class_path(type(self))
        types = [path, *(kind for kind, network in NETWORKS.items() if network == path)]
        trained.must_fit(name, types, {key: (own[key], said[key]) for key in own if key in said})
        if trained.scales_observations or "torso.places" in trained.weights:
            raise CheckpointError(
                f"{trained.path}: must be weights for observations as they are, which a {name} sees, "
                "got some for scaled ones (training.normalize_observations); load_policy returns what acts so"
            )
        parts = {key.removeprefix("torso.model."): value for key, value in trained.weights.items()}
        own_names = self.state_dict().keys()
        weights = {key: value for key, value in parts.items() if key in own_names}
        load_weights(self, weights, str(trained.path))


class EntityModel(BaseModel):
    """A model that reads rows of entities, see `split_entities`. Its outputs are features, or where its
    constructor got an ``output_size``, scores of so many actions.
    """

    def __init__(self, input_dim: int, num_features: int, output_size: int | None, **options: Any) -> None:
        super().__init__(input_dim, num_features if output_size is None else output_size, **options)
        self._action_size = output_size

    @property
    def action_size(self) -> int | None:
        """``output_size`` where it was given."""
        return self._action_size

    def get_config(self) -> dict[str, Any]:
        """Return the constructor's arguments."""
        return {"input_dim": self.input_size, "output_size": self.action_size, **self._options}


def class_path(model_class: type[BaseModel]) -> str:
    """Return the dotted path of a model's class."""
    return f"{model_class.__module__}.{model_class.__qualname__}"


def load_model(path: StrPath) -> BaseModel:
    """Return the model in a file that ``BaseModel.save`` wrote.

    Nothing in the file is run, and nothing is imported because the file names it: the module of a class of
    one's own must have been imported before.

    Raises:
        CheckpointError: there is none, it is foreign, damaged, or of a class that is not known here.
    """
    content = read_model_file(path)
    found = known_class(str(content["class"]))
    if found is None:
        raise CheckpointError(
            f"{path}: the class of a model must be known before its file is read, got {content['class']!r}: "
            "import its module first"
        )
    try:
        model = found(**content["config"])
    except Exception as error:  # whatever the constructor of a class that was changed since raises
        raise CheckpointError(f"{path}: {found.__name__} cannot be built: {error}") from error
    load_weights(model, content["weights"], str(path))
    model.load_training_state(content["training"])
    return model


def known_class(path: str) -> type[BaseModel] | None:
    """Return the model class at a dotted path; nothing but this package's own modules is imported for it."""
    package, _, name = path.rpartition(".")
    if package.startswith("camac_dra.models."):
        getattr(import_module("camac_dra.models"), name, None)
    known = _subclasses(BaseModel)  # type: ignore[type-abstract]
    return next((found for found in known if class_path(found) == path), None)


def _subclasses(base: type[BaseModel]) -> Iterator[type[BaseModel]]:
    for child in reversed(base.__subclasses__()):  # of several with one path the latest counts
        yield child
        yield from _subclasses(child)


def has_own_forward(model: BaseModel, base: type[BaseModel]) -> bool:
    """Return whether a subclass, the instance or a hook may change the outputs that ``base`` computes."""
    replaced = any(
        getattr(getattr(model, name), "__func__", None) is not getattr(base, name)
        for name in ("forward", "outputs")
    )
    return replaced or bool(model._forward_hooks or model._forward_pre_hooks)
