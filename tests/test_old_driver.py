"""Under an NVIDIA driver that is too old, torch counts the GPU, but raises when it starts CUDA."""

import pytest
import torch

from camac_dra.cli.doctor import Severity, check_gpu
from camac_dra.config.config_loader import build_config
from camac_dra.training.algorithms.learner import learner_class_for
from camac_dra.utils.errors import ConfigurationError
from camac_dra.utils.machine import provenance


@pytest.fixture(autouse=True)
def _old_driver(monkeypatch):
    def refuse():
        raise RuntimeError("The NVIDIA driver on your system is too old (found version 12040). Please update")

    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    monkeypatch.setattr(torch.cuda, "_lazy_init", refuse)


def test_provenance_lists_no_gpu():
    assert provenance()["machine"]["gpus"] == []


@pytest.mark.parametrize(("needed", "severity"), [(0, Severity.WARNING), (1, Severity.FAILURE)])
def test_doctor_reports_the_driver(needed, severity):
    check = check_gpu(needed)
    assert check.status is severity
    assert "too old (found version 12040);" in check.found


def test_training_on_the_gpu_is_refused_with_the_reason():
    config = build_config("test", {"training.num_gpus": 1})
    with pytest.raises(ConfigurationError, match=r"training\.num_gpus: is 1, .*too old"):
        learner_class_for(config)(config, None)
