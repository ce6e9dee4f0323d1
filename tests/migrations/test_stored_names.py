"""The module paths that stored files name lead to today's classes."""

import subprocess
import sys

import pytest

from camac_dra.apps.carbon.gpu_carbon import GpuCarbon
from camac_dra.migrations.stored_names import STORED_NAMES
from camac_dra.utils.imports import import_object

UNPICKLE = """
import pickle
for line in {lines}:
    print(getattr(pickle.loads(line), "__name__", "").replace("Annotated", "Count"))
"""


@pytest.mark.slow
def test_pickles_load_in_an_interpreter_that_has_imported_nothing() -> None:
    stored = [(module, name) for module, names in STORED_NAMES.items() for name in names]
    lines = [f"c{module}\n{name}\n.".encode() for module, name in stored]
    command = [sys.executable, "-c", UNPICKLE.format(lines=lines)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.stdout.split() == [name for _, name in stored], done.stderr


def test_configuration_may_name_the_stored_path_of_gpu_carbon() -> None:
    stored = "camac_dra.environment.scenarios.gpu_carbon.GpuCarbon"
    assert import_object(stored, "environment.dynamics.kind") is GpuCarbon
