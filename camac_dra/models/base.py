"""The base class of all models: a torch module with known input and output sizes that can be saved.

``model.outputs(observations)`` maps raw observations (rows, *shape) to (rows, output_size). If
``model.action_size`` is an integer, the outputs are one score per action (logits or Q-values; higher is
better). If it is None, such as for an `AttentionNetwork` without ``output_size``, the outputs are features.

A custom model needs a constructor with ``input_size`` and ``output_size`` and a ``forward``::

    class CustomModel(BaseModel):
        def __init__(self, input_size: int, output_size: int):
            super().__init__(input_size, output_size)
            self.fc = nn.Linear(input_size, output_size)

        def forward(self, state):
            return self.fc(state)

Pass any other constructor arguments to ``super().__init__`` by keyword, so that `BaseModel.save` stores them.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import torch
from torch import nn

from camac_dra.models.checkpoints import TrainedPolicy, checkpoint_folder_of, read_policy
from camac_dra.models.files import fitting, load_weights, read_model_file, write_model_file
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError, check_integer
from camac_dra.utils.file_handler import StrPath
from camac_dra.utils.schema.model import NETWORKS


class BaseModel(nn.Module, ABC):
    """Abstract base class of all models.

    ``input_size`` is the number of features per state, and ``output_size`` the number of outputs per state.
    """

    def __init__(self, input_size: int, output_size: int, **options: Any) -> None:
        """``options`` holds any other constructor arguments as plain values, for `get_config` to return."""
        super().__init__()
        self._options = options
        self.input_size = check_integer("input_size", input_size, 1, ConfigurationError)
        self.output_size = check_integer("output_size", output_size, 1, ConfigurationError)

    @abstractmethod
    def forward(self, state: torch.Tensor) -> torch.Tensor:
        """Map states (..., input_size) float32 to outputs (..., output_size)."""

    @property
    def action_size(self) -> int | None:
        """Number of discrete actions, or None if the outputs are not action scores."""
        return self.output_size

    def outputs(self, observations: torch.Tensor) -> torch.Tensor:
        """Map raw observations (rows, *shape) to outputs (rows, output_size)."""
        return self(observations)

    # Saving

    def get_config(self) -> dict[str, Any]:
        """Return the constructor arguments as plain values, excluding the initialisation seed."""
        return {"input_size": self.input_size, "output_size": self.output_size, **self._options}

    def training_state(self) -> dict[str, Any]:
        """Return the state, other than weights, needed to resume training, as tensors and plain values."""
        return {}

    def load_training_state(self, state: dict[str, Any]) -> None:
        """Restore the state returned by ``training_state``."""

    def save(self, path: StrPath) -> None:
        """Atomically write the model's class, configuration and weights to one file.

        Raises:
            OutputError: the path is not writable, or the disk is full.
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
        """Load weights from a file without executing any code in it. On failure the model is unchanged.

        Args:
            path: a file written by ``save`` for the same class and configuration, or ``model_weights.pt`` in
                a checkpoint folder, in which case the model takes on that policy's behaviour.
            policy: the policy to load if the checkpoint has several.

        Raises:
            CheckpointError: the file is missing, unrecognised or corrupt, or belongs to a different model.
        """
        if (folder := checkpoint_folder_of(path)) is not None:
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
        """Load the weights of a policy trained with this class. On failure the model is unchanged.

        Raises:
            CheckpointError: the policy has a different architecture or preprocesses observations differently.
        """
        said = trained.settings["model"]
        own = self.get_config()
        said = {**said, **said["options"]}
        name = type(self).__name__
        path = class_path(type(self))
        types = [path, *(kind for kind, network in NETWORKS.items() if network == path)]
        trained.check_compatible(name, types, {key: (own[key], said[key]) for key in own if key in said})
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
    """A model that takes rows of entities as input (see `split_entities`).

    It outputs one score per action if ``output_size`` was passed to the constructor, and features otherwise.
    """

    def __init__(self, input_dim: int, num_features: int, output_size: int | None, **options: Any) -> None:
        super().__init__(input_dim, num_features if output_size is None else output_size, **options)
        self._action_size = output_size

    @property
    def action_size(self) -> int | None:
        """The ``output_size`` passed to the constructor, or None."""
        return self._action_size

    def get_config(self) -> dict[str, Any]:
        """Return the constructor's arguments."""
        return {"input_dim": self.input_size, "output_size": self.action_size, **self._options}


def class_path(model_class: type[BaseModel]) -> str:
    """Return the dotted path of a model's class."""
    return f"{model_class.__module__}.{model_class.__qualname__}"


def load_model(path: StrPath) -> BaseModel:
    """Load a model from a file written by ``BaseModel.save``.

    No code in the file is executed, and the file cannot trigger imports of user code: import the module of a
    custom model class before calling this function.

    Raises:
        CheckpointError: the file is missing, unrecognised or corrupt, or its model class is unknown.
    """
    content = read_model_file(path)
    found = find_model_class(str(content["class"]))
    if found is None:
        raise CheckpointError(
            f"{path}: the class of a model must be known before its file is read, got {content['class']!r}: "
            "import its module first"
        )
    try:
        model = found(**content["config"])
    except Exception as error:  # the class may have changed since saving, and can raise anything
        raise CheckpointError(f"{path}: {found.__name__} cannot be built: {error}") from error
    load_weights(model, content["weights"], str(path))
    model.load_training_state(content["training"])
    return model


def find_model_class(path: str) -> type[BaseModel] | None:
    """Return the model class at a dotted path, or None. Only this package's modules are ever imported."""
    package, _, name = path.rpartition(".")
    if package.startswith("camac_dra.models."):
        getattr(import_module("camac_dra.models"), name, None)
    known = _subclasses(BaseModel)  # type: ignore[type-abstract]
    return next((found for found in known if class_path(found) == path), None)


def _subclasses(base: type[BaseModel]) -> Iterator[type[BaseModel]]:
    for child in reversed(base.__subclasses__()):  # the latest class with a given path wins
        yield child
        yield from _subclasses(child)


def has_own_forward(model: BaseModel, base: type[BaseModel]) -> bool:
    """Return whether a subclass, the instance or a hook may change the outputs that ``base`` computes."""
    replaced = any(
        getattr(getattr(model, name), "__func__", None) is not getattr(base, name)
        for name in ("forward", "outputs")
    )
    return replaced or bool(model._forward_hooks or model._forward_pre_hooks)
