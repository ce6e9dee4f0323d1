"""Tests that the code blocks in ``docs/rllib.md`` run unmodified, in order."""

import re
from pathlib import Path
from typing import Any

import pytest

from camac_dra.models import load_policy

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*Overriding environment rllib-multi-agent-env"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),  # RLlib's own
]


def test_rllib_docs_examples_run(
    ray_cluster: Any, root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    text = (root / "docs" / "rllib.md").read_text()
    blocks = re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    assert len(blocks) >= 6
    monkeypatch.chdir(tmp_path)
    namespace: dict[str, Any] = {"__name__": "__main__"}
    built = []
    for code in blocks:
        exec(code, namespace)
        built += [namespace["algorithm"]] if namespace.get("algorithm") not in (None, *built) else []
    for algorithm in built:
        algorithm.stop()
    assert "gave_way" in capsys.readouterr().out
    policy = load_policy(tmp_path / "trained_by_rllib", trust=True)
    assert policy.config is not None
    assert policy.config.environment.mechanism == "examples.resolver.smallest_first"
