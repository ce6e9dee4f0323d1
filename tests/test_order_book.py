"""The order book's commands: schedule with the shipped agents, adapt them, and train them anew."""

import json
import re
from dataclasses import replace

import numpy as np
import onnxruntime
import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.scenarios.job_shop.order_book.baselines import TardinessCostWithSetups
from camac_dra.models import load_policy
from camac_dra.run import main
from camac_dra.training.evaluation.allocation.tardiness_result import TardinessVerdict
from camac_dra.training.evaluation.episodes import evaluate
from experiments.benchmarks._schedule_checker import checked_metrics, read_rows
from tests.environment.scenarios.job_shop.test_order_book import awkward_book, problem, started
from tests.test_job_shop import OPTIONS, command

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
SHIPPED = "builtin:order_book"
QUICK_SEARCH = (f"{OPTIONS}.search_moves", 20)
SHORT = (
    *QUICK_SEARCH,
    *f"{OPTIONS}.sizes [30] --training.total_envs 32 --training.batch_size 256 --training.name run".split(),
    *"--training.evaluation_episodes 6 --training.evaluation_interval 1".split(),
)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


def tardiness(comparison):
    return {row["name"]: row["measures"]["tardiness"] for row in comparison["rows"]}


@pytest.mark.slow
def test_the_shipped_agents_come_from_the_shipped_configuration_and_beat_a_tuned_rule():
    agents, config = load_policy(SHIPPED), build_config("order_book")
    assert agents.config.environment.dynamics.options == config.environment.dynamics.options
    assert (agents.config.model, agents.config.training.num_episodes) == (
        config.model,
        config.training.num_episodes,
    )
    ours, rule = (
        evaluate(each, problem(sizes=[120]), 48, 0).means() for each in (agents, TardinessCostWithSetups())
    )
    assert ours["tardiness"] < 0.9 * rule["tardiness"]


@pytest.mark.slow
def test_evaluate_writes_checked_schedules_and_measures_the_lead_against_the_best_rule(folder):
    orders = awkward_book(folder / "orders.csv", 0, sizes=(24, 24))
    words = f"evaluate --checkpoint {SHIPPED} --data orders.csv --schedule out.csv --json out.json"
    screen = command(*words.split(), *QUICK_SEARCH)
    assert re.search("Read 48 orders.*weighted.*on time.*flow.*Comparison:.*Comparison: .* search", screen)
    assert read_rows(folder / "out.csv")[0]["step"] == "10"
    stored, checked = (
        json.loads((folder / "out.json").read_text()),
        checked_metrics(orders, folder / "out.csv"),
    )
    for shop in stored["instances"]:
        assert shop["tardiness"] == {name: each[shop["name"]]["tardiness"] for name, each in checked.items()}
    means, verdict = tardiness(stored), stored["verdict"]
    assert (verdict["beaten"] or verdict["rival"]) == min(("edd", "atcs", "expert"), key=means.get)
    assert verdict["lead"] == pytest.approx(100 * (1 - means["trained"] / means[verdict["rival"]]))
    assert verdict["punctual_rule"] is None
    assert f"tardiness {checked['trained']['s0']['tardiness']:g}" in (folder / "out.svg").read_text("utf-8")
    assert "of 21 orders late" in next(folder.glob("runs/*/report.html")).read_text("utf-8")


@pytest.mark.slow
@pytest.mark.parametrize(("policy", "outcome"), [("search", "tie"), ("random", "loss")])
def test_there_is_nothing_to_gain_if_a_rule_has_nearly_every_order_on_time(folder, policy, outcome):
    rows = ["a,drill,1,2", "a,mill,1,2", "b,mill,5,99", *(f"{order},saw,1,{order}" for order in range(1, 41))]
    shops = [f"s{shop},{row}" for shop in range(1, 5) for row in [*rows, f"c,press,{shop},99"]]
    (folder / "orders.csv").write_text("\n".join(["instance,order,machine,time,due", *shops]))
    words = (
        f"evaluate --config order_book --policy {policy} --heuristics edd --data orders.csv --json out.json"
    )
    assert re.search("Comparison: there is nothing to gain.*The mean difference is", command(*words.split()))
    verdict = json.loads((folder / "out.json").read_text())["verdict"]
    assert (verdict["outcome"], verdict["punctual_rule"]) == (outcome, "edd")


@pytest.mark.parametrize(("leads", "lacks_data"), [([-9.0, 0.0], True), ([0.5, 0.51], False)])
def test_a_wide_tie_is_inconclusive_even_with_nothing_to_gain(leads, lacks_data):
    verdict = TardinessVerdict.of("trained", "search", np.array(leads), "shop", optimum=1.0)
    tie = replace(verdict, measured="tie", punctual_rule="edd")
    assert ("too little test data" in tie.text()) == lacks_data


def test_the_share_on_time_counts_each_due_date_once(folder):
    rows = ["may,a,saw,5,1", "june,a,saw,5,", *(f"july,{order},saw,1,9" for order in "abc")]
    (folder / "orders.csv").write_text("\n".join(["instance,order,machine,time,due", *rows]))
    screen = command("evaluate", "--checkpoint", SHIPPED, "--data", "orders.csv", "--heuristics", "none")
    assert "75.0 % of the orders on time" in screen


@pytest.mark.slow
def test_the_makespan_decides_without_due_dates(folder):
    (folder / "orders.csv").write_text("order,machine,time\na,m1|m2,4\nb,m1|m2,4\n")
    screen = command("evaluate", "--checkpoint", SHIPPED, "--data", "orders.csv")
    assert re.search(r"no due dates.*makespan.*flow.* 0.0 % above a lower bound.* against mwkr", screen)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--config own_shop", "--data: is missing"),
        ("--config order_book --training.algorithm PPO", "needs AuctionPPO"),
        (f"--config own_shop --data orders.csv {OPTIONS}.makespan_share 0.5", "no effect"),
        (f"--config own_shop --data orders.csv {OPTIONS}.instances [s1,s2,s3]", "cannot filter a history"),
    ],
)
def test_impossible_training_is_refused_without_a_run(words, message, folder, capsys):
    awkward_book(folder / "orders.csv", 0)
    assert main(words.split()) == 2
    assert message in capsys.readouterr().err
    assert not list(folder.glob("runs/*"))


def test_own_shop_adapts_deploys_resumes_and_exports(ray_session, folder):
    history, run = awkward_book(folder / "history.csv", 0, sizes=(12, 24)), folder / "runs" / "run"
    screen = command(
        "--config", "own_shop", "--data", history, "--deploy", *SHORT, "--training.num_episodes", 64
    )
    assert re.search("use s0 .*test uses s1.*later half, not seen.*pretrained.*Adapting.*one history", screen)
    stored = json.loads((run / "comparison.json").read_text())
    real = stored["instances"][0]["tardiness"]
    assert f"with all orders of 's1': trained {real['trained']:g}," in screen
    assert (
        checked_metrics(history, run / "deployed" / "schedule.csv")["trained"]["s1"]["tardiness"]
        == real["trained"]
    )
    assert (
        real["pretrained"] == evaluate(load_policy(SHIPPED), problem(history), 2, 0).episodes["tardiness"][1]
    )

    screen = command("evaluate", "--checkpoint", run, "--data", history, "--heuristics", "none")
    assert "trained on 12 of these orders (36 in all)" in screen
    command("resume", run, "--training.num_episodes", 96, "--training.evaluation_time_limit", 0)
    assert json.loads((run / "metrics.json").read_text())["iterations"] == 3

    command("export", "--checkpoint", run, "--output", "bids.onnx")
    session, observations = onnxruntime.InferenceSession("bids.onnx"), started().observations
    bids = session.run(None, {session.get_inputs()[0].name: observations[0]})[0]
    np.testing.assert_allclose(bids, load_policy(run).actions(observations)[0], atol=1e-5)


def test_workers_learn_from_random_weights(ray_session, folder):
    test_shops = (f"{OPTIONS}.evaluation.sizes", "[100]")
    command("--config", "order_book", *SHORT, *test_shops, "--num_workers", 2, "--training.num_episodes", 320)
    means = tardiness(json.loads((folder / "runs" / "run" / "comparison.json").read_text()))
    assert means["trained"] < 0.7 * min(means["untrained"], means["random"])
