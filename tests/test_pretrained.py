"""Agents that ship with the package, and runs that start from trained agents."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from camac_dra.config.config_loader import build_config
from camac_dra.models import checkpoints, load_policy
from camac_dra.run import main
from camac_dra.training.experiment import Experiment
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from experiments.data.ship_agents import ship
from tests.test_job_shop import command

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]  # RLlib's own
TINY = {
    "environment.dynamics.options": {},
    "environment.dynamics.options.shapes": [[6, 4]],
    "environment.dynamics.options.tabu_moves": 100,
    "model.hidden_sizes": [32, 16],
    "training.total_envs": 16,
    "training.num_episodes": 32,
    "training.batch_size": 64,
    "training.evaluation_episodes": 4,
    "training.evaluation_interval": None,
    "training.name": "first_run",
}
ADAPTING = TINY | {
    "environment.dynamics.options.shapes": [[9, 3]],
    "training.initial_checkpoint": "builtin:tiny",
    "training.name": "adapted",
    "training.seed": 1,
}


@pytest.fixture(scope="module")
def run(ray_session, tmp_path_factory):
    settings = TINY | {"training.output_dir": str(tmp_path_factory.mktemp("private"))}
    with Experiment.start(build_config("job_shop", settings)) as experiment:
        experiment.train()
    return experiment.run.path


@pytest.fixture(autouse=True)
def shipped(run, tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoints, "SHIPPED_AGENTS", tmp_path / "package")
    monkeypatch.chdir(tmp_path)
    return ship(run, "tiny")


def start(settings=None):
    return Experiment.start(build_config("job_shop", ADAPTING | (settings or {})))


def assert_same_weights(policy, other):
    weights = (each.actors[0].inference_weights() for each in (policy, other))
    torch.testing.assert_close(*weights, rtol=0, atol=0)


def rewrite_config(folder, old, new):
    checkpoint = checkpoints.read_checkpoint(folder)
    changed = replace(checkpoint, config=checkpoint.config.replace(old, new))
    checkpoints.write_checkpoint(folder, changed, replace=True)


def test_shipped_agents_are_the_best_checkpoint_without_its_location(run, shipped):
    ours, original = load_policy("builtin:tiny"), load_policy(run)
    assert_same_weights(ours, original)
    anywhere = original.config.with_value("training.name", None).with_value("training.output_dir", "runs")
    assert ours.config == anywhere
    contents = b"".join(file.read_bytes() for file in shipped.iterdir())
    assert len(contents) < 16_000
    assert b"private" not in contents


def test_agents_that_need_a_local_file_are_not_shipped(shipped):
    Path("orders.csv").write_text("order,machine,time\na,saw,1")
    rewrite_config(shipped, "tabu_moves: 100", "orders: orders.csv")
    with pytest.raises(ConfigurationError, match=r"reads orders\.csv"):
        ship(shipped, "other")


@pytest.mark.parametrize("name", ["evaluate", "deploy"])
def test_commands_write_to_runs_and_name_the_agents_as_the_user_did(shipped, name):
    before = set(shipped.parent.rglob("*"))
    screen = command(name, "--checkpoint", "builtin:tiny", "--json", "out.json")
    (report,) = Path("runs").glob("*/report.html")
    assert json.loads(Path("out.json").read_text())["checkpoint"] == "builtin:tiny"
    assert str(shipped) not in screen + report.read_text()
    assert set(shipped.parent.rglob("*")) == before


def test_shipped_agents_are_exported():
    screen = command("export", "--checkpoint", "builtin:tiny", "--output", "agents.onnx")
    assert "Checkpoint: builtin:tiny Exported: agents.onnx" in screen


@pytest.mark.parametrize("name", ["tinny", "", "../package/tiny"])
def test_an_unknown_name_lists_the_known_ones(name):
    with pytest.raises(CheckpointError, match=r"Available: builtin:tiny$"):
        load_policy(f"builtin:{name}")


def test_resuming_shipped_agents_is_refused_with_advice(capsys):
    assert main(["resume", "builtin:tiny"]) != 0
    assert "--training.initial_checkpoint builtin:tiny" in " ".join(capsys.readouterr().err.split())
    assert not Path("runs").exists()


@pytest.mark.parametrize("num_workers", [0, 1])
def test_every_process_starts_from_the_agents_and_keeps_their_scaling(run, num_workers):
    (initial,) = load_policy(run).actors
    extreme = torch.linspace(-500, 500, initial.input_shape[0])[None]  # the scaler clips these
    with start({"training.initial_checkpoint": str(run), "training.num_workers": num_workers}) as experiment:
        algorithm = experiment.algorithm
        assert algorithm.counters.env_steps == 0
        scores = algorithm.rllib.env_runner_group.foreach_env_runner(
            lambda runner: runner.module["shared"].actor(extreme).item()
        )
        assert scores == pytest.approx([initial(extreme).item()] * (1 + num_workers))
        algorithm.train()
        (adapted,) = algorithm.joint_policy().actors
    assert not torch.equal(adapted.output.weight, initial.output.weight)
    assert torch.equal(adapted.observation_scaler.mean, initial.observation_scaler.mean)


def test_the_initial_agents_stay_the_best_if_training_harms_them_and_resuming_ignores_them(run, shipped):
    with start() as experiment:
        experiment.loop.measure = lambda: {"score": -1.0 - experiment.loop.history.iterations, "gap": 0.0}
        experiment.train()
        latest = experiment.algorithm.joint_policy()
    assert_same_weights(load_policy("runs/adapted"), load_policy(run))
    shutil.rmtree(shipped)
    with Experiment.resume("runs/adapted", {"training.num_episodes": 48}) as resumed:
        assert_same_weights(resumed.algorithm.joint_policy(), latest)
        resumed.train()
    assert [row["iteration"] for row in resumed.loop.history.evaluations] == [0, 2, 3]


def test_comparisons_show_the_agents_before_adapting_while_they_exist(shipped):
    def evaluate(*words):
        screen = command("evaluate", "--heuristics", "random", "--json", "out.json", "--checkpoint", *words)
        stored = json.loads(Path("out.json").read_text())
        assert "pretrained" not in stored["verdict"].values()
        return screen, {row["name"]: row["measures"]["gap"] for row in stored["rows"]}

    with start() as experiment:
        experiment.train()
    _, before = evaluate("builtin:tiny", "--config", "runs/adapted/config.yaml")
    screen, after = evaluate("runs/adapted")
    assert "pretrained" not in before
    assert "pretrained agents" in screen
    assert before["trained"] == after["pretrained"] != after["untrained"]

    ship(experiment.run.checkpoints.latest(), "tiny")
    reason = "pretrained is left out: training.initial_checkpoint: builtin:tiny"
    assert f"{reason} has changed since the run started." in evaluate("runs/adapted")[0]
    shutil.rmtree(shipped)
    assert f"{reason}: no such agents" in evaluate("runs/adapted")[0]


@pytest.mark.parametrize(
    ("setting", "value", "message"),
    [
        ("model.hidden_sizes", [32, 16, 16], r"hidden_sizes \[32, 16\] \(here \[32, 16, 16\]\)"),
        ("model.activation", "tanh", "activation 'relu'"),
        ("training.normalize_observations", False, "normalize_observations"),
        ("training.initial_checkpoint", "missing", r"[/\\]missing: no such run"),
        ("training.initial_checkpoint", "s3://bucket/run", "got a URL"),
        ("training.algorithm", "PPO", r"algorithm 'AuctionPPO' \(here 'PPO'\)"),
    ],
)
def test_agents_that_do_not_fit_are_refused_without_leaving_a_folder(setting, value, message):
    with pytest.raises((CheckpointError, ConfigurationError), match=f"initial_checkpoint.*{message}"):
        start({setting: value})
    assert not Path("runs").exists()


def test_agents_with_other_features_are_refused():
    other = build_config("manufacturing").environment.model_dump(exclude_defaults=True)
    del other["action_type"]  # the algorithm chooses it
    config = build_config("job_shop", ADAPTING | {"environment": other})
    with pytest.raises(CheckpointError, match="initial_checkpoint: builtin:tiny: belongs to another"):
        Experiment.start(config)
    assert not Path("runs").exists()


def test_code_that_only_the_initial_checkpoint_names_is_not_imported(shipped, tmp_path, monkeypatch):
    Path("stranger.py").write_text("open('imported', 'w').close()")
    monkeypatch.syspath_prepend(tmp_path)
    rewrite_config(shipped, "type: actor_critic", "type: stranger.Network")
    with pytest.raises(CheckpointError, match=r"trained with model\.type 'stranger\.Network'"):
        start()
    assert not Path("imported").exists()
