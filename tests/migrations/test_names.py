"""Objects that were pickled before their modules moved still load."""

from __future__ import annotations

import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from camac_dra.utils import ConfigLoader


@pytest.mark.slow
def test_configuration_pickled_under_the_old_module_path_loads(root: Path) -> None:
    config = ConfigLoader.load_config(root / "rllib_configs" / "test.yaml")
    current = pickle.dumps(config, protocol=0)  # this protocol stores module paths as lines of text
    old = current.replace(b"camac_dra.utils.config.loaded_config", b"camac_dra.utils.loaded_config")
    assert old != current
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer)['environment']['num_agents'])"
    output = subprocess.check_output([sys.executable, "-c", program], input=old, cwd=root, timeout=120)
    assert int(output) == config["environment"]["num_agents"]
