"""Minibatch splitting, and the metrics of an update."""

import math
from typing import Any

import pytest
import torch

from camac_dra.training.algorithms.batches import minibatches
from tests.training.small_algorithms import learner_of


@pytest.mark.parametrize(
    ("sizes", "size"), [({"a": 40}, 10), ({"a": 37, "b": 12, "c": 1}, 10), ({"a": 5}, 10)]
)
def test_minibatches_cover_each_sample_once_per_epoch(sizes: dict[str, int], size: int) -> None:
    batches = {name: {"actions": torch.arange(n), "y": torch.arange(n) * 2} for name, n in sizes.items()}
    per_epoch = math.ceil(max(sizes.values()) / size)
    taken = list(minibatches(batches, 3, per_epoch, torch.Generator().manual_seed(0)))
    assert len(taken) == 3 * per_epoch
    epochs = []
    for epoch in range(3):
        part = taken[epoch * per_epoch : (epoch + 1) * per_epoch]
        for name, n in sizes.items():
            parts = [m[name] for m in part if name in m]
            assert sorted(torch.cat([f["actions"] for f in parts]).tolist()) == list(range(n))
            assert all(torch.equal(f["y"], f["actions"] * 2) for f in parts)
            assert max(len(f["y"]) for f in parts) <= size
        epochs.append([m["a"]["y"].tolist() for m in part])
    assert epochs[0] != epochs[1]


def test_update_metrics_are_averaged_over_minibatches() -> None:
    learner = learner_of()
    g = torch.Generator().manual_seed(0)
    batch = {
        "observations": torch.randn(96, 7, generator=g),
        "actions": torch.randint(3, (96,), generator=g),
        "log_probs": -1.0 + 0.1 * torch.randn(96, generator=g),
        "advantages": torch.randn(96, generator=g),
        "targets": torch.randn(96, generator=g),
    }
    results: list[Any] = []
    original = learner.loss
    learner.loss = lambda *arguments: results.append(original(*arguments)) or results[-1]  # type: ignore
    metrics = learner.update(minibatches({"shared": batch}, 2, 3, g), 96)["shared"]
    assert len(results) == 6
    assert metrics["loss"] == pytest.approx(sum(loss.item() for loss, _ in results) / 6, rel=1e-5)
