"""Bad command lines, configurations and traces exit with code 2, print one error and write no files."""

import gzip
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from camac_dra.run import main

NINES = "9" * 5000

# Pairs of file contents and the expected error message.
YAML = [
    # No configuration at all
    ("", "the file is empty"),
    ("   \n\t\n", "the file is empty"),
    ("# nothing\n", "only comments"),
    ("just words", "must contain a mapping of sections at its top level, got 'just words'"),
    ("- 1\n- 2\n", r"must contain a mapping of sections at its top level, got \[1, 2\]"),
    ("42", "must contain a mapping of sections at its top level, got 42"),
    ("null", "mapping of sections"),
    ("environment: [", "not valid YAML"),
    ("environment: {num_agents: 3", "not valid YAML"),
    ("environment:\n\tnum_agents: 3\n", "line 2, column 1: not valid YAML"),
    ("environment: 3\n---\nmodel: 3\n", "not valid YAML"),
    ("a: *nobody\n", "not valid YAML: found undefined alias"),
    ("environment: '\x07'", "not valid YAML"),
    ("a: &a [*a]\n", "nested more than 50"),
    ("[" * 60 + "]" * 60, "nested more than 50"),
    ("[" * 5000, "nested more than 50|not valid YAML"),
    (
        "a: &a [1,1,1,1,1,1,1,1]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b]\n"
        "d: &d [*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d]\nf: [*e,*e,*e,*e,*e,*e,*e,*e]\n",
        "more than 200000 entries",
    ),
    # Keys
    ("? [1, 2]\n: 3\n", "line 1, column 3: not valid YAML: a key must be a name, got a list"),
    ("environment:\n  ? {a: 1}\n  : 3\n", "a key must be a name, got a mapping"),
    ("environment:\n  ? [[1]]\n  : 3\n  ? [[1]]\n  : 3\n", "a key must be a name, got a list"),
    ("environment: {[1]: 2}\n", "a key must be a name, got a list"),
    ("1: 2\n", "must be a string, got 1. Put it in quotes"),
    ("null: 2\n", "must be a string, got null"),
    ("environment: {true: 2}\n", "must be a string, got true"),
    (
        "environment: {num_agents: 3, num_agents: 4}\n",
        "duplicate key 'num_agents'. It first appears on line 1",
    ),
    ("environment:\n  <<: 3\n", "not valid YAML: expected a mapping"),
    ("enviroment: {}\n", "enviroment: is not a setting. Did you mean 'environment'?"),
    ("num_agents: 3\n", "num_agents: is not a setting. Did you mean 'environment.num_agents'?"),
    ("environment: {num_agent: 3}\n", "num_agent: is not a setting. Did you mean 'environment.num_agents'?"),
    # Tags
    (
        "environment:\n  num_agents: !!int x\n",
        "line 2, column 15: not valid YAML: 'x' is not a valid value for the YAML type !!int",
    ),
    ("environment: {contention: !!float x}\n", "'x' is not a valid value for the YAML type !!float"),
    ("training: {early_stopping: !!bool x}\n", "'x' is not a valid value for the YAML type !!bool"),
    (
        "environment: {seed: !!timestamp x}\n",
        "not valid YAML: 'x' is not a valid value for the YAML type !!timestamp",
    ),
    ("environment: {agent_prefix: !!binary é}\n", "not valid YAML"),
    ("environment: {num_agents: !!int [1]}\n", "not valid YAML: expected a scalar node"),
    ("environment: !!set {num_agents}\n", r"environment: must be a section .* got \{'num_agents'\}"),
    ("environment: !!omap [num_agents: 3]\n", "environment: must be a section"),
    ("environment: !!python/object/apply:os.system ['echo']\n", "could not determine a constructor"),
    ("environment: !mine 3\n", "could not determine a constructor"),
    # Numbers
    (f"environment: {{num_agents: {NINES}}}\n", "5000 digits is too large. Integers must be below 2.63"),
    (f"environment: {{num_agents: 0x{NINES}}}\n", "Integers must be below 2.63"),
    (f"environment: {{contention: {NINES}}}\n", "5000 digits is too large. Integers must be below 2.63"),
    (f"environment: {{contention: {NINES}.5}}\n", "contention: must be a number of at least 0, got inf"),
    ("environment: {num_agents: 1e300}\n", r"num_agents: must be a whole number of at least 1, got 1e\+300"),
    ("environment: {seed: 4294967296}\n", "environment.seed: must be a whole number from 0 to 4294967295"),
    ("environment:\n  num_agents: -3\n", r"must be a whole number of at least 1, got -3 \(line 2\)"),
    ("environment: {num_agents: 0}\n", "num_agents: must be a whole number of at least 1, got 0"),
    ("environment: {num_agents: 2.5}\n", "num_agents: must be a whole number of at least 1, got 2.5"),
    ("environment: {num_agents: '3'}\n", r"got '3' \(this is a string; remove the quotes\)"),
    ("environment: {num_agents: true}\n", "num_agents: must be a whole number of at least 1, got true"),
    ("environment: {num_agents: [3]}\n", r"num_agents: must be a whole number of at least 1, got \[3\]"),
    ("environment: {contention: .nan}\n", "contention: must be a number of at least 0, got nan"),
    (
        "environment: {resource_limits: {cpu: -1.0}}\n",
        "resource_limits.cpu: must be a number above 0, got -1",
    ),
    (
        "environment: {resource_limits: {cpu: .nan}}\n",
        "resource_limits.cpu: must be a number above 0, got nan",
    ),
    (
        "environment: {resource_limits: {cpu: .inf}}\n",
        "resource_limits.cpu: must be a number above 0, got inf",
    ),
    ("environment: {resource_limits: [1, 2]}\n", "resource_limits: must be a mapping"),
    ("training: {time_limit: 0}\n", "training.time_limit: must be a number above 0 or null, got 0"),
    ("training: {time_limit: -.inf}\n", "training.time_limit: must be a number above 0 or null, got -inf"),
    ("training: {clip_param: 1e300}\n", "training.clip_param: must be a number above 0, got inf"),
    ("model: {gamma: 1.5}\n", "model.gamma: must be a number from 0 to 1, got 1.5"),
    ("model: {learning_rate: 0}\n", "model.learning_rate: must be a number above 0, got 0"),
    ("model: {type: market, hidden_sizes: []}\n", "model.hidden_sizes: must have at least one layer"),
    ("model: {hidden_sizes: 64}\n", "model.hidden_sizes: must be a list"),
    ("model: {hidden_sizes: [64, 0]}\n", "model.hidden_sizes.1: must be a whole number of at least 1, got 0"),
    # Settings that need too much memory or time
    ("environment: {num_agents: 1000000000}\n", "environment.num_agents 1000000000: .*memory"),
    ("environment: {num_agents: 1e12, num_resources: 1e6}\n", "environment.num_agents .*memory"),
    ("environment: {num_resources: 1000000000}\n", "environment.num_resources 1000000000: .*memory"),
    ("environment: {observation_size: 1000000000000}\n", "environment.observation_size 10+: .*memory"),
    ("environment: {action_size: 1000000000000}\n", "environment.action_size 10+: .*memory"),
    (
        "environment: {num_agents: 100000, observation_type: full}\n",
        "environment.num_agents 100000: .*memory",
    ),
    (
        "environment: {num_agents: 300000, constraints: {num_groups: 300000}}\n",
        "environment.num_agents 300000: .*memory",
    ),
    (
        "environment: {max_episode_length: 1000000000000}\n",
        "environment.max_episode_length 10+: .* years to produce a first",
    ),
    ("environment: {message_delay: 1000000000000}\n", "environment.message_delay 10+.0: .*memory"),
    ("model: {hidden_sizes: [10000000, 10000000]}\n", "model.hidden_sizes .*memory"),
    ("model: {hidden_sizes: [10000000]}\n", "model.hidden_sizes .*memory"),
    ("model: {recurrent_size: 10000000}\n", "model.recurrent_size 10000000: .*memory"),
    (
        "model: {type: communication, message_size: 1000000000}\nenvironment: {observation_type: graph}\n",
        "model.message_size 1000000000: .*memory",
    ),
    (
        "model: {type: attention, attention_width: 4000000000}\nenvironment: {observation_type: graph}\n",
        "model.attention_width 4000000000: .*memory",
    ),
    ("training: {num_envs: 1000000000}\n", "training.num_envs 1000000000.*memory"),
    ("training: {fragment_length: 1000000000}\n", "training.fragment_length 1000000000.*memory"),
    ("training: {num_workers: 500}\n", "training.num_workers 500: .*memory"),
    ("training: {num_workers: 1000000000}\n", "training.num_workers 1000000000.*memory"),
    ("training: {num_learners: -1}\n", "training.num_learners: must be a whole number of at least 0, got -1"),
    ("training: {torch_threads: 10000}\n", "training.torch_threads 10000: .*memory"),
    ("training: {num_epochs: 1000000000}\n", "training.num_epochs 1000000000: .* years to produce a first"),
    ("training: {evaluation_episodes: 1000000000}\n", "training.evaluation_episodes 1000000000: .*memory"),
    (
        "model: {type: dqn}\ntraining: {replay_buffer_size: 1e12}\n",
        "training.replay_buffer_size 10+: .*memory",
    ),
    # Settings that contradict each other, or the problem
    ("environment: {num_resources: 1}\n", "num_resources: must be at least the number of resource_limits"),
    ("environment: {topology: hexagon}\n", "environment.topology: must be one of fully_connected, ring"),
    ("environment: {topology: graphml}\n", "topology_options.file: is required when topology is 'graphml'"),
    (
        "environment: {topology: graphml, topology_options: {file: no.xml}}\n",
        "the file 'no.xml' does not exist",
    ),
    ("environment: {mechanism: propotional}\n", "Did you mean 'proportional'?"),
    ("environment: {weights: [1.0]}\n", r"environment.weights: must have num_agents \(10\) entries, got 1"),
    ("environment: {constraints: {num_groups: 11}}\n", r"must be at most num_agents \(10\), got 11"),
    (
        "environment: {constraints: {groups: [{name: a, agents: [99], limits: {cpu: 1}}]}}\n",
        r"must be an agent index \(0 to 9\) or id \(agent_0 to agent_9\), got 99",
    ),
    (
        "environment: {constraints: {groups: [{name: a, agents: [agent_99], limits: {cpu: 1}}]}}\n",
        r"must be an agent index \(0 to 9\) or id \(agent_0 to agent_9\), got 'agent_99'",
    ),
    ("environment: {constraints: {agent_limits: {gpu: 1}}}\n", "one of the resources .cpu, memory"),
    ("environment: {reward_fn: nowhere}\n", "reward_fn: must be a dotted path"),
    ("environment: {reward_fn: no.such.thing}\n", "reward_fn: cannot import 'no.such.thing'"),
    (
        "environment: {factory: no.such.maker, max_episode_length: 5}\n",
        "environment.factory: .*no.such.maker",
    ),
    ("environment: {factory: os.getcwd, max_episode_length: 5}\n", "environment.factory: "),
    (
        "environment: {dynamics: {kind: replay}}\n",
        "dynamics.replay: is required when dynamics.kind is 'replay'",
    ),
    (
        "environment: {dynamics: {kind: weather}}\n",
        "dynamics.kind: must be one of synthetic, replay, sessions",
    ),
    (
        "model: {type: dqn}\nenvironment: {action_type: continuous}\n",
        "'dqn' needs discrete or multi_discrete",
    ),
    ("model: {type: transformer}\n", "model.type: must be one of dqn, vdn"),
    ("model: {type: os.getcwd}\n", "model.type must be a subclass of BaseModel or Learner, got 'os.getcwd'"),
    (
        "environment: {action_size: 4}\nmodel: {action_size: 5}\n",
        r"model.action_size: 5 contradicts environment.action_size 4\. Set only one of them \(line 2\)",
    ),
    (
        "model: {type: attention, num_heads: 7}\nenvironment: {observation_type: graph}\n",
        "num_heads: must divide",
    ),
    ("training: {num_gpus: 1}\n", "training.num_gpus: is 1, but torch finds no GPU"),
    (
        "training: {early_stopping: true, evaluation_interval: null}\n",
        "evaluation_interval: is required when early_stopping",
    ),
    ("training: {name: a/b}\n", "training.name: must be the name of a folder"),
    ("training: {name: ''}\n", "training.name: must be a string that is not empty or null, got ''"),
    (f"training: {{name: {'n' * 300}}}\n", "the run's folder cannot be created: File name too long"),
    ("training: {output_dir: bad.yaml}\n", "cannot be created: Not a directory"),
    ('training: {output_dir: "a\\0b"}\n', "training.output_dir: must be the path of a folder"),
    (
        "coordination: {protocol: gossip, message_loss: 1}\n",
        "coordination.message_loss: is gone, so the value 1 .* drops protocol messages.* set it to 0.0",
    ),
    ("coordination: {protocol: telepathy}\n", "protocol: must be one of none, centralized"),
]

JSON = [
    ("", "the file is empty"),
    ("{", "line 1, column 2: not valid JSON"),
    ("{'a': 1}", "not valid JSON: Expecting property name"),
    ("[1, 2]", "must contain a mapping of sections"),
    ("null", "mapping of sections"),
    ('"text"', "must contain a mapping of sections at its top level, got 'text'"),
    ('{"environment": {"num_agents": 3, "num_agents": 4}}', "'num_agents' is given twice"),
    ('{"environment": {"num_agents": NaN}}', "num_agents: must be a whole number of at least 1, got nan"),
    ('{"environment": {"contention": 1e999}}', "contention: must be a number of at least 0, got inf"),
    (
        f'{{"environment": {{"num_agents": {NINES}}}}}',
        "5000 digits is too large. Integers must be below 2.63",
    ),
    ("[" * 100_000, "nested more than 50"),
    ('{"a": ' * 60 + "1" + "}" * 60, "a: is not a setting|nested more than 50"),
    ('{"environment": {"num_agents": 3}} {}', "not valid JSON: Extra data"),
    ('{"environment": {"agent_prefix": "\\ud800"}}', "agent_prefix: must be"),
]

COMMANDS = [
    (["stray"], "invalid choice: 'stray'"),
    (["--config"], "expected one argument"),
    (["--config", "nowhere.yaml"], "nowhere.yaml: no such file"),
    (["--config", "x.yml"], "x.yml: no such file. Did you mean 'x.yaml'?"),
    (["--config", "."], "a configuration file must end in .yaml, .yml or .json"),
    (["--config", "folder.yaml"], "folder.yaml: cannot be read: the path is a folder"),
    (["--config", "latin.yaml"], "latin.yaml, line 2: is not valid UTF-8 text .byte 0xe9."),
    (
        ["--config", "large.yaml"],
        "large.yaml: cannot be read: the file has 5242880 bytes, but the limit is 4194304",
    ),
    (["--config", "endless.yaml"], "endless.yaml: cannot be read: the path is not a regular file"),
    (["--config", "a\0b.yaml"], "cannot be read: stat: embedded null character"),
    (["validate"], "the following arguments are required: FILE"),
    (
        ["--environment.num_agent", "3"],
        "environment.num_agent: is not a setting. Did you mean .*command line",
    ),
    (["--environment.num_agents"], "--environment.num_agents: needs a value"),
    (["--environment.num_agents="], "--environment.num_agents: needs a value"),
    (["--environment.num_agents", "many"], r"num_agents: must be .*got 'many' \(command line\)"),
    (["--environment.num_agents", "[3"], "--environment.num_agents.*: not valid YAML"),
    (["--environment.num_agents", NINES], "5000 digits is too large. Integers must be below 2.63"),
    (["--environment.num_agents", "!!int x"], "'x' is not a valid value for the YAML type !!int"),
    (
        ["--environment.num_agents=3", "--environment.num_agents=4"],
        "--environment.num_agents: is given twice",
    ),
    (["--environment", "3"], "--environment: is a section, not a setting. Use --environment.NAME VALUE"),
    (["--environment.", "3"], "environment.: is not a setting"),
    (["--environment.resource_limits.gpu.x", "3"], "is not a setting|must be a number above 0"),
    (["--environment.resource_limits", "{[1]: 2}"], "a key must be a name, got a list"),
    (["--num_agents", "3"], "--num_agents: is not a setting. Did you mean 'environment.num_agents'"),
    (["--num_workers", "-1"], "training.num_workers: must be .*got -1"),
    (["--num_workers", "many"], "--num_workers: invalid int value: 'many'"),
    (["--num_workers", NINES], "--num_workers: invalid int value"),
    (["--num_workers", "1", "--training.num_workers", "2"], "--training.num_workers: is given twice"),
    (["--num_gpus", "1", "--training.num_gpus", "0.5"], "--training.num_gpus: is given twice"),
    (["--num_gpus", "2"], "training.num_gpus: must be .*got 2"),
    (["--num_gpus", "nan"], "training.num_gpus: must be .*got nan"),
    (["--training.output_dir", "x.yaml/runs"], "cannot be created: Not a directory. Choose another location"),
    (["--training.output_dir", "/proc/runs"], "cannot be created: No such file or directory. Choose another"),
    (["--training.name", "../up"], "training.name: must be the name of a folder"),
    (["--config", "x.yaml", "--address", "nowhere:1"], "--address: cannot connect to a Ray cluster at"),
    (
        ["--config", "x.yaml", "--address", "127.0.0.1:99999"],
        "--address: cannot connect to a Ray cluster at",
    ),
    (["resume"], "the following arguments are required: RUN_OR_CHECKPOINT"),
    (["resume", "nowhere"], "nowhere: no such run or checkpoint"),
    (["resume", "."], "is neither a checkpoint"),
    (["resume", "x.yaml"], "x.yaml: is neither a checkpoint"),
    (["resume", "begun"], "begun: the run stopped before its first checkpoint. Start a new run"),
    (["evaluate", "--checkpoint", "begun"], "begun: the run stopped before its first checkpoint"),
    (["evaluate"], "--checkpoint: is required unless --policy"),
    (["evaluate", "--checkpoint", "nowhere"], "nowhere: no such run or checkpoint"),
    (["evaluate", "--checkpoint", "", "--episodes", "x"], "--episodes: invalid int value: 'x'"),
    (["deploy"], "--checkpoint: is required unless --policy"),
    (["deploy", "--checkpoint", "nowhere"], "nowhere: no such run or checkpoint"),
    (["deploy", "--checkpoint", ".", "--chaos", "storm=1"], r"--chaos\.storm: is not a setting"),
    (["deploy", "--checkpoint", ".", "--interval", "inf"], "--interval must be .*got inf"),
    (["deploy", "--checkpoint", ".", "--quorum", "2"], "--quorum must be from 0 to 1, got 2"),
]

DEMAND = "timestamp,agent_id,resource_type,amount\n"
ROW = "0,agent_0,cpu,1\n"
TRACES = [
    ("", "the file is empty. It needs the columns timestamp,"),
    ("\n\n", "the file is empty. It needs the columns timestamp,"),
    (DEMAND, "has no rows below its header"),
    ("timestamp,agent_id,resource_type\n0,a,cpu\n", "must contain amount .*got timestamp, agent_id"),
    (
        "timestamp,agent,resource_type,amount\n0,a,cpu,1\n",
        "must contain agent_id .*Did you mean 'agent'",
    ),
    ("timestamp,timestamp,agent_id\n", "must contain .* exactly once, got timestamp, timestamp"),
    (DEMAND + "0,agent_0,cpu\n", "line 2: amount must be a finite number, zero or more, got ''"),
    (DEMAND + "0,agent_0,cpu,1,2\n", "line 2: has 5 cells, but the header in line 1 has only 4"),
    (DEMAND + "0,agent_0,cpu,-1\n", "line 2: amount must be a finite number, zero or more, got '-1'"),
    (DEMAND + "0,agent_0,cpu,nan\n", "line 2: amount must be a finite number, .* got 'nan'"),
    (DEMAND + "0,agent_0,cpu,lots\n", "line 2: amount must be a finite number, .* got 'lots'"),
    (DEMAND + f"0,agent_0,cpu,{NINES}\n", "line 2: amount must be a finite number, .* got '999"),
    (DEMAND + "0,agent_9,cpu,1\n", "line 2: agent_id must be .*got 'agent_9'"),
    (DEMAND + "0,agent_0,gpu,1\n", "line 2: resource_type must be .*got 'gpu'"),
    (DEMAND + ROW + "soon,agent_0,cpu,1\n", "line 3: timestamp must be"),
    (DEMAND + ROW + ROW, "line 3: timestamp must not repeat for the same agent and resource, got '0'"),
    (DEMAND + ROW + "1,agent_0,cpu,1\n0.0, agent_0 ,cpu,2\n", "line 4: timestamp must not repeat"),
    (DEMAND + ROW + "1,agent_0,cpu,1\n5,agent_0,cpu,1\n", "timestamps must be evenly spaced|timestamp"),
    (DEMAND + '0,"agent_0,cpu,1\n', "line 2: a quotation mark is never closed"),
    (DEMAND + "0,agent_0,cpu,\0\n", "line"),
]


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a working directory that holds various invalid files."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        "camac_dra.config.requirements.memory_bytes", lambda: 16 * 2**30
    )  # independent of this machine
    monkeypatch.setattr("ray.is_initialized", lambda: False)  # as in a fresh process
    for name in ("RAY_ENABLE_AUTO_CONNECT", "RAY_USAGE_STATS_ENABLED"):
        monkeypatch.setenv(name, os.environ.get(name, "0"))  # commands set them
    (tmp_path / "x.yaml").write_text("training: {num_episodes: 1}\n")
    (tmp_path / "latin.yaml").write_bytes(b"environment:\n  agent_prefix: caf\xe9\n")
    with (tmp_path / "large.yaml").open("wb") as large:
        large.truncate(5 * 2**20)
    (tmp_path / "folder.yaml").mkdir()
    (tmp_path / "endless.yaml").symlink_to("/dev/zero")
    (tmp_path / "begun" / "checkpoints").mkdir(parents=True)
    (tmp_path / "begun" / "config.yaml").write_text("training: {num_episodes: 1}\n")
    (tmp_path / "begun" / ".lock").touch()
    return tmp_path


def assert_rejected(
    folder: Path, arguments: list[str], phrase: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Assert that a command exits with 2, prints one error, and changes no files."""
    before = sorted(folder.rglob("*"))
    try:
        code = main(arguments)
    except SystemExit as error:  # argparse exits instead of returning
        code = int(str(error.code))
    captured = capsys.readouterr()
    assert re.search(phrase, captured.err), captured.err[:2000]
    assert re.search("^(.*\n)*.*error: ", captured.err), captured.err[:2000]
    assert len(captured.err) < 8000
    assert (code, captured.out) == (2, "")
    assert sorted(folder.rglob("*")) == before


def case_ids(cases: list[tuple[str, str]]) -> list[str]:
    return [re.sub(r"\W+", " ", text)[:40] + f" {number}" for number, (text, _) in enumerate(cases)]


@pytest.mark.slow
@pytest.mark.parametrize(("text", "phrase"), YAML, ids=case_ids(YAML))
def test_bad_yaml_is_rejected(
    folder: Path, capsys: pytest.CaptureFixture[str], text: str, phrase: str
) -> None:
    (folder / "bad.yaml").write_text(text)
    assert_rejected(folder, ["--config", "bad.yaml", "--quiet"], phrase, capsys)


@pytest.mark.parametrize(("text", "phrase"), JSON, ids=case_ids(JSON))
def test_bad_json_is_rejected(
    folder: Path, capsys: pytest.CaptureFixture[str], text: str, phrase: str
) -> None:
    (folder / "bad.json").write_text(text)
    assert_rejected(folder, ["validate", "bad.json"], phrase, capsys)


@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "phrase"), COMMANDS, ids=lambda value: str(value)[:60])
@pytest.mark.usefixtures("no_dns")
def test_bad_command_lines_are_rejected(
    folder: Path, capsys: pytest.CaptureFixture[str], arguments: list[str], phrase: str
) -> None:
    assert_rejected(folder, arguments, phrase, capsys)


REPLAY = """
environment:
  num_agents: 2
  num_resources: 1
  max_episode_length: 1
  resource_limits: {cpu: 1}
  dynamics: {kind: replay, replay: {demand: FILE}}
"""


@pytest.mark.slow
@pytest.mark.parametrize(("text", "phrase"), TRACES, ids=case_ids(TRACES))
def test_bad_traces_are_rejected(
    folder: Path, capsys: pytest.CaptureFixture[str], text: str, phrase: str
) -> None:
    (folder / "trace.csv").write_text(text)
    (folder / "replay.yaml").write_text(REPLAY.replace("FILE", "trace.csv"))
    assert_rejected(folder, ["--config", "replay.yaml", "--quiet"], phrase, capsys)


@pytest.mark.slow
@pytest.mark.parametrize("cut", [False, True])
def test_truncated_or_oversized_gzip_traces_are_rejected(
    folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, *, cut: bool
) -> None:
    monkeypatch.setattr("camac_dra.tables.strict_csv.MAX_BYTES", 2**24 + 2**20)
    block = gzip.compress((DEMAND + ROW).encode() + bytes(2**24))
    (folder / "trace.csv.gz").write_bytes(block[:-1000] if cut else block * 640)  # 10 GB out of 10 MB
    (folder / "replay.yaml").write_text(REPLAY.replace("FILE", "trace.csv.gz"))
    phrase = "damaged or incomplete .gz file" if cut else "limit of 17,825,792 bytes when decompressed"
    assert_rejected(folder, ["--config", "replay.yaml", "--quiet"], phrase, capsys)


@pytest.mark.slow
def test_bad_input_makes_the_process_exit_with_code_2_and_print_one_error_line(folder: Path) -> None:
    """Run a real subprocess, to check that there is no traceback and that scripts see the exit code."""
    command = [sys.executable, "-m", "camac_dra.run", "--config", "nowhere.yaml"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    assert re.fullmatch("error: [^\n]+\n", done.stderr), done.stderr
