"""The commands of ``make train``."""

import json
import re

import pytest
import torch
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.requirements import _route_bytes
from camac_dra.environment.dynamics_api import fit_to_data
from camac_dra.models import load_policy
from camac_dra.models.checkpoints import find_checkpoint, read_checkpoint
from camac_dra.run import main
from camac_dra.training.starting_weights import with_starting_weights
from experiments.benchmarks._schedule_checker import checked_makespans, read_rows
from tests.environment.scenarios.job_shop.test_dynamics import awkward_orders
from tests.talking import talking_config
from tests.test_job_shop import OPTIONS, command

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
SHORT = (
    f"--config talking_shop {OPTIONS}.tabu_moves 2000 {OPTIONS}.shapes [[6,4],[5,5]] "
    "--training.total_envs 32 --training.batch_size 256 --training.evaluation_episodes 2 --training.name run"
).split()
TAILLARD = "camac_dra/environment/data/job_shop/taillard.csv.gz"


@pytest.fixture(scope="session")
def trained(ray_session, tmp_path_factory):
    folder = tmp_path_factory.mktemp("talking_shop")
    deployment = ("--deploy", "--agents_per_actor", 8)
    return folder / "run", command(*SHORT, "--training.num_episodes", 320, *deployment, "--storage", folder)


def network(checkpoint):
    return load_policy(checkpoint).actors[0].torso.model


def fitted(config, dropout):
    config = config.model_copy(update={"environment": fit_to_data(config.environment)})
    return config.with_value("training.message_dropout", dropout)


def rows_of(run):
    return {row["name"]: row for row in json.loads((run / "comparison.json").read_text())["rows"]}


@pytest.mark.smoke
def test_the_orders_learn_and_talk_over_the_bus(trained, root, tmp_path):
    run, screen = trained
    assert re.search(r"no_messages agents .*With all their messages dropped, the gap is \d", screen)
    assert "Exchanged: 2.0 learned messages, 19.9 KiB per decision; 0.00 late or lost" in screen
    rows = rows_of(run)
    gaps = {name: row["measures"]["gap"] for name, row in rows.items()}
    assert gaps["tabu"] < gaps["trained"] < min(gaps["untrained"], gaps["random"])
    assert gaps["no_messages"] != gaps["trained"]
    assert (rows["trained"]["messages"], rows["no_messages"]["messages"]) == (15 * 14, 0)
    assert not re.search("against no_messages", screen)

    events = EventAccumulator(str(run / "deployed")).Reload()
    assert {point.value for point in events.Scalars("decision/learned_messages")} == {2}
    assert {point.value for point in events.Scalars("decision/learned_bytes")} == {2 * 15 * 85 * 8}

    schedule = tmp_path / "schedule.csv"
    command("evaluate", "--checkpoint", run, "--heuristics", "none", "--schedule", schedule)
    assert set(checked_makespans(root / TAILLARD, schedule)) == {"trained", "untrained", "no_messages"}
    assert read_rows(run / "deployed" / "schedule.csv") == read_rows(schedule)[:225]


def test_training_changes_the_notes_and_muon_updates_the_matrices(trained):
    policy = load_policy(trained[0])
    before = with_starting_weights(policy).actors[0].torso.model
    for name, weight in network(trained[0]).named_parameters():
        assert name == "bid.4.bias" or not torch.equal(weight, before.get_parameter(name))
    checkpoint = read_checkpoint(find_checkpoint(trained[0], prefer_best=False))
    stored = str(checkpoint.optimizers) + str(checkpoint.state)
    assert "match_rms_adamw" in stored
    assert "exp_avg" in stored


def test_own_orders_are_evaluated_and_planned(trained, tmp_path):
    orders = awkward_orders(tmp_path / "orders.csv", 0)
    schedule, plan = tmp_path / "schedule.csv", tmp_path / "plan.csv"
    command("evaluate", "--checkpoint", trained[0], "--data", orders, "--schedule", schedule)
    makespans = checked_makespans(orders, schedule)
    assert set(makespans["trained"]) == {"s0", "s1", "s2", "s3"}
    rows = [row for row in orders.read_text().splitlines() if not re.match("s[1-3]", row)]
    orders.write_text("\n".join(rows))
    command("schedule", orders, "--checkpoint", trained[0], "--output", plan, "--effort", 0.01)
    assert max(float(row["end"]) for row in read_rows(plan)) <= makespans["trained"]["s0"]


def test_a_run_starts_from_trained_agents_and_resumes_with_a_worker_and_two_learners(
    trained, ray_cluster, tmp_path
):
    start = ("--training.initial_checkpoint", trained[0], "--model.learning_rate", 1e-6)
    command(*SHORT, *start, "--training.num_episodes", 32, "--training.output_dir", tmp_path)
    assert {"pretrained", "no_messages"} <= set(rows_of(tmp_path / "run"))
    processes = ("--num_workers", 1, "--training.num_learners", 2)
    command("resume", tmp_path / "run", "--training.num_episodes", 96, *processes)
    last = network(tmp_path / "run/checkpoints/iteration_000003")
    assert 0.0 < (last.write.weight - network(trained[0]).write.weight).abs().max() < 1e-4


def test_shops_whose_rows_would_not_fit_into_memory_are_refused(tmp_path, capsys):
    large = ["--config", "talking_shop", f"{OPTIONS}.shapes", "[[300,20]]"]
    assert main([*large, "--training.output_dir", str(tmp_path)]) == 2
    assert re.search(r"about [\d,.]{5,} GiB of memory.*total_envs", " ".join(capsys.readouterr().err.split()))


def test_the_memory_estimate_counts_the_rows_of_bidders_that_lose_notes():
    config = talking_config(shapes=[[100, 3]])
    few, many = (_route_bytes(fitted(config, dropout), 8) for dropout in (0.0, 1.0))
    assert few < 50e6 < 354e6 < many  # half of the 708 MB that a loss of 0.5 in every shop takes


def test_export_refuses_in_a_sentence(trained, tmp_path, capsys):
    assert main(["export", "--checkpoint", str(trained[0]), "--output", str(tmp_path / "bid.onnx")]) == 2
    assert "its agents act on messages from all the others" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (f"{OPTIONS}.observation features", "needs a row for each operation"),
        ("--model.type actor_critic", "must be timelines, boards or a BoardModel"),
        ("--training.normalize_observations true", "needs training.normalize_observations false"),
        ("--training.algorithm PPO --training.optimizer adam", "needs training.algorithm AuctionPPO"),
        ("--training.algorithm PPO", "cannot be muon unless"),
        ("--environment.message_loss 0.1", "message_loss: must be 0.0 .*message_dropout or deploy --chaos"),
        ("--model.type boards --model.message_size 1", "message_size must be .* at least 2"),
        (f"{OPTIONS}.evaluation.observation features", "needs a row for each operation"),
    ],
)
def test_settings_that_cannot_talk_are_refused(words, message, tmp_path, capsys):
    assert main([*SHORT, "--training.output_dir", str(tmp_path), *words.split()]) == 2
    assert re.search(message, " ".join(capsys.readouterr().err.split()))
    assert not list(tmp_path.iterdir())
