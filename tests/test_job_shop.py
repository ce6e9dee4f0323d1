"""The commands of ``make train CONFIG=job_shop``: train, deploy, compare, and schedule one's own orders."""

import json
import re
import shutil
from contextlib import redirect_stdout
from io import StringIO
from unittest.mock import Mock

import h5py
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.config.config_loader import build_config
from camac_dra.deployment.runtime.deployment import Deployment
from camac_dra.environment.score_metric import SHARED_METRICS
from camac_dra.models import load_policy
from camac_dra.run import main
from camac_dra.training.evaluation.comparison import held_out_measures
from camac_dra.training.evaluation.report import _learning_sections
from camac_dra.training.experiment import Experiment
from camac_dra.training.starting_weights import with_starting_weights
from experiments.benchmarks._schedule_checker import checked_makespans, read_rows
from tests.environment.scenarios.job_shop.test_dynamics import awkward_orders
from tests.recipes import Recipe

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
SHORT = (
    "--config job_shop "
    "--environment.dynamics.options.tabu_moves 5000 --training.total_envs 32 --training.batch_size 256 "
    "--training.evaluation_episodes 4 --training.evaluation_interval 1 --training.name run"
).split()
OPTIONS = "--environment.dynamics.options"


def command(*words):
    """Run a command that must succeed, and return its output on one line."""
    with redirect_stdout(StringIO()) as output:
        assert main(list(map(str, words))) == 0
    return " ".join(output.getvalue().split())


@pytest.fixture(scope="session")  # the smoke tests run long before the others of this module
def trained(ray_session, tmp_path_factory):
    folder = tmp_path_factory.mktemp("job_shop")
    shops = (f"{OPTIONS}.shapes", "[[6,4],[5,5]]", "--training.num_episodes", 320)
    return folder / "run", command(*SHORT, *shops, "--deploy", "--storage", folder)


@pytest.fixture
def orders(tmp_path):
    return awkward_orders(tmp_path / "orders.csv", 0)


@pytest.mark.smoke
def test_the_job_shop_trains_deploys_and_compares(trained, root, tmp_path):
    run, screen = trained
    table = "first 4 of 80 shops.*gap to best known.*Comparison: .*loss against tabu"
    expected = f"{table}.*in favour of tabu.*decisions by.*Next, .*--output"
    assert re.search(expected, screen)
    stored = json.loads((run / "comparison.json").read_text())
    gaps = {row["name"]: row["measures"]["gap"] for row in stored["rows"]}
    assert gaps["tabu"] < gaps["trained"] < min(gaps["untrained"], gaps["random"], gaps["spt"])
    assert stored["gap_reference"] == "best_known"
    assert stored["instances"][0]["best_known"] == 1231
    assert "tabu: makespan" in (run / "report.html").read_text()

    events = EventAccumulator(str(run)).Reload()
    assert [point.step for point in events.Scalars("0_overview/0_gap")] == list(range(0, 8001, 800))
    assert 0.0 < events.Scalars("conflicts/rate")[-1].value < 1.0
    for rival in ("best_search_tabu", f"best_rule_{stored['verdict']['rival']}"):
        assert len(EventAccumulator(str(run / rival)).Reload().Scalars("0_overview/0_gap")) == 2

    schedule = tmp_path / "schedule.csv"
    command("evaluate", "--checkpoint", run, "--heuristics", "none", "--schedule", schedule)
    checked = checked_makespans(root / "camac_dra/environment/data/job_shop/taillard.csv.gz", schedule)
    assert checked["trained"] == {shop["name"]: shop["makespans"]["trained"] for shop in stored["instances"]}
    assert read_rows(run / "deployed" / "schedule.csv") == read_rows(schedule)[:225]


@pytest.mark.smoke
def test_no_curve_of_the_job_shop_is_constant_or_a_copy(trained):
    run = trained[0]
    events = EventAccumulator(str(run)).Reload()
    curves = {tag: tuple(point.value for point in events.Scalars(tag)) for tag in events.Tags()["scalars"]}
    assert [tag for tag, values in curves.items() if len(set(values)) == 1] == []
    assert len(set(curves.values())) == len(curves) <= 25
    assert curves["0_overview/5_utilisation"][-1] > 0.5
    assert curves["0_overview/6_waited"][-1] > 1.0
    deployed = EventAccumulator(str(run / "deployed")).Reload().Tags()["scalars"]
    assert {tag for tag in deployed if not tag.startswith("processes/")} == {
        "allocation/over_capacity",
        "decision/latency",
        "decision/step_seconds",
    }
    stored = json.loads((run / "metrics.json").read_text())
    assert stored["curves"]["agent_steps"][-1] < 2 * stored["curves"]["env_steps"][-1]  # of 6 agents
    assert {*SHARED_METRICS, "value_loss"} <= {*stored["curves"]}
    assert {*SHARED_METRICS, "score", "avg_reward"} <= {*stored["evaluations"][-1]}


@pytest.mark.smoke
def test_the_report_draws_the_validation_gap_in_per_cent(trained):
    run = trained[0]
    policy = load_policy(run)
    validations = json.loads((run / "metrics.json").read_text())["evaluations"]
    scores = [(row["episodes"], row["score"]) for row in validations]
    (section,) = _learning_sections(scores, policy.config)
    (line,) = section.curves.lines
    assert line.y == pytest.approx([100.0 * row["gap"] for row in validations])
    assert line.label == "gap to a lower bound (%)"
    assert (
        f"Validation {line.label} by number of training episodes; lower" in (run / "report.html").read_text()
    )


def test_the_untrained_agents_are_those_at_step_zero(trained):
    policy = load_policy(trained[0])
    start = EventAccumulator(str(trained[0])).Reload().Scalars("0_overview/0_gap")[0]
    untrained = with_starting_weights(policy)
    assert held_out_measures(policy.config, untrained)["gap"] == pytest.approx(start.value)


def test_random_shops_can_replace_the_published_ones(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shops = f"{OPTIONS}.evaluation.orders null {OPTIONS}.shapes [[3,2]] --episodes 2"
    command(*f"evaluate --config job_shop --policy spt --heuristics none {shops} --schedule out.csv".split())
    assert len(read_rows(tmp_path / "out.csv")) == 2 * 3 * 2


@pytest.mark.parametrize(
    ("name", "value"), [("evaluation.instances", "[b]"), ("evaluation", "{instances: [b]}")]
)
def test_a_filter_applies_to_the_data_and_a_tie_names_every_winner(name, value, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "orders.csv").write_text("instance,order,machine,time\na,1,saw,3\nb,1,saw,4\n")
    words = "evaluate --config job_shop --policy spt --heuristics fifo --data orders.csv --schedule out.csv"
    command(*words.split(), f"{OPTIONS}.{name}", value)
    assert {row["instance"] for row in read_rows(tmp_path / "out.csv")} == {"b"}
    assert "by spt, fifo" in next(tmp_path.glob("runs/*/report.html")).read_text("utf-8")


@pytest.mark.parametrize("size", [None, "full"])
def test_the_shipped_runs_validate_at_least_ten_times(size):
    training = build_config("job_shop", size=size).training
    assert training.num_episodes >= 10 * training.evaluation_interval * training.total_envs


def test_own_orders_give_a_schedule_for_every_policy(trained, orders):
    schedule, record = orders.with_name("schedule.csv"), orders.with_name("record.hdf5")
    screen = command(
        "evaluate", "--checkpoint", trained[0], "--data", orders, "--schedule", schedule, "--record", record
    )
    assert re.match("Orders: Read .* 4 shops, not seen in training .* gap to lower bound", screen)
    checked = checked_makespans(orders, schedule)
    assert {*checked} == {"trained", "untrained", "random", "spt", "fifo", "mwkr", "fdd_mwkr", "tabu"}
    assert all(len(shops) == 4 for shops in checked.values())
    assert "m2" in schedule.with_suffix(".svg").read_text()
    with h5py.File(record) as file:
        assert {int(number) for numbers in file["episodes"].values() for number in numbers} == {0, 1, 2, 3}


def test_the_manuals_orders_are_done_when_the_longer_one_is(trained, ray_cluster, tmp_path, monkeypatch):
    """The short order leaves the mill before the long one needs it."""
    recipe = Recipe("docs/apps/shops.md", "Your own orders")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "orders.csv").write_text(recipe.block("csv"))
    paths = {"runs/NAME": trained[0], "examples/routes.csv": "orders.csv"}
    plan, *others = ([paths.get(word, word) for word in each] for each in recipe.commands)
    assert "All orders are done at 42." in command(*plan)
    for words, policy in zip(others, ("mwkr", "trained", "tabu"), strict=True):
        command(*words)
        makespans = checked_makespans(tmp_path / "orders.csv", tmp_path / "schedule.csv")
        assert list(makespans[policy].values()) == [12 + 30]


def test_ctrl_c_in_the_comparison_keeps_the_deployed_schedule(trained, ray_cluster, tmp_path, monkeypatch):
    run = shutil.copytree(trained[0], tmp_path / "run", ignore=shutil.ignore_patterns("deployed*"))
    monkeypatch.setattr(Experiment, "evaluate_against_baselines", Mock(side_effect=KeyboardInterrupt))
    assert main(["resume", str(run), "--deploy"]) == 130
    assert read_rows(run / "deployed/schedule.csv") == read_rows(trained[0] / "deployed/schedule.csv")


def test_an_unfinished_shop_gets_no_figures_of_an_allocation(ray_cluster, tmp_path):
    screen = command("deploy", "--config", "job_shop", "--policy", "spt", "--steps", 3, "--log", tmp_path)
    assert "unfinished, so there is no schedule" in screen
    assert not re.search("Reward|Fairness|Agreement", screen)
    assert "The shop is unfinished" in (tmp_path / "report.html").read_text("utf-8")


def test_a_killed_process_leaves_a_feasible_schedule(trained, ray_cluster, orders, monkeypatch):
    def kill_once(deployment):
        if deployment.plant.env.state.time == 3:
            deployment.fleet.kill(0)

    orders.write_text(orders.read_text().replace("m1", "Säge"), "utf-8")
    monkeypatch.setattr(Deployment, "_inject_faults", kill_once)
    schedule = orders.with_name("schedule.csv")
    screen = command(
        "deploy",
        "--checkpoint",
        trained[0],
        "--data",
        orders,
        "--schedule",
        schedule,
        "--agents_per_actor",
        4,
    )
    assert re.search(r"Fallbacks: \d+ dead.* 1 deaths", screen)
    assert not re.search("Got least|Fairness", screen)
    ((shop, makespan),) = checked_makespans(orders, schedule)["trained"].items()
    assert shop == "s0"
    assert f"Makespan: {makespan:.10g} " in screen
    report = max(trained[0].glob("deployed_*/report.html")).read_text("utf-8")
    assert f"is done at {makespan:.10g}." in report
    assert "deployed: makespan" in report


def test_a_run_on_own_orders_resumes_with_a_remote_runner_and_two_learners(ray_cluster, orders, tmp_path):
    screen = command(
        *SHORT, "--data", orders, "--training.num_episodes", 32, "--training.output_dir", tmp_path
    )
    assert "Not held out: the agents were trained on 4 of these shops" in screen
    assert "not seen" not in screen
    processes = ("--num_workers", 1, "--training.num_learners", 2, "--model.learning_rate", 1e-5)
    command("resume", tmp_path / "run", "--training.num_episodes", 96, *processes)
    first, last = (load_policy(tmp_path / f"run/checkpoints/iteration_{i:06}").actors[0] for i in (1, 3))
    assert 0.0 < (last.output.weight - first.output.weight).abs().max() < 1e-3

    moved = orders.rename(tmp_path / "last_week.csv")
    for data in (moved, awkward_orders(orders, 1)):
        screen = command("evaluate", "--checkpoint", tmp_path / "run", "--data", data, "--heuristics", "none")
        assert not re.search("not seen|Not held out", screen)
        assert "may be training data" in screen


def test_any_allocation_run_can_deploy(ray_cluster, tmp_path, capsys):
    limits = ("--training.evaluation_time_limit", 0, "--environment.num_agents", 2, "--storage", tmp_path)
    assert "decisions by Ray actors" in command(
        "--config", "test", "--deploy", "--agents_per_actor", 1, *limits
    )
    assert "Starting 2 agents in 2 processes" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("evaluate --config job_shop --policy spt --data bad.csv --schedule out.csv", "bad.csv, line 3"),
        ("evaluate --config job_shop --policy spt --data orders.csv --schedule orders.csv", "also an input"),
        ("evaluate --config test --policy greedy --schedule out.csv", "makes no schedules"),
        (
            "evaluate --config job_shop --policy spt --environment.dynamics.options.orders orders.csv",
            "no effect",
        ),
        (f"evaluate --config job_shop --policy spt {OPTIONS}.shapes [[3,3]]", "no effect"),
        (f"--config job_shop {OPTIONS}.evaluation.shapes [[3,3]]", "no effect"),
        (f"--config job_shop --data orders.csv {OPTIONS}.bottleneck_share 1", "no effect"),
        (
            f'evaluate --config job_shop --policy spt {OPTIONS} {{"orders":"orders.csv","shapes":[[3,3]]}}',
            "no effect",
        ),
        (
            f'validate --config job_shop --data orders.csv {OPTIONS}.evaluation {{"orders":"bad.csv"}}',
            "no effect",
        ),
        ("deploy --config job_shop --policy spt --shadow", "would discard the bids"),
        ("deploy --config job_shop --policy spt --steps 3 --schedule out.csv", "whole episode"),
        ("--config job_shop --training.algorithm PPO --environment.contention 1", "in a job shop"),
        ("evaluate --config job_shop --policy spt --data orders.csv --json ./orders.csv", "also an input"),
        ("--config job_shop --environment.holding_cost 1", "in a job shop"),
        ("--config job_shop --data bad.csv", "bad.csv, line 3"),
        ("--config job_shop --environment.num_agents 7", "data decide"),
        ("--config job_shop --agents_per_actor 1", "needs --deploy"),
        ("--config job_shop --deploy --agents_per_actor 0", "at least 1"),
        ("--scenario manufacturing --data orders.csv", "--config job_shop"),
    ],
)
def test_bad_input_is_refused_before_anything_is_written(words, message, orders, monkeypatch, capsys):
    monkeypatch.chdir(orders.parent)
    orders.with_name("bad.csv").write_text("order,machine,time\n1,saw,3\n1,mill,soon\n")
    assert main(words.split()) == 2
    assert message in " ".join(capsys.readouterr().err.split())
    assert {path.name for path in orders.parent.iterdir()} == {"bad.csv", "orders.csv"}
