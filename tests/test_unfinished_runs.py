"""No consumer passes off starting weights as trained, or an unfinished run as finished."""

import json
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from camac_dra.cli.session import local_path
from camac_dra.config.config_loader import build_config
from camac_dra.models import load_policy
from camac_dra.models.checkpoints import read_checkpoint, write_checkpoint
from camac_dra.models.policy_loading import RecordedPolicy, load_policy_for
from camac_dra.models.run_status import describe_unfit, training_status
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from camac_dra.training.training_loop import Status
from camac_dra.utils.advice import CALLER
from camac_dra.utils.logger import warn_once

FIRST = "checkpoints/iteration_000000"
SECOND = "checkpoints/iteration_000002"


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    settings = {"training.output_dir": str(tmp_path_factory.mktemp("runs")), "training.keep_checkpoints": 9}
    with Experiment.start(build_config("test", settings)) as experiment:
        experiment.train()
    return experiment.run.path


@pytest.fixture
def run(finished, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    warn_once.cache_clear()
    return shutil.copytree(finished, Path("runs/a"))


@pytest.fixture
def killed(run):
    """The run as it was before its first iteration had ended."""
    for checkpoint in sorted(run.glob("checkpoints/iteration_*"))[1:]:
        shutil.rmtree(checkpoint)
    (run / "metrics.json").unlink()
    return run


def set_status(run, status):
    metrics = json.loads((run / "metrics.json").read_text())
    (run / "metrics.json").write_text(json.dumps(metrics | {"status": status.value}))


@pytest.mark.parametrize("status", Status)
def test_only_an_unfinished_run_has_a_caveat(run, status, caplog):
    set_status(run, status)
    with CALLER.set("command"):
        policy = load_policy(run)
    assert policy.name == "trained"
    if status in (Status.COMPLETE, Status.STOPPED_EARLY, Status.OUT_OF_TIME):
        assert not policy.caveats
    else:
        (caveat,) = policy.caveats
        assert status.value in caveat
        assert caveat.endswith(f"camac_dra.run resume {run.resolve()}")
    assert caplog.messages == list(policy.caveats)


def test_a_run_in_a_store_is_resumed_by_its_training_command(run):
    set_status(run, Status.INTERRUPTED)
    (run / "provenance.json").write_text(json.dumps({"sessions": [{"command": "run --storage s3://a/b"}]}))
    with CALLER.set("command"):
        assert load_policy(run).caveats[0].endswith("repeat its training command, with the same --storage")
    assert load_policy(run).caveats[0].endswith("train again, with the run as training.initial_checkpoint")


@pytest.mark.parametrize("part", ["", "/checkpoints/iteration_000002"])
def test_a_download_has_the_status_of_its_run(run, part):
    set_status(run, Status.INTERRUPTED)
    download = Path(local_path(run.resolve().as_uri() + part))
    assert download.is_relative_to("runs/fetched")
    assert "it was interrupted" in load_policy(download).caveats[0]


def test_a_training_is_not_warned_of_itself(run):
    set_status(run, Status.TRAINING)
    with Experiment.resume(run):
        assert not load_policy(run).caveats
    assert load_policy(run).caveats


def test_starting_weights_are_named_so_however_they_are_loaded(run):
    bare = shutil.copytree(run / FIRST, Path("copy"))
    fewer_agents = build_config("test", {"environment.num_agents": 2}).environment
    policies = [load_policy(path) for path in (run / FIRST, bare, bare / "model_weights.pt")]
    for policy in (*policies, RecordedPolicy(policies[0]), load_policy_for(bare, fewer_agents)):
        assert policy.name == "starting_weights"
        assert ["have not been trained" in caveat for caveat in policy.caveats] == [True]


def test_a_scripts_iteration_0_may_hold_trained_weights(run):
    write_checkpoint("saved", replace(read_checkpoint(run / FIRST), metrics={}))
    assert load_policy("saved").name == "trained"


@pytest.mark.parametrize(("score", "is_best"), [(1e9, True), (-1e9, False)])
def test_initial_agents_are_trained_but_said_to_be_unchanged(run, score, is_best):
    first = read_checkpoint(run / FIRST)
    config = first.config.replace("initial_checkpoint: null", "initial_checkpoint: builtin:order_book")
    write_checkpoint(run / FIRST, replace(first, config=config, score=score), replace=True)
    status = training_status(run / FIRST)
    (caveat,) = status.caveats
    assert status.name == "trained"
    assert "the agents of builtin:order_book, unchanged" in caveat
    assert ("No later iteration has scored better" in caveat) == is_best


def test_a_validated_checkpoint_may_control_a_real_plant_although_its_run_diverged_later(run):
    set_status(run, Status.DIVERGED)
    assert describe_unfit(load_policy(run), run) is None


@pytest.mark.parametrize(
    ("part", "reason"), [(FIRST, "its agents are untrained"), (SECOND, "never validated")]
)
def test_unfit_agents_may_watch_a_real_plant_but_not_control_it(run, part, reason, capsys):
    set_status(run, Status.DIVERGED)
    manifest = run / SECOND / "manifest.json"
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"score": None}))
    command = ["deploy", "--checkpoint", str(run / part), "--plant", "no.such.plant"]
    for options, message in (([], reason), (["--shadow"], "--plant: cannot import")):
        assert main([*command, *options]) == 2
        assert message in capsys.readouterr().err.partition("error: ")[2]


def test_agents_that_start_from_pretrained_weights_are_fit_for_a_real_plant(run):
    policy = load_policy(run / FIRST)
    policy.config = SimpleNamespace(model=SimpleNamespace(bidding="forecast"))
    assert describe_unfit(policy, run / FIRST) is None


def results_of(command, run, *options):
    """Run a command on a killed run, check the caveats in its JSON and its report, and return the JSON."""
    options += ("--json", "out.json", "--training.report", "true")
    assert main([command, "--checkpoint", str(run), *options]) == 0
    results = json.loads(Path("out.json").read_text())
    (report,) = run.glob("*/report.html")
    for text in (" ".join(results["training_caveats"]), report.read_text()):
        assert "have not been trained" in text
        assert "is unfinished" in text
    return results


@pytest.mark.slow
def test_evaluate_says_so_on_the_screen_and_in_its_files(killed, capsys):
    names = [row["name"] for row in results_of("evaluate", killed, "--heuristics", "greedy")["rows"]]
    assert names[0] == "starting_weights"
    assert "trained" not in names
    assert "Note:        The run a is unfinished" in capsys.readouterr().out


@pytest.mark.slow
def test_deploy_says_so_in_a_warning_and_in_its_files(killed, ray_cluster, caplog):
    results = results_of("deploy", killed, "--steps", "2", "--agents_per_actor", "3")
    assert set(results["training_caveats"]) <= set(caplog.messages)
