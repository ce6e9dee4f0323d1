"""Deployments in third-party environments: parity with evaluation, fallbacks, real systems and options."""

import csv
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from copy import deepcopy
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from camac_dra.deployment.runtime.chaos import ChaosSpec
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.deployment.runtime.fleet import Fleet
from camac_dra.deployment.runtime.loop import Options
from camac_dra.deployment.runtime.third_party.deployment import ThirdPartyDeployment
from camac_dra.deployment.runtime.third_party.plant import ThirdPartyPlant
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models.acting import JointPolicy
from camac_dra.models.deciding import SilentDecider
from camac_dra.models.factory import make_actor
from camac_dra.models.policy_loading import RecordedPolicy
from camac_dra.models.team import PolicyMapping
from camac_dra.run import main
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.comparison import run_policy
from camac_dra.training.global_generators import preserved_global_generators
from camac_dra.training.persistence.run_directory import comparable_settings
from camac_dra.utils import FileHandler
from camac_dra.utils.errors import CapabilityError, PlantError
from tests.deployment.shifts import Shifts
from tests.environment.drifters import DRIFTERS
from tests.training.test_third_party_training import third_party

SIMULATOR = "tests.deployment.shifts"
SHIFTS = f"{SIMULATOR}.Shifts"
COUNTING = f"{SIMULATOR}.counting"
OTHERS = "tests.training.foreign_environments"
LENGTH = 12
SEED = 7
CALLS = []  # of a `Workshop`: the method, and the thread that called it
RELEASED = threading.Event()


class Workshop(Shifts):
    """A real system, which records its calls. It breaks in step 3 if ``gain`` is 0, or hangs if it is -1."""

    def __init__(self, gain=1.0):
        super().__init__(gain=gain)
        CALLS.append(("create", threading.current_thread()))

    def reset(self, seed=None, options=None):
        CALLS.append(("reset", threading.current_thread()))
        return super().reset()

    def step(self, actions):
        CALLS.append(("step", threading.current_thread()))
        if self.time == 2 and self.gain == 0:
            raise ConnectionResetError("the line is down")
        if self.time == 2 and self.gain == -1:
            RELEASED.wait(60.0)
        return super().step(actions)

    def close(self):
        CALLS.append(("close", threading.current_thread()))


class ThreadFleet(Fleet):
    """Hosts in threads of this process. Those that are ``late`` answer the previous step."""

    late = ()

    def __init__(self, specs, bus):
        super().__init__([], bus, 0.0, 0.0)
        self.hosts = [spec.host(replace(spec, policy=deepcopy(spec.policy)), bus) for spec in specs]

    @property
    def idle(self):
        return range(len(self.hosts))

    def request_decisions(self, inputs, seconds):
        with ThreadPoolExecutor(len(inputs)) as threads:
            answers = list(threads.map(lambda index: self.hosts[index].decide(inputs[index]), inputs))
        for index, answer in enumerate(answers):
            self.on_answer(index, answer)
        return {n: replace(answer, step=answer.step - (n in self.late)) for n, answer in enumerate(answers)}


class WithoutRay(ThirdPartyDeployment):
    def _start(self, specs, max_queue_size, say):
        super()._start([], max_queue_size, say)
        self.fleet = ThreadFleet(specs, self.bus)


def make_config(factory=SHIFTS, options=None, **settings):
    settings = {
        "environment__factory_options": options or {},
        "coordination__message_timeout": 60,
        **settings,
    }
    return third_party(Path("unused"), factory, LENGTH, **settings)


def make_policy(config, mode="most_likely"):
    """Return agents with random weights, whose actions depend on their inputs."""
    with closing(task_for(config, probe=False).make_env(1, 0)) as env:
        team = PolicyMapping.of(env, config.training.policies)
    generator = torch.Generator().manual_seed(0)
    actors = [make_actor(config, team, generator) for _ in team.policies]
    with torch.no_grad():
        for weight in (weight for actor in actors for weight in actor.parameters()):
            weight.add_(torch.randn(weight.shape, generator=generator), alpha=0.2)
    policy = JointPolicy(actors, team, config, mode)
    policy.seed(SEED)
    return policy


@contextmanager
def deployed(config, policy, folder, path=None, kind=WithoutRay, **options):
    options = Options(**options)
    with (
        preserved_global_generators(),
        closing(ThirdPartyPlant(config.environment, path, SEED, options.outage)) as plant,
        kind(plant, policy, config.coordination, options, folder=folder) as deployment,
    ):
        yield deployment


def read_log(folder):
    with (folder / "decisions.csv").open() as file:
        return list(csv.DictReader(file))


def logged_actions(folder, agent):
    return [json.loads(row["action"]) for row in read_log(folder) if row["agent"] == agent and row["action"]]


RING = {"environment__topology": "ring"}
MOVING = {
    "model__type": "communication",
    "environment__topology": "simulator",
    "environment__competitive": False,
}
LOSSY = {"environment__message_loss": 0.3, "environment__message_delay": 2}
PARITY = {
    "masks and ids": (SHIFTS, {}, {}),
    "several policies": (SHIFTS, {}, {"training__policies": "per_agent"}),
    "recurrent": (SHIFTS, {}, {"model__recurrent_size": 8}),
    "continuous": (SHIFTS, {"continuous": True}, {"model__hidden_sizes": [64, 64]}),
    "continuous and recurrent": (SHIFTS, {"continuous": True}, {"model__recurrent_size": 8}),
    "communication": (SHIFTS, {}, {"model__type": "communication", **RING}),
    "one-way messages": (SHIFTS, {}, {"model__type": "communication", "environment__max_neighbors": 1}),
    "lossy ring": (SHIFTS, {}, {"model__type": "communication", **RING, **LOSSY}),
    "moving": (DRIFTERS, {"away": 0.3}, MOVING),
    "moving and lossy": (DRIFTERS, {"away": 0.3, "degree": 3}, MOVING | LOSSY),
    "moving with memory": (DRIFTERS, {"away": 0.3}, MOVING | {"model__recurrent_size": 8}),
    "moving attention": (DRIFTERS, {"away": 0.3}, MOVING | LOSSY | {"model__type": "attention"}),
    "lossy vmas": (
        "vmas.make_env",
        {"scenario": "navigation", "continuous_actions": False},
        {"model__type": "gnn", **LOSSY},
    ),
    "attention": (SHIFTS, {}, {"model__type": "attention", **RING}),
    "gnn": (SHIFTS, {"continuous": True}, {"model__type": "gnn", **RING}),
    "padded": (f"{OTHERS}.Signals", {}, {}),
    "padded boxes": (f"{OTHERS}.Hands", {"alike": False}, {}),
    "multi-discrete": (f"{OTHERS}.Forbidding", {"in_infos": True, "several": True}, {}),
    "pictures": ("tests.environment.other_apis.Lamps", {"shape": [90, 100, 3]}, {}),
    "turns": ("tests.environment.other_apis.Nim", {"stones": 9}, {}),
    "rllib": ("ray.rllib.examples.envs.classes.multi_agent.tic_tac_toe.TicTacToe", {}, {}),
    "vmas": ("vmas.make_env", {"scenario": "navigation"}, {}),
    "discrete vmas": ("vmas.make_env", {"scenario": "navigation", "continuous_actions": False}, {}),
}
SLOW = ("rllib", "vmas", "discrete vmas", "lossy vmas")


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["most_likely", "sampled"])
@pytest.mark.parametrize(
    "case", [pytest.param(case, marks=[pytest.mark.slow] * (case in SLOW)) for case in PARITY]
)
def test_deployed_actions_are_exactly_those_of_an_evaluation(case, mode, tmp_path):
    factory, options, settings = PARITY[case]
    config = make_config(factory, options, **settings)
    policy = make_policy(config, mode)
    recorded = RecordedPolicy(policy)
    expected = run_policy(recorded, ThirdPartyFactory.of(config.environment), 1, SEED)
    with deployed(config, policy, tmp_path) as deployment:
        summary = deployment.run(LENGTH + 1, lambda: deployment.episodes > 0)
    for index, agent in enumerate(expected.agent_ids):
        actions = recorded.trajectories()[f"/actions/{agent}"]
        assert (
            logged_actions(tmp_path, agent) == deployment.plant.env.spaces.own_array(index, actions).tolist()
        )
    assert list(summary.reward_by_agent.values()) == expected.returns[0].tolist()
    talks = settings.get("model__type") == "communication"
    assert (summary.fallbacks, bool(summary.learned_messages)) == ({}, talks)
    assert bool(summary.missed_messages) == (talks and "environment__message_loss" in settings)


@pytest.mark.slow
@pytest.mark.parametrize(("loss", "drop"), [(0.0, 0.4), (0.2, 0.4), (0.4, 0.1)])
def test_links_between_processes_lose_the_larger_of_drop_and_message_loss(loss, drop, tmp_path, caplog):
    config = make_config(DRIFTERS, {"degree": 4}, **MOVING, environment__message_loss=loss)
    with deployed(config, make_policy(config), tmp_path, chaos=ChaosSpec(drop=drop)) as deployment:
        summary = deployment.run(60)
    assert summary.missed_messages / summary.learned_messages == pytest.approx(0.4, abs=0.05)
    assert ("--chaos.drop: has no effect on learned" in caplog.text) == (drop < loss)


@pytest.mark.slow
def test_later_lossy_episodes_are_those_of_an_evaluation(tmp_path):
    config = make_config(DRIFTERS, {"away": 0.2}, **MOVING, **LOSSY, model__recurrent_size=8)
    policy = make_policy(config)
    expected = run_policy(policy, ThirdPartyFactory.of(config.environment), 3, SEED)
    with deployed(config, policy, tmp_path, agents_per_actor=2) as deployment:
        summary = deployment.run(3 * LENGTH)
    assert [episode["reward"] for episode in summary.episodes] == expected.reward.tolist()


@pytest.mark.slow
@pytest.mark.parametrize("continuous", [False, True])
@pytest.mark.parametrize("case", ["recurrent", "communication"])
def test_later_episodes_are_those_of_an_evaluation(case, continuous, tmp_path):
    config = make_config(options={"continuous": continuous}, **PARITY[case][2])
    policy = make_policy(config)
    expected = run_policy(policy, ThirdPartyFactory.of(config.environment), 3, SEED)
    with deployed(config, policy, tmp_path, agents_per_actor=3) as deployment:
        summary = deployment.run(3 * LENGTH)
    assert [episode["reward"] for episode in summary.episodes] == pytest.approx(expected.reward, abs=1e-4)
    assert [read_log(tmp_path)[-1][column] for column in ("episode", "step")] == ["2", str(LENGTH - 1)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("baseline", "problem"),
    [
        ("counting", None),
        (None, None),
        ("raising", "'raising' raised KeyError"),
        ("masked", "mask of 'a' forbids"),
        ("outside", "must be in Discrete"),
        ("forgetful", "'a' got no action"),
        ("no_dict", "must return a dict keyed by agent, got a list"),
    ],
)
def test_a_late_agent_gets_the_first_baseline_or_the_lowest_valid_action(baseline, problem, tmp_path):
    baselines = [f"{SIMULATOR}.{baseline}", f"{OTHERS}.tells_the_truth"] if baseline else []
    config = make_config(environment__baselines=baselines)
    with deployed(config, make_policy(config), tmp_path) as deployment:
        deployment.run(3)
        deployment.fleet.late = [0]
        summary = deployment.run(3)
    name, actions = ("counting", [1, 2, 3]) if baseline == "counting" else ("default action", [1, 2, 1])
    assert logged_actions(tmp_path, "a")[3:] == actions
    others = [(row["agent"], row["decided_by"], row["fallback"]) for row in read_log(tmp_path)]
    assert [row for row in others if row[1:] != ("agents", "")] == [("a", "late", name)] * 3
    assert (summary.fallbacks, summary.fallback_actions) == ({"late": 3}, {name: 3})
    assert problem in str(list(deployment.problems)) if problem else not deployment.problems


@pytest.mark.parametrize(
    ("case", "agent", "action"),
    [
        ("continuous", "a", [0.5, 0.5]),
        ("padded boxes", "right", [[0.0, 0.0, 0.0]]),
        ("pictures", "agent_0", 0),
        pytest.param("vmas", "agent_0", [0.0, 0.0], marks=pytest.mark.slow),
    ],
)
def test_the_default_action_is_nearest_to_zero(case, agent, action, tmp_path):
    config = make_config(*PARITY[case][:2])
    with deployed(config, make_policy(config), tmp_path, agents_per_actor=9) as deployment:
        deployment.fleet.late = [0]
        deployment.run(2)
    assert logged_actions(tmp_path, agent) == [action] * 2


def forward(env, observations):
    return {agent: torch.full((len(batch), 2), 0.5) for agent, batch in observations.items()}


@pytest.mark.slow
def test_the_baseline_acts_for_an_agent_whose_action_is_not_finite(tmp_path):
    config = make_config(environment__baselines=[COUNTING])
    with deployed(config, make_policy(config), tmp_path) as deployment:
        deployment.fleet.hosts[0]._decider = SilentDecider(lambda rows, masks: np.full((1, 1), np.inf))
        deployment.run(3)
    rows = {(row["agent"], row["decided_by"], row["fallback"]) for row in read_log(tmp_path)}
    assert {row for row in rows if row[1] != "agents"} == {("a", "error", "counting")}
    assert "actions must be finite" in str(deployment.failure)


def test_a_baseline_of_vmas_returns_batches(tmp_path):
    config = make_config(*PARITY["vmas"][:2], environment__baselines=[f"{__name__}.forward"])
    with deployed(config, make_policy(config), tmp_path) as deployment:
        deployment.fleet.late = [1]
        assert deployment.run(2).fallback_actions == {"forward": 2}
    assert logged_actions(tmp_path, "agent_1") == [[0.5, 0.5]] * 2


@pytest.mark.slow
def test_a_baseline_keeps_its_state_in_the_simulators_own_process(tmp_path):
    config = make_config(environment__baselines=[COUNTING])
    policy = make_policy(config)
    with deployed(config.with_value("environment.own_process", True), policy, tmp_path) as deployment:
        deployment.run(3)
        deployment.fleet.late = [0]
        assert deployment.run(3).fallback_actions == {"counting": 3}
    assert logged_actions(tmp_path, "a")[3:] == [1, 2, 3]


def test_the_default_action_respects_the_mask_of_each_component(tmp_path):
    config = make_config(*PARITY["multi-discrete"][:2])
    with deployed(config, make_policy(config), tmp_path) as deployment:
        deployment.fleet.late = [0, 1]
        deployment.run(20)  # the environment rejects a masked action
    assert {tuple(action) for action in logged_actions(tmp_path, "stayer")} == {(0, 1), (1, 1)}


def test_an_agent_that_returns_during_a_decision_was_dead_for_it(tmp_path, monkeypatch):
    config = make_config()
    dead = [0]
    monkeypatch.setattr(ThreadFleet, "dead", property(lambda self: list(dead)))
    monkeypatch.setattr(ThreadFleet, "request_decisions", lambda *arguments: dead.clear() or {})
    with deployed(config, make_policy(config), tmp_path, agents_per_actor=4) as deployment:
        deployment.run(1)
    assert {row["decided_by"] for row in read_log(tmp_path)} == {"dead"}


def test_a_real_system_is_created_once_and_called_from_one_thread(tmp_path):
    policy = make_policy(make_config())
    CALLS.clear()
    with deployed(make_config("not_installed.make"), policy, tmp_path, f"{__name__}.Workshop") as deployment:
        deployment.run(2 * LENGTH)
    methods, threads = zip(*CALLS, strict=True)
    assert list(methods) == ["create", *(["reset"] + ["step"] * LENGTH) * 2, "close"]
    assert len(set(threads)) == 1


@pytest.mark.parametrize(
    ("gain", "message"),
    [
        (0, r"--plant: Workshop.step\(\) raised ConnectionResetError"),
        pytest.param(-1, "no answer within 2 s", marks=pytest.mark.slow),
    ],
)
def test_a_step_that_fails_or_hangs_is_logged_and_not_repeated(gain, message, tmp_path):
    config = make_config(options={"gain": gain})
    policy = make_policy(config)
    CALLS.clear()
    with (
        deployed(
            config, policy, tmp_path, f"{__name__}.Workshop", outage=2.0 if gain else 60.0
        ) as deployment,
        pytest.raises(PlantError, match=message),
    ):
        deployment.run(5)
    assert [method for method, _ in CALLS] == ["create", "reset", "step", "step", "step", "close"]
    assert [read_log(tmp_path)[-1][column] for column in ("step", "reward")] == ["2", ""]
    if gain:
        RELEASED.set()


def test_a_real_system_without_the_simulators_metric_keeps_running(tmp_path, caplog):
    config = make_config(environment__metrics={"wear": "last"})
    with deployed(config, make_policy(config), tmp_path, f"{__name__}.Workshop") as deployment:
        summary = deployment.run(2 * LENGTH)
    assert ["info/wear" in episode for episode in summary.episodes] == [False, False]
    assert "no step of an episode had 'wear'" in caplog.text


@pytest.mark.slow
def test_a_stop_request_lets_a_long_step_finish(tmp_path, monkeypatch):
    monkeypatch.setattr("camac_dra.deployment.runtime.plant_thread._STOP_GRACE_SECONDS", 0.0)
    stepping = threading.Event()
    step = Workshop.step

    def long_step(self, actions):
        stepping.set()
        time.sleep(0.5)  # several of the plant thread's checks for a stop
        return step(self, actions)

    monkeypatch.setattr(Workshop, "step", long_step)
    config = make_config()
    policy = make_policy(config)
    CALLS.clear()
    with deployed(config, policy, tmp_path, f"{__name__}.Workshop") as deployment:
        deployment.run(5, stepping.is_set)
    methods, threads = zip(*CALLS, strict=True)
    assert (methods, len(set(threads))) == (("create", "reset", "step", "close"), 1)


def test_message_faults_without_messages_get_a_warning(tmp_path, caplog):
    config = make_config()
    with deployed(config, make_policy(config), tmp_path, chaos=ChaosSpec(drop=0.5)):
        assert "--chaos.drop: has no effect" in caplog.text


def test_the_message_timeout_applies_but_does_not_rename_a_run():
    config = make_config()
    assert config.coordination.message_timeout == 60
    assert comparable_settings(config, ()) == comparable_settings(
        make_config(coordination__message_timeout=5), ()
    )


# The command


def train(folder, *arguments):
    settings = {
        "environment.factory": SHIFTS,
        "environment.max_episode_length": LENGTH,
        "environment.baselines": f"[{COUNTING}]",
        "environment.metrics": "{gain: last}",
        "environment.test_options": "{gain: 2}",
        "environment.competitive": False,
        "coordination.message_timeout": 60,
        "training.num_episodes": 4,
        "training.num_envs": 2,
        "training.evaluation_episodes": 1,
        "training.output_dir": folder,
        "training.name": "run",
    }
    words = [str(word) for name, value in settings.items() for word in (f"--{name}", value)]
    assert main(["train", "--quiet", *words, *arguments]) == 0
    return folder / "run"


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    return train(
        tmp_path_factory.mktemp("runs"), "--model.type", "communication", "--environment.topology", "ring"
    )


def assert_actions_of_evaluate(run, log):
    record = log / "evaluated.hdf5"
    assert main(["evaluate", "--quiet", "--checkpoint", str(run), "--trust", "--record", str(record)]) == 0
    for agent in Shifts.possible_agents:
        assert logged_actions(log, agent) == (1 + FileHandler.load(record, f"/actions/{agent}")).tolist()


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_actors_that_exchange_messages_take_the_actions_of_evaluate(run, tmp_path, capsys):
    files = ["--log", str(tmp_path), "--json", str(tmp_path / "summary.json")]
    assert main(["deploy", "--checkpoint", str(run), "--trust", "--agents_per_actor", "2", *files]) == 0
    shown = capsys.readouterr().out
    assert_actions_of_evaluate(run, tmp_path)
    summary = json.loads((tmp_path / "summary.json").read_text())
    (episode,) = summary["episodes"]
    assert (summary["learned_messages"], summary["missed_messages"], episode["steps"]) == (3, 0, LENGTH)
    assert f"mean return of {episode['return_per_agent']:.6g} per agent" in shown
    assert "Metrics:     gain 2\n" in shown
    events = EventAccumulator(str(tmp_path)).Reload()
    for key in ("return_per_agent", "info/gain"):
        assert [event.value for event in events.Scalars(f"episode/{key}")] == pytest.approx([episode[key]])
    assert len(events.Scalars("decision/latency")) == LENGTH
    assert "made 12 decisions" in (tmp_path / "report.html").read_text()


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_a_run_of_rllibs_trainer_is_deployed_after_training(tmp_path, capsys):
    run = train(tmp_path, "--training.trainer", "rllib", "--deploy", "--agents_per_actor", "4")
    assert "Deployed:    12 decisions by Ray actors" in capsys.readouterr().out
    assert "12 decisions as Ray actors" in (run / "report.html").read_text()
    assert_actions_of_evaluate(run, run / "deployed")


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_the_episode_finishes_if_a_process_is_killed_and_the_agents_return(tmp_path):
    config = make_config(environment__baselines=[COUNTING], **PARITY["communication"][2])
    policy = make_policy(config)
    with deployed(config, policy, tmp_path, kind=ThirdPartyDeployment, agents_per_actor=2) as deployment:
        deployment.run(3)
        deployment.fleet.kill(0)
        while not deployment.fleet.deaths or not deployment.episodes:
            deployment.step()
        deployment.fleet.await_replacements(60.0, lambda: False)
        summary = deployment.run(1)
    rows = read_log(tmp_path)
    fallbacks = {(row["agent"], row["decided_by"], row["fallback"]) for row in rows if row["fallback"]}
    assert fallbacks == {("a", "dead", "counting"), ("b", "dead", "counting")}
    assert [row["decided_by"] for row in rows if row["agent"] == "a"][-1] == "agents"
    assert (summary.deaths, summary.restarts, summary.episodes[0]["steps"]) == (1, 1, LENGTH)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_a_failing_plant_ends_with_a_summary_and_an_error(run, tmp_path, capsys):
    plant = ["--plant", f"{__name__}.Workshop", "--environment.test_options", "{gain: 0}"]
    options = ["--agents_per_actor", "4", "--log", str(tmp_path), "--interval", "0.01"]
    assert main(["deploy", "--checkpoint", str(run), "--trust", *plant, *options]) == 1
    shown = capsys.readouterr()
    assert "Decisions:   2 in" in shown.out
    assert "the line is down" in shown.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        *(
            (words, f"{words.split()[0]}: cannot be used with environment.factory")
            for words in (
                "--learn",
                "--shadow",
                "--evict",
                "--quorum 0.5",
                "--protocol none",
                "--price prices.csv",
            )
        ),
        ("--policy greedy", "--policy: must be one of"),
        ("--schedule out.csv", "--schedule: this problem makes no schedules"),
        ("--plant cgroups:some/folder", "--plant: with environment.factory, must be the dotted path"),
        ("--plant nowhere.System", "--plant: "),
        (f"--plant {OTHERS}.Signals --environment.test_options {{}}", "belongs to another environment"),
    ],
)
def test_options_that_do_not_apply_are_refused_by_name(run, arguments, message, tmp_path, capsys):
    log = tmp_path / "log"
    assert main(["deploy", "--checkpoint", str(run), "--trust", "--log", str(log), *arguments.split()]) == 2
    assert message in capsys.readouterr().err
    assert not log.exists()


@pytest.mark.slow
def test_the_factory_needs_trust(run, capsys):
    assert main(["deploy", "--checkpoint", str(run)]) == 2
    assert "pass --trust" in capsys.readouterr().err


def test_a_request_in_python_is_checked_too():
    with pytest.raises(CapabilityError, match="--quorum: cannot be used"):
        deploy(make_config(), Request("unused", options=Options(quorum=1.0)))
