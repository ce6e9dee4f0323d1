"""The module paths that stored files and released scripts name lead to today's definitions."""

import subprocess
import sys
from importlib import import_module

import pytest

from camac_dra.apps.carbon.gpu_carbon import GpuCarbon
from camac_dra.utils.imports import import_object

NAMES = """
environment.faces.rllib:RLlibEnvironment environment.scenarios.gpu_carbon:GpuCarbon scheduling.plan:Plan
tables.demand:Demand tables.inference.units:Unit tables.rows.jobs:JobLog
utils.reporting.statistics:Interval
utils.loaded_config:LoadedConfig utils.config.loaded_config:LoadedConfig utils.config.config_loader:ScriptPath
utils.schema:Config utils.schema.base:Section utils.schema.constraints:GroupConfig
utils.schema.environment:EnvironmentConfig utils.schema.model:ModelConfig
utils.schema.scenarios:ScenarioTraits
utils.schema.topology:EdgeConfig utils.schema.traces:DynamicsConfig utils.schema.training:TrainingConfig
deployment.plants:KubernetesPlant utils.cluster.ray_internals:drop_dashboard_process
utils.cluster.ray_session:ray_session utils.command_line:run_subcommand
utils.config.config_loader:build_config
"""
UNPICKLE = """
import pickle
for line in {lines}:
    print(pickle.loads(line).__name__)
"""
IMPORTS = """
import camac_dra.utils.schema.base
from camac_dra.utils.schema import *
assert camac_dra.utils.schema.base.Section is Section
"""


@pytest.mark.slow
def test_old_paths_load_in_an_interpreter_that_has_imported_nothing() -> None:
    stored = [entry.split(":") for entry in NAMES.split()]
    lines = [f"ccamac_dra.{module}\n{name}\n.".encode() for module, name in stored]
    command = [sys.executable, "-c", UNPICKLE.format(lines=lines) + IMPORTS]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == [name for _, name in stored]


def test_other_moved_modules_have_no_alias() -> None:
    with pytest.raises(ModuleNotFoundError, match="packing"):
        import_module("camac_dra.utils.cluster.packing")


def test_configuration_may_name_the_stored_path_of_gpu_carbon() -> None:
    stored = "camac_dra.environment.scenarios.gpu_carbon.GpuCarbon"
    assert import_object(stored, "environment.dynamics.kind") is GpuCarbon
