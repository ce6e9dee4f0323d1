"""Exported files act as their policies do, in a process that has neither torch nor this package."""

import json
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from gymnasium import spaces
from scipy.stats import ks_2samp

from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party.pictures import Picture
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import BaseModel, load_policy
from camac_dra.models.checkpoints import Checkpoint, write_checkpoint
from camac_dra.models.export import files, graph
from camac_dra.models.factory import make_actor
from camac_dra.models.team import PolicyMapping
from camac_dra.run import main
from camac_dra.training.evaluation.tasks import task_for
from tests.environment.drifters import DRIFTERS
from tests.models.test_agent_spaces import RandomObservationEnv

pytestmark = pytest.mark.slow

ROWS = 1000
RELEASED = Path(__file__).parent.parent / "released"
RUNTIME = """
import pickle, sys, onnxruntime
session = onnxruntime.InferenceSession(sys.argv[1])
results = [session.run(None, inputs) for inputs in pickle.load(sys.stdin.buffer)]
assert not {"torch", "camac_dra"} & set(sys.modules)
pickle.dump((results, session.get_modelmeta().custom_metadata_map), sys.stdout.buffer)
"""
VECTOR = spaces.Box(-30.0, 50.0, (3,))
NESTED = spaces.Dict(
    load=VECTOR, pair=spaces.Tuple([spaces.Discrete(3, start=-1), spaces.MultiDiscrete([2, 3], start=[4, 0])])
)
MASKED = spaces.Dict(**NESTED, action_mask=spaces.MultiBinary(4))
SPACES = {
    "masked": ([MASKED] * 3, [spaces.Discrete(4, start=-2)] * 3),
    "levels": (
        [spaces.Discrete(20), VECTOR],
        [spaces.MultiDiscrete([2, 3], np.int8, start=[1, -1]), spaces.MultiDiscrete([4, 2, 3])],
    ),
    "boxes": (
        [VECTOR, spaces.Box(0.0, 1.0, (2,)), VECTOR],
        [spaces.Box(0.1, 0.3, (1,), np.float64), spaces.Box(-50, 50, (2, 2), np.int64)] * 2,
    ),
    "pictures": ([spaces.Box(0, 255, (90, 130, 1), np.uint8)], [spaces.Box(2.0, 7.0, (2,))]),
    "plain": ([spaces.Dict(seen=VECTOR, action_mask=spaces.MultiBinary(3))], [spaces.Discrete(3)]),
    "mixed": ([VECTOR], [spaces.Tuple([spaces.Discrete(3), spaces.Box(-1.0, 3.0, (1,))])]),
    "observed": ([spaces.Dict(seen=VECTOR, avail_actions=spaces.MultiBinary(3))], [spaces.Discrete(3)]),
    "text": ([VECTOR, spaces.Dict(note=spaces.Text(3))], [spaces.Discrete(3)] * 2),
}


def make_env(name):
    return RandomObservationEnv(*SPACES[name])


class Quirky(BaseModel):
    """A user's network. Left to itself, torch's exporter takes ``len(x)`` for a constant."""

    def __init__(self, input_size, output_size, quirk=None):
        super().__init__(input_size, output_size, quirk=quirk)
        self.quirk = quirk
        self.layer = torch.nn.Linear(input_size, output_size)

    def forward(self, x):
        if self.quirk == "branches" and x.sum() > 0.0:
            return -self.layer(x)
        return self.layer((x - x.mean(0) if self.quirk == "mixes" else x).reshape(len(x), -1))


def stored(folder: Path, config, team=None) -> Path:
    """Write a checkpoint whose actions depend on the observations, and whose scaling is not the identity."""
    team = team or PolicyMapping.of(task_for(config, probe=False).make_env(1, 0), config.training.policies)
    generator = torch.Generator().manual_seed(0)
    weights = {name: make_actor(config, team, generator).inference_weights() for name in team.policies}
    for policy in weights.values():
        for name, value in policy.items():
            if name.startswith("observation_scaler"):
                value.uniform_(0.1, 0.5, generator=generator)
            elif name == "output.weight" and value.norm() < 0.1:
                value.mul_(50.0)
    text = json.dumps(config.model_dump(mode="json", exclude_unset=True))
    write_checkpoint(folder / "checkpoint", Checkpoint(weights, {}, {}, text, {}, team, 1, 1))
    return folder / "checkpoint"


def third_party(folder: Path, name: str, **settings) -> Path:
    environment = {
        "factory": f"{__name__}.make_env",
        "factory_options": {"name": name},
        "max_episode_length": 9,
    }
    overrides = {path.replace("__", "."): value for path, value in settings.items()}
    return stored(
        folder, build_config({"environment": environment, "model": {"hidden_sizes": [16]}}, overrides)
    )


def export(checkpoint: Path, output: Path, *more: str) -> int:
    return main(["export", "--checkpoint", str(checkpoint), "--output", str(output), *more])


def run(file: Path, *batches):
    """Return the outputs for each batch of inputs, and the file's metadata."""
    done = subprocess.run(
        [sys.executable, "-I", "-c", RUNTIME, file],
        input=pickle.dumps(batches),
        capture_output=True,
        env={**os.environ, "ORT_DISABLE_TELEMETRY": "1"},
        timeout=120,
    )
    if done.returncode:
        raise RuntimeError(done.stderr.decode())
    results, metadata = pickle.loads(done.stdout)
    return results, {key: json.loads(value) for key, value in metadata.items()}


def samples(space, count=ROWS):
    space.seed(0)
    return [space.sample() for _ in range(count)]


def nested_inputs(name, observations):
    return {
        f"{name}.load": np.array([entry["load"] for entry in observations]),
        f"{name}.pair.0": np.array([entry["pair"][0] for entry in observations]),
        f"{name}.pair.1": np.array([entry["pair"][1] for entry in observations]),
    }


def test_moving_neighbours_with_memory(tmp_path):
    environment = {"factory": DRIFTERS, "max_episode_length": 5, "topology": "simulator", "max_neighbors": 2}
    model = {"type": "communication", "recurrent_size": 4}
    checkpoint = stored(tmp_path, build_config({"environment": environment, "model": model}))
    assert export(checkpoint, tmp_path / "policy.onnx") == 0
    rng = np.random.default_rng(0)
    rows, present = rng.normal(0.0, 3.0, (ROWS, 3, 3)).astype(np.float32), rng.random((ROWS, 2)) < 0.7
    inputs = {"observation": rows[:, 0], "neighbours": rows[:, 1:], "present": present}
    inputs |= {"action_mask": np.ones((ROWS, 2), bool), "state": np.zeros((ROWS, 4), np.float32)}
    [[_, states]], metadata = run(tmp_path / "policy.onnx", inputs)
    assert "neighbours" not in metadata
    policy = load_policy(checkpoint)
    for (own, *heard), is_present, state in zip(rows[:50], present, states, strict=False):
        others = {name: row for name, row, flag in zip(("d3", "d1"), heard, is_present, strict=True) if flag}
        policy.reset()
        policy.act(own, "d0", neighbours=others, senders=["d3", "d1"])
        np.testing.assert_allclose(policy.memory[0, 0], state, atol=1e-5)


def test_dicts_masks_ids_and_neighbours(tmp_path, capsys):
    checkpoint = third_party(tmp_path, "masked", model__type="communication", environment__topology="star")
    assert export(checkpoint, tmp_path / "policy.onnx") == 0
    assert (
        "  agents     0, 1, 2\n  input      observation.load: float32 (batch, 3)\n" in capsys.readouterr().out
    )
    rng = np.random.default_rng(0)
    observed = samples(MASKED, 3 * ROWS)
    own, heard = observed[:ROWS], observed[ROWS:]
    agents, present = rng.integers(3, size=ROWS), rng.random((ROWS, 2)) < 0.7
    inputs = {
        name: values.reshape(ROWS, 2, *values.shape[1:])
        for name, values in nested_inputs("neighbours", heard).items()
    }
    inputs |= nested_inputs("observation", own) | {"agent": agents, "present": present}
    inputs["action_mask"] = np.array([observation["action_mask"] for observation in own], bool)
    [[actions]], metadata = run(tmp_path / "policy.onnx", inputs)
    assert metadata["neighbours"] == {"0": ["1", "2"], "1": ["0"], "2": ["0"]}
    assert metadata["outputs"] == {"action": "int64 (batch)"}
    policy = load_policy(checkpoint)
    for row, agent in enumerate(agents):
        slots = enumerate(metadata["neighbours"][str(agent)])
        others = {other: heard[2 * row + slot] for slot, other in slots if present[row, slot]}
        assert actions[row] == policy.act(own[row], agent, neighbours=others)
    assert set(actions) == {-2, -1, 0, 1}
    for name in ("agent", "observation.pair.0"):
        with pytest.raises(RuntimeError, match="out of data bounds"):
            run(tmp_path / "policy.onnx", {**inputs, name: np.full(ROWS, -2)})


@pytest.mark.parametrize(
    ("name", "settings"),
    [("levels", {"model__type": "dqn"}), ("boxes", {"model__type": "sac"}), ("pictures", {})],
)
def test_each_agent_keeps_its_own_spaces(tmp_path, name, settings):
    checkpoint = third_party(tmp_path, name, **settings)
    assert export(checkpoint, tmp_path / "policy.onnx") == 0
    policy = load_policy(checkpoint)
    covered = []
    rows = 100 if name == "pictures" else ROWS
    for file in sorted(tmp_path.glob("*.onnx")):
        agents = json.loads({item.key: item.value for item in files.onnx.load(file).metadata_props}["agents"])
        covered += agents
        observation, action = (kind[int(agents[0])] for kind in SPACES[name])
        inputs = {"observation": np.array(samples(observation, rows))}
        index = np.arange(rows) % len(agents)
        if len(agents) > 1:
            inputs["agent"] = index
        if name == "levels":
            inputs["action_mask"] = np.zeros((rows, action.nvec.sum()), bool)
        [[actions]], _ = run(file, inputs)
        expected = [policy.act(row, agents[i]) for row, i in zip(inputs["observation"], index, strict=True)]
        np.testing.assert_allclose(actions, np.array(expected), rtol=1e-5, strict=True)
        assert len(np.unique(actions, axis=0)) > 2
    assert sorted(covered) == list(policy.team.agent_ids)


@pytest.mark.parametrize("shape", [(280, 480, 3), (4, 85, 85), (210, 160)])
def test_pictures_are_scaled_down_to_the_same_bytes(shape):
    picture = Picture.of(spaces.Box(0, 255, shape, np.uint8))
    pixels = np.random.default_rng(0).integers(256, size=(2, 1, *shape), dtype=np.uint8)
    found = graph._ScaleDown(picture)(torch.from_numpy(pixels).flatten(1), are_bytes=True)
    np.testing.assert_array_equal(found, picture.scale_down(pixels)[:, 0])


def test_the_job_shops_bidders_bid_in_shops_of_any_size(tmp_path):
    config = build_config("job_shop")
    checkpoint = stored(tmp_path, config, PolicyMapping.of(VectorEnvironment(config.environment)))
    assert export(checkpoint, tmp_path / "policy.onnx") == 0
    policy = load_policy(checkpoint)
    batches, bids = [], []
    for shape in ([4, 3], [40, 6]):
        env = VectorEnvironment(
            build_config("job_shop", {"environment.dynamics.options.shapes": [shape]}).environment, 4
        )
        env.reset(0)
        for _ in range(10):
            batches.append({"observation": np.concatenate(env.observations)})
            bids.append(policy.actions(env.observations))
            env.step(bids[-1])
    results, _ = run(tmp_path / "policy.onnx", *batches)
    found, expected = (
        np.concatenate([bid for (bid,) in results]),
        np.concatenate([*map(np.concatenate, bids)]),
    )
    assert len(found) > ROWS
    assert len(np.unique(expected)) > 50
    np.testing.assert_allclose(found, expected, rtol=0.0, atol=2e-6)  # one step of the scores' rounding


def test_a_released_recurrent_policy_passes_its_state_on(tmp_path):
    checkpoint = RELEASED / "stored-3118b66/runs/recurrent"
    assert export(checkpoint, tmp_path / "policy.onnx") == 0
    policy = load_policy(checkpoint)
    batches, expected = [], []
    for step in np.random.default_rng(0).normal(size=(4, 84, 3, 64)).astype(np.float32):
        state = policy.hidden_state(84).flatten(0, 1).numpy().copy()
        batches.append({"observation": np.concatenate(step), "state": state})
        expected.append(policy.actions(step).ravel())
    results, _ = run(tmp_path / "policy.onnx", *batches)
    np.testing.assert_array_equal([actions for actions, _ in results], expected)
    for (_, state), following in zip(results, batches[1:], strict=False):
        np.testing.assert_allclose(state, following["state"], atol=1e-5)


@pytest.mark.parametrize("name", ["stored-74f5e3e/runs/market", "stored-c2be1d7/runs/gpu_carbon"])
def test_market_agents_bid_alike(tmp_path, name):
    assert export(RELEASED / name, tmp_path / "policy.onnx") == 0
    policy = load_policy(RELEASED / name)
    observations = np.random.default_rng(1).random((334, 3, *policy.team.observation_shape), np.float32)
    inputs = {"observation": np.concatenate(observations)}
    if size := policy.actors[0].memory_size:
        inputs["state"] = np.zeros((1002, size), np.float32)
    [[bids, *_]], _ = run(tmp_path / "policy.onnx", inputs)
    np.testing.assert_allclose(bids, np.concatenate(policy.actions(observations)), atol=1e-4)


def test_a_users_network_needs_trust_and_the_manuals_lines_run_it(tmp_path, root, monkeypatch, capsys):
    network = f"{__name__}.Quirky"
    checkpoint = stored(tmp_path, build_config("simple_spread", {"model.type": network}))
    monkeypatch.chdir(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr("camac_dra.models.policy_loading.find_model_class", lambda path: None)  # not imported
        assert export(checkpoint, "policy.onnx") == 2
        assert f"pass --model.type {network}" in capsys.readouterr().err
        assert export(checkpoint, "policy.onnx", "--model.type", network) == 0
    assert str(root).encode() not in Path("policy.onnx").read_bytes()
    names = {}
    page = (root / "docs/training.md").read_text()
    exec(re.search(r"(?s)```python\n(import numpy as np, onnx.*?)```", page)[1], names)
    policy = load_policy(checkpoint)
    assert names["actions"].tolist() == [policy.act(np.zeros(18), agent) for agent in policy.team.agent_ids]


@pytest.mark.parametrize(
    ("name", "quirk", "reason"),
    [
        ("plain", "mixes", "differ in their scores"),
        ("plain", "branches", "data-dependent"),
        ("text", None, r"'1'.*observation\.note is a Text space"),
    ],
)
def test_what_cannot_be_exported_is_refused_and_nothing_is_written(tmp_path, capsys, name, quirk, reason):
    checkpoint = third_party(
        tmp_path, name, model__type=f"{__name__}.Quirky", model__options={"quirk": quirk}
    )
    assert export(checkpoint, tmp_path / "policy.onnx", "--trust") == 2
    printed = capsys.readouterr()
    assert re.fullmatch(f"error: export: .*{reason}.*\n", printed.out + printed.err)
    assert "Quirky) cannot be exported" in printed.err
    assert list(tmp_path.iterdir()) == [checkpoint]


def test_a_wrong_conversion_of_actions_is_noticed(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(graph.OwnActions, "forward", lambda self, actions: [actions + 1])
    assert export(third_party(tmp_path, "plain"), tmp_path / "policy.onnx") == 2
    assert "differ in their action" in capsys.readouterr().err


def test_forecasts_are_refused(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("camac_dra.models.forecasting.network.compile_loops", lambda: None)
    assert export(RELEASED / "stored-b4bb84f/runs/forecast", tmp_path / "policy.onnx") == 2
    assert "model.bidding forecast cannot be exported" in capsys.readouterr().err


def test_only_earlier_exports_are_overwritten(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(files, "_export", lambda *_: files.onnx.ModelProto(producer_name=files.PRODUCER))
    checkpoint, output = RELEASED / "stored-3118b66/runs/per_agent", tmp_path / "policy.onnx"
    for name, reason in [("policy.agent_2.onnx", "not an earlier export"), ("policy.onnx", "needs 3 files")]:
        (tmp_path / name).write_text("mine")
        assert export(checkpoint, output) == 2
        assert reason in capsys.readouterr().err
        assert [(file.name, file.read_text()) for file in tmp_path.iterdir()] == [(name, "mine")]
        (tmp_path / name).unlink()
    assert export(checkpoint, output) == export(checkpoint, output) == 0
    assert sorted(os.listdir(tmp_path)) == [f"policy.agent_{index}.onnx" for index in range(3)]


def test_no_file_appears_if_the_last_one_cannot_be_written(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(OSError, match="b: cannot be written"):
        files.atomic_write_files({tmp_path / "a": b"a", tmp_path / "file" / "b": b"b"})
    assert os.listdir(tmp_path) == ["file"]


def test_file_names_are_safe_and_distinct():
    names = ("../a", "__/A", "b")
    team = PolicyMapping(names, names, (0, 1, 2), (1,), spaces.Discrete(2))
    paths = files._agents_by_file(team, Path("p.onnx"))
    assert [*map(str, paths)] == ["p.0____a.onnx", "p.1____A.onnx", "p.2_b.onnx"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["policy.pt"], "must end in .onnx"),
        (["policy.onnx", "--environment.num_agents", "9"], "does not accept settings"),
        (["policy.onnx"], "pip install onnx onnxscript onnxruntime"),
    ],
)
def test_bad_options_and_a_missing_extra(tmp_path, capsys, monkeypatch, arguments, message):
    monkeypatch.chdir(tmp_path)
    if "pip" in message:
        monkeypatch.delitem(sys.modules, files.__name__)
        monkeypatch.setitem(sys.modules, "onnxscript", None)
    assert export(RELEASED / "stored-74f5e3e/runs/dqn", *arguments) == 2
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("name", "settings"), [("plain", {}), ("boxes", {"model__type": "sac"}), ("mixed", {})]
)
def test_a_sampling_policy_draws_the_same_distribution_from_noise(tmp_path, name, settings):
    checkpoint = third_party(tmp_path, name, **settings)
    assert export(checkpoint, tmp_path / "policy.onnx", "--action_mode", "sampled") == 0
    file = min(tmp_path.glob("*.onnx"))
    rows = 4 * ROWS
    known = {"observation": np.zeros(3, np.float32), "agent": 0, "action_mask": [True, False, True]}
    inputs = {}
    for port in files.onnxruntime.InferenceSession(file).get_inputs():
        if port.name == "noise":
            inputs["noise"] = np.random.default_rng(0).random((rows, port.shape[1]), np.float32)
            inputs["noise"][:2] = [[0.0], [1.0]]
        else:
            inputs[port.name] = np.array([known[port.name.partition(".")[0]]] * rows)
    [outputs], _ = run(file, inputs)
    policy = load_policy(checkpoint)
    policy.seed(0)
    mask = known["action_mask"] if "action_mask" in inputs else None
    observation = known["observation"]
    if name == "plain":
        observation = {"seen": observation}
    drawn = [policy.act(observation, "0", mask, action_mode="sampled") for _ in range(ROWS)]
    expected = list(zip(*drawn, strict=True)) if name == "mixed" else [drawn]
    for found, own in zip(outputs, expected, strict=True):
        assert len(np.unique(found)) > 1
        assert ks_2samp(np.ravel(found), np.ravel(own)).pvalue > 0.001
    if mask is not None:
        assert set(outputs[0]) == {0, 2}


def test_moving_neighbours_with_ids_are_named_by_an_input(tmp_path):
    environment = {"factory": DRIFTERS, "max_episode_length": 5, "topology": "simulator", "max_neighbors": 2}
    settings = {"model.type": "communication", "model.recurrent_size": 4, "training.agent_ids": True}
    checkpoint = stored(tmp_path, build_config({"environment": environment}, settings))
    assert export(checkpoint, tmp_path / "policy.onnx") == 0
    rows = np.random.default_rng(0).normal(size=(1, 3, 3)).astype(np.float32)
    inputs = {"observation": rows[:, 0], "neighbours": rows[:, 1:], "present": np.array([[True, False]])}
    inputs |= {"action_mask": np.ones((1, 2), bool), "state": np.zeros((1, 4), np.float32)}
    inputs |= {"agent": np.array([1]), "senders": np.array([[3, -1]])}
    [[_, states]], metadata = run(tmp_path / "policy.onnx", inputs)
    policy = load_policy(checkpoint)
    sender = metadata["senders"][3]
    policy.act(rows[0, 0], metadata["agents"][1], neighbours={sender: rows[0, 1]}, senders=[sender])
    np.testing.assert_allclose(policy.memory[0, 1], states[0], atol=1e-5)


def test_flags_in_the_observation_mask_the_actions(tmp_path):
    assert export(third_party(tmp_path, "observed"), tmp_path / "policy.onnx") == 0
    inputs = {"observation.seen": np.zeros((3, 3), np.float32), "action_mask": np.zeros((3, 3), bool)}
    [[actions]], _ = run(
        tmp_path / "policy.onnx", inputs | {"observation.avail_actions": np.eye(3, dtype="f")}
    )
    assert actions.tolist() == [0, 1, 2]
