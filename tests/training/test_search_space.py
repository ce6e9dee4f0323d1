"""Search spaces: sampling, and errors that name the file and setting."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from ray.tune.search.variant_generator import generate_variants

from camac_dra.config.schema import Config
from camac_dra.training.studies import search
from camac_dra.training.studies.search import domains, num_grid_points, read_space
from camac_dra.utils.errors import ConfigurationError

SPACE = """
model.learning_rate: {loguniform: [1e-4, 1e-2]}
training.entropy_coeff: {uniform: [0.0, 0.02]}
training.num_epochs: {randint: [2, 4]}
model.hidden_sizes: {choice: [[16], [32, 32]]}
model.gamma: {grid: [0.9, 0.95]}
training.normalize_returns: {grid: [true, false]}
"""


def space_of(folder: Path, text: str) -> dict[str, Any]:
    path = folder / "space.yaml"
    path.write_text(text)
    return read_space(path, Config())


@pytest.mark.slow
def test_samples_stay_within_the_declared_domains(tmp_path: Path) -> None:
    space = space_of(tmp_path, SPACE)
    assert num_grid_points(space) == 4
    drawn = [
        sample
        for _ in range(50)
        for _, sample in generate_variants(domains(space), random_state=np.random.default_rng(0))
    ]
    assert len(drawn) == 200
    assert {sample["training.num_epochs"] for sample in drawn} == {2, 3, 4}
    assert {tuple(sample["model.hidden_sizes"]) for sample in drawn} == {(16,), (32, 32)}
    rates = [sample["model.learning_rate"] for sample in drawn]
    assert 1e-4 <= min(rates) < 5e-4
    assert 5e-3 < max(rates) <= 1e-2
    assert min(sample["training.entropy_coeff"] for sample in drawn) >= 0.0
    pairs = {(sample["model.gamma"], sample["training.normalize_returns"]) for sample in drawn[:4]}
    assert len(pairs) == 4


def test_default_space_is_valid(root: Path) -> None:
    assert read_space(root / "experiments" / "spaces" / "default.yaml", Config())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("model.learning_rat: {uniform: [0.1, 0.2]}", "model.learning_rat: is not a setting"),
        ("model.gamma: {uniform: [0.9, 1.5]}", r"model.gamma: must be .* got 1.5"),
        ("model.gamma: {uniforn: [0.9, 1.0]}", "must be one of uniform, .* got 'uniforn'.*'uniform'"),
        ("model.gamma: 0.9", r"space.yaml: model.gamma: must be a mapping .* got 0.9.* one of uniform, "),
        ("model.gamma: {uniform: [0.9]}", r"model.gamma: uniform needs two numbers .* < high, got \[0.9\]"),
        ("model.gamma: {uniform: [0.9, 0.8]}", "uniform needs two numbers .* with low < high"),
        ("training.num_epochs: {randint: [1, 2.5]}", "randint needs two whole numbers .* low < high"),
        ("training.entropy_coeff: {loguniform: [0.0, 1.0]}", "loguniform needs numbers above 0"),
        ("training.num_epochs: {uniform: [1, 3]}", "num_epochs: must be a whole number .* got 1.6"),
        ("model.gamma: {choice: []}", "choice needs a list of values"),
        ("training.name: {choice: [a, b]}", "training.name: is set by the search itself"),
        (
            "environment.action_size: {choice: [4, 5]}\nmodel.action_size: {choice: [4]}",
            "conflict .* combination environment.action_size 5, model.action_size 4 fails: .* contradicts",
        ),
    ],
)
def test_invalid_space_is_rejected_with_the_setting_name(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        space_of(tmp_path, text)


@pytest.mark.slow
def test_large_search_space_is_validated_by_sampling_its_combinations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tried: list[Config] = []
    monkeypatch.setattr(search, "check_training_setup", tried.append)
    lists = {"model.gamma": 5, "training.gae_lambda": 5, "model.learning_rate": 5}
    text = "".join(f"{name}: {{choice: {[0.1 + i / 10 for i in range(n)]}}}\n" for name, n in lists.items())
    space_of(tmp_path, text)
    seen = {(config.model.gamma, config.model.learning_rate) for config in tried}
    assert len(tried) == len(seen), "combinations that differ only in training settings are built once"
    assert 10 < len(seen) <= 25
