"""The specification's code, taken from ``docs/specification.md``, does what it promises."""

from __future__ import annotations

import ast
import inspect
import os
import re
import subprocess
import sys
import unittest
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import numpy as np
import pytest
import torch

import camac_dra.models
from camac_dra import coordination, environment, models, training, utils
from camac_dra.coordination import ConflictResolver
from camac_dra.environment import Environment
from camac_dra.models import DQNAgent
from camac_dra.training import Trainer
from camac_dra.utils import ConfigLoader
from camac_dra.utils.config.config_file import parse_yaml

MODULES = (environment, models, training, coordination, utils)
DOCUMENT = Path(__file__).resolve().parent.parent / "docs" / "specification.md"

# Loops that only take long are shorter here: each of these numbers, wherever it stands, and nothing else.
SHORTER = {
    "num_episodes=100, num_steps=1000": "num_episodes=4, num_steps=20",
    "num_episodes=50, num_steps=500": "num_episodes=4, num_steps=20",
    "num_episodes=20": "num_episodes=2",
    "range(1000)": "range(210)",
    "range(100)": "range(1)",
    "range(500)": "range(1)",
}


class Block(NamedTuple):
    """A block of code and the heading above it."""

    heading: str
    language: str
    code: str


def blocks() -> list[Block]:
    """Return all blocks of the document, with this repository's folder of configurations."""
    found = []
    heading = ""
    language = None
    lines = list[str]()
    for line in DOCUMENT.read_text().replace("'configs/", "'rllib_configs/").splitlines():
        if line.startswith("```"):
            if language is not None:
                found.append(Block(heading, language, "\n".join(lines) + "\n"))
            language, lines = (line[3:], []) if language is None else (None, [])
        elif language is not None:
            lines.append(line)
        elif line.startswith("#"):
            heading = line.strip("# `")
    return found


BLOCKS = blocks()
SIGNATURES = [block for block in BLOCKS if block.code.startswith("class ")]
FILES = [b for b in BLOCKS if b.code.startswith("# ") and b.code.split("\n")[0].endswith(".py")]
SNIPPETS = [b for b in BLOCKS if b.language == "python" and b not in SIGNATURES + FILES]


@pytest.mark.ray
@pytest.mark.slow
def test_all_snippets_run_one_after_the_other_as_they_are_printed(root: Path, tmp_path: Path) -> None:
    (tmp_path / "rllib_configs").symlink_to(root / "rllib_configs")
    code = "".join(f"print('## {block.heading}', flush=True)\n{block.code}\n" for block in SNIPPETS)
    for long, short in SHORTER.items():
        assert long in code
        code = code.replace(long, short)
    (tmp_path / "session.py").write_text(code)
    done = subprocess.run(
        [sys.executable, "-W", "error", "session.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(root)},
        input="continue\n",  # to the debugger that one snippet opens
        capture_output=True,
        text=True,
        timeout=280,
    )
    printed = done.stdout + done.stderr
    assert done.returncode == 0, printed[-4000:]
    assert re.search(r"^Average Reward: -?\d+\.\d\d\nSuccess Rate: \d+\.\d\d%$", printed, re.MULTILINE)
    assert re.search(r"Episode 0: Reward=-?\d+\.\d\d", printed)
    assert "'episode_rewards/mean'" in printed


@pytest.mark.parametrize(("interval", "shared_in"), [(4, 8), (100, 0)])
def test_the_agents_of_quick_start_2_know_their_neighbours_states_every_few_steps(
    root: Path, monkeypatch: pytest.MonkeyPatch, interval: int, shared_in: int
) -> None:
    monkeypatch.chdir(root)
    prepared, coordinated = (block.code for block in BLOCKS if block.heading[:3] in ("1. ", "2. "))
    prepared = prepared.partition("# Run training")[0]
    prepared = prepared.replace(
        "# Create environment", f"config['coordination']['sync_interval'] = {interval}"
    )
    coordinated = coordinated.replace("MessageBus()", "MessageBus(backend='local')")
    coordinated = coordinated.replace("range(1000)", "range(10)")
    names: dict[str, Any] = {"seen": []}
    exec(f"{prepared}{coordinated}    seen.append(observations)", names)
    agents = names["agents"]
    env = names["env"]
    back = agents.pop(3)
    try:
        for agent in agents:
            assert agent.get_status()["known_states"] == len(agent.neighbors) == 9
            for name, state in agent.neighbor_states.items():
                np.testing.assert_array_equal(state, names["seen"][shared_in][name])
        back.close()
        back = coordination.Agent("agent_3", env, names["model"])
        assert back.get_status()["known_states"] == 9
    finally:
        for agent in (back, *agents):
            agent.close()


def passed(namespace: dict[str, Any]) -> bool:
    """Run the unit tests of a namespace."""
    cases = [
        kind for kind in namespace.values() if isinstance(kind, type) and issubclass(kind, unittest.TestCase)
    ]
    result = unittest.TestResult()
    for case in cases:
        unittest.defaultTestLoader.loadTestsFromTestCase(case).run(result)
    assert result.failures + result.errors == []
    return result.testsRun > 0


def test_the_example_of_a_unit_test_passes(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(root)
    names: dict[str, Any] = {"__name__": "test_environment"}
    exec(next(block.code for block in BLOCKS if block.heading == "Example Unit Test"), names)
    assert passed(names)


def printed_signatures() -> list[tuple[str, str]]:
    """Return each class and ``def name(arguments)`` that the specification prints."""
    method = re.compile(r"def \w+\(.*?\)(?= ?->|:?$)", re.DOTALL | re.MULTILINE)
    classes = [re.split(r"^class (\w+)", block.code, flags=re.MULTILINE)[1:] for block in SIGNATURES]
    pairs = [(part[i], part[i + 1]) for part in classes for i in range(0, len(part), 2)]
    return sorted({(name, " ".join(found.split())) for name, body in pairs for found in method.findall(body)})


@pytest.mark.parametrize(("name", "signature"), printed_signatures())
def test_each_signature_is_there_and_takes_what_it_says(name: str, signature: str) -> None:
    homes = [module for module in MODULES if hasattr(module, name)]
    assert len(homes) == 1, f"{name} must be importable from one of the packages"
    printed = ast.parse(f"{signature}: ...").body[0]
    assert isinstance(printed, ast.FunctionDef)
    own = list(inspect.signature(getattr(getattr(homes[0], name), printed.name)).parameters.values())
    arguments = printed.args.args
    if printed.name == "__init__" or (arguments and arguments[0].arg == "self"):
        own = [p for p in own if p.name != "self"]
        arguments = arguments[1:]
    assert [p.name for p in own[: len(arguments)]] == [argument.arg for argument in arguments]
    assert all(p.kind is p.POSITIONAL_OR_KEYWORD for p in own[: len(arguments)])
    defaults = [ast.literal_eval(default) for default in printed.args.defaults]
    assert [p.default for p in own[len(arguments) - len(defaults) : len(arguments)]] == defaults
    more = [p for p in own[len(arguments) :] if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    assert all(p.default is not p.empty for p in more), "what the specification does not have can be left out"


def test_the_configurations_load_as_they_are_printed(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    default, *guide = [block.code for block in BLOCKS if block.language == "yaml"]
    for text in (default, "".join(guide)):
        (tmp_path / "config.yaml").write_text(text)
        config = ConfigLoader.load_config(tmp_path / "config.yaml")
        for section, settings in parse_yaml(text, "printed").items():
            assert settings.items() <= config[section].items()
        assert config["num_agents"] == 10
    assert not caplog.messages


@pytest.mark.parametrize("kind", ["dqn", "policy_gradient", "actor_critic", "attention"])
def test_the_guide_goes_with_each_model_that_it_lists(tmp_path: Path, kind: str) -> None:
    _, *guide = [block.code for block in BLOCKS if block.language == "yaml"]
    path = tmp_path / "config.yaml"
    path.write_text("".join(guide).replace('type: "dqn"', f'type: "{kind}"'))
    config = ConfigLoader.load_config(path)
    observed = Environment(config["environment"]).reset()["agent_0"]
    assert observed.ndim == (2 if kind == "attention" else 1)


def test_a_model_of_ones_own_is_written_as_it_is_printed(monkeypatch: pytest.MonkeyPatch) -> None:
    model, test = (block.code for block in FILES)
    module = ModuleType("camac_dra.models.custom_model")
    module.__package__ = "camac_dra.models"
    exec(model, module.__dict__)
    monkeypatch.setattr(camac_dra.models, "CustomModel", module.__dict__["CustomModel"], raising=False)
    names: dict[str, Any] = {"torch": torch, "__name__": "test_custom_model"}
    exec(test, names)
    assert passed(names)


def listed_options() -> Iterator[tuple[str, str, Any]]:
    """Yield section, setting and each value that a comment of the guide names, else another than it has."""
    changed = {bool: lambda v: not v, int: lambda v: v + 1, float: lambda v: v / 2, list: lambda v: v[:1]}
    _, *guide = [block.code for block in BLOCKS if block.language == "yaml"]
    for text in guide:
        ((section, settings),) = parse_yaml(text, "printed").items()
        for name, value in settings.items():
            comment = re.findall(r"# (.*)\n", text.split(f"\n  {name}:")[0] + "\n")[-1]
            options = re.findall(r'"(\w+)"', comment)
            if isinstance(value, dict):
                options = [{**value, next(iter(value)): 1}]
            elif isinstance(value, str):
                options = options or ConflictResolver().get_available_strategies()
            else:
                options = [changed[type(value)](value)]
            yield from ((section, name, option) for option in options)


@pytest.mark.parametrize(("section", "name", "value"), list(listed_options()))
def test_every_option_can_be_overridden_in_python(
    tmp_path: Path, section: str, name: str, value: Any
) -> None:
    """Quick start 1 and 2 go on as printed, with the whole configuration and with its section."""
    _, *guide = [block.code for block in BLOCKS if block.language == "yaml"]
    (tmp_path / "config.yaml").write_text("".join(guide))
    config = ConfigLoader.load_config(tmp_path / "config.yaml")
    config[section][name] = value
    assert config[section][name] == value
    assert ConfigLoader.validate_config(config)
    rewarded = []
    for env in (Environment(config), Environment(config["environment"])):
        made_of = config["model"]
        model = DQNAgent(
            made_of["state_size"],
            made_of["action_size"],
            hidden_sizes=made_of["hidden_sizes"],
            activation=made_of["activation"],
            seed=0,
        )
        trainer = Trainer(env, model, config)
        assert trainer.config.value_at(f"{section}.{name}") == (value if name != "type" else "dqn")
        observations = env.reset(seed=0)
        actions = {agent: model.select_action(seen) for agent, seen in observations.items()}
        rewarded.append(env.step(actions)[1])
    assert rewarded[0] == rewarded[1]
    assert len(trainer.train(num_episodes=1, num_steps=3)["episode_rewards"]) == 1


def test_a_trained_agent_does_in_the_printed_loop_what_evaluation_says(root: Path) -> None:
    """Whoever learned with a protocol asks for all that waits, and relies on an agreement."""
    config = ConfigLoader.load_config(root / "rllib_configs" / "specification.yaml")
    config["environment"].update(max_episode_length=50)
    env = Environment(config["environment"])
    model = DQNAgent(config["model"]["state_size"], config["model"]["action_size"], seed=0)
    with torch.no_grad():  # asks for everything, always
        model.online.advantage.bias[-1] = 1e3
    told = Trainer(Environment(config["environment"]), model, config).evaluate(num_episodes=1)
    observations = env.reset(seed=config["training"]["evaluation_seed"])
    total = 0.0
    while env.running:
        actions = {agent: model.select_action(seen) for agent, seen in observations.items()}
        observations, rewards, _, _ = env.step(actions)
        total += sum(rewards.values())
    assert total == pytest.approx(told["avg_reward"])
    assert env.episode_measures["conflict_rate"] == told["conflict_rate"] == 0.0
