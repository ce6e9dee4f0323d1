"""No way of opening a run imports the code that it names, in any setting or section, unless it is trusted."""

import hashlib
import importlib
import json
import shlex
import shutil
import sys
import tarfile
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest
import yaml

from camac_dra.cluster.upload.packing import packed
from camac_dra.config.code_settings import find_code_settings, iter_strings, untrusted_code
from camac_dra.config.config_loader import ConfigLoader, apply_overrides, as_portable_dict, build_config
from camac_dra.config.schema import Config
from camac_dra.config.schema.reading import read_value
from camac_dra.environment.vector_environment import VectorEnvironment
from camac_dra.models import DQNAgent, load_policy
from camac_dra.models.checkpoints import FILES, MANIFEST, WEIGHTS, checkpoints_in, read_checkpoint
from camac_dra.models.files import write_model_file
from camac_dra.models.policy_loading import load_policy_for, saved_config
from camac_dra.run import main
from camac_dra.training.environments import check_training_setup
from camac_dra.training.evaluation import held_out
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.evaluation.third_party.comparison import load_baselines
from camac_dra.training.experiment import Experiment, SessionOptions
from camac_dra.training.initial_agents import load_initial_agents
from camac_dra.training.starting_weights import with_starting_weights
from camac_dra.utils.errors import CamacError, CheckpointError
from camac_dra.utils.imports import CODE_SETTINGS, UntrustedName

from .small_runs import train
from .test_untrusted_checkpoints import forge

MODULE = "a_colleagues_module"
NAME = f"{MODULE}.Code"
KIND = "environment.dynamics.kind"
SOURCE = """
from camac_dra.environment.dynamics.synthetic import SyntheticDynamics

class Code(SyntheticDynamics):
    pass
"""
SMALL = {
    "training.num_episodes": 8,
    "training.evaluation_interval": None,
    "training.evaluation_time_limit": 0,
    "training.report": False,
    "training.name": "run",
}
# What a setting needs, if a dotted path alone is not valid.
VALUES: dict[str, dict[str, Any]] = {
    "environment.baselines": {"environment.baselines": [NAME], "environment.factory": "CartPole-v1"},
    "environment.claims": {
        "environment.claims": NAME,
        "environment.factory": "tests.training.foreign_environments.Signals",
    },
    "environment.topology": {
        "environment.topology": NAME,
        "environment.factory": "CartPole-v1",
        "model.type": "attention",
    },
    "model.body": {"model.body": NAME, "model.type": "market"},
}
# The schema has no other settings that name code; see tests/models/test_code_in_settings.py.
CASES = {setting: VALUES.get(setting, {setting: NAME}) for setting in CODE_SETTINGS}
CASES["environment.factory as an id"] = {"environment.factory": f"{MODULE}:Game-v0"}
SECTIONS = ("top", "rllib")


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("runs")
    return train(build_config("test", {**SMALL, "training.output_dir": str(folder)}))[1]


@pytest.fixture
def run(trained: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A copy of the run, beside a module that has not been imported."""
    (tmp_path / f"{MODULE}.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("camac_dra.models.export.files.export_policy", lambda policy, path: {})  # slow
    copy = Path(shutil.copytree(trained, tmp_path / "run"))
    for earlier in checkpoints_in(copy / "checkpoints")[:-1]:
        shutil.rmtree(earlier)
    yield copy
    sys.modules.pop(MODULE, None)


def store(run: Path, values: dict[str, Any], section: str = "top") -> str:
    """Replace the settings of a run and its checkpoint with ones that hold ``values``, and return them."""
    settings = as_portable_dict(own_config(run), changed_only=True)
    text = edited(settings, values, section)
    (run / "config.yaml").write_text(text)
    forge(run, "config.yaml", text.encode())
    return text


def edited(settings: dict[str, Any], values: dict[str, Any], section: str) -> str:
    named = apply_overrides({}, {**values, "training.trainer": "own"})
    if section == "rllib":  # the top level's trainer selects the section
        named = {section: named, "training": {"trainer": "rllib"}}
    return yaml.safe_dump(ConfigLoader.merge_configs(settings, named))


def own_config(run: Path) -> Config:
    """Return the settings with which the run was trained, which name no code."""
    return build_config("test", {**SMALL, "training.output_dir": str(run.parent)})


def command(line: str) -> Callable[[Path], object]:
    return lambda run: main(line.split())


def start_from(run: Path) -> object:
    config = own_config(run).with_value("training.initial_checkpoint", str(run))
    return load_initial_agents(config, read_checkpoint(checkpoints_in(run / "checkpoints")[-1]).team)


def pack(run: Path) -> object:
    with packed([load_policy(run).config]) as upload:
        return upload


def repeat_benchmark(run: Path) -> object:
    from camac_dra.training.studies.benchmark import Run, execute_runs  # loads Ray

    repeated = Run("test", "ppo", None, own_config(run))
    shutil.copytree(run, repeated.path)
    return execute_runs([repeated], run.parent, [], print)


EVALUATE = "evaluate --checkpoint run --quiet --episodes 1 --heuristics none"
FLAGS = " ".join(f"--{name} {json.dumps(value)}" for name, value in SMALL.items())
# These need all of the run's code.
REFUSING = {
    "resume": command("resume run --quiet"),
    "evaluate": command(EVALUATE),
    "evaluate a heuristic": command(f"{EVALUATE} --policy greedy"),
    "deploy": command("deploy --checkpoint run"),
    "deploy --learn": command("deploy --checkpoint run --learn"),
    "Experiment.resume": Experiment.resume,
    "Experiment.begin_or_resume": lambda run: Experiment.begin_or_resume(own_config(run)),
}
# These may succeed, or fail for another reason.
OTHERS = {
    "evaluate --config": command(f"{EVALUATE} --config test"),
    "evaluate --config with bids": command(f"{EVALUATE} --config smart_grid"),
    "export": command("export --checkpoint run --output policy.onnx"),
    "--storage": command(f"train --config test --quiet --storage . {FLAGS}"),
    "initial_checkpoint": start_from,
    "benchmark": repeat_benchmark,
    "the policy's upload": pack,
    "load_policy": load_policy,
    "load_policy_for": lambda run: load_policy_for(run, own_config(run).environment),
    "BaseModel.load": lambda run: DQNAgent(4, 4).load(checkpoints_in(run / "checkpoints")[0] / WEIGHTS),
    "the policy's environment": lambda run: task_for(load_policy(run).config).baselines(),
    "the policy's audit": lambda run: held_out.audit_comparison(own_config(run), load_policy(run)),
    "the policy's own trust": lambda run: Experiment.resume(
        run, options=SessionOptions(trust=load_policy(run).config or False)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("section", SECTIONS)
@pytest.mark.parametrize("case", CASES)
def test_code_is_imported_only_with_trust(
    run: Path, case: str, section: str, capsys: pytest.CaptureFixture[str]
) -> None:
    text = store(run, CASES[case], section)
    for way, open_run in {**REFUSING, **OTHERS}.items():
        try:
            open_run(run)
            message = capsys.readouterr().err
        except CamacError as error:
            message = str(error)
        assert MODULE not in sys.modules, way
        if way in REFUSING:
            assert "is not trusted, so it was not loaded" in message, way
            assert f"--{case.split()[0]} " in message, way
    with suppress(CamacError):  # the class fits only one of the settings
        trusted = saved_config(text, "run", trust=True)
        load_baselines(trusted.environment)
        check_training_setup(trusted)
    assert MODULE in sys.modules


@pytest.mark.parametrize("case", CASES)
def test_a_stored_size_is_never_applied(run: Path, case: str) -> None:
    text = yaml.safe_dump({"sizes": {"full": apply_overrides({}, CASES[case])}})
    assert not find_code_settings(saved_config(text, "run"))
    assert MODULE not in sys.modules


@pytest.mark.parametrize("section", SECTIONS)
def test_reading_settings_imports_nothing_even_with_trust(run: Path, section: str) -> None:
    config = saved_config(store(run, {KIND: NAME}, section), "run", trust=True)
    assert MODULE not in sys.modules
    assert type(VectorEnvironment(config.environment).dynamics).__module__ == MODULE


@pytest.mark.parametrize("section", SECTIONS)
@pytest.mark.parametrize("case", CASES)
def test_the_suggested_flags_are_enough(run: Path, case: str, section: str) -> None:
    text = store(run, CASES[case], section)
    with pytest.raises(CheckpointError, match="not trusted") as refusal:
        saved_config(text, "run")
    words = shlex.split(str(refusal.value).partition("this code, pass ")[2].partition(". To trust")[0])
    overrides = {
        flag[2:]: read_value(flag[2:], value) for flag, value in zip(words[::2], words[1::2], strict=True)
    }
    config = saved_config(text, "run", overrides)
    for trusted in (config, saved_config(text, "run", trust=config)):
        names = list(iter_strings(find_code_settings(trusted)))
        assert any(MODULE in name for name in names)
        assert not any(isinstance(name, UntrustedName) for name in names)


def test_trusted_code_does_not_run_with_untrusted_options(run: Path) -> None:
    text = store(run, {KIND: NAME, "environment.dynamics.options": {"part": "another.Class"}})
    config = saved_config(text, "run", {KIND: NAME}, unused=("environment",))
    with pytest.raises(CheckpointError, match="it or its options come from a checkpoint that is not trusted"):
        VectorEnvironment(config.environment)


@pytest.mark.parametrize(
    ("values", "is_usable"),
    [
        ({KIND: NAME}, True),
        ({KIND: NAME, "environment.dynamics.options": {"part": "another.Class"}}, False),
        ({KIND: f"{MODULE}.SyntheticDynamics"}, False),
        ({"environment.reward_fn": "shutil.copyfile"}, False),
    ],
)
def test_a_policys_environment_may_use_what_the_program_itself_defines(
    run: Path, values: dict[str, Any], is_usable: bool
) -> None:
    store(run, values)
    importlib.import_module(MODULE)
    with nullcontext() if is_usable else pytest.raises(CheckpointError, match="not trusted"):
        assert type(VectorEnvironment(load_policy(run).config.environment).dynamics).__module__ == MODULE


def test_an_override_trusts_only_its_own_value(run: Path) -> None:
    config = build_config({"environment": {"reward_fn": NAME}})  # as if a migration had replaced the override
    assert untrusted_code(config, {"environment.reward_fn": "my.reward"}, False) == {
        "environment.reward_fn": NAME
    }


def test_a_market_learner_does_not_build_an_untrusted_scenario(run: Path) -> None:
    policy = load_policy(run)
    policy.config = saved_config(
        store(run, {KIND: NAME, "model.type": "market"}), "run", unused=CODE_SETTINGS
    )
    with pytest.raises(CheckpointError, match="not trusted"):
        with_starting_weights(policy)
    assert MODULE not in sys.modules


def test_the_audit_builds_a_stored_scenario_that_the_user_names_too(
    run: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(held_out, "_fingerprints", lambda dynamics, seed: ["the same"] * dynamics.num_envs)
    store(run, {KIND: NAME})
    config = build_config(own_config(run), {KIND: NAME})
    audit = held_out.audit_comparison(config, load_policy(run))
    assert audit.num_trained_on == config.training.evaluation_episodes


@pytest.mark.parametrize("section", SECTIONS)
def test_migrating_the_first_format_imports_nothing(run: Path, root: Path, section: str) -> None:
    old = run.parent / "old" / "checkpoints" / "iteration_000006"
    old.mkdir(parents=True)
    with tarfile.open(root / "tests" / "released" / "stored-05a069e" / "stored.tar.xz") as archive:
        for name in (*FILES, MANIFEST):
            file = archive.extractfile(f"runs/actor_critic/checkpoints/{old.name}/{name}")
            assert file is not None
            (old / name).write_bytes(file.read())
    text = edited(yaml.safe_load((old / "config.yaml").read_text()), {KIND: NAME}, section).encode()
    (old / "config.yaml").write_bytes(text)
    manifest = json.loads((old / MANIFEST).read_text())
    manifest["files"]["config.yaml"]["sha256"] = hashlib.sha256(text).hexdigest()
    (old / MANIFEST).write_text(json.dumps(manifest))
    assert NAME in read_checkpoint(old, to_act=True).config
    assert MODULE not in sys.modules


def test_a_model_file_imports_no_class(run: Path) -> None:
    write_model_file("model.pt", {"class": NAME, "config": {}, "weights": {}, "training": {}})
    with pytest.raises(CheckpointError, match="unknown model class"):
        load_policy("model.pt")
    assert MODULE not in sys.modules
