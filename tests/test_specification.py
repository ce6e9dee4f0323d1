"""The code printed in the specification runs. The document is not part of this repository."""

import os
import re
import subprocess
import sys
import unittest
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import pytest
import torch
import yaml

import camac_dra.models
from camac_dra.utils import ConfigLoader
from tests.basic_settings import base_config
from tests.signatures import check_signature

SPECIFICATION = Path(__file__).resolve().parents[2] / "shared" / "SPEC.md"

pytestmark = pytest.mark.skipif(
    not SPECIFICATION.is_file(), reason="needs the specification at ../shared/SPEC.md, beside the repository"
)

# The only changes to the printed code: shorter loops, and this repository's folder of configurations.
SHORTER = {
    "num_episodes=100, num_steps=1000": "num_episodes=4, num_steps=20",
    "num_episodes=50, num_steps=500": "num_episodes=4, num_steps=20",
    "num_episodes=20": "num_episodes=2",
    "range(1000)": "range(210)",
    "range(100)": "range(1)",
    "range(500)": "range(1)",
}
# Two examples use names that the document never defines.
SET_UP = {
    "Example 1": "agent = model",
    "Example 2": (
        "env = Environment({'num_agents': 50, 'agent_prefix': 'iot_node', 'topology': 'grid'})\n"
        "topology = env.topology"
    ),
}


class Block(NamedTuple):
    """A fenced block of code and the heading above it."""

    heading: str
    language: str
    code: str

    @property
    def is_signature(self) -> bool:
        return self.code.startswith("class ")

    @property
    def is_file(self) -> bool:
        return re.match(r"# \S+\.py\n", self.code) is not None


@pytest.fixture(scope="module")
def blocks() -> list[Block]:
    """Return the document's blocks in their order."""
    text = SPECIFICATION.read_text(encoding="utf-8").replace("'configs/", "'rllib_configs/")
    result = []
    heading = ""
    for match in re.finditer(r"^```(\w*)\n(.*?)^```|^#+ ([^\n]+)", text, re.DOTALL | re.MULTILINE):
        if match[3]:
            heading = match[3]
        else:
            result.append(Block(heading, match[1], match[2]))
    return result


def run_unit_tests(namespace: dict[str, Any]) -> None:
    """Assert that a namespace defines unit tests, and that they pass."""
    result = unittest.TestResult()
    for value in namespace.values():
        if isinstance(value, type) and issubclass(value, unittest.TestCase):
            unittest.defaultTestLoader.loadTestsFromTestCase(value).run(result)
    assert result.failures + result.errors == []
    assert result.testsRun > 0


@pytest.mark.ray
@pytest.mark.slow
def test_snippets_run_in_order_in_one_python_process(blocks: list[Block], root: Path, tmp_path: Path) -> None:
    (tmp_path / "rllib_configs").symlink_to(root / "rllib_configs")
    code = "".join(
        f"{SET_UP.get(block.heading.partition(':')[0], '')}\n{block.code}\n"
        for block in blocks
        if block.language == "python" and not (block.is_signature or block.is_file)
    )
    for long, short in SHORTER.items():
        assert long in code
        code = code.replace(long, short)
    (tmp_path / "session.py").write_text(code)
    process = subprocess.run(
        [sys.executable, "-W", "error", "session.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(root)},
        input="continue\n",  # for the debugger that one snippet opens
        capture_output=True,
        text=True,
        timeout=280,
    )
    output = process.stdout + process.stderr
    assert process.returncode == 0, output[-4000:]
    assert re.search(r"^Average Reward: -?\d+\.\d\d\nSuccess Rate: \d+\.\d\d%$", output, re.MULTILINE)
    assert re.search(r"Episode 0: Reward=-?\d+\.\d\d", output)
    assert "'episode_rewards/mean'" in output


def test_example_unit_test_passes(blocks: list[Block], root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(root)
    namespace: dict[str, Any] = {"__name__": "test_environment"}
    exec(next(block.code for block in blocks if block.heading == "Example Unit Test"), namespace)
    run_unit_tests(namespace)


def test_example_model_passes_its_unit_test(blocks: list[Block], monkeypatch: pytest.MonkeyPatch) -> None:
    model, test = (block.code for block in blocks if block.is_file)
    module = ModuleType("camac_dra.models.custom_model")
    module.__package__ = "camac_dra.models"
    exec(model, module.__dict__)
    monkeypatch.setattr(camac_dra.models, "CustomModel", module.CustomModel, raising=False)
    namespace: dict[str, Any] = {"torch": torch, "__name__": "test_custom_model"}
    exec(test, namespace)
    run_unit_tests(namespace)


def test_signatures_in_the_specification_match_the_code(blocks: list[Block]) -> None:
    text = "".join(block.code for block in blocks if block.is_signature)
    _, *parts = re.split(r"^class (\w+)", text, flags=re.MULTILINE)
    signatures = [
        (class_name, " ".join(definition.split()))
        for class_name, body in zip(parts[::2], parts[1::2], strict=True)
        for definition in re.findall(r"def \w+\(.*?\)(?= ?->|:?$)", body, re.DOTALL | re.MULTILINE)
    ]
    assert len(signatures) > 100
    for class_name, definition in signatures:
        check_signature(class_name, definition)


def test_configurations_in_the_specification_load_unchanged(
    blocks: list[Block], root: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    default, *guide = [block.code for block in blocks if block.language == "yaml"]
    assert yaml.safe_load("".join(guide)) == base_config()  # which `test_public_api.py` varies
    path = tmp_path / "config.yaml"
    for text in ("".join(guide), default):
        path.write_text(text)
        config = ConfigLoader.load_config(path)
        for section, settings in yaml.safe_load(text).items():
            assert settings.items() <= config[section].items()
    assert config == ConfigLoader.load_config(root / "rllib_configs" / "specification.yaml")
    assert not caplog.messages
