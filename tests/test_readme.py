"""The code and commands in the documentation run as written."""

import argparse
import re
import runpy
import shlex
from collections.abc import Iterator
from contextlib import chdir
from dataclasses import replace
from io import BytesIO
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from camac_dra import run
from camac_dra.apps.holding import schedulers
from camac_dra.config.config_file import SHIPPED
from camac_dra.config.config_loader import build_config
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.run import main
from tests.apps.holding.fakes import FakeScheduler
from tests.cluster.test_printed_commands import printed_commands

ROOT = Path(__file__).resolve().parent.parent
DOCS = sorted(path.relative_to(ROOT).as_posix() for path in (ROOT / "docs").rglob("*.md"))
WRITTEN = [page for page in DOCS if page != "docs/settings.md" and not page.startswith("docs/api/")]
PAGES = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "cluster/README.md", "examples/README.md", *DOCS]
TEXTS = {name: (ROOT / name).read_text("utf-8") for name in ("README.md", *WRITTEN)}
FIRST_PAGES = ("README.md", "docs/getting_started.md", "docs/coordination.md")  # all of their code runs

PYTHON_BLOCK = r"```python\n((?:.*\n)*?)```"
COORDINATION_BLOCKS = re.findall(PYTHON_BLOCK, TEXTS["docs/coordination.md"])
BLOCKS = re.findall(
    rf"\*\*([^*\n]+)\*\*\n\n{PYTHON_BLOCK}",
    "\n".join(text for name, text in TEXTS.items() if name not in FIRST_PAGES),
)
CUSTOM_EXAMPLES = re.findall(
    r"^`(\w+)\.py`:\n\n```python\n((?:.*\n)*?)```\n\n```bash\npython -m camac_dra\.run ((?:.*\n)*?)```",
    TEXTS["docs/custom.md"],
    re.MULTILINE,
)
ON_OWN_TABLES = (  # the operators' pages begin where these end
    "init demand.csv --patience 12h --price carbon.csv --output my.yaml",
    "--config my.yaml",
    "plan jobs.txt --price carbon.csv --patience 12h",
    "plan demand.csv",
)
SHORT_RUN = ["--training.num_episodes", "2", "--quiet"]
FEW_ENVIRONMENTS = ["--training.total_envs", "8", "--training.evaluation_episodes", "1"]
# The tutorial's installation by hand, and the line of the Makefile that does the same in every CI run.
INSTALLATION = {
    "python3.14 -m venv .venv": "$(PYTHON) -m venv $(VENV)",
    "source .venv/bin/activate": "bin := $(VENV)/bin",
    "python install_torch.py": "$(bin)/python install_torch.py",
    "python -m pip install -r requirements.txt": "$(pip) -r requirements.txt",
    "python -m pip install --no-deps -e .": "$(pip) --no-deps --no-build-isolation --editable .",
    "python -m camac_dra.precompile": "$(bin)/python -m camac_dra.precompile",
}
TENSORBOARD = "tensorboard --logdir runs"
NEIGHBOURS = """
from camac_dra.coordination import Agent
from camac_dra.deployment import deploy_agent


class Neighbour(Agent):
    def act(self, observation):
        backlog = float(observation[5:10].mean())
        for neighbour in self.neighbors:
            self.send_message(neighbour, {"backlog": backlog})
        gives_way = any(message["backlog"] > backlog for _, message in self.messages)
        self.messages.clear()
        return 2 if gives_way else 4


print(deploy_agent(Neighbour, overrides={"environment.topology": "ring"}, steps=20).text())
"""
uses_rllib = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own


def commands(text: str) -> list[list[str]]:
    """Return the arguments of each ``camac_dra.run`` command in blocks and inline code, in reading order."""
    snippets = re.findall(r"```bash\n(.*?)```|```.*?```|`(python -m camac_dra\.run[^`]*)`", text, re.DOTALL)
    lines = []
    for block, inline in snippets:
        lines += block.replace("\\\n", "").splitlines() or [inline.replace("\n", " ")]
    called = [shlex.split(line, comments=True) for line in lines if "-m camac_dra.run " in line]
    called = [shlex.split(words[-1]) if words[:2] == ["ray", "exec"] else words for words in called]
    return [words[words.index("camac_dra.run") + 1 :] for words in called]


def run_as_script(code: str, capsys: pytest.CaptureFixture[str]) -> str:
    """Run code from a file in the current folder, with two episodes, and return its output on one line."""
    short = '{"training.num_episodes": 2, "training.total_envs": 2, "training.evaluation_episodes": 2}'
    Path("script.py").write_text(code.replace(", settings)", f", settings | {short})"), "utf-8")
    runpy.run_path("script.py", run_name="__main__")
    return " ".join(capsys.readouterr().out.split())


def tags_in_tensorboard(command: str) -> set[str]:
    """Return the curves that a TensorBoard command finds, without starting its server."""
    from tensorboard.backend.event_processing.event_multiplexer import EventMultiplexer
    from tensorboard.plugins.core.core_plugin import CorePluginLoader
    from tensorboard.program import TensorBoard

    program = TensorBoard(plugins=[CorePluginLoader()], assets_zip_provider=BytesIO)
    program.configure(shlex.split(command))
    runs = EventMultiplexer().AddRunsFromDirectory(program.flags.logdir).Reload().Runs()
    return {tag for tags in runs.values() for tag in tags["scalars"]}


@pytest.fixture
def project_folder(tmp_path: Path) -> Iterator[None]:
    """Stand in for the project's folder, which the runs would litter."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    with chdir(tmp_path):
        yield


def test_readme_has_under_700_words() -> None:
    assert len(TEXTS["README.md"].split()) < 700


def test_written_pages_have_at_most_35000_words() -> None:
    assert sum(len(TEXTS[page].split()) for page in WRITTEN) <= 35_000


def test_examples_are_extracted_from_the_docs() -> None:
    assert len(BLOCKS) >= 2
    assert len(COORDINATION_BLOCKS) >= 5
    assert len(CUSTOM_EXAMPLES) == 1


def test_every_command_and_block_of_the_first_pages_has_a_test() -> None:
    """A new one needs a test, and a line here."""
    readme, tutorial, coordination = (TEXTS[page] for page in FIRST_PAGES)
    assert len(re.findall(PYTHON_BLOCK, readme)) == len(commands(coordination)) == 1
    assert not re.findall(PYTHON_BLOCK, tutorial)
    assert commands(readme) == [list(run.MAIN_JOB)]
    assert len(commands(tutorial)) == 3
    assert f"`{TENSORBOARD}`" in readme

    blocks = re.findall(r"```bash\n(.*?)```", readme + tutorial + coordination, re.DOTALL)
    lines = {" ".join(shlex.split(line, comments=True)) for block in blocks for line in block.splitlines()}
    makefile = (ROOT / "Makefile").read_text()
    assert [line for line in INSTALLATION.values() if line not in makefile] == []
    # test_printed_commands.py passes this line through Ray; test_launchers.py submits on real nodes.
    (submit,) = [line for line in printed_commands() if line in readme]
    others = {line for line in lines if not line.startswith("python -m camac_dra.run")}
    # test_repository.py checks that make train starts the main job, and that CI runs make test.
    assert others == {"make train", "make test", submit, TENSORBOARD, *INSTALLATION}


def test_tutorial_has_the_commands_that_the_test_of_the_channel_runs() -> None:
    """``test_examples.py`` runs them in full, and deploys with faults."""
    train, deploy, main_job = commands(TEXTS["docs/getting_started.md"])
    tested = [words for words in commands(TEXTS["docs/environments.md"]) if "channel" in " ".join(words)]
    assert (train, deploy) == (tested[0], tested[1][: len(deploy)])
    assert main_job == []  # test_main_job.py


@uses_rllib
@pytest.mark.usefixtures("ray_cluster", "project_folder")
def test_readme_script_trains_compares_and_deploys(capsys: pytest.CaptureFixture[str]) -> None:
    (code,) = re.findall(PYTHON_BLOCK, TEXTS["README.md"])
    output = run_as_script(code, capsys)
    assert re.search("trained .* take_turns .* no_messages .* Decisions: 50 .* Fallbacks: none", output)
    assert " learned messages, " in output
    assert "Messages: 0 sent" not in output


@pytest.mark.usefixtures("ray_cluster", "project_folder")
def test_agents_run_from_a_file_and_talk(capsys: pytest.CaptureFixture[str]) -> None:
    output = run_as_script(NEIGHBOURS, capsys)
    assert "Messages: 400 sent, 380 delivered, 0 dead, 20 waiting" in output
    assert "Fallbacks: none" in output


@pytest.mark.usefixtures("ray_cluster", "project_folder")
@pytest.mark.parametrize("number", range(len(COORDINATION_BLOCKS)))
def test_coordination_block_runs(number: int, capsys: pytest.CaptureFixture[str]) -> None:
    code = COORDINATION_BLOCKS[number]
    output = run_as_script(code, capsys)
    assert output
    for expected in re.findall(r"^print\(.*\)  # ([\[({].*)$", code, re.MULTILINE):
        assert expected in output
    if "claims" in code:
        assert "conflict rate" in output
    if "deploy_agent" in code:
        assert re.search(r"Fallbacks: none .*Messages: [1-9][\d,]* sent, [1-9][\d,]* delivered", output)


@pytest.mark.usefixtures("ray_cluster", "project_folder")
def test_coordination_command_trains_and_deploys_talking_cars(capsys: pytest.CaptureFixture[str]) -> None:
    (words,) = commands(TEXTS["docs/coordination.md"])
    shortened = re.sub(r"(?<=_episodes )\d+", "2", shlex.join(words))
    assert main([*shlex.split(shortened), "--training.total_envs", "2", "--quiet"]) == 0
    assert "no_messages" in capsys.readouterr().out
    assert next(Path("runs").glob("*/deployed/decisions.csv")).stat().st_size


@pytest.mark.slow
@pytest.mark.parametrize(("title", "code"), BLOCKS, ids=[title for title, _ in BLOCKS])
def test_quick_start_runs(
    title: str, code: str, root: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(root)
    exec(code, {"__name__": "__main__"})
    printed = capsys.readouterr().out
    # A trailing comment on a print call gives its expected output.
    for expected in re.findall(r"^print\(.*\)  # ([\[({].*)$", code, re.MULTILINE):
        assert expected in printed


@pytest.mark.parametrize("page", PAGES)
def test_links_and_images_are_not_broken(page: str, root: Path) -> None:
    links = re.findall(r"\]\(([^)#\s]+)(?:#[^)]*)?\)", (root / page).read_text())
    targets = [(root / page).parent / link for link in links if not link.startswith("http")]
    assert [place for place in targets if not place.exists()] == []
    for file, anchor in re.findall(r"\]\(([\w./]*)#([\w-]+)\)", (root / page).read_text()):
        text = ((root / page).parent / file if file else root / page).read_text()
        headings = re.findall(r"^#+ (.+)", text, re.MULTILINE)
        assert anchor in [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


@pytest.mark.parametrize("name", sorted(TEXTS.keys() - {"docs/development.md"}))  # it has the next test
def test_files_mentioned_in_the_docs_exist(name: str, root: Path) -> None:
    named = set(
        re.findall(r"\b(?:rllib_configs|cluster|examples|experiments|docs|camac_dra)/[\w./-]+\w", TEXTS[name])
    )
    assert named or name not in FIRST_PAGES
    missing = [name for name in named if "NAME" not in name and not (root / name).exists()]
    assert missing == []


def test_source_files_mentioned_in_the_development_guide_exist(root: Path) -> None:
    named = re.findall(r"`([\w/]+\.py)`", (root / "docs" / "development.md").read_text())
    files = [path.as_posix() for top in ("camac_dra", "tests") for path in (root / top).rglob("*.py")]
    files += [path.as_posix() for path in root.glob("*.py")]
    assert named
    assert [name for name in named if not any(file.endswith(f"/{name}") for file in files)] == []


def test_manual_describes_every_heuristic(root: Path) -> None:
    page = (root / "docs" / "evaluation.md").read_text()
    for name, rule in HEURISTICS.items():
        assert f"| `{name}` | {rule.description} |" in page


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES)
def test_documented_commands_have_valid_arguments(
    page: str, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every option and setting in a command exists, and is valid for the configuration that it names."""
    validated = []

    def validate(options: argparse.Namespace, overrides: dict[str, Any]) -> int:
        config = getattr(options, "config", None)
        if config is None or config in SHIPPED or (root / config).exists():
            is_stored = config is None and getattr(options, "checkpoint", None)  # its settings are unknown
            lenient = {"refuse_unused": "none"} if is_stored else {}
            build_config(config, overrides, getattr(options, "size", None), **lenient)
        validated.append(options.command)
        return 0

    monkeypatch.chdir(root)
    monkeypatch.setattr(
        run, "COMMANDS", {name: replace(entry, run=validate) for name, entry in run.COMMANDS.items()}
    )
    documented = commands((root / page).read_text())
    assert [words for words in documented if main(words) != 0] == []
    assert len(validated) == len(documented)


@pytest.fixture
def fake_slurm() -> Iterator[None]:
    """Avoid ``monkeypatch``, which would turn off the cache of baselines."""
    with patch.object(schedulers, "SCHEDULERS", {"slurm": lambda target, shadow: FakeScheduler()}):
        yield


@uses_rllib
@pytest.mark.usefixtures("ray_cluster", "project_folder", "fake_slurm")
def test_documented_commands_succeed_when_run_in_order(tmp_path: Path) -> None:
    """Run the main job, and the first commands of the applications' and the operators' pages."""
    times = [f"2026-01-{1 + hour // 24:02}T{hour % 24:02}:00" for hour in range(240)]
    rows = [
        f"{time},{team},{1 + (hour + shift) % 24}"
        for hour, time in enumerate(times)
        for shift, team in enumerate(("maps", "search"))
    ]
    (tmp_path / "demand.csv").write_text("\n".join(["time,team,gpus", *rows]))
    prices = [f"{time},{0.1 + 0.01 * (hour % 24):.2f}" for hour, time in enumerate(times)]
    (tmp_path / "carbon.csv").write_text("\n".join(["time,carbon", *prices]))
    log = [f"maps|{time}:00|02:00:00|03:00:00|8" for time in times[::7]]
    (tmp_path / "jobs.txt").write_text("\n".join(["Account|Submit|Elapsed|Timelimit|AllocCPUS", *log]))

    def trained() -> Path:
        return max(path.parent for path in Path("runs").glob("*/checkpoints"))

    (main_job,) = commands(TEXTS["README.md"])
    for_any_run, with_protocol, *_ = commands(TEXTS["docs/deployment.md"])
    job_shop, own_routes, *_, own_shop = commands(TEXTS["docs/apps/shops.md"])
    gpu_teams, *_ = commands(TEXTS["docs/apps/capacity.md"])
    holding = [words for words in commands(TEXTS["docs/apps/carbon.md"]) if "slurm:" in words][:2]
    shops = [main_job, for_any_run, job_shop, own_routes, own_shop]
    done = []
    for words in [*shops, gpu_teams, *map(str.split, ON_OWN_TABLES), *holding, with_protocol]:
        words = [str(trained()) if word == "runs/NAME" else word for word in words]
        if {"talking_shop", "job_shop", "own_shop"} & {*words}:
            words += FEW_ENVIRONMENTS
        if "slurm:" in words:  # it would poll until it is stopped
            words += ["--steps", "1"]
        assert main([*words, *(SHORT_RUN if words[0].startswith("--") else [])]) == 0
        done.append(words[1] if words[0] == "--config" else words[0])
        if len(done) == 1:
            assert "0_overview/0_gap" in tags_in_tensorboard(TENSORBOARD)
    assert done[:6] == ["talking_shop", "deploy", "job_shop", "schedule", "own_shop", "plan"]
    assert done[6:] == ["init", "my.yaml", "plan", "plan", *["deploy"] * 3]
    assert next(Path("runs").glob("*/report.html")).exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "code", "arguments"), CUSTOM_EXAMPLES, ids=[module for module, _, _ in CUSTOM_EXAMPLES]
)
def test_custom_code_examples_train_successfully(
    module: str,
    code: str,
    arguments: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Each example runs from a folder that contains only its file."""
    (tmp_path / f"{module}.py").write_text(code)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    shortest_run = "--training.num_envs 2 --training.num_episodes 2 --training.evaluation_episodes 1 --quiet"
    shortest_run += " --environment.max_episode_length 20"
    assert main([*shlex.split(arguments.replace("\\\n", "")), *shortest_run.split()]) == 0
    assert "trained" in capsys.readouterr().out
