"""The base class of all models: a torch module that can be saved and has known input and output sizes.

``model.outputs(observations)`` maps raw observations (rows, *shape) to (rows, output_size). If
``model.action_size`` is an integer, the outputs are one score per action (logits or Q-values; higher is
better). If ``model.action_size`` is None, the outputs are features. This is the case, for example, for an
`AttentionNetwork` built without ``output_size``.

A custom model needs a constructor with ``input_size`` and ``output_size`` and a ``forward``::

    class CustomModel(BaseModel):
        def __init__(self, input_size: int, output_size: int):
            super().__init__(input_size, output_size)
            self.fc = nn.Linear(input_size, output_size)

        def forward(self, state):
            return self.fc(state)

Pass any other constructor arguments to ``super().__init__`` by keyword, so that `BaseModel.save` stores them.
"""

import copy
from abc import ABC, abstractmethod
from collections.abc import Iterator
from importlib import import_module
from typing import Any, ClassVar

import torch
from torch import nn

from camac_dra.config.schema.model import NETWORKS
from camac_dra.models.checkpoints import TrainedPolicy, checkpoint_folder_of, read_policy
from camac_dra.models.deciding import Decider
from camac_dra.models.devices import copy_to_cpu
from camac_dra.models.files import load_weights, read_model_file, reporting_corruption, write_model_file
from camac_dra.models.reloading import check_reloading
from camac_dra.utils.customisation import Fixed, overridden_methods, signature_of
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError, check_integer
from camac_dra.utils.files import StrPath
from camac_dra.utils.logger import warn_once
from camac_dra.utils.process_state import preserved_process


class BaseModel(nn.Module, ABC):
    """Abstract base class of all models.

    ``input_size`` is the number of features per state, and ``output_size`` the number of outputs per state.
    """

    input_size: Fixed[int] = Fixed("Create a new model")
    output_size: Fixed[int] = Fixed("Create a new model")
    # The entries of `get_config` that affect only training, and so need not match those of a saved model
    _hyperparameters: ClassVar[tuple[str, ...]] = ("learning_rate",)

    def __init__(self, input_size: int, output_size: int, **options: Any) -> None:
        """Store the sizes and any other constructor arguments (plain values), which `get_config` returns."""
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

    def make_decider(self, actor: Any) -> Decider | None:
        """Return the `Decider` with which deployed agents exchange messages, or None if they send none.

        ``actor`` is the `Actor` around this model, whose ``scaled`` normalises observations.
        """
        return None

    # Saving

    def get_config(self) -> dict[str, Any]:
        """Return the constructor arguments as plain values, excluding the initialisation seed."""
        return {"input_size": self.input_size, "output_size": self.output_size, **self._options}

    def training_state(self) -> dict[str, Any]:
        """Return the state, apart from the weights, that is needed to resume training.

        It must consist of tensors and plain values.
        """
        return {}

    def load_training_state(self, state: dict[str, Any]) -> None:
        """Restore the state returned by ``training_state``."""

    def save(self, path: StrPath) -> None:
        """Atomically write the model's class, configuration and weights to one file.

        Raises:
            OutputError: the path is not writable, or the disk is full.
            ModelError: ``get_config`` does not return the constructor's arguments, or the model has state
                that the file would lack.
        """
        config = self.get_config()
        name = type(self).__name__
        try:
            signature_of(type(self)).bind(**config)
        except TypeError as error:
            raise ModelError(
                f"{name}.get_config must return the arguments of its constructor. It returned {config}, "
                f"which does not match the signature of {name}.__init__: {error}"
            ) from None
        check_saved_state(self)
        header = {"class": class_path(type(self)), "config": config}
        write_model_file(path, {**header, "weights": self.state_dict(), "training": self.training_state()})

    def load(self, path: StrPath, policy: str | None = None) -> None:
        """Load weights from a file without executing any code in it. On failure the model is unchanged.

        Args:
            path: a file that ``save`` wrote for the same class and architecture. It may also be the
                ``model_weights.pt`` of a checkpoint folder; the model then acts like the trained policy. The
                model keeps its own hyperparameters, such as the learning rate.
            policy: the policy to load if the checkpoint has several.

        Raises:
            CheckpointError: the file is missing, unrecognised or corrupt, or belongs to a different model.
        """
        if (folder := checkpoint_folder_of(path)) is not None:
            with reporting_corruption(path):
                self.act_as(read_policy(folder, policy))
            return
        if policy is not None:
            warn_once(f"{path}: policy {policy!r} has no effect, since this file holds a single model")
        content = read_model_file(path)
        if not matches_saved_model(content, self):
            raise CheckpointError(
                f"{path}: was saved from a different model. The file contains {content['class']} with "
                f"{content['config']}, but this model is {class_path(type(self))} with {self.get_config()}"
            )
        load_weights(self, content["weights"], str(path))
        self.load_training_state(content["training"])

    def act_as(self, trained: TrainedPolicy) -> None:
        """Load a trained policy's weights into this model, so that the model acts like that policy.

        The policy must have been trained with this model class. If loading fails, the model is unchanged.

        Raises:
            CheckpointError: the policy has a different architecture or preprocesses observations differently.
        """
        trained_config = trained.settings["model"]
        config = self.get_config()
        trained_config = {**trained_config, **trained_config["options"]}
        name = type(self).__name__
        path = class_path(type(self))
        types = [path, *(kind for kind, network in NETWORKS.items() if network == path)]
        trained.check_compatible(
            name, types, {key: (config[key], trained_config[key]) for key in config if key in trained_config}
        )
        if trained.scales_observations or "torso.places" in trained.weights:
            raise CheckpointError(
                f"{trained.path}: the policy was trained on normalised observations "
                f"(training.normalize_observations), but {name} does not normalise its input. "
                "Use load_policy instead"
            )
        parts = {key.removeprefix("torso.model."): value for key, value in trained.weights.items()}
        parameter_names = self.state_dict().keys()
        weights = {key: value for key, value in parts.items() if key in parameter_names}
        load_weights(self, weights, str(trained.path))


class EntityModel(BaseModel):
    """A model whose input has one row of features per entity, such as a neighbouring agent.

    `split_entities` describes the input format. If ``output_size`` was passed to the constructor, the model
    outputs one score per action. Otherwise it outputs features.
    """

    def __init__(self, input_dim: int, num_features: int, output_size: int | None, **options: Any) -> None:
        super().__init__(input_dim, num_features if output_size is None else output_size, **options)
        self._action_size = output_size

    @property
    def action_size(self) -> int | None:
        """The number of actions, given to the constructor as ``output_size``; None if it was omitted."""
        return self._action_size

    def get_config(self) -> dict[str, Any]:
        """Return the constructor's arguments."""
        return {"input_dim": self.input_size, "output_size": self.action_size, **self._options}


def class_path(model_class: type[BaseModel]) -> str:
    """Return the dotted path of a model's class."""
    return f"{model_class.__module__}.{model_class.__qualname__}"


def check_saved_state(model: BaseModel) -> None:
    """Raise `ModelError` if `load_model` would rebuild a user's model so that it acts differently.

    A model that `load_model` cannot rebuild at all passes, since only its own `load` can read its file.
    """
    if type(model).__module__.startswith("camac_dra."):
        return
    try:
        saved = copy_to_cpu(model)
        with preserved_process():
            type(model)(**model.get_config()).load_state_dict(saved.state_dict())
    except Exception:  # noqa: BLE001 (a user's constructor may raise anything)
        return

    def reload() -> BaseModel:
        rebuilt = type(saved)(**saved.get_config())
        rebuilt.load_state_dict(saved.state_dict())
        rebuilt.load_training_state(copy.deepcopy(saved.training_state()))
        return rebuilt

    shapes = [(model.input_size,), (2, model.input_size + 1)]  # a vector, or rows of entities
    check_reloading(saved, reload, shapes, lambda network, inputs: network.outputs(inputs))


def matches_saved_model(saved: Any, model: BaseModel) -> bool:
    """Return whether the ``class`` and ``config`` in ``saved`` are the model's, hyperparameters aside."""
    if not (isinstance(saved, dict) and isinstance(saved.get("config"), dict)):
        return False
    ignored = dict.fromkeys(model._hyperparameters)
    is_alike = saved["config"] | ignored == {**model.get_config(), **ignored}
    return is_alike and saved.get("class") == class_path(type(model))


def load_model(path: StrPath) -> BaseModel:
    """Load a model from a file written by ``BaseModel.save``.

    No code in the file is executed, and the file cannot trigger imports of user code: import the module of a
    custom model class before calling this function.

    Raises:
        CheckpointError: the file is missing, unrecognised or corrupt, or its model class is unknown.
    """
    content = read_model_file(path)
    model_class = find_model_class(str(content["class"]))
    if model_class is None:
        raise CheckpointError(
            f"{path}: unknown model class {content['class']!r}. Import its module before loading the file"
        )
    try:
        model = model_class(**content["config"])
    except Exception as error:  # the class may have changed since saving, and can raise anything
        raise CheckpointError(f"{path}: cannot construct {model_class.__name__}: {error}") from error
    load_weights(model, content["weights"], str(path))
    model.load_training_state(content["training"])
    return model


def find_model_class(path: str) -> type[BaseModel] | None:
    """Return the model class at a dotted path, or None if there is no such class.

    Only this package's modules are imported, so a custom class is found only if it is already imported.
    """
    package, _, name = path.rpartition(".")
    if package.startswith("camac_dra.models."):
        getattr(import_module("camac_dra.models"), name, None)
    candidates = _subclasses(BaseModel)  # type: ignore[type-abstract]
    return next((candidate for candidate in candidates if class_path(candidate) == path), None)


def _subclasses(base: type[BaseModel]) -> Iterator[type[BaseModel]]:
    for child in reversed(base.__subclasses__()):  # the latest class with a given path wins
        yield child
        yield from _subclasses(child)


def has_own_forward(model: BaseModel, base: type[BaseModel]) -> bool:
    """Return whether ``model`` overrides ``forward`` or ``outputs`` of ``base``, or has forward hooks."""
    overridden = overridden_methods(model, base, ("forward", "outputs"))
    return bool(overridden or model._forward_hooks or model._forward_pre_hooks)
