"""A study resumes although the trials of its killed driver still hold their folders' locks."""

import json
from types import SimpleNamespace

import pytest
from ray import tune

from camac_dra.config.config_loader import as_yaml
from camac_dra.training.experiment import Experiment
from camac_dra.training.persistence import run_directory
from camac_dra.training.persistence.run_directory import read_metrics
from camac_dra.training.studies.benchmark import OWN, execute_run
from camac_dra.training.studies.search import run_trial
from camac_dra.utils.errors import CheckpointError, ConfigurationError

NAME = "trial"


class Clock:
    """A virtual clock whose first sleep calls ``event``."""

    def __init__(self, event=None):
        self.now = 0.0
        self.event = event

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        if self.event and self.now == 0:
            self.event()
        self.now += seconds


@pytest.fixture
def config(tiny):
    return tiny(training__name=NAME)


@pytest.fixture(params=["benchmark", "search"])
def trial(request, config, monkeypatch):
    """Return a function that runs the trial of ``config`` as its study would."""
    monkeypatch.setattr(tune, "get_context", lambda: SimpleNamespace(get_trial_id=lambda: NAME))
    monkeypatch.setattr(tune, "report", lambda metrics: None)
    if request.param == "search":
        return lambda: run_trial({}, config=as_yaml(config), folder=config.training.output_dir)
    return lambda: execute_run({"run": {"name": NAME, "algorithm": OWN}}, configs={NAME: as_yaml(config)})


class Killed(BaseException):
    """Ends a training as a kill would, without a record of the failure."""


@pytest.mark.slow
def test_trial_resumes_from_a_checkpoint_that_the_orphan_wrote_during_the_wait(trial, config, monkeypatch):
    with Experiment.start(config.with_value("training.checkpoint_interval", 1)) as orphan:

        def die_after_a_checkpoint(evaluation):
            if any(orphan.run.checkpoints.folder.glob("iteration_*")):
                raise Killed("the driver is gone")

        def train_and_exit():
            orphan.loop.on_evaluation = die_after_a_checkpoint
            with pytest.raises(Killed, match="driver"):
                orphan.train()
            orphan.run.close()

        clock = Clock(train_and_exit)
        monkeypatch.setattr(run_directory, "time", clock)
        trial()
    assert 0 < clock.now < 1
    _, second = json.loads((orphan.run.path / "provenance.json").read_text())["sessions"]
    assert "iteration_" in second["resumed_from"]
    assert read_metrics(orphan.run.path)["status"] == "complete"


def test_trial_leaves_a_locked_run_alone(trial, config, monkeypatch):
    clock = Clock()
    monkeypatch.setattr(run_directory, "time", clock)
    with Experiment.start(config) as owner:
        before = sorted(owner.run.path.rglob("*"))
        with pytest.raises(CheckpointError, match="another process"):
            trial()
        assert sorted(owner.run.path.rglob("*")) == before
    assert clock.now == pytest.approx(30, abs=1)


def test_trial_leaves_an_unrelated_folder_alone(trial, tmp_path):
    """A lock file would mark the folder as a run without checkpoints, which a trial deletes."""
    file = tmp_path / "runs" / NAME / "config.yaml"
    file.parent.mkdir(parents=True)
    file.write_text("mine")
    with pytest.raises(ConfigurationError, match=r"training\.name"):
        trial()
    assert list(file.parent.iterdir()) == [file]
