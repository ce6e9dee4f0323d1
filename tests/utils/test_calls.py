"""A call leaves its caller's process as it was, and an exit in the user's code is an error."""

import argparse
import logging
import random
import signal
import sys
from unittest.mock import Mock

import numpy as np
import pytest
import torch

from camac_dra.cluster.ray_session import NOISY_LOGGERS, quiet_ray
from camac_dra.config.command_line import run_command
from camac_dra.training.global_generators import seed_global_generators
from camac_dra.utils.calls import python_call
from camac_dra.utils.errors import ConfigurationError, ExitError
from camac_dra.utils.signals import preserve_handlers
from tests.process_state import process_state


def test_the_process_is_restored_after_an_error():
    def disturb():
        seed_global_generators(0)
        torch.set_num_threads(torch.get_num_threads() + 1)
        torch.backends.cudnn.benchmark = not torch.backends.cudnn.benchmark
        quiet_ray()
        raise ConfigurationError("failed")

    random.random(), np.random.random(), torch.rand(1)  # noqa: NPY002
    logging.getLogger(NOISY_LOGGERS[0]).setLevel(logging.WARNING)
    before = process_state()
    with pytest.raises(ConfigurationError, match="failed"):
        python_call()(disturb)()
    assert process_state() == before
    assert run_command(disturb) == 2
    assert process_state() == before


@pytest.mark.parametrize("is_running", [False, True])
def test_generators_of_gpus_are_restored_without_starting_cuda(is_running, monkeypatch):
    cuda = Mock(is_initialized=lambda: is_running, get_rng_state_all=Mock(return_value="states"))
    monkeypatch.setattr(torch, "cuda", cuda)
    with python_call():
        seed_global_generators(torch.initial_seed() % 1000 + 1)
    expected = (
        ("set_rng_state_all", ("states",)) if is_running else ("manual_seed_all", (torch.initial_seed(),))
    )
    assert tuple(cuda.mock_calls[-1])[:2] == expected
    assert cuda.get_rng_state_all.called == is_running


class Game:
    def step(self, code):
        self.close_window(code)

    def close_window(self, code):
        sys.exit(code)

    def configure(self):
        argparse.ArgumentParser().parse_args(["--help"])


@pytest.mark.parametrize(("code", "shown"), [(None, ""), (0, "0"), (3, "3"), ("no licence", "'no licence'")])
def test_an_exit_with_any_code_names_its_cause(code, shown, capsys):
    cause = rf"Game\.step\(\) called sys\.exit\({shown}\) \(.*test_calls\.py, line \d+\)"
    with pytest.raises(ExitError, match=cause):
        python_call()(Game().step)(code)
    assert run_command(lambda: Game().step(code)) == 1
    assert f"called sys.exit({shown})" in capsys.readouterr().err


def test_a_users_own_parser_that_exits_is_an_error():
    with pytest.raises(ExitError, match=r"Game\.configure\(\) called sys\.exit\(0\)"):
        python_call()(Game().configure)()


def test_a_scripts_signal_handler_may_still_exit():
    with preserve_handlers([signal.SIGTERM]):
        signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(143))
        with pytest.raises(SystemExit, match="143"), python_call():
            signal.raise_signal(signal.SIGTERM)
