"""``--storage``: the same command finds its run again, and a mirrored run survives faults of its store."""

import hashlib
import json
import shutil
import threading
from functools import partial

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.run import main
from camac_dra.training.persistence import mirror
from camac_dra.training.persistence.storage import stored
from camac_dra.training.persistence.stores import Store
from camac_dra.utils.errors import CheckpointError, ConfigurationError, OutputError
from camac_dra.utils.files import atomic_write_text
from tests.real_kubernetes import eventually
from tests.training.small_runs import SHORT_EPISODES, as_options


@pytest.fixture
def train(root, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def train(*words, code=0):
        given = [
            "--config",
            str(root / "rllib_configs" / "test.yaml"),
            "--training.evaluation_time_limit",
            "0",
        ]
        assert main([*given, *map(str, words)]) == code
        return "".join(capsys.readouterr())

    return train


@pytest.fixture
def train_briefly(train):
    return partial(train, *as_options(SHORT_EPISODES))


def episodes(run):
    return len(json.loads((run / "metrics.json").read_text())["training"]["episode_rewards"])


@pytest.mark.slow
def test_only_an_identical_command_resumes_a_stored_run(train, tmp_path):
    assert "Resuming" not in train("--storage", "kept")
    (run,) = (tmp_path / "kept").iterdir()
    assert run.name == "run_a77c2a3c56", "a new setting must not rename the runs that 3118b66 stored"
    again = train("--storage", "kept")
    assert "Resuming from" in again
    assert f":{run}\n" in again
    train("--storage", "kept", "--model.learning_rate", "0.01")
    assert len(list((tmp_path / "kept").iterdir())) == 2


@pytest.mark.slow
@pytest.mark.parametrize("name", [[], ["--training.name", "mine"]], ids=["derived", "named"])
def test_replay_with_the_limits_that_were_defaults_is_found_and_keeps_them(train, tmp_path, name):
    rows = [f"{step},agent_{agent},gpus,1\n" for step in range(30) for agent in range(2)]
    (tmp_path / "trace.csv").write_text("timestamp,agent_id,resource_type,amount\n" + "".join(rows))
    problem = {"num_agents": 2, "num_resources": 1, "resource_limits": {"gpus": 3}, "max_episode_length": 10}
    problem["dynamics"] = {"kind": "replay", "replay": {"demand": "trace.csv"}}
    (tmp_path / "trace.yaml").write_text(
        json.dumps({"environment": problem, "training": {"num_episodes": 2}})
    )
    command = ["--config", "trace.yaml", "--storage", "kept", *name]
    limits = {"contention": 1.0, "backlog_limit": 8.0, "max_multiple": 3.0}
    train(*command, *as_options({f"environment.{key}": value for key, value in limits.items()}))
    assert "Resuming from" in train(*command)
    (run,) = (tmp_path / "kept").iterdir()
    assert "backlog_limit: 8.0" in (run / "config.yaml").read_text()


def test_a_run_with_todays_limits_is_preferred_to_one_with_the_earlier_limits(tmp_path):
    (tmp_path / "trace.csv").write_text("timestamp,agent_id,resource_type,amount\n")
    problem = {"dynamics": {"kind": "replay", "replay": {"demand": str(tmp_path / "trace.csv")}}}

    def folder(**limits):
        with stored(build_config({"environment": problem | limits}), str(tmp_path)) as run:
            (path := tmp_path / run.config.training.name).mkdir(exist_ok=True)
            (path / "config.yaml").write_text(json.dumps({"environment": limits}))
            return path

    assert folder() != folder(contention=1.0, backlog_limit=8.0, max_multiple=3.0) != folder()


@pytest.mark.parametrize(
    ("sessions", "critic"), [([{}], "local"), ([{"version": "0.3.0"}], "centralized"), ([], "centralized")]
)
def test_only_a_run_from_before_0_3_0_keeps_its_local_critic(tmp_path, sessions, critic):
    config = build_config({"training": {"trainer": "rllib", "critic": "centralized", "name": "mine"}})
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "provenance.json").write_text(json.dumps({"sessions": sessions}))
    with stored(config, str(tmp_path)) as run:
        assert run.config.training.critic == critic


@pytest.mark.slow
def test_run_without_agent_ids_resumes_under_a_command_that_does_not_mention_them(train):
    game = [
        "--environment.factory",
        "tests.environment.other_apis.Favour",
        "--environment.max_episode_length",
        "2",
    ]
    command = [*game, "--storage", "kept", "--training.name", "old"]
    train(*command, "--training.agent_ids", "false", "--model.convolution", "false")
    assert "Resuming from" in train(*command)
    assert "training.agent_ids" in train(*command, "--training.agent_ids", "true", code=2)
    assert "model.convolution" in train(*command, "--model.convolution", "true", code=2)


SIGNALS = {"factory": "tests.training.foreign_environments.Signals", "max_episode_length": 5}


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ({}, "run_36b9003d47"),
        ({"model": {"type": "dqn"}}, "run_d9c0643726"),
        ({"model": {"type": "market"}}, "run_51ac504498"),
        ({"training": {"trainer": "rllib"}}, "run_b9f1296c2d"),
        ({"environment": SIGNALS}, "run_cf2a62f606"),
        ({"environment": SIGNALS, "model": {"convolution": True}}, "run_cf2a62f606"),
    ],
)
def test_settings_keep_the_name_that_release_3118b66_gave_their_run(tmp_path, settings, name):
    """A new setting belongs in ``ADDED_SETTINGS``, or stored runs would silently start again."""
    with stored(build_config(settings), str(tmp_path)) as run:
        assert run.config.training.name == name


@pytest.mark.slow
def test_failed_run_is_resumed_by_repeating_the_command(train, monkeypatch):
    def fail(loop):
        raise ConfigurationError("broken")

    monkeypatch.setattr("camac_dra.training.training_loop.TrainingLoop.iterate", fail)
    monkeypatch.setattr("sys.argv", ["run.py", "--storage", "kept"])
    assert train("--storage", "kept", code=2).strip().endswith("-m camac_dra.run --storage kept")


@pytest.mark.slow
def test_run_resumes_from_remote_storage_after_its_local_copy_is_deleted(train_briefly, tmp_path):
    place = "--storage", (tmp_path / "bucket").as_uri(), "--training.name", "mine"
    train_briefly(*place)
    shutil.rmtree(tmp_path / "runs")
    assert "different values for environment.num_agents" in train_briefly(
        *place, "--environment.num_agents", "4", code=2
    )
    assert "Resuming from" in train_briefly(*place, "--training.num_episodes", "32")
    assert episodes(tmp_path / "bucket" / "mine") == 32
    assert not list((tmp_path / "bucket").rglob(".*"))
    url = (tmp_path / "bucket" / "mine").as_uri()
    assert main(["evaluate", "--checkpoint", url, "--heuristics", "none"]) == 0
    assert main(["evaluate", "--checkpoint", f"{url}2"]) == 2


@pytest.mark.slow
def test_run_identity_depends_on_data_content_rather_than_path(train_briefly, tmp_path):
    def on(name, amount, *words, code=0):
        for old in tmp_path.glob("*.csv"):
            old.unlink()
        rows = [
            f"{t},agent_{n},{what},{amount}"
            for t in range(99)
            for n in range(3)
            for what in ("cpu", "memory")
        ]
        (tmp_path / name).write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
        dynamics = f"{{kind: replay, replay: {{demand: {name}}}}}"
        return train_briefly("--storage", "kept", "--environment.dynamics", dynamics, *words, code=code)

    assert "Resuming" not in on("a.csv", 1)
    (run,) = (tmp_path / "kept").iterdir()
    assert "Resuming" in on("c.csv", 1)
    assert "Resuming" in on("b.csv", 1)
    assert "Resuming" not in on("a.csv", 2)
    assert "b.csv: has changed since" in on("b.csv", 2, "--training.name", run.name, code=2)


@pytest.mark.slow
def test_stale_local_copy_is_set_aside_in_favour_of_the_run_in_remote_storage(
    train_briefly, tmp_path, monkeypatch
):
    bucket = tmp_path / "bucket"
    place = "--storage", bucket.as_uri(), "--training.name", "mine"
    train_briefly(*place, "--training.num_episodes", "48")
    assert main(["evaluate", "--checkpoint", (bucket / "mine").as_uri(), "--heuristics", "none"]) == 0
    shutil.rmtree(bucket)
    other = *place, "--environment.num_agents", "4"
    monkeypatch.setattr("sys.argv", ["run", *other])  # the provenance differs even within one second
    train_briefly(*other, "--training.output_dir", "other_machine")
    assert "Resuming" in train_briefly(*other)
    assert "num_agents: 4" in (bucket / "mine" / "config.yaml").read_text()
    assert [episodes(old) for old in tmp_path.glob("runs/file/**/mine.replaced_*")] == [48]
    mirror.fetch((bucket / "mine").as_uri(), fetched := next(tmp_path.glob("runs/fetched/**/mine")))
    assert checkpoints(fetched) == checkpoints(bucket / "mine")


@pytest.mark.slow
def test_run_restarts_after_an_interrupted_first_upload(train_briefly, tmp_path):
    place = "--storage", (tmp_path / "bucket").as_uri(), "--training.name", "mine"
    train_briefly(*place)
    shutil.rmtree(tmp_path / "runs")
    for path in (tmp_path / "bucket" / "mine").rglob("*"):
        if path.is_file() and path.name not in ("provenance.json", "config.yaml", "model_weights.pt"):
            path.unlink()
    assert "Resuming" not in train_briefly(*place)
    assert episodes(tmp_path / "bucket" / "mine") == 16


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--storage", "ftp://host/runs"], "cannot be opened: Unrecognized filesystem type"),
        (["--storage", "s3://key:sec/ret@bucket/runs"], "--storage: the URL must not contain credentials"),
        (["--storage", "file:///runs?sv=1&sig=sec/ret"], "--storage: the URL must not contain credentials"),
        (["--storage", "file:///proc/runs"], "cannot be written"),
        (["--storage", "kept", "--training.name", "../out"], "training.name: must be the name of a folder"),
        (["--storage", "kept", "--training.output_dir", "other"], "Pass only one of them"),
    ],
)
def test_invalid_storage_is_rejected_and_creates_no_files(train, tmp_path, words, message):
    shown = train(*words, code=2)
    assert message in shown
    assert "sec/ret" not in shown
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "files", [["config.yaml"], [".lock", "runs/one/result.json"]], ids=["thesis", "study"]
)
def test_unrelated_folder_is_never_mistaken_for_a_run(train, tmp_path, files):
    for name in files:
        atomic_write_text(tmp_path / "mine" / name, "mine")
    train("--storage", ".", "--training.name", "mine", code=2)
    assert (tmp_path / "mine" / files[-1]).read_text() == "mine"


@pytest.mark.slow
def test_a_ray_job_writes_to_the_home_folder(train_briefly, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv(
        "RAY_JOB_CONFIG_JSON_ENV_VAR", json.dumps({"runtime_env": {"working_dir": "uploaded"}})
    )
    monkeypatch.setattr("camac_dra.cli.session.job_address", lambda: None)
    train_briefly("--training.name", "job")
    assert episodes(tmp_path / "home" / "runs" / "job") == 16


# The mirror


class Failing(Store):
    """A store that fails after ``writes`` writes, not counting the lease."""

    writes = 10**9

    def write(self, name, data):
        self.writes -= name != mirror.LEASE
        if self.writes < 0:
            raise OSError("the network is down")
        super().write(name, data)


@pytest.fixture
def store(tmp_path, monkeypatch):
    for name, seconds in (("RENEW", 0.02), ("STALE", 1.0), ("PUSH", 0.02)):
        monkeypatch.setattr(mirror, f"{name}_SECONDS", seconds)
    return Failing(str(tmp_path / "store"))


def save(run, iteration):
    aside = run / "checkpoints" / ".partial"
    aside.mkdir(parents=True)
    files = {name: f"{name} {iteration}".encode() for name in ("config.yaml", "model_weights.pt")}
    hashes = {name: hashlib.sha256(data).hexdigest() for name, data in files.items()}
    for name, data in (files | {"manifest.json": json.dumps({"files": hashes}).encode()}).items():
        (aside / name).write_bytes(data)
    aside.rename(aside.with_name(f"iteration_{iteration:06}"))


def checkpoints(run):
    return {path.name: len(list(path.iterdir())) for path in run.glob("checkpoints/*")}


@pytest.mark.parametrize("written", [0, 1, 2])
def test_partly_uploaded_checkpoint_is_ignored(store, tmp_path, written):
    here = tmp_path / "here"
    there = tmp_path / "there"
    with (
        pytest.raises(
            OutputError, match=f"url: cannot be written; the run is in {here}: the network is down"
        ),
        mirror.mirrored(lambda: store, here, "url"),
    ):
        save(here, 1)
        eventually(lambda: store.read("checkpoints/iteration_000001/manifest.json"))
        store.writes = written
        save(here, 2)
        shutil.rmtree(here / "checkpoints" / "iteration_000001")
    store.writes = 10**9
    with mirror.mirrored(lambda: store, there, "url"):
        assert checkpoints(there) == {"iteration_000001": 3}
    with mirror.mirrored(lambda: store, here, "url"):  # the first machine catches up
        pass
    assert checkpoints(tmp_path / "store")["iteration_000002"] == 3


def test_a_damaged_checkpoint_is_ignored_and_repaired_from_a_good_copy(store, tmp_path):
    weights = "checkpoints/iteration_000002/model_weights.pt"
    with mirror.mirrored(lambda: store, tmp_path / "here", "url"):
        for iteration in (1, 2):
            save(tmp_path / "here", iteration)
    store.write(weights, b"")
    with mirror.mirrored(lambda: store, tmp_path / "there", "url"):
        assert checkpoints(tmp_path / "there") == {"iteration_000001": 3}
    with mirror.mirrored(lambda: store, tmp_path / "here", "url"):
        pass
    assert store.read(weights) == b"model_weights.pt 2"


def test_remote_storage_mirrors_checkpoint_pruning_but_outlives_the_local_folder(store, tmp_path):
    with mirror.mirrored(lambda: store, tmp_path / "here", "url"):
        for iteration in (1, 2):
            save(tmp_path / "here", iteration)
        eventually(lambda: len(store.names()) >= 7)
        shutil.rmtree(tmp_path / "here" / "checkpoints" / "iteration_000001")
        eventually(lambda: checkpoints(tmp_path / "store") == {"iteration_000002": 3})
        (tmp_path / "here").rename(tmp_path / "gone")
    assert checkpoints(tmp_path / "store") == {"iteration_000002": 3}


@pytest.mark.slow
def test_recent_checkpoints_reach_storage_even_when_pruning_overlaps_with_uploads(
    store, tmp_path, monkeypatch
):
    here = tmp_path / "here"
    write = store.write
    latest = [1]

    def slow(name, data):
        if name.startswith("checkpoints") and latest[0] < 30:
            latest[0] += 1
            save(here, latest[0])
            shutil.rmtree(here / "checkpoints" / f"iteration_{latest[0] - 1:06}")
            if latest[0] == 30:
                arrived.extend(name for name, files in checkpoints(tmp_path / "store").items() if files == 3)
        write(name, data)

    arrived = []
    monkeypatch.setattr(store, "write", slow)
    with mirror.mirrored(lambda: store, here, "url"):
        save(here, 1)
        eventually(lambda: latest[0] == 30)
    assert max(arrived) >= "iteration_000025"
    assert checkpoints(tmp_path / "store") == {"iteration_000030": 3}


@pytest.mark.slow
def test_lease_blocks_other_processes_until_it_expires(store, tmp_path):
    with (
        mirror.mirrored(lambda: store, tmp_path / "here", "url"),
        pytest.raises(CheckpointError, match=r"url: process \d+ on .* is working on this run"),
        mirror.mirrored(lambda: store, tmp_path / "there", "url"),
    ):
        pass
    store.write(mirror.LEASE, b"process 1 on lost\n")
    with mirror.mirrored(lambda: store, tmp_path / "there", "url"):
        assert b"on lost" not in store.read(mirror.LEASE)


def test_uploads_stop_once_another_process_takes_over_the_run(store, tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "RENEW_SECONDS", 60.0)
    with (
        pytest.raises(CheckpointError, match="process 1 on other has taken over this run"),
        mirror.mirrored(lambda: store, tmp_path / "here", "url"),
    ):
        store.write(mirror.LEASE, b"process 1 on other\n")
        save(tmp_path / "here", 1)
    assert store.names() == [mirror.LEASE]


def test_unresponsive_store_times_out(tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "ANSWER_SECONDS", 0.05)
    never = threading.Event()
    with (
        pytest.raises(OutputError, match=r"url: cannot be opened: no answer within 0\.05 s"),
        mirror.mirrored(never.wait, tmp_path, "url"),
    ):
        pass
    never.set()
