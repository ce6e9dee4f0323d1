"""Tests of ``deploy --learn``: background updates, saved state and end-to-end runs on Ray."""

import json
import shutil
import threading
from contextlib import chdir
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra import run
from camac_dra.coordination.plant import Effect, MeasuredPlant, Measurement, SimulatedPlant
from camac_dra.deployment.learning.background import BackgroundLearner, LearningProgress
from camac_dra.deployment.learning.store import ONLINE_LEARNING_CAVEAT, LearningStore
from camac_dra.deployment.runtime.deploy import _close_store
from camac_dra.deployment.runtime.deployment import Deployment, Options
from camac_dra.environment.observations.slack import SlackFeature
from camac_dra.models.checkpoints import checkpoints_in, find_checkpoint, read_checkpoint
from camac_dra.models.heuristics import make_heuristic
from camac_dra.models.policy_loading import load_policy, load_policy_for
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.online.learner import LearnerState, OnlineSettings, Update
from camac_dra.training.online.slack import OnlineLearner
from camac_dra.training.online_learning import agent_networks
from camac_dra.utils.errors import CheckpointError, OutputError
from tests.deadlines import HELD_OUT_HOURS, shifting, trained_run
from tests.real_kubernetes import eventually

SETTINGS = OnlineSettings(24, 0.01, 0)
ALL_AGENTS = np.arange(3)
RELEASED = Path(__file__).parents[1] / "released"
TIMEOUT = 60.0


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return trained_run(tmp_path_factory.mktemp("learning"))


@pytest.fixture(scope="module")
def seen(trained: Path) -> np.ndarray:
    return SimulatedPlant(load_policy(trained).config.environment, 0).observe().observations


def make_learner(trained: Path) -> OnlineLearner:
    return OnlineLearner(agent_networks(load_policy(trained), ALL_AGENTS), ALL_AGENTS, SETTINGS)


def open_store(checkpoint: Path, folder: Path | None) -> LearningStore:
    policy = load_policy(checkpoint)
    return LearningStore(
        policy, policy.config, SETTINGS, find_checkpoint(checkpoint, prefer_best=True), folder
    )


def decide(background: BackgroundLearner, steps: range, seen: np.ndarray) -> None:
    for step in steps:
        with background.deciding():
            background.observe(step, seen)
            decider = background.decider
            assert decider.act(decider.prepare(seen[None]), None)[0].shape == (3, 23, 1)


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


# In the actor


@pytest.mark.slow
def test_decisions_continue_while_an_update_hangs(trained: Path, seen: np.ndarray) -> None:
    learner = make_learner(trained)
    release = threading.Event()
    calls = []

    def hang(pause: Any) -> Update:
        calls.append(release.wait(TIMEOUT))
        return Update(np.zeros(3), np.zeros(3, bool))

    learner.update = hang
    background = BackgroundLearner(learner)
    decide(background, range(60), seen)
    assert background.collect() is None
    release.set()
    assert background.collect(TIMEOUT).update is not None
    assert calls == [True], "the updates that were due meanwhile are skipped"


@pytest.mark.slow
def test_learning_update_pauses_while_the_agents_make_a_decision(trained: Path, seen: np.ndarray) -> None:
    learner = make_learner(trained)
    deciding = threading.Event()
    started = threading.Event()
    real = learner.update

    def update(pause: Any) -> Update:
        started.set()
        deciding.wait(TIMEOUT)
        return real(pause)

    learner.update = update
    background = BackgroundLearner(learner)
    decide(background, range(24), seen)
    assert started.wait(TIMEOUT)
    with background.deciding():
        deciding.set()
        background.observe(24, seen)
        assert background.collect(0.3) is None
        assert learner.get_state()["optimizer_steps"].tolist() == [0, 0, 0]
    assert background.collect(TIMEOUT).state["optimizer_steps"].min() > 0


@pytest.mark.slow
def test_failed_update_is_reported_and_decisions_continue(trained: Path, seen: np.ndarray) -> None:
    learner = make_learner(trained)
    learner.update = lambda pause: 1 / 0
    background = BackgroundLearner(learner)
    decide(background, range(30), seen)
    with open_store(trained, None) as store:
        store.add(ALL_AGENTS, background.collect(TIMEOUT))
    assert store.problems == {"an update failed: ZeroDivisionError: division by zero": 1}
    _close_store(store, failures := [])
    assert [str(failure) for failure in failures] == [f"--learn: {problem}" for problem in store.problems]


@pytest.mark.slow
def test_missed_decisions_leave_a_gap_in_the_history(trained: Path, seen: np.ndarray) -> None:
    background = BackgroundLearner(make_learner(trained))
    decide(background, range(2), seen)
    decide(background, range(7, 9), seen)
    tariffs = background.finish(0.0).state["history"][0, -5:, 0, SlackFeature.TARIFF]
    assert np.isnan(tariffs).tolist() == [False, False, True, False, False]


# In the driver


def make_progress(store: LearningStore, agent: int, steps: int) -> LearningProgress:
    state = store.get_agent_state(np.array([agent]))
    state["acting.output_bias"] += 1.0
    state["steps"][:] = steps
    return LearningProgress(state)


@pytest.mark.slow
def test_saved_learning_state_can_be_loaded_and_resumed(trained: Path, tmp_path: Path) -> None:
    with open_store(trained, tmp_path) as store:
        store.add(np.array([1]), make_progress(store, 1, 40))
    biases = [actor.torso.output_bias.detach() for actor in load_policy(tmp_path).actors]
    assert (biases[1] - biases[0]).flatten().tolist() == pytest.approx([1.0] * 5)
    for checkpoint, folder in ((trained, tmp_path), (tmp_path, tmp_path), (tmp_path, None)):
        with open_store(checkpoint, folder) as reopened:
            assert reopened.get_agent_state(ALL_AGENTS)["steps"].max() == 40
            np.testing.assert_array_equal(
                reopened.get_agent_state(ALL_AGENTS)["acting.output_bias"][1], biases[1][0]
            )


def open_store_for(agents: list[str], trained: Path, checkpoint: Path, folder: Path | None) -> LearningStore:
    """Open a store for other agents than those of the run ``trained``, as ``deploy`` does."""
    (trained.parent / "other").mkdir(exist_ok=True)
    config = shifting(trained.parent / "other", agents)
    policy = load_policy_for(checkpoint, config.environment)
    return LearningStore(policy, config, SETTINGS, find_checkpoint(checkpoint, prefer_best=True), folder)


def learn_distinct_states(trained: Path, folder: Path) -> dict[str, LearnerState]:
    with open_store(trained, folder) as store:
        state = store.get_agent_state(ALL_AGENTS)
        for agent in ALL_AGENTS:
            for name in ("acting.output_bias", "exp_avg.output_bias", "history", "accepted"):
                state[name][agent] = agent + 1
        state["steps"][:] = 40
        store.add(ALL_AGENTS, LearningProgress(state))
        return {f"agent_{agent}": store.get_agent_state(np.array([agent])) for agent in ALL_AGENTS}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("agents", "warned"),
    [
        (["agent_2", "agent_0", "agent_1"], []),
        (["new", "agent_0", "agent_1", "agent_2"], ["new"]),
        (["agent_2"], []),
        (["agent_0", "new", "agent_2"], ["new"]),
        (["new"], ["new"]),
    ],
)
def test_agents_get_back_their_own_state_by_name(
    trained: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture, agents: list[str], warned: list[str]
) -> None:
    with open_store(trained, None) as store:
        fresh = store.get_agent_state(np.array([0]))
    learned = learn_distinct_states(trained, tmp_path)
    everyone = np.arange(len(agents))
    with open_store_for(agents, trained, trained, tmp_path) as store:
        for index, name in enumerate(agents):
            np.testing.assert_equal(store.get_agent_state(np.array([index])), learned.get(name, fresh))
        store.add(np.array([0]), make_progress(store, 0, 41))
        latest = store.get_agent_state(everyone)["acting.output_bias"]
    with open_store_for(agents, trained, trained, tmp_path) as store:
        np.testing.assert_equal(store.get_agent_state(everyone)["acting.output_bias"], latest)
    with open_store(trained, tmp_path) as store:  # all agents return
        for index, name in enumerate(learned):
            if name not in agents:
                state = store.get_agent_state(np.array([index]))
                for key in ("acting.output_bias", "exp_avg.output_bias", "accepted"):
                    np.testing.assert_equal(state[key], learned[name][key])
    assert [record.args[0] for record in caplog.records if record.name.endswith("store")] == warned


@pytest.mark.slow
def test_learned_agents_can_be_deployed_in_another_order(trained: Path, tmp_path: Path) -> None:
    learned = learn_distinct_states(trained, tmp_path)
    agents = ["agent_2", "agent_0", "agent_1"]
    with open_store_for(agents, trained, tmp_path, None) as store:
        for index, name in enumerate(agents):
            np.testing.assert_equal(store.get_agent_state(np.array([index])), learned[name])
    frozen = load_policy_for(tmp_path, shifting(tmp_path, agents).environment)
    assert [net.output_bias.mean().item() for net in agent_networks(frozen, ALL_AGENTS)] == [3.0, 1.0, 2.0]


@pytest.mark.slow
def test_only_the_latest_checkpoints_are_kept(trained: Path, tmp_path: Path) -> None:
    for steps in (10, 20, 30):
        with open_store(trained, tmp_path) as store:
            store.add(np.array([0]), make_progress(store, 0, steps))
    assert len(checkpoints_in(tmp_path)) == 2
    with open_store(trained, tmp_path) as store:
        assert store.get_agent_state(ALL_AGENTS)["steps"].max() == 30


@pytest.mark.slow
def test_store_saves_every_30_seconds_and_at_the_end(trained: Path, tmp_path: Path) -> None:
    def saved_steps() -> int:
        return read_checkpoint(checkpoints_in(tmp_path)[-1]).env_steps

    saved = []
    with patch("camac_dra.deployment.learning.store.time") as clock, open_store(trained, tmp_path) as store:
        for second in (1, 30, 31, 60):  # one step per second
            clock.monotonic.return_value = second
            store.add(np.array([0]), make_progress(store, 0, second))
            store.save_if_due()
            store._saving.result(TIMEOUT)
            saved.append(saved_steps())
    assert saved == [1, 1, 31, 31]
    assert saved_steps() == 60


@pytest.mark.slow
def test_store_rejects_a_locked_folder_and_a_mismatched_starting_checkpoint(
    trained: Path, tmp_path: Path
) -> None:
    with open_store(trained, tmp_path), pytest.raises(CheckpointError, match="another process"):
        open_store(trained, tmp_path)
    with pytest.raises(CheckpointError, match="did not start from the checkpoint"):
        open_store(checkpoints_in(trained / "checkpoints")[0], tmp_path)


@pytest.mark.slow
def test_full_disk_is_reported_and_the_last_checkpoint_is_left_intact(
    trained: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_store(trained, tmp_path).close()
    before = contents(tmp_path)
    store = open_store(trained, tmp_path)
    store.add(np.array([0]), make_progress(store, 0, 10))

    def full(*_: Any) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(Path, "write_bytes", full)
    store.save_if_due()
    with pytest.raises(OutputError, match="disk is full"):
        store.close()
    assert [problem.partition(":")[0] for problem in store.problems] == [
        "the online learning state could not be saved"
    ]
    assert contents(tmp_path) == before


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--checkpoint", RELEASED / "stored-74f5e3e/runs/dqn"], "use model.type 'dqn'"),
        (
            ["--checkpoint", RELEASED / "stored-3118b66/runs/market_patience"],
            "bid based on queue length",
        ),
        (["--policy", "greedy"], "The baseline greedy has nothing to learn"),
    ],
)
def test_agents_that_cannot_learn_online_are_rejected(
    arguments: list[Any], message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run.main(["deploy", "--learn", *map(str, arguments), "--log", str(tmp_path / "log")]) == 2
    assert message in capsys.readouterr().err
    assert not (tmp_path / "log").exists()


@pytest.mark.slow
def test_resume_rejects_an_online_learning_checkpoint(
    trained: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    open_store(trained, tmp_path).close()
    assert run.main(["resume", str(tmp_path), "--quiet"]) == 2
    assert "deploy --learn --checkpoint" in capsys.readouterr().err


@pytest.mark.slow
def test_evaluate_warns_about_data_leakage_after_online_learning(
    trained: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with open_store(trained, tmp_path) as store:
        assert store.is_fresh
        store.add(np.array([0]), make_progress(store, 0, 10))
    with open_store(trained, tmp_path) as store:
        assert not store.is_fresh
    short = ["--heuristics", "none", "--environment.dynamics.replay.evaluation.episode_length", "24"]
    for checkpoint in (trained, tmp_path):
        with chdir(tmp_path):
            assert run.main(["evaluate", "--checkpoint", str(checkpoint), *short]) == 0
        screen = " ".join(capsys.readouterr().out.split())
        page = (tmp_path / screen.rpartition("Report: ")[2]).read_text()
        assert [ONLINE_LEARNING_CAVEAT in screen, ONLINE_LEARNING_CAVEAT in page] == [
            checkpoint == tmp_path
        ] * 2


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "granted"), [("fair_share", 10.0), ("cheap_hours", 25.0)])
def test_price_aware_baselines_run_work_immediately_if_no_price_is_known(
    trained: Path, rule: str, granted: float
) -> None:
    class Unpriced(MeasuredPlant):
        def measure(self) -> Measurement:
            return Measurement(np.array([[25.0], [0.0], [0.0]]))

        def actuate(self, grants: np.ndarray) -> None:
            pass

    config = load_policy(trained).config
    plant = Unpriced(config.environment, 0.0)
    with Deployment(plant, make_heuristic(rule, config), config.coordination) as deployment:
        assert deployment.step().grants[0, 0] == pytest.approx(granted)


@pytest.mark.slow
def test_work_at_its_deadline_runs_even_at_a_very_high_price(trained: Path) -> None:
    class Expensive(MeasuredPlant):
        def measure(self) -> Measurement:
            return Measurement(np.ones((3, 1)), price=np.array([50.0]))

        def actuate(self, grants: np.ndarray) -> None:
            pass

    policy = load_policy(trained)
    plant = Expensive(policy.config.environment, 0.0)
    granted = [plant.apply(plant.env.agreed(policy.requests(plant.env))[0]).grants[0, 0] for _ in range(6)]
    assert sum(granted) == pytest.approx(1.0, abs=0.01)
    assert list(plant.incidents()) == ["the price was capped, so that due work still ran"]


# On Ray


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_learning_on_ray_matches_local_learning_and_saves_a_checkpoint(
    trained: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = contents(trained)
    options = ["--learn", "--agents_per_actor", "2", "--protocol", "distributed_consensus", "--quiet"]
    files = ["--log", str(tmp_path), "--json", str(tmp_path / "figures.json")]
    with patch("camac_dra.deployment.trial.select_heuristics", return_value=[]):  # no assertion reads them
        assert run.main(["deploy", "--checkpoint", str(trained), *options, *files]) == 0
    assert "agents that keep learning" in capsys.readouterr().out
    assert contents(trained) == before

    results = json.loads((tmp_path / "figures.json").read_text())
    shares = {row["name"]: row["share"] for row in results["comparison"]["savings"]["rows"]}
    policy = load_policy(trained)
    assert shares["learning"] == pytest.approx(
        evaluate_against_baselines(policy, policy.config, []).savings.subject.share, abs=0.01
    )
    assert results["learning"]["updates"] == 3 * (HELD_OUT_HOURS // 12 - 1)

    events = EventAccumulator(str(tmp_path)).Reload()
    accepted = [events.Scalars(f"agent_accepted_updates/agent_{agent}")[-1].value for agent in ALL_AGENTS]
    assert min(accepted) > 0
    assert len(events.Scalars("agent_loss/agent_2")) >= 10
    assert len(events.Scalars("0_learning/loss")) >= 10

    evaluated = ["--heuristics", "none", "--training.report", "false", "--json", str(tmp_path / "again.json")]
    assert run.main(["evaluate", "--checkpoint", str(tmp_path / "learned"), *evaluated]) == 0
    rows = json.loads((tmp_path / "again.json").read_text())["savings"]["rows"]
    assert next(row["share"] for row in rows if row["name"] == "trained") > shares["trained"] + 0.5


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_killed_actor_restarts_with_its_learned_state(trained: Path) -> None:
    policy = load_policy(trained)
    plant = SimulatedPlant(policy.config.environment.held_out(), 0)
    with (
        open_store(trained, None) as store,
        Deployment(plant, policy, policy.config.coordination, Options(3), learning=store) as deployment,
    ):
        deployment.run(125)
        before = store.get_agent_state(ALL_AGENTS)
        deployment.fleet.kill(0)
        eventually(lambda: deployment.get_status(plant.env.agent_ids[0]) is None)
        summary = deployment.run(5)
        after = store.get_agent_state(ALL_AGENTS)
    assert before["accepted"].min() > 0
    assert (summary.restarts, summary.over_capacity) == (1, 0)
    assert summary.fallbacks.get("dead", 0) <= 3, "the simulation waits for the new process"
    assert after["steps"].min() > before["steps"].max()
    for name in ("acting.output_weight", "exp_avg.output_weight", "accepted"):
        np.testing.assert_array_equal(after[name], before[name])


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_ctrl_c_in_the_comparison_keeps_the_results_of_the_deployment(trained: Path, tmp_path: Path) -> None:
    options = ["--learn", "--agents_per_actor", "3", "--training.report", "true"]
    files = ["--log", str(tmp_path), "--json", str(tmp_path / "figures.json")]
    with patch("camac_dra.deployment.trial.compare_trial", side_effect=KeyboardInterrupt):
        assert run.main(["deploy", "--checkpoint", str(trained), *options, *files]) == 130
    assert json.loads((tmp_path / "figures.json").read_text())["decisions"] == HELD_OUT_HOURS
    assert f"made {HELD_OUT_HOURS} decisions" in (tmp_path / "report.html").read_text()


class ExpensivePlant(MeasuredPlant):
    """A plant with new work in every step, and a high price that disappears after three steps."""

    measured = 0

    def measure(self) -> Measurement:
        self.measured += 1
        price = np.array([12.0]) if self.measured <= 3 else None
        return Measurement(np.full((3, 1), float(self.measured)), price=price)

    def actuate(self, grants: np.ndarray) -> None:
        raise AssertionError("shadow mode must not write to the plant")

    def watch(self) -> Effect:
        self.interval = 0.0
        self._next = 0.0
        return super().watch()


def expensive_plant(environment: Any, seed: int) -> ExpensivePlant:
    return ExpensivePlant(environment, 0.0)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_online_learning_on_a_real_plant_resumes_after_a_restart(
    trained: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    copy = shutil.copytree(trained, tmp_path / "run")
    plant = ["--plant", f"{__name__}.expensive_plant", "--shadow", "--steps", "5", "--agents_per_actor", "3"]
    command = ["deploy", "--checkpoint", str(copy), "--learn", *plant]
    assert run.main(command) == 0
    assert "Resuming" not in capsys.readouterr().err
    (log,) = copy.glob("deployed_*")
    rows = np.genfromtxt(log / "decisions.csv", delimiter=",", names=True)[::3]
    assert rows["granted"] / rows["wanted"] == pytest.approx([0, 0, 0, 1, 1], abs=0.01)
    assert run.main(command) == 0
    assert "Resuming the agents' learning" in capsys.readouterr().err
    with open_store(log / "learned", None) as store:
        assert store.get_agent_state(ALL_AGENTS)["steps"].tolist() == [10, 10, 10]
