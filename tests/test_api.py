"""`camac_dra.train` gives the commands' results, also for code that no other process can import."""

import json
import os
import random
import re
import signal
import subprocess
import sys
from functools import partial
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

import numpy as np
import pandas as pd
import pytest
import torch

import camac_dra
from camac_dra.config.config_loader import build_config
from camac_dra.models import load_policy
from camac_dra.run import main
from camac_dra.training.algorithms.ppo import PPO
from camac_dra.utils.errors import CheckpointError, ConfigurationError, ExitError
from camac_dra.utils.imports import portable_path
from tests import notebook
from tests.process_state import process_state

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parent.parent
CELL = Path(notebook.__file__).read_text("utf-8")
FACTORY, BASELINES = "environment.factory", "environment.baselines"
SHORT = {"training.num_episodes": 4, "training.evaluation_episodes": 2, "training.report": False}
RETURN = "return_per_agent.estimate"


@pytest.fixture
def cell(monkeypatch):
    """Run the user's definitions in a ``__main__`` without a file, and return that module."""
    module = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", module)
    exec(CELL, vars(module))
    return module


@pytest.fixture
def train(tmp_path):
    def train(simulator, **settings):
        short = {**SHORT, "environment.max_episode_length": 5, "training.output_dir": str(tmp_path)}
        return camac_dra.train(simulator, short | settings, quiet=True)

    return train


def stored_rows(path):
    return pd.json_normalize(json.loads(path.read_text("utf-8"))["rows"]).set_index("name")


def test_importable_class_gives_a_run_that_the_commands_open(train, tmp_path, capsys):
    run = train(notebook.Lamps, **{BASELINES: [notebook.perfect]})
    table = run.evaluate()
    assert capsys.readouterr() == ("", "")
    assert table.loc["perfect", RETURN] == 5
    assert run.policy.act(np.float32([0, 1]), "a") in (0, 1)
    result = tmp_path / "result.json"
    assert main(["evaluate", "--checkpoint", str(run.folder), "--trust", "--json", str(result)]) == 0
    printed = capsys.readouterr().out
    for path in (result, run.folder / "comparison.json"):
        pd.testing.assert_frame_equal(stored_rows(path), table)
    again = camac_dra.open_run(run.folder, trust=True)
    assert (again.folder, again.checkpoint) == (run.folder, run.checkpoint)
    pd.testing.assert_frame_equal(again.evaluate(), table)
    assert capsys.readouterr().out == printed


def test_training_ends_with_the_files_and_the_next_step(tmp_path, capsys):
    settings = {**SHORT, "environment.max_episode_length": 5, "training.output_dir": str(tmp_path)}
    run = camac_dra.train(notebook.Lamps, settings | {BASELINES: [notebook.perfect], "training.report": True})
    captured = capsys.readouterr()
    assert "Comparing with tests.notebook.perfect and random actions on 2 test episodes" in captured.err
    report, curves, step = captured.out.splitlines()[-3:]
    assert report == f"Report:      {run.folder / 'report.html'}"
    assert "--logdir" in curves
    assert "run.deploy()" in step


@pytest.mark.parametrize("convert", [str, build_config, lambda name: build_config(name).model_dump()])
def test_configuration_trains_as_the_command_does(convert, tmp_path):
    settings = {**SHORT, "environment.max_episode_length": 5, "training.output_dir": str(tmp_path)}
    run = camac_dra.train(convert("test"), settings, quiet=True)
    flags = [f"--{name}={value}" for name, value in settings.items()]
    assert main(["--config", "test", *flags, "--training.name", "command", "--quiet"]) == 0
    pd.testing.assert_frame_equal(stored_rows(tmp_path / "command/comparison.json"), run.evaluate())


def test_only_a_command_is_told_how_to_deploy_a_leading_baseline(tmp_path, capsys):
    settings = {**SHORT, "environment.max_episode_length": 5, "training.output_dir": str(tmp_path)}
    run = camac_dra.train("test", settings)
    run.evaluate()
    assert "--policy" not in capsys.readouterr().out
    assert main(["evaluate", "--checkpoint", str(run.folder)]) == 0
    assert "--policy" in capsys.readouterr().out


def test_overrides_change_the_evaluation_but_not_the_training(train):
    run = train(notebook.Lamps, **{BASELINES: [notebook.perfect]})
    assert run.evaluate({"environment.factory_options": {"prize": 3}}).loc["perfect", RETURN] == 15
    with pytest.raises(ConfigurationError, match=r"model\.gamma: is a training setting"):
        run.evaluate({"model.gamma": 0.5})


def test_run_of_a_notebook_opens_when_its_code_is_given_again(cell, train, capsys):
    code = {FACTORY: partial(cell.Lamps, prize=2), BASELINES: [cell.perfect]}
    run = train(code[FACTORY], **code)
    table = run.evaluate()
    assert table.loc["perfect", RETURN] == 10
    cause = r"environment\.factory: cannot import __main__\..*Lamps, because it was defined in a script"
    with pytest.raises(ConfigurationError, match=cause):  # rather than take the class without its prize
        camac_dra.open_run(run.folder, trust=True)
    assert main(["evaluate", "--checkpoint", str(run.folder), "--trust"]) == 2
    assert "defined in a script or notebook" in capsys.readouterr().err
    pd.testing.assert_frame_equal(camac_dra.open_run(run.folder, code).evaluate(), table)


def test_each_run_keeps_its_own_code_when_a_cell_is_edited(cell, train):
    first = train(cell.Lamps, **{BASELINES: [cell.perfect]})
    exec(CELL.replace("prize=1.0", "prize=2.0").replace('"b", "c"', '"b"'), vars(cell))
    second = train(cell.Lamps, **{BASELINES: [cell.perfect]})
    assert [run.evaluate().loc["perfect", "reward"] for run in (first, second)] == [15, 20]


def test_local_network_and_lambda_reward_on_a_built_in_problem(tmp_path):
    from examples.network import MyNetwork

    class Local(MyNetwork):
        pass

    code = {"model.type": Local, "environment.reward_fn": lambda agent, allocation, resources: 1.0}
    settings = {**SHORT, "environment.max_episode_length": 5, "training.output_dir": str(tmp_path)}
    run = camac_dra.train(None, settings | code, quiet=True)
    assert any(isinstance(part, Local) for part in run.policy.actors[0].modules())
    with pytest.raises(ConfigurationError, match=r"reward_fn: was .*lambda.* pass the function again"):
        camac_dra.open_run(run.folder, trust=True)
    again = camac_dra.open_run(run.folder, code, quiet=True)
    pd.testing.assert_frame_equal(again.evaluate(), stored_rows(run.folder / "comparison.json"))


def test_opening_imports_no_code_that_is_not_trusted(train, tmp_path, monkeypatch):
    (tmp_path / "strangers_rule.py").write_text(CELL, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    run = train(notebook.Lamps, **{BASELINES: ["strangers_rule.perfect"]})
    del sys.modules["strangers_rule"]
    for given in ({}, {FACTORY: notebook.Lamps}):
        with pytest.raises(CheckpointError, match=r"not trusted.*strangers_rule\.perfect"):
            camac_dra.open_run(run.folder, given)
    table = camac_dra.open_run(run.folder, {FACTORY: notebook.Lamps, BASELINES: []}, quiet=True).evaluate()
    assert "perfect" not in table.index
    assert "strangers_rule" not in sys.modules


@pytest.mark.parametrize(
    ("simulator", "settings", "message"),
    [
        (notebook.Lamps, {FACTORY: notebook.perfect}, "is given twice"),
        (notebook.Lamps, {"model.tipe": "dqn"}, r"model\.tipe: is not a setting"),
        (notebook.Lamps(), {}, "got an instance of Lamps"),
        (lambda: 1 / 0, {}, "raised ZeroDivisionError"),
    ],
)
def test_bad_input_is_refused_and_leaves_no_folder(simulator, settings, message, train, tmp_path):
    with pytest.raises(ConfigurationError, match=message):
        train(simulator, **settings)
    assert list(tmp_path.iterdir()) == []


def test_ctrl_c_leaves_a_run_that_opens_and_no_comparison(train, tmp_path):
    class Interrupted(notebook.Lamps):
        def step(self, actions):
            if list(tmp_path.glob("*/events.out.*")) and not sent:
                sent.append(signal.raise_signal(signal.SIGINT))
            return super().step(actions)

    sent = []
    with pytest.raises(KeyboardInterrupt, match="stopped with a checkpoint in"):
        train(Interrupted, **{"training.num_episodes": 10_000})
    (folder,) = tmp_path.iterdir()
    assert camac_dra.open_run(folder, {FACTORY: notebook.Lamps}).checkpoint.is_dir()
    assert not (folder / "comparison.json").exists()


def test_module_that_trains_when_a_setting_imports_it_is_refused(train, tmp_path, monkeypatch):
    (tmp_path / "unguarded.py").write_text(f"{CELL}\nimport camac_dra\ncamac_dra.train('missing')\n", "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ConfigurationError, match=r"unguarded\.Lamps.*if __name__ =="):
        train(None, **{FACTORY: "unguarded.Lamps"})


def test_script_without_a_guard_trains_once_and_its_import_loads_nothing(tmp_path):
    settings = {**SHORT, "environment.max_episode_length": 5, "environment.own_process": True}
    lines = [
        "import sys, camac_dra",
        "assert not {'torch', 'numpy', 'pydantic', 'ray'} & sys.modules.keys()",
        CELL,
        f"camac_dra.train(Lamps, {settings | {'training.total_envs': 1}}, quiet=True)",
        "print('trained', 'ray' in sys.modules)",
    ]
    (tmp_path / "script.py").write_text("\n".join(lines), "utf-8")
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "script.py"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert (done.stdout, done.returncode) == ("trained False\n", 0), done.stderr
    assert len(list((tmp_path / "runs").iterdir())) == 1


@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_code_of_a_notebook_reaches_workers_and_actors(trainer, cell, train):
    talking = {"model.type": "communication", "environment.topology": cell.everyone}
    run = train(cell.Lamps, **talking, **{"training.num_workers": 1, "training.trainer": trainer})
    deployed = run.deploy(steps=6, agents_per_actor=3)
    assert deployed.summary.decisions == 6
    assert re.fullmatch(r"\w+\(decisions=6, reward=\d+, episodes=1, finished=True\)", repr(deployed))
    assert len(list(run.folder.glob("deployed_*/decisions.csv"))) == 1


@pytest.mark.usefixtures("ray_cluster")
def test_agent_of_a_notebook_acts_in_its_simulator(cell, train, tmp_path):
    run = camac_dra.open_run(train(cell.Lamps).folder, {FACTORY: cell.Lamps}, quiet=True)
    nobody = {"environment.topology": lambda env, agent: []}
    for overrides, reward in ((None, 15), (nobody, 0)):
        deployed = run.deploy(
            agent=cell.Careful, overrides=overrides, steps=5, log_dir=tmp_path / str(reward)
        )
        assert deployed.summary.reward == reward
    assert (tmp_path / "15/decisions.csv").exists()
    assert not list(run.folder.glob("deployed_*"))


def test_code_of_a_module_that_python_m_runs_is_stored_under_that_name(cell):
    cell.__spec__ = ModuleSpec("my.team", None)
    path = build_config(None, {FACTORY: cell.Lamps, "environment.max_episode_length": 5}).environment.factory
    assert (path, path.target) == ("my.team.Lamps", cell.Lamps)


@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_training_uses_the_configured_threads_and_restores_the_process(trainer, train):
    class Counting(notebook.Lamps):
        def step(self, actions):
            threads.append(torch.get_num_threads())
            return super().step(actions)

    threads = []
    before = process_state()
    train(Counting, **{"training.trainer": trainer, "training.torch_threads": before["threads"] + 1})
    assert threads[-1] == before["threads"] + 1
    assert process_state() == before


def test_runs_repeat_without_using_the_callers_generators(cell, train):
    class Noisy(cell.Lamps):  # whose module has the script's generator
        def step(self, actions):
            self.prize = random.random() + cell.search.random()
            return super().step(actions)

    cell.search = np.random.default_rng(0)
    tables = []
    for _ in range(2):
        random.random()
        before = process_state(), cell.search.bit_generator.state
        run = train(Noisy)
        tables.append(camac_dra.open_run(run.folder, {FACTORY: Noisy}, quiet=True).evaluate())
        assert repr(run.policy) == repr(load_policy(run.folder))
        assert (process_state(), cell.search.bit_generator.state) == before
    pd.testing.assert_frame_equal(*tables)


def test_names_of_a_notebook_are_not_looked_up_when_a_run_is_opened(cell, train):
    exec("from examples.network import MyNetwork\nclass Net(MyNetwork): pass", vars(cell))
    cell.claims = lambda env, agent, action: {}
    code = {FACTORY: cell.Lamps, BASELINES: [cell.perfect], "environment.claims": cell.claims}
    code["model.type"] = cell.Net
    folder = train(cell.Lamps, **code).folder
    for missing in code:
        given = {name: value for name, value in code.items() if name != missing}
        with pytest.raises(ConfigurationError, match=rf"{missing}: cannot import __main__\.\w+, .* again"):
            camac_dra.open_run(folder, given, trust=True)
    with pytest.raises(CheckpointError, match=r"not trusted.* among the overrides") as caught:
        camac_dra.open_run(folder)
    assert "--" not in str(caught.value)
    assert main(["resume", str(folder), "--trust"]) == 2
    assert any(isinstance(part, cell.Net) for part in load_policy(folder).actors[0].modules())

    cell.Chosen = type("Local", (cell.Net,), {"__module__": "__main__"})  # a variable, as in a loop
    folder = train(cell.Lamps, **{"model.type": cell.Chosen}).folder
    cell.Chosen = cell.Net
    with pytest.raises(ConfigurationError, match=r"model\.type: cannot import __main__\.Chosen"):
        load_policy(folder, trust=True)


def test_variable_of_a_module_that_is_still_running_is_not_stored(monkeypatch):
    module = ModuleType("sweep")
    monkeypatch.setitem(sys.modules, "sweep", module)
    vars(module).update(make=partial(notebook.Lamps, 2), portable_path=portable_path)
    exec("path = portable_path(make)", vars(module))
    assert (module.path, portable_path(module.make)) == ("__main__._local.make", "sweep.make")


def failing_lamps(folder, failure, where):
    """Return a simulator that raises once training has begun, in the main process or in a worker."""
    main_process = os.getpid()

    class Failing(notebook.Lamps):
        def step(self, actions):
            if (os.getpid() == main_process) == (where == "main") and list(folder.glob("*/metrics.json")):
                raise failure
            return super().step(actions)

    return Failing


def status_in(folder):
    (metrics,) = folder.glob("*/metrics.json")
    return json.loads(metrics.read_text("utf-8"))["status"]


def test_an_exit_fails_the_run_and_its_advice_can_be_followed(train, tmp_path, caplog):
    with pytest.raises(ExitError, match=r"Failing\.step\(\) called sys\.exit\(\).*initial_checkpoint$"):
        train(failing_lamps(tmp_path, SystemExit(), "main"))
    assert status_in(tmp_path) == "failed"
    (folder,) = tmp_path.iterdir()
    load_policy(folder)
    assert caplog.messages[-1].endswith("training.initial_checkpoint")
    train(notebook.Lamps, **{"training.initial_checkpoint": str(folder)})


def test_any_error_of_a_learner_fails_the_run(train, tmp_path):
    class Faulty(PPO):
        def learn(self, *arguments):
            raise ZeroDivisionError("in the loss")

    with pytest.raises(ZeroDivisionError, match="in the loss"):
        train(notebook.Lamps, **{"model.type": Faulty})
    assert status_in(tmp_path) == "failed"


@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_an_exit_in_a_worker_is_no_lost_worker(trainer, train, tmp_path):
    settings = {"training.trainer": trainer, "training.num_workers": 1}
    with pytest.raises(ExitError, match=r"Failing\.step\(\) called sys\.exit\(3\)"):
        train(failing_lamps(tmp_path, SystemExit(3), "worker"), **settings)
    assert status_in(tmp_path) == "failed"
