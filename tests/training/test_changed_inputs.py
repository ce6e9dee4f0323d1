"""A stored run never answers for other code or data, and a simulator's own outputs are no change."""

import importlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from camac_dra.config.config_loader import as_yaml, build_config
from camac_dra.config.data_files import code_digests, input_digests, option_digests
from camac_dra.config.schema import Config
from camac_dra.models.checkpoints import checkpoints_in, read_manifest
from camac_dra.training.experiment import Experiment
from camac_dra.training.persistence.inputs import OutputWatch, changed_inputs, check_same_inputs
from camac_dra.training.persistence.run_directory import read_sessions
from camac_dra.training.persistence.storage import stored
from camac_dra.training.studies import benchmark
from camac_dra.training.training_loop import Status
from camac_dra.utils.errors import ConfigurationError
from tests.training.small_runs import SHORT_EPISODES, SignalAfter, metrics_of, resume, train
from tests.training.test_third_party_training import third_party

FILES = {
    "wages/__init__.py": "",
    "wages/rates.py": "RATE = 1.0\n",
    "wages/unused.py": "",
    "wages/game.py": """
from pathlib import Path

from tests.training.test_monitors import Echo


class Paid(Echo):
    def __init__(self, folders, log):
        from .rates import RATE

        super().__init__()
        self.wage = RATE * sum(float(file.read_text()) for file in Path(folders[0]).glob("*.txt"))
        self.log, self.steps = Path(log), 0

    def play(self, actions):
        self.steps += 1
        if self.steps == 18:  # only in training
            self.log.write_text(self.log.read_text() + "x")
        rewards, leaving = super().play(actions)
        return {agent: self.wage + 0.01 * reward for agent, reward in rewards.items()}, leaving
""",
    "data/base.txt": "100",
    "data/steps.log": "",
}


def write(name: str, text: str) -> None:
    """Change a file, as between two commands."""
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(text)
    forget_modules()


def forget_modules() -> None:
    for module in [module for module in sys.modules if module.startswith("wages")]:
        del sys.modules[module]
    importlib.invalidate_caches()


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Config]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    for name, text in FILES.items():
        write(name, text)
    options = {"folders": ["data"], "log": "data/steps.log"}
    yield third_party(tmp_path, "wages.game.Paid", environment__factory_options=options)
    forget_modules()


def repeat(config: Config) -> Experiment:
    """Run the training command with ``--storage``."""
    with (
        stored(config, "store") as run,
        Experiment.begin_or_resume(run.config, None, run.changes) as experiment,
    ):
        experiment.train()
    return experiment


def test_code_is_followed_through_imports_and_comments_do_not_count(config: Config) -> None:
    write("wages/rates.py", '"""Pay."""\nRATE = 1.0\n')
    before = code_digests(config)
    own = [name for name in before if not name.startswith("tests/")]
    assert own == ["wages/__init__.py", "wages/game.py", "wages/rates.py"]
    write("wages/rates.py", '"""Wages."""\nRATE=1.0  # per step\n')
    assert code_digests(config) == before


def test_code_has_the_same_digest_in_every_python_version(config: Config) -> None:
    write("wages/rates.py", "def pay(row, width):\n    return f\"{row['wage']:{width}}\"\n")
    assert code_digests(config)["wages/rates.py"].startswith("07d4cfa6479c2e44")


def test_each_small_edit_changes_the_digest(config: Config) -> None:
    values = ["0", "0.0", "False", "None", "''", "b''", "[]", "()", "f()", "f('')", "x[1:]", "x[:1]"]
    values += ["{**x}", "{None: x}", "f'{x}'", "f'{x} '", "f'{x!r}'", "f'{x:{y}}'"]
    digests = set()
    for value in values:
        write("wages/rates.py", f"RATE = {value}\n")
        digests.add(code_digests(config)["wages/rates.py"])
    assert len(digests) == len(values)


@pytest.mark.slow
def test_finished_run_answers_only_for_its_own_code_and_data(config: Config) -> None:
    run = repeat(config).run.path
    assert Path("data/steps.log").read_text()
    write("wages/unused.py", "RATE = 2.0\n")
    assert repeat(config).was_finished
    for name in ("data/base.txt", "wages/rates.py"):
        write(name, FILES[name].replace("1", "3"))
        for command in (lambda: repeat(config), lambda: resume(run), lambda: check_same_inputs(run, config)):
            with pytest.raises(ConfigurationError, match=f"^{name}: has changed"):
                command()
        write(name, FILES[name])
    with pytest.raises(ConfigurationError, match=r"^training\.clip_reward_outliers: has changed"):
        repeat(config.with_value("training.clip_reward_outliers", True))
    write("data/bonus.txt", "5")
    with pytest.raises(ConfigurationError, match=r"^data: has changed"):
        repeat(config)


def scores(run: Path) -> list[float]:
    """Return the validation scores in a run's checkpoints and metrics."""
    saved = [read_manifest(path).score for path in checkpoints_in(run / "checkpoints")]
    history = [evaluation["score"] for evaluation in metrics_of(run)["evaluations"]]
    return [score for score in saved if score is not None] + history


@pytest.mark.slow
def test_resuming_with_changed_code_validates_the_checkpoints_again(config: Config) -> None:
    _, run = train(config, SignalAfter(3))
    assert scores(run) == pytest.approx([500] * 2, abs=0.1)
    write("wages/rates.py", "RATE = 0.01\n")
    resume(run)
    assert scores(run) == pytest.approx([5] * 4, abs=0.1)
    check_same_inputs(run, config)


@pytest.mark.slow
def test_failed_run_goes_on_after_its_code_is_fixed(config: Config) -> None:
    write("wages/game.py", FILES["wages/game.py"].replace("self.log.write_text", "self.log.misspelt"))
    with pytest.raises(ConfigurationError, match="Fix the error, then resume"):
        repeat(config)
    write("wages/game.py", FILES["wages/game.py"])
    assert repeat(config).loop.status is Status.COMPLETE


def rich(*_: Any) -> float:
    return 100.0


def poor(*_: Any) -> float:
    return 1.0


@pytest.mark.slow
def test_scores_of_two_rewards_never_compete(tmp_path: Path) -> None:
    settings = {
        "environment.reward_fn": f"{__name__}.rich",
        "environment.credit": "individual",
        "training.output_dir": str(tmp_path),
    }
    _, run = train(build_config("test", SHORT_EPISODES | settings))
    before = max(scores(run))
    resume(run, environment__reward_fn=f"{__name__}.poor", training__num_episodes=24)
    assert set(scores(run)) == {before / 100}


def test_touching_a_data_file_does_not_make_it_an_output(config):
    watch = OutputWatch(config)
    os.utime("data/base.txt", (1, 1))
    write("data/steps.log", "x")
    assert watch.written() == {"data/steps.log"}


def test_files_of_a_huge_folder_are_compared_by_size(config, monkeypatch):
    monkeypatch.setattr("camac_dra.config.data_files.MAX_COMPARED_BYTES", 2)
    assert option_digests(config)["data/base.txt"] == "3"


def test_run_that_recorded_no_outputs_opens_although_its_log_has_grown(config):
    """Release 0.5.0 stored the digests of logs, like those of data."""
    write("wages/game.py", FILES["wages/game.py"].replace("self.steps == 18", "True"))
    repeat(config)
    provenances = list(Path().glob("**/provenance.json"))
    assert provenances
    for file in provenances:
        sessions = [session for session in read_sessions(file.parent) if "outputs" not in session]
        file.write_text(json.dumps({"sessions": sessions}))
    write("data/steps.log", "from an evaluation")
    assert resume(provenances[0].parent)[0] is Status.COMPLETE


def test_benchmark_evaluates_its_baselines_anew_on_changed_data(config, monkeypatch):
    monkeypatch.setattr(benchmark.tune, "report", lambda metrics: None)
    run = benchmark.Run("wages", benchmark.RULES, None, config)
    settings = {"run": {"name": run.name, "algorithm": run.algorithm}}
    benchmark.execute_run(settings, configs={run.name: as_yaml(config)})
    benchmark._check_stored(run)
    assert run.result() is not None
    write("data/base.txt", "300")
    benchmark._check_stored(run)
    assert run.result() is None


def test_data_that_are_edited_while_a_run_is_open_do_not_become_an_output(config):
    with Experiment.start(config) as experiment:
        experiment.train()
        write("data/base.txt", "300")
    with pytest.raises(ConfigurationError, match=r"^data/base\.txt: has changed"):
        check_same_inputs(experiment.run.path, config)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("FILE = 'demand.csv'", "demand.csv"),
        ("FILE = Path(__file__).parent / 'tables' / 'demand.csv'", "wages/tables/demand.csv"),
        ("def load(): return importlib.import_module('wages.unused')", "wages/unused.py"),
        ("def load(): return importlib.import_module('tariffs')", "tariffs.py"),
    ],
)
def test_files_that_only_the_code_names_are_inputs(config, line, name):
    write("wages/game.py", f"{FILES['wages/game.py']}\n{line}\n")
    write(name, "x = 1")
    before = input_digests(config)
    write(name, "x = 2")
    assert changed_inputs(Path("run"), before, config) == {name}


def test_a_key_in_an_options_url_is_never_stored(config, tmp_path):
    options = {**config.environment.factory_options, "feed": "https://prices.example/day?api_key=invented"}
    with pytest.raises(ConfigurationError, match="factory_options: the URL must not contain") as caught:
        Experiment.start(config.with_value("environment.factory_options", options))
    assert "invented" not in str(caught.value)
    assert not list(tmp_path.glob("**/config.yaml"))


@pytest.mark.parametrize(("word", "name"), [("test", "test/test_more.py"), ("frames", "frames/1.png")])
def test_a_package_or_an_empty_folder_that_a_word_names_is_no_input(config, word, name):
    write("test/test_game.py", "")
    Path("frames").mkdir()
    config = config.with_value("environment.test_options", {"log": word})
    before = input_digests(config)
    write(name, "new")
    assert not changed_inputs(Path("run"), before, config)
