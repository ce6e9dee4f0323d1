"""The ``deploy`` command: agreement with evaluation, summaries, events, and errors for bad input."""

import json
import re
from pathlib import Path

import pytest

from camac_dra import run
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.utils.errors import PlantError

PLANTS = "tests.deployment.small_deployments"
SETTINGS = {
    "environment.topology": "ring",
    "environment.max_episode_length": "20",
    "coordination.protocol": "centralized",
    "training.num_episodes": "8",
    "training.evaluation_episodes": "1",
    "training.output_dir": "runs",
    "training.name": "t",
}


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory, root: Path):
    folder = tmp_path_factory.mktemp("deploy")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        settings = [token for name, value in SETTINGS.items() for token in (f"--{name}", value)]
        assert run.main(["train", "--quiet", "--config", f"{root}/rllib_configs/test.yaml", *settings]) == 0
        yield folder / "runs" / "t"


def load_json(path: Path) -> dict:
    return json.loads(path.read_text())


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_deployment_metrics_match_evaluation(trained: Path, tmp_path: Path, capsys) -> None:
    seed = ["--seed", "77"]
    evaluated = ["evaluate", "--checkpoint", str(trained), *seed, "--episodes", "1", "--heuristics", "none"]
    assert run.main([*evaluated, "--json", str(tmp_path / "evaluated.json")]) == 0
    deployed = ["deploy", "--quiet", "--checkpoint", str(trained), *seed]
    log = ["--log", str(tmp_path / "log"), "--json", str(tmp_path / "deployed.json")]
    capsys.readouterr()
    assert run.main([*deployed, *log]) == 0
    shown = capsys.readouterr().out
    expected = next(row for row in load_json(tmp_path / "evaluated.json")["rows"] if row["name"] == "trained")
    metrics = load_json(tmp_path / "deployed.json")
    assert metrics["episodes"][0]["efficiency"] == expected["measures"]["efficiency"]
    assert (metrics["rounds"], metrics["messages"]) == (expected["rounds"], expected["messages"])
    assert metrics["over_capacity"] == 0
    assert "Latency:" in shown
    assert "Curves:" in shown
    assert list((tmp_path / "log").glob("events.out.*"))


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_deployed_communication_model_sends_its_messages_over_the_message_bus(
    tmp_path: Path, root: Path, capsys, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    changes = {
        **SETTINGS,
        "coordination.protocol": "none",
        "environment.observation_type": "graph",
        "model.type": "communication",
        "model.message_size": "4",
    }
    settings = [token for name, value in changes.items() for token in (f"--{name}", value)]
    assert run.main(["train", "--quiet", "--config", f"{root}/rllib_configs/test.yaml", *settings]) == 0
    common = ["--checkpoint", "runs/t", "--seed", "77", "--json"]
    assert run.main(["evaluate", *common, "evaluated.json", "--episodes", "1", "--heuristics", "none"]) == 0
    capsys.readouterr()
    assert run.main(["deploy", "--quiet", "--agents_per_actor", "2", *common, "deployed.json"]) == 0
    assert (
        "Exchanged:   4.0 learned messages, 0.1 KiB per decision; 0.00 late or lost"
        in capsys.readouterr().out
    )
    expected = next(row for row in load_json(Path("evaluated.json"))["rows"] if row["name"] == "trained")
    metrics = load_json(Path("deployed.json"))
    assert metrics["episodes"][0]["efficiency"] == expected["measures"]["efficiency"]
    assert (metrics["learned_messages"], metrics["learned_bytes"]) == (4, 64)  # between the actors
    assert (expected["decides"], expected["rounds"], expected["messages"]) == ("together", 1, 6)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_shadow_mode_proposes_allocations_without_applying_them(
    trained: Path, tmp_path: Path, capsys
) -> None:
    shadow = [
        "deploy",
        "--quiet",
        "--checkpoint",
        str(trained),
        "--shadow",
        "--plant",
        f"{PLANTS}.read_only_plant",
    ]
    few = ["--agents_per_actor", "4", "--steps", "3", "--json", str(tmp_path / "shadow.json")]
    assert run.main([*shadow, *few, "--log", str(tmp_path / "log")]) == 0
    metrics = load_json(tmp_path / "shadow.json")
    assert not metrics["problems"]
    assert set(metrics["granted"]) == set(metrics["applied"])
    assert all(amount > 0.0 for amount in metrics["applied"].values())
    shown = capsys.readouterr().out
    assert "Granted:     proposed by the agents, per decision: " in shown
    assert f"would have earned {abs(metrics['shadow_gain']):.3g} " in shown


@pytest.mark.slow
@pytest.mark.parametrize("name", ["greedy", "market_planner", "receding_horizon"])
def test_deployed_heuristic_reaches_the_same_efficiency_as_in_evaluation(
    trained: Path, tmp_path: Path, monkeypatch, name: str
) -> None:
    monkeypatch.setattr("ray.init", None)
    baseline = ["deploy", "--quiet", "--checkpoint", str(trained), "--policy", name, "--seed", "5"]
    files = ["--json", str(tmp_path / "rule.json"), "--log", str(tmp_path / "log")]
    assert run.main([*baseline, *files, "--training.evaluation_episodes", "1"]) == 0
    deployed = load_json(tmp_path / "rule.json")["episodes"][0]["efficiency"]
    evaluated = ["evaluate", "--checkpoint", str(trained), "--policy", name, "--heuristics", "none"]
    more = ["--seed", "5", "--episodes", "1", "--json", str(tmp_path / "evaluated.json")]
    assert run.main([*evaluated, *more]) == 0
    row = load_json(tmp_path / "evaluated.json")["rows"][0]
    assert row["name"] == name
    assert row["measures"]["efficiency"] == pytest.approx(deployed)


def test_deployment_prints_progress(
    root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("camac_dra.deployment.runtime.reporter.SECONDS_BETWEEN_LINES", 0.0)
    monkeypatch.chdir(tmp_path)
    config = ["--config", str(root / "rllib_configs" / "test.yaml")]
    assert run.main(["deploy", "--policy", "fair_share", *config, "--steps", "2"]) == 0
    captured = capsys.readouterr()
    assert "Decision 1 of 2: " in captured.out + captured.err
    assert "Decision 2 of 2: " in captured.out + captured.err


def test_deploy_still_prints_its_summary_when_closing_the_plant_fails(tmp_path, capsys, monkeypatch):
    def fail_to_close(plant):
        raise PlantError("the server is gone")

    monkeypatch.setattr(SimulatedPlant, "close", fail_to_close)
    baseline = ["deploy", "--config", "test", "--policy", "random", "--steps", "5", "--log", str(tmp_path)]
    assert run.main(baseline) == 1
    captured = capsys.readouterr()
    assert re.search(r"Got least: +agent_\d: \d+% of the \w+ it wanted, mostly because", captured.out)
    assert "its limits may still be set" in captured.err
    assert len((tmp_path / "decisions.csv").read_text().splitlines()) == 1 + 5 * 3 * 2


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_deploy_starts_one_process_per_core_and_shows_progress(trained, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("camac_dra.deployment.runtime.fleet._PROGRESS_SECONDS", 0.001)
    monkeypatch.setattr("camac_dra.deployment.runtime.loop.usable_cores", lambda: 2)
    assert run.main(["deploy", "--checkpoint", str(trained), "--steps", "1", "--log", str(tmp_path)]) == 0
    captured = "".join(capsys.readouterr())
    assert "Starting 3 agents in 2 processes" in captured
    assert re.search(r"0 of 2 processes are up after \d+ s", captured)


@pytest.mark.slow
@pytest.mark.parametrize(("command", "shown"), [("deploy", "Reward: "), ("evaluate", "The optimum is ")])
def test_results_are_printed_even_if_the_json_file_is_unwritable(
    trained: Path, tmp_path: Path, capsys, command: str, shown: str
) -> None:
    baseline = ["--checkpoint", str(trained), "--policy", "greedy", "--json", str(tmp_path)]
    log = ["--log", str(tmp_path / "log")] if command == "deploy" else ["--heuristics", "none"]
    assert run.main([command, *baseline, *log]) == 2
    captured = capsys.readouterr()
    assert shown in captured.out
    assert f"{tmp_path}: cannot be written: Is a directory" in captured.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--chaos", "kill=1"], r"--chaos\.kill: is not a setting"),
        (["--agents_per_actor", "0"], "error: --agents_per_actor must be at least 1, got 0"),
        (["--steps", "0"], "--steps: must be a whole number of at least 1, got 0"),
        (["--protocol", "gosip"], "coordination.protocol"),
        (["--interval", "inf"], "--interval must be a finite number of seconds of at least 0, got inf"),
        (["--plant", "no.such.thing"], "--plant: cannot import .* Pass the dotted path"),
        (["--plant", f"{PLANTS}.no_such_plant"], "--plant: cannot import .* Pass the dotted path"),
        (
            ["--plant", f"{PLANTS}.returns_none"],
            r"returns_none\(environment, seed\) must return a Plant, .* got None",
        ),
        (["--plant", f"{PLANTS}.unreachable"], r"seed\) raised ConnectionRefusedError: the plant is offline"),
        (
            ["--plant", "ftp://there"],
            r"--plant: must be an address \(http:\.\.\., .* or the dotted path .*, got ftp:",
        ),
        (
            ["--plant", "http://127.0.0.1:9"],
            "http://127.0.0.1:9/state: the request failed with ConnectionRefused",
        ),
        (
            ["--plant", "kubernetes:http://"],
            "--plant: the address must look like http://HOST:PORT/PATH, got 'http:'",
        ),
        (
            ["--plant", "cgroups:/nowhere"],
            r"--plant: /nowhere/agent_0/cpu\.max does not exist\. Create the control group",
        ),
        (["--environment.num_resources", "7"], "belongs to another environment: resources: "),
        (["--policy", "greed"], "--policy: must be one of .* got 'greed'. Did you mean 'greedy'?"),
        (["--policy", "edd", "--plant", "http://127.0.0.1:9"], "no rule 'edd'.* pass --config order_book"),
        (["--address", "localhost:1"], "--address: cannot connect to a Ray cluster at"),
    ],
)
def test_bad_options_are_rejected_without_writing_files(
    trained: Path, capsys, monkeypatch, arguments: list[str], message: str
) -> None:
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    before = set(trained.iterdir())
    assert run.main(["deploy", "--quiet", "--checkpoint", str(trained), *arguments]) == 2
    assert set(trained.iterdir()) == before, "a rejected command leaves no files"
    error = capsys.readouterr().err
    assert re.search(message, error), error
    assert "Traceback" not in error


def test_folder_without_a_checkpoint_is_rejected(tmp_path: Path, capsys) -> None:
    assert run.main(["deploy", "--checkpoint", str(tmp_path)]) == 2
    assert "checkpoint" in capsys.readouterr().err


@pytest.mark.slow
def test_the_printed_command_deploys_the_rival_of_a_run_that_names_code(tmp_path, root, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    changes = {**SETTINGS, "environment.reward_fn": "tests.training.test_action_modes.constant_reward"}
    settings = [token for name, value in changes.items() for token in (f"--{name}", value)]
    assert run.main(["train", "--quiet", "--config", f"{root}/rllib_configs/test.yaml", *settings]) == 0
    command = load_json(tmp_path / "runs" / "t" / "comparison.json")["verdict"]["deploy_command"]
    assert run.main([*command.split()[3:], "--quiet", "--steps", "1"]) == 0
