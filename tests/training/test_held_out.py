"""Training data are recognised by their content in every scenario, and replays are one sample."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from camac_dra.cli.data import with_data
from camac_dra.config.config_loader import build_config
from camac_dra.environment import VectorEnvironment
from camac_dra.environment.scenarios.cloud import Cloud
from camac_dra.environment.scenarios.supply_chain import SupplyChain
from camac_dra.models.heuristics import make_heuristic
from camac_dra.training.evaluation.comparison import evaluate_against_baselines
from camac_dra.training.evaluation.held_out import audit_comparison
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.comparison import EpisodeReturns, ThirdPartyComparison

OPTIONS = "environment.dynamics.options"
EPISODES = "training.evaluation_episodes"


def from_file(name):
    return lambda path: with_data(build_config(name), path, {}, trains=True)


def edge(path):
    return build_config("edge", {f"{OPTIONS}.sites": path, "environment.num_resources": 20})


def trace(path, kind="replay", key="demand", steps=5, **more):
    problem = {"agent_names": ["a"], "num_resources": 1, "resource_limits": {"power": 30}}
    dynamics = {"kind": kind, kind: {key: path, "order": "sequential", **more}}
    problem |= {"dynamics": dynamics, "max_episode_length": steps}
    return build_config({"environment": problem}, {EPISODES: 20})


ORDERS = ("instance,order,machine,time", "{path}{n},1,{path},{n}")
DATA = {  # the configuration for a file, its header, and the rows of item n
    "job_shop": (from_file("job_shop"), *ORDERS),
    "manufacturing": (from_file("manufacturing"), *ORDERS),
    "pods": (from_file("cloud"), "name,cpu_milli,memory_mib,num_gpu,gpu_milli", "p{n},1000,10{n},1,1000"),
    "links": (
        lambda path: build_config("iot", {f"{OPTIONS}.links": path}),
        "src,dst,channel,pdr",
        "\n".join(f"{{n}},0,{channel},0.9{{n:02}}" for channel in range(11, 27)),
    ),
    "sites": (edge, "LATITUDE,LONGITUDE", "50.0{n:02},8.0{n:02}"),
    "trace": (trace, "timestamp,agent_id,resource_type,amount", "{n},a,power,{n}"),
    "sessions": (
        lambda path: trace(path, "sessions", "sessions", 24, slot_minutes=60),
        "station_id,arrival,departure,amount",
        "a,{day}T08:00Z,{day}T12:00Z,{n}",
    ),
}


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def configured(kind, path, first=1):
    """Write 20 consecutive items to ``path``, and return a configuration that reads them."""
    configure, header, row = DATA[kind]
    days = {n: np.datetime64("2024-01-01") + np.timedelta64(n, "D") for n in range(first, first + 20)}
    rows = [row.format(n=n, path=path, day=day) for n, day in days.items()]
    Path(path).write_text("\n".join([header, *rows]))
    return configure(path)


@pytest.mark.slow
@pytest.mark.parametrize("kind", DATA)
def test_a_copy_and_an_overlap_are_recognised(kind):
    policy = SimpleNamespace(config=configured(kind, "training.csv"))
    for first, shared in ((1, 20), (12, 9), (21, 0)):
        config = configured(kind, f"test{first}.csv", first)
        audit = audit_comparison(config, policy)
        assert (audit.num_played, audit.num_trained_on, audit.held_out) == (20, shared, not shared)
    Path("training.csv").unlink()
    assert audit_comparison(config, policy).held_out is None


@pytest.mark.parametrize("hour", ["08:00", "08:00+01:00", "08:00Z"])
def test_sessions_are_recognised_by_their_local_time_or_by_utc(hour):
    def sessions(path, arrival, **settings):
        departure = arrival.replace("08", "12")
        Path(path).write_text(f"{DATA['sessions'][1]}\na,2024-01-02 {arrival},2024-01-02 {departure},5")
        return trace(path, "sessions", "sessions", 24, slot_minutes=60, **settings)

    policy = SimpleNamespace(config=sessions("training.csv", "08:00"))
    assert audit_comparison(sessions("test.csv", hour, timezone="Europe/Berlin"), policy).held_out is False


@pytest.mark.slow
def test_pods_are_recognised_without_their_names():
    policy = SimpleNamespace(config=configured("pods", "training.csv"))
    for first, held_out in ((1, False), (21, True)):
        rows = [f"1000,10{n},1,1000" for n in range(first, first + 20)]
        Path(f"{first}.csv").write_text("\n".join(["cpu_milli,memory_mib,num_gpu,gpu_milli", *rows]))
        assert audit_comparison(from_file("cloud")(f"{first}.csv"), policy).held_out is held_out


def test_a_third_party_environments_episodes_are_not_called_held_out():
    task = task_for(
        build_config({"environment": {"factory": "my.simulator", "max_episode_length": 5}}), probe=False
    )
    rows = [EpisodeReturns(name, ["a"], np.ones((2, 1)), np.ones(2)) for name in ("trained", "random")]
    assert task.describe_comparison([]).endswith("20 test episodes")
    assert "2 test episodes" in str(ThirdPartyComparison(rows, 2, 0).table().title)
    assert list(task.audit().caveats(trained=True)) == []


def test_traces_that_agree_in_a_few_steps_are_unrelated():
    policy = SimpleNamespace(config=configured("trace", "training.csv"))
    assert audit_comparison(configured("trace", "test.csv", 19), policy).held_out


@pytest.mark.parametrize(("kind", "unplayed"), [("trace", 5), ("sessions", 17), ("manufacturing", 17)])
def test_data_that_no_episode_reaches_are_counted(kind, unplayed):
    (caveat,) = audit_comparison(configured(kind, "test.csv").with_value(EPISODES, 3)).caveats(trained=False)
    assert f"leave out {unplayed} of the test data's 20 " in caveat


def test_the_audited_episodes_are_the_played_ones():
    config = configured("trace", "test.csv").with_value("environment.dynamics.replay.order", "random")
    env = VectorEnvironment(config, 20)
    env.reset(config.training.evaluation_seed)
    instances = audit_comparison(config).instances
    starts = env.dynamics.starts
    np.testing.assert_array_equal(np.equal.outer(instances, instances), np.equal.outer(starts, starts))


def test_replays_of_a_priced_window_are_one_sample():
    configured("trace", "test.csv")
    Path("price.csv").write_text("timestamp,resource_type,price\n1,power,0.1\n2,power,0.2\n")
    config = trace("test.csv", steps=1, price="price.csv", end=2)
    comparison = evaluate_against_baselines(make_heuristic("random", config), config, [])
    assert comparison.verdict.num_samples == 2
    assert "20 test episodes" in str(comparison.table().title)


@pytest.mark.parametrize(("deviation", "held_out", "samples"), [(0, False, 1), (1, True, 64)])
def test_generated_episodes_are_held_out_only_if_they_are_random(deviation, held_out, samples):
    audit = audit_comparison(build_config("supply_chain", {f"{OPTIONS}.demand_deviation": deviation}))
    assert (audit.held_out, len(set(audit.instances))) == (held_out, samples)


def test_carbon_is_held_out_only_in_another_period():
    config = build_config("gpu_carbon")
    assert audit_comparison(config).held_out
    assert audit_comparison(config.with_value(OPTIONS, {})).held_out is False


@pytest.mark.slow
def test_nameless_pods_match_only_as_a_whole_file():
    def pods(path, *counts):
        rows = [f"1000,1024,{gpus},1000,{count}" for gpus, count in enumerate(counts, 1)]
        Path(path).write_text("\n".join(["cpu_milli,memory_mib,num_gpu,gpu_milli,count", *rows]))
        return from_file("cloud")(path)

    policy = SimpleNamespace(config=pods("training.csv", 5, 3))
    assert audit_comparison(pods("copy.csv", 5, 3), policy).held_out is False
    assert audit_comparison(pods("other.csv", 6, 3), policy).held_out


class OwnCloud(Cloud):
    """A user's subclass."""


@pytest.mark.slow
def test_a_subclass_is_audited_but_not_with_a_checkpoints_own_options():
    built_in = configured("pods", "training.csv")
    own, other = (
        config.with_value("environment.dynamics.kind", f"{__name__}.OwnCloud")
        for config in (built_in, configured("pods", "other.csv"))
    )
    results = [
        audit_comparison(own, SimpleNamespace(config=each)).held_out for each in (built_in, own, other)
    ]
    assert results == [False, False, None]


class HiddenNoise(SupplyChain):
    def begin(self, rng, episode):
        self.noise = rng.random(self.num_envs)
        return super().begin(rng, episode)


def test_random_numbers_that_a_scenario_keeps_to_itself_make_episodes_distinct():
    settings = {f"{OPTIONS}.demand_deviation": 0, "environment.dynamics.kind": f"{__name__}.HiddenNoise"}
    audit = audit_comparison(build_config("supply_chain", settings))
    assert (audit.held_out, len(set(audit.instances))) == (True, 64)


def test_a_stored_run_keeps_its_episode_length():
    stored = build_config("cloud", {"environment.max_episode_length": 50})
    assert with_data(stored, None, {}, trains=False, is_stored=True).environment.max_episode_length == 50


def test_sessions_are_recognised_in_another_time_zone():
    policy = SimpleNamespace(config=configured("sessions", "training.csv"))
    elsewhere = policy.config.with_value("environment.dynamics.sessions.timezone", "Europe/Berlin")
    assert audit_comparison(elsewhere, policy).num_trained_on == 20


def test_new_sessions_extend_the_episode_and_report_shortened_stays(caplog):
    stays = ["a,2024-03-01T10:30Z,2024-03-01T12:30Z,5", "a,2024-03-01T22:00Z,2024-03-02T07:00Z,5"]
    Path("night.csv").write_text("\n".join([DATA["sessions"][1], *stays]))
    config = with_data(configured("sessions", "training.csv"), "night.csv", {}, trains=False)
    assert VectorEnvironment(config.held_out()).episode_length == 31
    assert "1 of 2 sessions, with 50.0% of the demand, lose at least 15% of their stay" in caplog.text
