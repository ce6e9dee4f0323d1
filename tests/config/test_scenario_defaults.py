"""Scenarios replace the defaults of the synthetic problem, and explicit settings replace theirs."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from camac_dra.config.config_loader import as_dict, build_config
from camac_dra.config.validation import settled
from camac_dra.environment.scenarios.supply_chain import SupplyChain
from camac_dra.environment.vector_environment import VectorEnvironment

SYNTHETIC = {"contention": 1.0, "backlog_limit": 8.0, "max_multiple": 3.0, "holding_cost": 0.003}
SITE = {
    "resource_limits": {"power": 40},
    "num_resources": 1,
    "dynamics": {"kind": "sessions", "sessions": {"sessions": "builtin:ev_acn/sessions_2019.csv.gz"}},
}


class OwnChain(SupplyChain):
    """A user's subclass."""


@pytest.fixture
def trace(tmp_path: Path) -> dict[str, Any]:
    """Return ten agents on 100 GPUs, two of which submit three steps' worth of work at once."""
    rows = ["0,agent_0,gpus,200", "0,agent_1,gpus,100", "1,agent_0,gpus,0", "2,agent_0,gpus,0"]
    (tmp_path / "trace.csv").write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
    return {
        "num_resources": 1,
        "resource_limits": {"gpus": 100},
        "max_episode_length": 3,
        "dynamics": {"kind": "replay", "replay": {"demand": str(tmp_path / "trace.csv")}},
    }


def test_a_trace_loses_no_work_to_the_synthetic_problems_limits(trace: dict[str, Any]) -> None:
    env = VectorEnvironment(trace)
    env.reset(0)
    served = [env.step(np.full((1, 10), 9)).info["served"].sum() for _ in range(3)]
    assert served == pytest.approx([100.0] * 3)


@pytest.mark.parametrize("changed_only", [False, True])
def test_explicit_synthetic_values_survive_saving(changed_only: bool) -> None:
    saved = as_dict(build_config({"environment": SITE | SYNTHETIC}), changed_only=changed_only)
    assert build_config(saved).environment.model_dump(include=set(SYNTHETIC)) == SYNTHETIC


def test_a_market_keeps_its_stored_settings_without_a_warning() -> None:
    config, ignored = settled({"environment": SITE, "model": {"type": "market"}})
    assert (config.environment.max_multiple, ignored) == (3.0, {})


@pytest.mark.parametrize("name", ["cloud", "manufacturing", "job_shop", "supply_chain", "gpu_carbon"])
def test_defaults_agree_with_the_shipped_configuration(name: str) -> None:
    shipped = build_config(name)
    bare = as_dict(shipped)
    for setting in (*SYNTHETIC, "mechanism"):
        del bare["environment"][setting]
    assert as_dict(build_config(bare)) == as_dict(shipped)


def test_an_alias_overrides_the_default_of_the_scenario() -> None:
    overrides = {"environment.dynamics.kind": "cloud", "coordination.conflict_resolver": "whole"}
    assert build_config(None, overrides).environment.mechanism == "whole"


def test_a_subclass_inherits_the_defaults() -> None:
    chain = {"num_agents": 3, "num_resources": 1, "resource_limits": {"transport": 270}, "contention": 0.5}
    problem = VectorEnvironment({**chain, "dynamics": {"kind": f"{__name__}.OwnChain"}}).config
    assert (problem.max_multiple, problem.holding_cost, problem.contention) == (None, 1.0, 0.5)
