"""Saving and loading models: exact round trips, clear errors, and no code execution from files."""

import os
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from gymnasium import spaces
from torch import nn

from camac_dra.models import (
    AttentionNetwork,
    BaseModel,
    CommunicationNetwork,
    DQNAgent,
    GraphNeuralNetwork,
    PolicyNetwork,
    QNetwork,
    ValueNetwork,
    load_model,
)
from camac_dra.models.files import read_model_file, write_model_file
from camac_dra.utils import files
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ModelError, OutputError

BOX = spaces.Box(-1.0, 2.0, (3,), np.float32)


class CustomModel(BaseModel):
    def __init__(self, input_size: int, output_size: int):
        super().__init__(input_size, output_size)
        self.fc1 = nn.Linear(input_size, 128)
        self.fc2 = nn.Linear(128, output_size)

    def forward(self, x):
        return self.fc2(nn.functional.relu(self.fc1(x)))


MODELS: dict[str, Any] = {
    "custom": lambda: CustomModel(6, 4),
    "value": lambda: ValueNetwork(6, hidden_sizes=(8,)),
    "q": lambda: QNetwork(6, 4, hidden_sizes=(8,), dueling=False),
    "dqn": lambda: DQNAgent(6, 4, hidden_sizes=(8,), double=False),
    "policy": lambda: PolicyNetwork(6, 4, hidden_sizes=(8,), activation="elu"),
    "policy_scaled": lambda: PolicyNetwork(
        6, 3, action_space=BOX, normalize_observations=True, normalize_returns=True, hidden_sizes=(8,)
    ),
    "attention": lambda: AttentionNetwork(6, 3),
    "attention_scores": lambda: AttentionNetwork(6, 2, output_size=4, hidden_sizes=(8,), width=10),
    "gnn": lambda: GraphNeuralNetwork(6, (8, 8)),
    "gnn_mean": lambda: GraphNeuralNetwork(6, (8,), 4, aggregation="mean"),
    "communication": lambda: CommunicationNetwork(6, 3, hidden_sizes=(8,)),
    "communication_scores": lambda: CommunicationNetwork(6, output_size=4, hidden_sizes=(8,), width=8),
}
STATES = torch.randn(7, 6, generator=torch.Generator().manual_seed(0))


def perturb(model: BaseModel) -> BaseModel:
    """Perturb every weight and buffer so that it differs from its initial value."""
    with torch.no_grad():
        for tensor in model.state_dict().values():
            tensor.add_(torch.rand(tensor.shape) * 0.3 + 0.1)
    return model


@pytest.mark.parametrize("kind", MODELS)
def test_loaded_model_gives_identical_outputs(kind: str, tmp_path: Path) -> None:
    model = perturb(MODELS[kind]())
    path = tmp_path / "new" / "model.pt"
    model.save(path)
    loaded = load_model(path)
    other = MODELS[kind]()
    other.load(path)
    for copy in (loaded, other):
        assert type(copy) is type(model)
        assert copy.get_config() == model.get_config()
        assert torch.equal(copy.outputs(STATES), model.outputs(STATES))
    assert not torch.equal(MODELS[kind]().outputs(STATES), model.outputs(STATES))
    assert os.listdir(path.parent) == ["model.pt"]


@pytest.mark.parametrize("kind", MODELS)
@pytest.mark.parametrize("scale", [1.0, 1e4])
def test_all_inference_parameters_get_finite_gradients(kind: str, scale: float) -> None:
    model = MODELS[kind]()
    model.outputs(STATES * scale).square().mean().backward()
    gradients = {name: p.grad for name, p in model.named_parameters() if p.grad is not None}
    excluded = ("value.", "actor.log_std") if isinstance(model, PolicyNetwork) else ("target.",)
    acting = {name for name, _ in model.named_parameters() if not name.startswith(excluded)}
    assert acting <= set(gradients)
    assert all(torch.isfinite(gradient).all() for gradient in gradients.values())


def test_seed_determines_the_initial_weights() -> None:
    makers: list[Any] = [
        lambda s: QNetwork(6, 3, seed=s),
        lambda s: DQNAgent(6, 3, seed=s),
        lambda s: PolicyNetwork(6, 3, seed=s),
        lambda s: AttentionNetwork(6, 3, seed=s, output_size=2),
        lambda s: GraphNeuralNetwork(6, (8,), 3, seed=s),
    ]
    for make in makers:
        first, same, other = (make(seed).state_dict() for seed in (1, 1, 2))
        assert all(torch.equal(first[key], same[key]) for key in first)
        assert any(not torch.equal(first[key], other[key]) for key in first)


# Corrupt files


@pytest.fixture
def saved(tmp_path: Path) -> Path:
    QNetwork(6, 4, hidden_sizes=(8,), seed=0).save(tmp_path / "model.pt")
    return tmp_path / "model.pt"


def assert_load_fails(path: Path, match: str) -> None:
    """Assert that loading the file fails and leaves the model unchanged."""
    model = QNetwork(6, 4, hidden_sizes=(8,), seed=1)
    before = {key: value.clone() for key, value in model.state_dict().items()}
    with pytest.raises(CheckpointError, match=match):
        model.load(path)
    assert all(torch.equal(before[key], value) for key, value in model.state_dict().items())


class Evil:
    def __reduce__(self) -> Any:
        return os.mkdir, ("pwned",)


@pytest.mark.parametrize("how", ["pickle", "torch", "in the weights", "in the configuration"])
def test_code_in_a_model_file_is_rejected_and_never_run(
    how: str, saved: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(saved.parent)
    record = torch.load(saved, weights_only=True)
    if how == "pickle":
        saved.write_bytes(pickle.dumps(Evil()))
    elif how == "torch":
        torch.save(Evil(), saved)
    elif how == "in the weights":
        torch.save({**record, "weights": {"torso": Evil()}}, saved)
    else:
        torch.save({**record, "config": {"input_size": Evil()}}, saved)
    assert_load_fails(saved, r"model\.pt: is damaged or contains objects other than tensors")
    with pytest.raises(CheckpointError, match="contains objects other than tensors"):
        load_model(saved)
    assert not (saved.parent / "pwned").exists()


def test_loading_never_imports_a_class_named_in_the_file(
    saved: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (saved.parent / "trojan_horse.py").write_text("import os\nos.mkdir('pwned')\nclass Model: pass\n")
    monkeypatch.syspath_prepend(saved.parent)
    monkeypatch.chdir(saved.parent)
    content = read_model_file(saved)
    for name in ("trojan_horse.Model", "os.system", "camac_dra.models.base.BaseModel"):
        write_model_file(saved, {**content, "class": name})
        with pytest.raises(CheckpointError, match=rf"unknown model class '{name}'"):
            load_model(saved)
    assert not (saved.parent / "pwned").exists()


def test_truncated_files_are_rejected(saved: Path) -> None:
    data = saved.read_bytes()
    for length in (0, 1, len(data) // 2, len(data) - 1):
        saved.write_bytes(data[:length])
        assert_load_fails(saved, r"model\.pt: is damaged or contains objects other than tensors")


def test_a_flipped_bit_in_a_weight_is_detected(saved: Path) -> None:
    data = bytearray(saved.read_bytes())
    weight = QNetwork(6, 4, hidden_sizes=(8,), seed=0).state_dict()["torso.0.weight"]
    at = bytes(data).index(weight.numpy().tobytes())
    data[at] ^= 1
    saved.write_bytes(data)
    assert_load_fails(saved, "checksum mismatch")


@pytest.mark.parametrize(
    ("change", "match"),
    [
        ({"format": "something"}, "is not a model file"),
        ({"version": 99}, r"model file version must be 1 or 2, got 99"),
        ({"config": {"input_size": 7}}, "from a different model. The file contains .*'input_size': 7"),
        ({"class": "another.Class"}, "from a different model. The file contains another.Class"),
        ({"weights": {}}, "do not fit this network: Missing key"),
    ],
)
def test_files_with_mismatched_contents_are_rejected(change: dict[str, Any], match: str, saved: Path) -> None:
    torch.save({**torch.load(saved, weights_only=True), **change}, saved)
    assert_load_fails(saved, match)


def test_paths_that_are_not_model_files_are_rejected(saved: Path, tmp_path: Path) -> None:
    torch.save({"layer": torch.zeros(3)}, saved)
    assert_load_fails(saved, "is not a model file")
    torch.save(torch.zeros(3), saved)
    assert_load_fails(saved, "is not a model file")
    assert_load_fails(tmp_path / "none.pt", r"none\.pt: no such model file")
    assert_load_fails(tmp_path, "cannot be read: the path is a folder")


class ChangedModel(CustomModel):
    """Simulates a model whose code changed after it was saved."""

    def __init__(self, input_size: int, output_size: int):
        super().__init__(input_size, output_size)
        self.fc3 = nn.Linear(CHANGED_SIZES["input"], 3)


CHANGED_SIZES = {"input": 3}


def test_saved_weights_are_rejected_if_the_architecture_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "model.pt"
    ChangedModel(6, 4).save(path)
    monkeypatch.setitem(CHANGED_SIZES, "input", 5)
    with pytest.raises(
        CheckpointError, match=r"do not fit this network: size mismatch for fc3\.weight: .*\[3, 3\].*\[3, 5\]"
    ):
        load_model(path)
    model = ChangedModel(6, 4)
    before = model.fc1.weight.clone()
    with pytest.raises(CheckpointError, match=r"size mismatch for fc3\.weight"):
        model.load(path)
    assert torch.equal(model.fc1.weight, before)


def test_failed_save_keeps_the_previous_file(saved: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before = saved.read_bytes()

    def full(*_: Any) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(files.os, "fsync", full)
    with pytest.raises(OutputError, match="disk is full"):
        QNetwork(6, 4).save(saved)
    assert saved.read_bytes() == before
    assert os.listdir(saved.parent) == ["model.pt"]


# Custom models


class IncompleteConfig(BaseModel):
    def __init__(self, input_size: int, output_size: int, depth: int) -> None:
        super().__init__(input_size, output_size)
        self.depth = depth
        self.fc = nn.Linear(input_size, output_size)

    def forward(self, state: torch.Tensor) -> torch.Tensor:
        return self.fc(state)


class UnsavableConfig(IncompleteConfig):
    def get_config(self) -> dict[str, Any]:
        return {**super().get_config(), "depth": object()}


def test_save_rejects_an_invalid_get_config_result(tmp_path: Path) -> None:
    with pytest.raises(
        ModelError, match=r"IncompleteConfig.get_config must return the arguments of its constructor.*depth"
    ):
        IncompleteConfig(3, 2, 1).save(tmp_path / "m.pt")
    with pytest.raises(
        CheckpointError, match=r"UnsavableConfig\.config\.depth must consist of numbers.*got object"
    ):
        UnsavableConfig(3, 2, 1).save(tmp_path / "m.pt")
    assert not list(tmp_path.iterdir())


def test_model_without_a_forward_method_or_with_invalid_sizes_is_rejected() -> None:
    class Incomplete(BaseModel):
        pass

    with pytest.raises(TypeError, match=r"abstract method '?forward"):
        Incomplete(3, 2)  # type: ignore[abstract]
    for sizes in ((0, 2), (3, -1), (3.0, 2), (True, 2)):
        with pytest.raises(ConfigurationError, match=r"_size must be a whole number of at least 1, got"):
            CustomModel(*sizes)  # type: ignore[arg-type]


CUSTOM_MODEL = """
import torch
from .base import BaseModel

class GatedLinear(BaseModel):
    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.both_halves = torch.nn.Linear(input_size, 2 * output_size)

    def forward(self, state):
        return torch.nn.functional.glu(self.both_halves(state))
"""

USE = """
import sys, torch
import camac_dra.models
camac_dra.models.__path__.append({folder!r})
from camac_dra.models import GatedLinear, load_model
model = GatedLinear(7, 3)
assert model.forward(torch.ones(2, 7)).shape == (2, 3)
model.save({folder!r} + "/saved.pt")
assert type(load_model({folder!r} + "/saved.pt")) is GatedLinear
assert not any(name == "ray" for name in sys.modules)
"""


@pytest.mark.slow
def test_model_added_to_the_package_is_importable_by_class_name(tmp_path: Path) -> None:
    (tmp_path / "gated_linear.py").write_text(CUSTOM_MODEL)
    subprocess.run([sys.executable, "-c", USE.format(folder=str(tmp_path))], check=True, timeout=120)


@pytest.mark.slow
def test_heuristics_do_not_import_torch() -> None:
    code = "import sys, camac_dra.models.heuristics; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=120)


def test_unknown_names_raise_attribute_error() -> None:
    import camac_dra.models

    for name in ("NoSuchModel", "no_such_function", "A" * 60 + "_"):
        with pytest.raises(AttributeError, match=f"No camac_dra.models attribute {name}"):
            getattr(camac_dra.models, name)
    for name in camac_dra.models.__all__:
        assert getattr(camac_dra.models, name).__name__ == name


def test_save_and_load_preserve_the_training_state(tmp_path: Path) -> None:
    agent = DQNAgent(6, 4, hidden_sizes=(8,), seed=0, target_update_freq=7)
    rng = np.random.default_rng(0)
    for _ in range(20):
        agent.update(rng.normal(size=6), int(rng.integers(4)), rng.normal(), rng.normal(size=6), False)
    agent.save(tmp_path / "dqn.pt")
    copy = load_model(tmp_path / "dqn.pt")
    assert isinstance(copy, DQNAgent)
    assert copy.updates == 20
    agent.load(tmp_path / "dqn.pt")  # discards unsaved state
    more = [
        (rng.normal(size=6), int(rng.integers(4)), rng.normal(), rng.normal(size=6), False) for _ in range(9)
    ]
    assert [agent.update(*step) for step in more] == [copy.update(*step) for step in more]
    assert [agent.select_action(s, 0.5) for s, *_ in more] == [copy.select_action(s, 0.5) for s, *_ in more]
