"""A kind of problem is one `Task`, and only `task_for` asks which kind a configuration has."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from camac_dra import training
from camac_dra.config.config_loader import build_config
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.reporting.page import Finding, Page, PageSection
from camac_dra.training.evaluation import tasks
from camac_dra.training.evaluation.result import ComparisonResult
from camac_dra.training.evaluation.tasks import CompetitiveTask, ThirdPartyTask, task_for
from camac_dra.training.evaluation.tasks.baselines import select_heuristics
from camac_dra.training.evaluation.tasks.task import Task
from camac_dra.training.experiment import Experiment
from tests.environment.other_apis import HERE
from tests.priced import priced

QUESTION = re.compile(
    r"(environment|problem|section)\.(factory|competitive)\b|find_sides\(|has_price_trace|\.savings is"
    r"|is(instance|subclass)\(.*(Comparison|Task)"
)
ALLOWED = {
    # The implementation of `find_sides`.
    "evaluation/third_party/sides.py": [
        "problem.competitive is False",
        "problem.competitive or _is_zero_sum(factory)",
        "not (problem.competitive or _is_zero_sum(factory))",
        "problem.competitive is not None",
    ],
    # Environments are built without a probe, yet opponents must not hear each other.
    "evaluation/tasks/third_party.py": [
        "problem.observes_neighbours and (not trains_as_team(config)) and bool(find_sides(problem))",
        "bool(find_sides(problem))",
    ],
    # An earlier training has no task, since its code is not trusted. Only one of the same kind is compared.
    "evaluation/held_out.py": [
        "config is None or config.environment.factory is None",
        "config.environment.factory is None",
    ],
    "evaluation/third_party/repeats.py": [
        "(training := record.config()) is None or training.environment.factory is None",
        "training.environment.factory is None",
    ],
    # Episodes keep a ledger if there are prices to record, with or without a task.
    "evaluation/episodes.py": ["section.dynamics.has_price_trace"],
    # The training data of a priced task may lack prices.
    "evaluation/tasks/priced.py": ["not self.config.environment.dynamics.has_price_trace"],
}


def conditions(source: str) -> Iterator[str]:
    """Yield the source of each expression that is tested, compared or converted to a truth value."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.If | ast.IfExp | ast.While | ast.Assert):
            yield ast.unparse(node.test)
        elif isinstance(node, ast.Compare | ast.BoolOp) or (
            isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("bool", "isinstance")
        ):
            yield ast.unparse(node)


def test_only_task_for_asks_for_the_kind_of_problem() -> None:
    folder = Path(training.__file__).parent
    sources = {file.relative_to(folder).as_posix(): file.read_text("utf-8") for file in folder.rglob("*.py")}
    del sources["evaluation/tasks/__init__.py"]
    questions = {
        (name, condition)
        for name, source in sources.items()
        if QUESTION.search(source)
        for condition in conditions(source)
        if QUESTION.search(condition)
    }
    assert questions == {(name, condition) for name in ALLOWED for condition in ALLOWED[name]}


def test_task_follows_from_the_settings_and_the_game(tmp_path: Path) -> None:
    nim = build_config({"environment": {"factory": f"{HERE}.Nim", "max_episode_length": 5}})
    assert type(task_for(build_config("test"))) is tasks.AllocationTask
    assert type(task_for(priced(tmp_path, [1.0] * 4, [[1.0]] * 4, 2))) is tasks.PricedTask
    assert type(task_for(nim)) is CompetitiveTask
    assert type(task_for(nim, probe=False)) is ThirdPartyTask
    assert type(task_for(nim.with_value("environment.competitive", False))) is ThirdPartyTask


class Laps(ComparisonResult):
    num_episodes = 1
    seed = 0
    verdict = None

    def evaluation(self):
        return {"laps": 7}

    def to_dict(self):
        return {"winner": "tortoise"}

    def cells(self):
        return ["runner", "laps"], [["tortoise", "7"]]

    def caption(self):
        return "The hare slept."

    def report(self, config, policy, title):
        return Page([Finding(title, ["Slow and steady."], sections=[PageSection("Seven laps", [])])])


class Race(Task):
    def make_env(self, num_envs, seed):
        return VectorEnvironment(self.config.environment, num_envs, seed)

    def plan_score(self, policy, num_episodes, seed, champion):
        return lambda: ({"laps": 3.0}, 42.0)

    def compare(self, policy, heuristics, run, learning):
        return Laps()

    def baselines(self):
        return {"optimum": None, "rows": [{"name": "random", "measures": {"return_per_agent": 0.0}}]}

    def describe(self):
        return "on a track"

    def describe_baselines(self, heuristics):
        return "the hare"


def test_new_kind_of_problem_is_one_task_and_its_entry(small: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tasks, "KINDS", {Race: lambda problem: problem.num_agents == 2, **tasks.KINDS})
    config = small(environment__num_agents=2, training__num_episodes=1, training__report=True)
    assert select_heuristics(config) == []
    with Experiment.start(config) as experiment:
        experiment.train()
        experiment.evaluate_against_baselines([])
    run = experiment.run.path
    metrics = json.loads((run / "metrics.json").read_text())
    assert (metrics["evaluations"][-1]["score"], metrics["evaluation"]["laps"]) == (42.0, 7)
    assert json.loads((run / "comparison.json").read_text())["winner"] == "tortoise"
    assert "The hare slept." in (run / "comparison.txt").read_text()
    assert "Seven laps" in (run / "report.html").read_text()
