"""The size check's advice for an environment with thousands of possible agents."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from gymnasium import spaces

from camac_dra.config import requirements
from camac_dra.run import main


class Jobs:
    """A parallel environment in which one of 2,000 possible jobs is present."""

    possible_agents = tuple(f"job_{index}" for index in range(2000))
    _seen, _choice = spaces.Box(0, 1, (1,)), spaces.Discrete(2)

    def observation_space(self, agent: str) -> spaces.Space:
        return self._seen

    def action_space(self, agent: str) -> spaces.Space:
        return self._choice

    def reset(self, seed: int | None = None, options: Any = None) -> tuple[dict, dict]:
        self.agents = ["job_0"]
        return {"job_0": np.zeros(1, np.float32)}, {}

    def step(self, actions: dict[str, int]) -> tuple[dict, dict, dict, dict, dict]:
        return self.reset()[0], {"job_0": 0.0}, {}, {}, {}

    def close(self) -> None:
        pass


@pytest.mark.slow
def test_error_names_the_setting_that_makes_the_run_fit(
    tmp_path: Path, capsys: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requirements, "memory_bytes", lambda: 8 * 2**30)
    path = tmp_path / "jobs.yaml"
    path.write_text(f"environment: {{factory: {__name__}.Jobs, max_episode_length: 100}}")
    assert main(["validate", str(path)]) == 2
    assert "training.agent_ids: false" in " ".join(capsys.readouterr().err.split())
    assert main(["validate", str(path), "--training.agent_ids", "false"]) == 0
