"""The training data of a run's initial agents are its own training data too."""

import shutil
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models.checkpoints import find_checkpoint
from camac_dra.training import training_loop
from camac_dra.training.evaluation.held_out import audit_comparison
from camac_dra.training.evaluation.third_party.repeats import audit_test
from camac_dra.training.experiment import Experiment
from tests.training.small_runs import resume, train
from tests.training.test_held_out import configured
from tests.training.test_repeats import Days, settings, starting

pytestmark = pytest.mark.slow
BRIEF = {
    "training.name": None,
    "training.num_episodes": 8,
    "training.total_envs": 4,
    "training.evaluation_episodes": 3,
    "training.report": False,
    "model.hidden_sizes": [4],
}


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def brief(config, source=None, **more):
    return build_config(config, {**BRIEF, "training.initial_checkpoint": source and str(source), **more})


def days(first, initial=None, test=None, **options):
    """Return a run that trains on two days from ``first``, and tests on two from ``test``."""
    chosen = settings(test=None if test is None else starting(test), **options)
    chosen["environment"]["factory_options"]["data"] = {"first": first, "count": 2}
    return brief(chosen, initial)


def test_a_chain_of_runs_remembers_the_episodes_of_deleted_sources():
    _, first = train(days(0))
    _, second = train(days(10, first))
    shutil.copytree(find_checkpoint(second, prefer_best=False), "copied")
    for run in (first, second):
        shutil.rmtree(run)
    _, third = train(training := days(20, "copied"))
    shutil.rmtree("copied")
    resume(third, training__num_episodes=64)
    for checkpoint in (third, find_checkpoint(third, prefer_best=False)):
        audits = [audit_test(days(20, test=day), training, str(checkpoint)) for day in (0, 10, 30)]
        assert [audit.held_out for audit in audits] == [False, False, None]


def test_a_run_without_records_asks_its_sources(monkeypatch):
    monkeypatch.setattr(training_loop, "as_stored", lambda trainings: {})  # as in earlier releases
    _, first = train(days(0))
    _, second = train(days(10, first))
    config = days(20, second, test=0)
    assert audit_test(config, config).held_out is False


def test_a_sources_text_reaches_no_simulator_unless_the_run_names_that_file(monkeypatch):
    for name, content in (("old.csv", "1"), ("copy.csv", "1"), ("new.csv", "2")):
        Path(name).write_text(content)
    _, first = train(days(0, source="old.csv"))
    opened = set()
    create = Days.__init__
    monkeypatch.setattr(
        Days, "__init__", lambda env, **given: opened.add(given["source"]) or create(env, **given)
    )
    configs = [days(10, first, test=0, source=name) for name in ("copy.csv", "new.csv")]
    assert [audit_test(config, config).held_out for config in configs] == [False, None]
    assert opened == {"copy.csv", "new.csv"}


def test_a_simulator_that_takes_indices_is_audited_before_training(monkeypatch):
    monkeypatch.setattr(ThirdPartyFactory, "takes_indices", True)
    _, first = train(days(0))
    with Experiment.start(days(10, first, test=0)) as experiment:
        experiment.train()
        assert experiment.evaluate_against_baselines([]).verdict.held_out is False


def test_a_built_in_problem_inherits_its_sources_file():
    _, first = train(brief(configured("trace", "first.csv")))
    _, second = train(training := brief(configured("trace", "second.csv", 101), first))
    shutil.rmtree(first)

    def audit(first_item):
        config = configured("trace", "test.csv", first_item)
        return audit_comparison(config, SimpleNamespace(config=training), str(second))

    assert [audit(first_item).num_trained_on for first_item in (12, 51, 101)] == [9, 0, 20]
    configured("trace", "first.csv", 201)
    assert [audit(first_item).held_out for first_item in (51, 101)] == [None, False]


def test_a_simulator_of_a_script_is_replayed_with_the_code_of_the_new_run(monkeypatch):
    in_script = type("InScript", (Days,), {"__module__": "__main__"})
    monkeypatch.setattr(sys.modules["__main__"], "InScript", in_script, raising=False)
    monkeypatch.setattr(sys.modules["__main__"], "__spec__", None)
    _, first = train(build_config(days(0), {"environment.factory": in_script}))
    config = build_config(days(10, first, test=0), {"environment.factory": in_script})
    assert audit_test(config, config).held_out is False


def test_a_source_is_compared_under_another_name_and_reported_if_it_cannot_be():
    _, first = train(days(0))
    renamed = {"environment.factory": partial(Days)}
    configs = [build_config(days(10, first, test=day), renamed) for day in (0, 30)] + [
        days(10, first, test=30)
    ]
    audits = [audit_test(config, config) for config in configs]
    assert [audit.held_out for audit in audits] == [False, None, None]
    are_reported = ["could not be compared" in " ".join(audit.caveats(trained=True)) for audit in audits]
    assert are_reported == [False, True, False]
