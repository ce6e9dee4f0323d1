"""What commit 05a069e stored opens: see ``stored-05a069e/make.py``."""

import hashlib
import json
import re
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from camac_dra.config.config_file import parse_yaml
from camac_dra.environment import Environment, VectorEnvironment
from camac_dra.models import DQNAgent, PolicyNetwork, load_model, load_policy
from camac_dra.models.acting import JointPolicy
from camac_dra.models.checkpoints import checkpoints_in, read_checkpoint
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.reporting.progress import Display
from camac_dra.run import main
from camac_dra.training import Trainer
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.utils.errors import CheckpointError

HERE = Path(__file__).parent / "stored-05a069e"
COPIES, SEED = 2, 7
OURS = (
    "actor_critic attention by_group centralized communication dqn dqn_by_resource factored full gnn late "
    "own_here per_agent policy_gradient recurrent replay sac star"
).split()


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("stored")
    with tarfile.open(HERE / "stored.tar.xz") as archive:
        archive.extractall(folder)
    return folder


@pytest.fixture(autouse=True)
def stored(unpacked: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Work where the runs are, beside their trace and the network of one's own; reading changes nothing."""
    monkeypatch.chdir(unpacked)
    monkeypatch.syspath_prepend(HERE)
    before = contents(unpacked)
    yield unpacked
    assert {name: hashed for name, hashed in contents(unpacked).items() if name in before} == before


def contents(folder: Path) -> dict[str, str]:
    files = [path for path in folder.rglob("*") if path.is_file() and "copies" not in path.parts]
    return {str(path.relative_to(folder)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


@pytest.fixture(scope="module")
def said(unpacked: Path) -> dict[str, np.ndarray]:
    return dict(np.load(unpacked / "said.npz"))


def outputs_of(policy: JointPolicy, observations: np.ndarray) -> np.ndarray:
    """Return what the networks say (B, N, O) to observations (B, N, ...)."""
    rows, found = torch.from_numpy(observations), {}
    with torch.no_grad():
        for agent in range(rows.shape[1]):
            assert policy.team is not None
            actor = policy.actors[policy.team.assignment[agent]]
            if actor.memory_size:
                memory = policy.hidden_state(len(rows)).clone()
                found[agent] = actor.step(rows[:, agent], memory[:, agent])[0]
            else:
                found[agent] = actor(rows[:, agent])
    return torch.stack([found[agent].t() for agent in range(rows.shape[1])], dim=1).numpy()


def assert_says_the_same(policy: JointPolicy, env: Any, said: dict[str, np.ndarray], name: str) -> None:
    env.reset()
    policy.begin(env)
    for outputs, actions in zip(said[f"{name}/outputs"], said[f"{name}/actions"], strict=True):
        np.testing.assert_allclose(outputs_of(policy, env.observations), outputs, atol=1e-5)
        np.testing.assert_allclose(policy.actions_in(env), actions, atol=1e-5)
        env.step(actions)


@pytest.mark.parametrize("name", OURS)
def test_policies_do_what_they_did(name: str, said: dict[str, np.ndarray]) -> None:
    policy = load_policy(f"runs/{name}/checkpoints/iteration_000006", trust=True)
    assert policy.config is not None
    env = VectorEnvironment(policy.config.environment, COPIES, SEED)
    assert policy.team is not None
    assert policy.team.observation_shape == env.single_observation_space.shape
    assert_says_the_same(policy, env, said, name)


@pytest.mark.parametrize("name", ["foreign", "own_network"])
def test_policies_of_others_environments_do_what_they_did(name: str, said: dict[str, np.ndarray]) -> None:
    policy = load_policy(f"runs/{name}", trust=True)
    for observations, masks, outputs, actions in zip(
        *(said[f"{name}/{part}"] for part in ("observations", "masks", "outputs", "actions")), strict=True
    ):
        np.testing.assert_allclose(outputs_of(policy, observations), outputs, atol=1e-5)
        np.testing.assert_array_equal(policy.actions(observations, masks=masks), actions)


# What cannot be the same


@pytest.fixture
def copied(stored: Path, tmp_path: Path) -> Any:
    """Return what copies a run, with other settings in its latest checkpoint."""

    def copy(name: str, **settings: Any) -> Path:
        run = Path(shutil.copytree(stored / "runs" / name, tmp_path / name))
        checkpoint = checkpoints_in(run / "checkpoints")[-1]
        text = (checkpoint / "config.yaml").read_text()
        for setting, value in settings.items():
            text, found = re.subn(rf"(?m)^( *){setting}: .*$", rf"\g<1>{setting}: {json.dumps(value)}", text)
            assert found == 1
        (checkpoint / "config.yaml").write_text(text)
        manifest = json.loads((checkpoint / "manifest.json").read_text())
        manifest["files"]["config.yaml"]["sha256"] = hashlib.sha256(text.encode()).hexdigest()
        (checkpoint / "manifest.json").write_text(json.dumps(manifest))
        return run

    return copy


@pytest.mark.parametrize(
    ("name", "settings", "reason"),
    [
        ("actor_critic", {"yield_low": 0.5}, "what is lost on the way"),
        ("sessions", {}, "the whole slot since which a session is there"),
    ],
)
def test_policies_that_would_do_something_else_are_refused(
    copied: Any, name: str, settings: dict[str, Any], reason: str
) -> None:
    with pytest.raises(CheckpointError, match=f"{reason}.*; commit 05a069e can"):
        load_policy(copied(name, **settings))


def test_settings_that_are_gone_refuse_only_what_needs_them(
    copied: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    run = copied("actor_critic", slo_target=0.5)
    load_policy(run)
    assert main(["evaluate", "--checkpoint", str(run)]) != 0
    assert "environment.slo_target is gone" in capsys.readouterr().err
    with pytest.raises(CheckpointError, match=r"environment\.slo_target is gone.*; commit 05a069e can"):
        Experiment.resume(run)


def test_networks_of_ones_own_must_be_trusted(copied: Any) -> None:
    with pytest.raises(CheckpointError, match="names code that would be imported"):
        load_policy(copied("own_network", type="somewhere.Network"))


def test_damaged_and_foreign_files_are_refused(copied: Any) -> None:
    run = copied("actor_critic")
    (checkpoint,) = checkpoints_in(run / "checkpoints")
    weights = checkpoint / "model_weights.pt"
    weights.write_bytes(weights.read_bytes()[:-1] + b"x")
    with pytest.raises(CheckpointError, match="its SHA-256 is not that of the manifest"):
        load_policy(run)
    manifest = checkpoint / "manifest.json"
    manifest.write_text(manifest.read_text().replace('"version": 1', '"version": 2'))
    with pytest.raises(CheckpointError, match="load it with the commit that wrote it"):
        load_policy(run)
    manifest.write_text('{"format": "camac-dra checkpoint", "version": 1}')
    with pytest.raises(CheckpointError, match="foreign or damaged"):
        load_policy(run)


# Other agents, and going on


def test_for_other_agents_they_do_what_they_did(said: dict[str, np.ndarray]) -> None:
    """Agents saw their neighbours' demand in shares of the capacity, however many neighbours they had."""
    own = load_policy("runs/actor_critic").config
    assert own is not None
    ring = own.environment.model_copy(update={"num_agents": 6, "topology": "ring"})
    policy = load_policy_for("runs/actor_critic/checkpoints/iteration_000006", ring)
    assert_says_the_same(policy, VectorEnvironment(ring, COPIES, SEED), said, "elsewhere")


@pytest.mark.parametrize("name", ["actor_critic", "dqn", "own_here"])
def test_runs_go_on(copied: Any, name: str) -> None:
    run, said = copied(name, value_clip=1.0), []

    class Listening(Display):
        def say(self, text: str) -> None:
            said.append(text)

    (before,) = checkpoints_in(run / "checkpoints")
    old = read_checkpoint(before)
    with Experiment.resume(
        run, {"training.num_episodes": 16}, SessionOptions(Listening(), trust=True)
    ) as experiment:
        assert experiment.algorithm.counters.env_steps == old.env_steps == 96
        assert experiment.loop.history.episode_rewards == old.metrics["training"]["episode_rewards"]
        learner = experiment.algorithm.learner.get_state()
        torch.testing.assert_close(learner["weights"], old.weights, rtol=0, atol=0)
        assert learner["optimizers"]["shared"]["state"].keys() == old.optimizers["shared"]["state"].keys()
        experiment.train()
    anew = "begin anew: version 1 kept them in another form. training.value_clip is gone"
    assert any(anew in text for text in said)
    metrics = json.loads((run / "metrics.json").read_text())
    assert metrics["curves"]["iteration"] == [1, 2, 3, 4, 5, 6, 7, 8]
    latest = checkpoints_in(run / "checkpoints")[-1]
    assert json.loads((latest / "manifest.json").read_text())["version"] == 4
    load_policy(latest, trust=True)


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("by_group", "in units that differ today"),
        ("star", "in units that differ today"),
        ("communication", "4 heads and a width of 64"),
    ],
)
def test_trainings_that_would_go_on_otherwise_are_refused(copied: Any, name: str, reason: str) -> None:
    with pytest.raises(CheckpointError, match=f"{reason}.*; commit 05a069e can"):
        Experiment.resume(copied(name))


@pytest.mark.parametrize("kind", ["actor_critic", "dqn"])
def test_trainers_go_on(kind: str, said: dict[str, np.ndarray]) -> None:
    env = Environment(parse_yaml(read_checkpoint(f"trainers/{kind}").config, kind))
    size, actions = env.core.single_observation_space.shape[0], 4
    scales = {"normalize_observations": True, "normalize_returns": True}
    model = DQNAgent(size, actions, hidden_sizes=(6,))
    if kind == "actor_critic":
        model = PolicyNetwork(size, actions, hidden_sizes=(6,), **scales)
    trainer = Trainer(env, model, {"training": {"num_envs": 2, "batch_size": 24}})
    trainer.load_checkpoint(f"trainers/{kind}")
    core = VectorEnvironment(env.core.config, COPIES, SEED)
    core.reset()
    for outputs, actions in zip(
        said[f"trainers/{kind}/outputs"], said[f"trainers/{kind}/actions"], strict=True
    ):
        with torch.no_grad():
            found = model.outputs(torch.from_numpy(core.observations)).numpy()
        np.testing.assert_allclose(found, outputs, atol=1e-5)
        core.step(actions)
    assert (trainer.episodes, len(trainer.metrics_tracker.series("training/episode_rewards"))) == (4, 4)
    assert len(trainer.train(2)["episode_rewards"]) == 2


def test_commands_take_them(copied: Any, capsys: pytest.CaptureFixture[str]) -> None:
    run = copied("gnn")
    assert main(["evaluate", "--checkpoint", str(run), "--episodes", "2", "--heuristics", "fair_share"]) == 0
    assert "trained" in capsys.readouterr().out


# Files of models


@pytest.mark.parametrize(
    "name", "attention communication dqn features gnn gnn_mean policy policy_by_resource q value".split()
)
def test_models_say_what_they_said(name: str, said: dict[str, np.ndarray]) -> None:
    model = load_model(f"models/{name}.pt")
    with torch.no_grad():
        found = model.outputs(torch.from_numpy(said[f"models/{name}/observations"][0]))
    np.testing.assert_allclose(found.numpy(), said[f"models/{name}/outputs"][0], atol=1e-5)
    if isinstance(model, DQNAgent):
        state = np.ones(5, np.float32)
        assert model.updates == 40
        assert model.update(state, 1, 1.0, state, False) > 0.0
    type(model)(**model.get_config()).load(f"models/{name}.pt")


@pytest.mark.parametrize(
    ("file", "reason"),
    [
        (
            "policy_with_memory.pt",
            "a PolicyNetwork has no recurrent_size any more, got 4; commit 05a069e can",
        ),
        ("value_with_memory.pt", "a ValueNetwork has no recurrent_size any more, got 4; commit 05a069e can"),
        ("exported.pt2", "a program that export_model wrote, which torch.export.load runs"),
    ],
)
def test_models_that_are_gone_are_refused_by_name(file: str, reason: str) -> None:
    with pytest.raises(CheckpointError, match=reason):
        load_model(f"models/{file}")
