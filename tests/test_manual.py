"""The manual's index is complete, and its examples and tables of keys and settings agree with the code."""

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

from camac_dra.config.config_loader import build_config
from camac_dra.config.schema import Config
from camac_dra.environment import Environment
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from tests.priced import priced
from tests.test_readme import TEXTS, commands
from tests.training.foreign_environments import HERE

DOCS = Path(__file__).resolve().parent.parent / "docs"
SHORTEST_RUN = {"num_episodes": 2, "num_envs": 2, "evaluation_episodes": 2, "report": False}


def tables(page: str) -> list[list[list[str]]]:
    """Return the cells of each table on a page, by row, with the headings first."""
    found = re.findall(r"^(\|.*\n)\|-.*\n((?:\|.*\n)+)", (DOCS / page).read_text("utf-8"), re.MULTILINE)
    return [
        [[cell.strip() for cell in line.split("|")[1:-1]] for line in (head + body).splitlines()]
        for head, body in found
    ]


def test_indexes_link_to_every_page() -> None:
    beside = [DOCS.parent / name for name in ("CHANGELOG.md", "cluster/README.md", "examples/README.md")]
    pages = {*DOCS.rglob("*.md"), *beside}
    indexes = [*tables("README.md"), *tables("api.md")]
    rows = [row for table in indexes for row in table[1:]]
    linked = {(DOCS / link).resolve() for row in rows for link in re.findall(r"\]\((.+)\)", row[0])}
    assert linked == pages - {DOCS / "README.md"}


def test_commands_on_the_example_orders_are_those_of_the_examples() -> None:
    """``test_examples.py`` runs those."""
    on_examples = [
        words for words in commands(TEXTS["docs/apps/orders.md"]) if "examples/" in " ".join(words)
    ]
    examples = commands((DOCS.parent / "examples/README.md").read_text("utf-8"))
    assert on_examples == [words for words in examples if "examples/orders.csv" in words] != []


def test_help_shows_commands_of_the_manual(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        main(["--help"])
    shown = re.findall(r"^ +python -m camac_dra\.run (.+)$", capsys.readouterr().out, re.MULTILINE)
    documented = [words for text in TEXTS.values() for words in commands(text)]
    assert len(shown) == 3
    assert [line for line in shown if line.split() not in documented] == []


def test_step_by_hand_matches_the_environment(tmp_path: Path) -> None:
    (table,) = [rows for rows in tables("concepts.md") if rows[0][-1] == "because"]
    agents = table[0][1:-1]
    page = {name: [float(cell) for cell in cells] for name, *cells, _ in table[1:]}
    text = (DOCS / "concepts.md").read_text("utf-8")
    (settings,) = re.findall(r"```yaml\n(.*?)```", text, re.DOTALL)
    problem = yaml.safe_load(settings)["environment"]
    trace = tmp_path / "trace.csv"
    demand = dict(zip(agents, page.pop("demand"), strict=True))
    rows = [f"{time},{agent},gpus,{amount}" for time in range(2) for agent, amount in demand.items()]
    trace.write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
    problem["dynamics"]["replay"]["demand"] = str(trace)
    actions = dict(zip(agents, map(int, page.pop("action")), strict=True))

    def step(changed_actions: dict[str, int], **changed_settings: Any) -> dict[str, dict[str, Any]]:
        env = Environment(problem | changed_settings)
        env.reset(seed=0)
        _, rewards, _, info = env.step(actions | changed_actions)
        return {agent: {"reward": rewards[agent], **info[agent]} for agent in agents}

    (sentence,) = re.findall(r"Search observes .*", text)
    features = [float(number) for number in re.findall(r"\d[\d.]*", sentence)]
    observation = Environment(problem).reset(seed=0)["search"]
    assert observation == pytest.approx(features + [0.0] * (64 - len(features)), abs=0.005)

    plain = step({})
    actual = {
        name: [plain[agent][name] for agent in agents]
        for name in ("requested", "granted", "backlog", "lost", "reward")
    }
    actual["reward if the other requests nothing"] = [
        step({other: 0})[agent]["reward"] for agent, other in zip(agents, reversed(agents), strict=True)
    ]
    actual["marginal contribution"] = [one["reward"] for one in step({}, credit="marginal").values()]
    actual["reward with `patience: 1`"] = [one["reward"] for one in step({}, patience=1).values()]
    assert page == {name: pytest.approx(np.ravel(values).tolist()) for name, values in actual.items()}


def documented_keys(heading: str) -> list[set[str]]:
    """Return the keys in the first column of each table that has this first heading."""
    return [
        {key for row in rows[1:] for key in re.findall(r"`(\w+)`", row[0])}
        for rows in tables("result_files.md")
        if rows[0][0] == heading
    ]


def written_files(config: Config, folder: Path, heuristics: list[str]) -> list[dict[str, Any]]:
    """Train briefly, and return the run's ``comparison.json`` and ``metrics.json``."""
    for name, value in {**SHORTEST_RUN, "output_dir": str(folder)}.items():
        config = config.with_value(f"training.{name}", value)
    with Experiment.start(config) as experiment:
        experiment.train()
        experiment.evaluate_against_baselines(heuristics)
        run = experiment.run.path
    return [json.loads((run / name).read_text()) for name in ("comparison.json", "metrics.json")]


@pytest.mark.slow
def test_documented_keys_are_those_of_a_run_with_prices(tmp_path: Path) -> None:
    config = priced(tmp_path, [1.0, 0.5] * 6, np.full((12, 2), 4.0), split=6)
    comparison, metrics = written_files(config, tmp_path, ["least_slack"])
    assert documented_keys("key") == [set(comparison), set(metrics)]
    parts = {
        "in `rows`": comparison["rows"][0],
        "in `measures`": comparison["rows"][0]["measures"],
        "in `verdict`": comparison["verdict"],
        "in `savings`": comparison["savings"],
        "in `savings.rows`": comparison["savings"]["rows"][0],
        "in the final `evaluation`": metrics["evaluation"],
    }
    assert {heading: documented_keys(heading) for heading in parts} == {
        heading: [set(part)] for heading, part in parts.items()
    }


@pytest.mark.slow
def test_documented_keys_are_those_of_a_third_party_run(tmp_path: Path) -> None:
    config = build_config({"environment": {"factory": f"{HERE}.Signals", "max_episode_length": 2}})
    comparison, _ = written_files(config, tmp_path, [])
    absent = {"optimum", "optimum_gap", "optimum_unknown_because", "left_out", "savings"}
    (added,) = documented_keys("only in a third-party environment")
    assert documented_keys("key")[0] - absent | added == set(comparison)
    (row,) = documented_keys("in a third-party environment's `rows`")
    with_claims = {"conflict_rate", "jain", "gave_way", "gave_way_by_agent"}
    assert row == set(comparison["rows"][0]) | with_claims


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
def test_table_of_rllib_names_has_only_real_settings() -> None:
    from ray.rllib.algorithms.dqn import DQNConfig
    from ray.rllib.algorithms.ppo import PPOConfig
    from ray.rllib.algorithms.sac import SACConfig
    from ray.rllib.core.rl_module.default_model_config import DefaultModelConfig

    (table,) = [rows[1:] for rows in tables("rllib.md") if rows[0][:2] == ["RLlib", "ours"]]
    theirs = {name for row in table for name in re.findall(r"`(\w+)`", row[0])}
    configs = PPOConfig(), DQNConfig(), SACConfig(), DefaultModelConfig()
    assert "minibatch_size" in theirs
    assert [name for name in theirs if not any(hasattr(config, name) for config in configs)] == []

    ours = {name for _, *cells in table for name in re.findall(r"`(\w+\.\w+)`", " ".join(cells))}
    settings = build_config({}).model_dump()
    assert "training.batch_size" in ours
    assert ours <= {f"{section}.{name}" for section in ("model", "training") for name in settings[section]}
