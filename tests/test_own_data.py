"""The manual's recipes for one's own data give results that were worked out independently."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from camac_dra.cli.data import with_data
from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.oracle import record_episodes, solve_oracle
from camac_dra.models.heuristics import make_heuristic
from camac_dra.run import main
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.studies.benchmark import grid
from camac_dra.utils.logger import warn_once
from tests.recipes import Recipe

OPTIONS = "environment.dynamics.options"
SHORT = "--training.num_episodes 4 --training.total_envs 4 --training.population 4 --training.name NAME"
PODS = "cpu_milli,memory_mib,num_gpu,gpu_milli"


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    warn_once.cache_clear()


@pytest.fixture
def run(capsys):
    """Return a function that runs a command, and returns its output, its JSON and the policies' metrics."""

    def run(words, more=""):
        trains = words[0] != "evaluate"
        assert main([*words, *more.split(), *(SHORT if trains else "--json out.json").split()]) == 0
        stored = json.loads(Path("runs/NAME/comparison.json" if trains else "out.json").read_text())
        screen = " ".join(" ".join(capsys.readouterr()).split())
        return screen, stored, {row["name"]: row["measures"] for row in stored["rows"]}

    return run


def flow_shop(num_orders):
    """Return equal orders whose makespan is 2 + 3 * num_orders, since the second machine never idles."""
    return "order,machine,time\n" + "".join(f"{n},lathe,2\n{n},drill,3\n" for n in range(num_orders))


@pytest.mark.slow
def test_own_orders_in_manufacturing(run):
    recipe = Recipe("docs/scenarios.md", "Your own orders")
    training, evaluation = recipe.commands
    Path("orders.csv").write_text(recipe.block("csv"))
    screen, stored, rows = run(
        training, "--training.evaluation_episodes 3 --environment.max_episode_length 3"
    )
    assert rows["mwkr"]["makespan"] == 12 + 30
    assert "held-out" not in screen
    assert re.search(
        r"Comparison: undecided against \w+ on training data.*Not held out.*replay 1 instance", screen
    )
    assert stored["held_out"] is stored["verdict"]["held_out"] is False
    assert (stored["verdict"]["num_samples"], stored["verdict"]["interval"]) == (1, None)
    report = Path("runs/NAME/report.html").read_text("utf-8")
    assert re.findall("Not held out|not seen in training", report) == ["Not held out"]

    Path("next_week.csv").write_text(flow_shop(10))
    screen, stored, rows = run(evaluation, "--heuristics fifo")
    assert (rows["fifo"]["makespan"], stored["held_out"]) == (2 + 3 * 10, True)
    assert "1 held-out episode," in screen

    Path("next_week.csv").write_text(flow_shop(2))
    Path("orders.csv").write_text(flow_shop(3))
    screen, stored, rows = run(evaluation, "--heuristics fifo --environment.max_episode_length 1")
    assert (rows["fifo"]["cut_off"], stored["held_out"]) == (0.75, None)


@pytest.mark.slow
def test_own_pods(run):
    recipe = Recipe("docs/scenarios.md", "Your own pods")
    training, evaluation = recipe.commands
    Path("pods.csv").write_text(recipe.block("csv"))
    small = "--environment.num_agents 2 --environment.max_episode_length 54 --training.evaluation_episodes 2"
    _, stored, rows = run(training, f"{small} --training.report false")
    assert rows["trained"]["gpu_allocation"] == pytest.approx(0.9)  # three pods of 0.3 fit on a GPU
    assert stored["num_trained_on"] == 100

    Path("next_week.csv").write_text(f"{PODS}\n100,128,1,70\n")
    _, stored, rows = run(evaluation, "--heuristics none")
    assert rows["trained"]["gpu_allocation"] == pytest.approx(14 * 0.07)
    assert (rows["trained"]["cut_off"], stored["held_out"]) == (0.0, True)


@pytest.mark.parametrize(("stay", "share"), [("null", "62.5"), ("trace", "70.0")])
def test_the_result_says_how_many_pods_a_fixed_length_cuts_off(run, stay, share):
    """Three pods arrive, of the 8 that fill the host and the 10 in the trace."""
    Path("hosts.csv").write_text("cpu_milli,memory_mib,gpu,model\n64000,65536,2,T4\n")
    pods = [f"1000,1024,1,250,{time},99" for time in range(10)]
    Path("pods.csv").write_text("\n".join([f"{PODS},creation_time,deletion_time", *pods]))
    screen, stored, _ = run(
        "evaluate --scenario cloud --policy fgd --heuristics none --data pods.csv --episodes 2".split(),
        f"--{OPTIONS}.hosts hosts.csv --{OPTIONS}.stay {stay} --environment.num_agents 1 "
        "--environment.max_episode_length 3",
    )
    assert f"up to {share} % of their data unplayed" in screen
    assert stored["rows"][0]["interval"] is None


def test_pods_without_gpus_are_not_called_cut_off():
    Path("pods.csv").write_text(f"{PODS}\n1000,1024,0,0\n")
    config = build_config("cloud", {OPTIONS: {"pods": "pods.csv"}, "environment.max_episode_length": 3})
    assert evaluate(make_heuristic("first_fit", config), config, 1, 0).means()["cut_off"] == 0.0


def test_a_benchmark_makes_room_for_small_pods_and_says_so(tmp_path, caplog):
    Path("pods.csv").write_text(f"{PODS}\n100,128,1,50\n")
    settings = {f"{OPTIONS}.pods": "pods.csv"}
    needed = with_data(build_config("cloud"), "pods.csv", {}, trains=True).environment.max_episode_length
    assert f"raised from 270 to {needed}" in caplog.text
    runs = grid(["cloud"], ["own", "actor_critic"], 1, tmp_path, settings)
    assert [run.config.environment.max_episode_length for run in runs] == [needed] * 3


def test_the_optimum_counts_only_the_gpus_that_pods_accept():
    Path("hosts.csv").write_text("cpu_milli,memory_mib,gpu,model\n64000,65536,2,A100\n64000,65536,6,T4\n")
    Path("pods.csv").write_text(f"{PODS},gpu_spec,count\n100,128,1,1000,A100,7\n100,128,1,1000,,1\n")
    files = {"hosts": "hosts.csv", "pods": "pods.csv"}
    settings = {
        OPTIONS: {**files, "variety": 0.0},
        "environment.num_agents": 2,
        "environment.max_episode_length": 8,
    }
    config = build_config("cloud", settings)
    optimum = solve_oracle(record_episodes(config.environment, 4, 0)).efficiency
    result = evaluate(make_heuristic("fgd", config), config, 4, 0)
    best = result.episodes["gpu_allocation"] == 3 / 8
    assert best.any()
    np.testing.assert_allclose(optimum[best], result.efficiency[best])


@pytest.mark.parametrize("time", ["{}", "2024-05-01 08:0{}", "2024-05-01T08:0{}:00Z"])
def test_pods_have_numbers_or_dates_and_may_still_run(time):
    first, second, third = map(time.format, range(3))
    pods = [f"1000,1024,1,250,{times}" for times in (f"{first},", f"{second},{third}", f"{third},")]
    Path("pods.csv").write_text("\n".join([f"{PODS},creation_time,deletion_time", *pods]))
    env = VectorEnvironment(build_config("cloud", {OPTIONS: {"pods": "pods.csv", "stay": "trace"}}))
    assert env.dynamics._workload.stay.tolist() == [3, 1, 1]


def play_orders(text, rule="fifo"):
    Path("orders.csv").write_text(text)
    config = with_data(build_config("manufacturing"), "orders.csv", {}, trains=True)
    return evaluate(make_heuristic(rule, config), config, 1, 0).means()


def test_the_gap_is_measured_from_the_best_known_makespan(caplog):
    rows = [f"{row},11,99" for row in flow_shop(3).splitlines()[1:]]
    result = play_orders("\n".join(["order,machine,time,best_known,due_date", *rows]))
    assert (result["makespan"], result["gap"]) == (11, 0.0)
    assert "reads no due dates" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("second_start", "share"), [(0, 1.0), (2, None)])
def test_an_optimal_start_that_a_rule_beats_gives_no_shares(second_start, share):
    Path("orders.csv").write_text(f"order,machine,time,optimal_start\na,saw,2,0\nb,mill,2,{second_start}\n")
    config = with_data(build_config("manufacturing"), "orders.csv", {}, trains=True)
    result = evaluate_against_baselines(make_heuristic("spt", config), config, ["fifo"])
    assert result.rows["spt"].share_of_oracle == share
    assert ("No optimum: spt beats the plan" in result.caption()) == (share is None)


@pytest.mark.slow
def test_breakdowns_get_steps_of_their_own():
    config = build_config("manufacturing", {OPTIONS: {"time_between_failures": 300}})
    rule = make_heuristic("spt", config)
    assert evaluate(rule, config, 4, 0).means()["cut_off"] > 0.0
    assert evaluate(rule, with_data(config, None, {}, trains=True), 4, 0).means()["cut_off"] == 0.0


@pytest.mark.slow
@pytest.mark.parametrize("size", [None, "full"])
@pytest.mark.parametrize("name", ["cloud", "manufacturing"])
def test_the_shipped_configurations_have_room_for_their_data(name, size):
    config = build_config(name, size=size)
    assert with_data(config, None, {}, trains=True) == config


@pytest.mark.slow
def test_own_chain(run):
    (words,) = Recipe("docs/scenarios.md", "Your own chain").commands
    words[-1] = words[-1].replace("{", "{demand_deviation: 0, ")
    _, _, rows = run(["evaluate", *words], "--policy what_was_sold --heuristics none --episodes 1")
    # Both stocks fall to 10 and stay there. The factory buys material from the third of 30 periods.
    holding = 0.2 * (20 + 29 * 10) + 0.1 * (40 + 30 + 20 + 27 * 10)
    assert rows["what_was_sold"]["profit"] == pytest.approx(2.0 * 300 - 0.5 * 280 - holding)


@pytest.mark.parametrize(("transport", "warns"), [({}, False), ({"transport": 270}, True)])
def test_a_large_chain_is_limited_only_by_its_own_transport(caplog, transport, warns):
    options = {"demand": 1000, "demand_deviation": 0, "stock": [5000] * 3, "lead_time": [1] * 3}
    settings = {f"environment.resource_limits.{name}": limit for name, limit in transport.items()}
    settings[OPTIONS] = options | {"capacity": [2000] * 3}
    shipped = build_config("supply_chain", settings)
    assert with_data(shipped, None, {}, trains=False, is_stored=True) == shipped
    config = with_data(shipped, None, settings, trains=True)
    fill_rate = evaluate(make_heuristic("what_was_sold", config), config, 1, 0).means()["fill_rate"]
    assert (fill_rate == pytest.approx(1.0)) != warns
    assert ("set it to 6000" in caplog.text) == warns


def test_base_stock_levels_for_a_constant_demand_cover_the_lead_times():
    config = build_config("supply_chain", {f"{OPTIONS}.demand_deviation": 0})
    rule = make_heuristic("newsvendor", config)
    evaluate(rule, config, 1, 0)
    assert rule.levels.tolist() == [20 * 4, 20 * 10, 20 * 21]


def test_own_scenario(run, root):
    """In each hour, earliest_due_date gives the machines that work to the open orders that are due first."""
    path = root / "examples" / "workshop.yaml"
    arguments = "--policy earliest_due_date --heuristics none --episodes 1 --seed 3"
    _, _, rows = run(["evaluate", "--config", str(path)], arguments)
    episode = record_episodes(build_config(path).environment, 1, 3)
    left = episode.world["left"][0].copy()
    due = episode.world["due"][0]
    tardiness = 0.0
    for hour, machines in enumerate(np.ravel(episode.draws).astype(int)):
        for order in sorted(np.flatnonzero(left), key=due.__getitem__)[:machines]:
            left[order] -= 1
            if not left[order]:
                tardiness += max(hour + 1 - due[order], 0)
    assert set(np.ravel(episode.draws)) == {1, 2}
    assert rows["earliest_due_date"]["tardiness"] == tardiness > 0


def test_own_scenario_with_prices(run, root):
    """With a machine for each order, last_minute pays the prices of the hours just before the due date."""
    settings = (root / "tests" / "environment" / "workshop.yaml").read_text()
    Path("my.yaml").write_text(settings.replace("machines: 2", "machines: 5"))
    _, _, rows = run(
        ["evaluate"], "--config my.yaml --policy last_minute --heuristics none --episodes 1 --seed 3"
    )
    episode = record_episodes(build_config("my.yaml").environment, 1, 3)
    margins = 1.0 - np.ravel(episode.draws)
    orders = zip(episode.world["left"][0].astype(int), episode.world["due"][0].astype(int), strict=True)
    earned = sum(margins[due - hours : due].sum() for hours, due in orders)
    assert rows["last_minute"]["efficiency"] == pytest.approx(earned)


def test_own_trace_and_reward():
    """The fair shares are 4 and 8, so the grants (2, 2) and (3, 8) are worth 2 / 8 and 3 / 4."""
    code = {}
    exec(Recipe("docs/custom.md", "A reward").block("python"), code)
    header = re.search("`(timestamp,.*?)`", Recipe("docs/custom.md", "Your own problem or code").text)[1]
    Path("my.csv").write_text(f"{header}\n0,a,cpu,2\n0,a,ram,2\n0,b,cpu,3\n0,b,ram,8\n")
    problem = {
        "agent_names": ["a", "b"],
        "num_resources": 2,
        "resource_limits": {"cpu": 8, "ram": 16},
        "max_episode_length": 1,
        "dynamics": {"kind": "replay", "replay": {"demand": "my.csv"}},
        "reward_fn": code["balanced"],
        "credit": "individual",
    }
    env = VectorEnvironment(problem)
    env.reset()
    assert env.step_requests(env.state.pending).rewards.tolist() == [[0.25, 0.75]]
