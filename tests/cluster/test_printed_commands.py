"""The arguments of every documented cluster command pass through Ray and real shells unchanged."""

import re
import shlex
import subprocess
from unittest import mock

import pytest

from camac_dra import run
from camac_dra.config.config_loader import build_config
from tests.cluster.nodes import ROOT
from tests.real_slurm import CAN_WAIT

LAUNCHER = r"(?:ray (?:submit|exec|job submit)|sbatch) "
ON_ITS_OWN_LINE = re.compile(rf"^[ #]*(?:\w+=\S+ )*({LAUNCHER}.+)$", re.MULTILINE)
IN_BACKTICKS = re.compile(rf"`({LAUNCHER}[^`\n]+)`")
# Programs print their arguments. With failglob, bare brackets are an error, as they are in zsh.
PRELUDE = "shopt -s failglob\n" + "".join(
    f"{name}() {{ printf '%s\\0' {name} \"$@\"; }}\n" for name in ("ray", "sbatch", "python", "tensorboard")
)
OWN_SIMULATOR = "../camac-dra/"  # test_launchers.py runs these commands on real nodes
URL = "s3://BUCKET/runs?endpoint_override=HOST:PORT&scheme=http"


def printed_commands():
    """Collect launcher commands from the docs, cluster files and code, skipping bare option mentions."""
    patterns = ("README.md", "docs/**/*.md", "cluster/*.*", "experiments/**/*.py", "camac_dra/**/*.py")
    found = set()
    for path in (path for pattern in patterns for path in ROOT.glob(pattern)):
        text = re.sub(r"\\\n[ #]*", "", path.read_text("utf-8"))
        found.update(ON_ITS_OWN_LINE.findall(text))
        found.update(
            each for each in IN_BACKTICKS.findall(text) if not re.fullmatch(rf"{LAUNCHER}-\S+", each)
        )
    opt_in = shlex.join(["sbatch", *CAN_WAIT])  # submits a user's own job; tested on a real Slurm
    return sorted(each for each in found if not each.startswith(opt_in) and OWN_SIMULATOR not in each)


def through_shell(command):
    """Return the argument list that a shell parses from a command."""
    shell = subprocess.run(["bash", "-c", f"{PRELUDE}{command}\nwait"], capture_output=True, text=True)
    assert not shell.stderr, f"the shell misreads {command}"
    return shell.stdout.split("\0")[:-1]


def sent_by_ray(words):
    """Return the shell command that Ray's own command line sends to the head."""
    from ray.dashboard.modules.job import cli as jobs
    from ray.scripts import scripts

    if words[1] == "job":
        with mock.patch.object(jobs, "_get_sdk_client") as client:
            jobs.submit.main(["--no-wait", *words[3:]], standalone_mode=False)
        return client.return_value.submit_job.call_args.kwargs["entrypoint"]
    with mock.patch.object(scripts, "rsync"), mock.patch.object(scripts, "exec_cluster") as head:
        scripts.cli.commands[words[1]].main(words[2:], standalone_mode=False)
    return head.call_args.kwargs["cmd"]


def deliver_to_cluster(command):
    """Return the program on the cluster and its arguments; fail if a shell changes any on the way."""
    words = through_shell(command)
    assert words == shlex.split(command, comments=True), "the local shell changes the arguments"
    if words[0] == "sbatch":  # sbatch involves no second shell
        return words[words.index("cluster/slurm.sh") :]
    arrived = through_shell(sent_by_ray(words))
    if words[1] == "exec":
        assert arrived == shlex.split(words[-1]), "the head's shell changes the arguments"
    elif words[1] == "job":
        assert arrived == words[words.index("--") + 1 :], "the head's shell changes the arguments"
    else:
        expected = [" ".join(shlex.split(word)) for word in words[words.index("--") + 1 :]]
        assert arrived[2:] == expected, "the head's shell changes the arguments"
    return arrived


def training_options(words):
    """Return the arguments that follow the script or module."""
    return words[1:] if words[0] != "python" else words[3 if words[1] == "-m" else 2 :]


@pytest.mark.slow
@pytest.mark.parametrize("command", printed_commands())
def test_documented_launcher_command_passes_valid_arguments_to_the_cluster(command, monkeypatch):
    def check(options, overrides):
        build_config(options.config, overrides, options.size)
        return 0

    words = deliver_to_cluster(command)
    if words[0] != "tensorboard":
        monkeypatch.chdir(ROOT)
        monkeypatch.setitem(run.COMMANDS, "train", run.Command(check, "", run.COMMANDS["train"].arguments))
        assert run.main(["train", *training_options(words)]) == 0


@pytest.mark.slow
def test_documented_launcher_commands_deliver_urls_and_json_intact():
    commands = printed_commands()
    assert len({re.match(LAUNCHER, command)[0] for command in commands}) == 4
    (quoted,) = (command for command in commands if command.startswith("ray submit") and URL in command)
    assert {URL, "[64, 64]", '["search", "ads"]'} <= set(deliver_to_cluster(quoted))


@pytest.mark.slow
@pytest.mark.parametrize("value", [URL, f"'{URL}'", "'[64, 64]'", "'[64,64]'"])
def test_launcher_command_with_insufficient_shell_quoting_is_detected(value):
    with pytest.raises(AssertionError, match="shell"):
        deliver_to_cluster(
            f"ray submit cluster/local.yaml experiments/train.py -- --storage {value} --num_workers 2"
        )
