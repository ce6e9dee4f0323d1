"""The code and commands in the documentation run as written."""

import argparse
import re
import runpy
import shlex
from collections.abc import Iterator
from contextlib import chdir
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from camac_dra import run
from camac_dra.apps.holding import schedulers
from camac_dra.models.heuristics import HEURISTICS
from camac_dra.run import main
from camac_dra.utils.config.config_file import SHIPPED
from camac_dra.utils.config.config_loader import build_config
from tests.apps.holding.fakes import FakeScheduler

ROOT = Path(__file__).resolve().parent.parent
MANUAL = (
    "guide",
    "learning",
    "price_results",
    "models",
    "custom",
    "environments",
    "benchmarks",
    "python",
    "coordination",
    "deployment",
    "holding",
    "measurements",
)
NAMES = ("README.md", *(f"docs/{page}.md" for page in MANUAL))
TEXTS = {name: (ROOT / name).read_text() for name in NAMES}
BLOCKS = re.findall(r"\*\*([^*\n]+)\*\*\n\n```python\n((?:.*\n)*?)```", "\n".join(TEXTS.values()))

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


def commands(text: str) -> list[list[str]]:
    """Return the arguments of each ``camac_dra.run`` command in blocks and inline code, in reading order."""
    snippets = re.findall(r"```bash\n(.*?)```|```.*?```|`(python -m camac_dra\.run[^`]*)`", text, re.DOTALL)
    lines = []
    for block, inline in snippets:
        lines += block.replace("\\\n", "").splitlines() or [inline.replace("\n", " ")]
    called = [shlex.split(line, comments=True) for line in lines if "-m camac_dra.run " in line]
    called = [shlex.split(words[-1]) if words[:2] == ["ray", "exec"] else words for words in called]
    return [words[words.index("camac_dra.run") + 1 :] for words in called]


def test_readme_is_short() -> None:
    assert len(TEXTS["README.md"].split()) < 900


def test_examples_are_extracted_from_the_docs() -> None:
    assert len(BLOCKS) >= 10
    assert len(CUSTOM_EXAMPLES) == 1


def test_readme_agents_run_from_a_file_and_talk(
    ray_cluster: Any, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (code,) = re.findall(r"```python\n(.*?)```", TEXTS["README.md"], re.DOTALL)
    (counts,) = re.findall(r"# Messages: (.+)", code)
    (tmp_path / "neighbours.py").write_text(code)
    runpy.run_path(str(tmp_path / "neighbours.py"), run_name="__main__")
    output = " ".join(capsys.readouterr().out.split())
    assert f"Messages: {counts}" in output
    assert "Fallbacks: none" in output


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


DOCS = sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md"))
PAGES = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "cluster/README.md", "examples/README.md", *DOCS]


@pytest.mark.parametrize("page", PAGES)
def test_links_and_images_are_not_broken(page: str, root: Path) -> None:
    links = re.findall(r"\]\(([^)#\s]+)(?:#[^)]*)?\)", (root / page).read_text())
    targets = [(root / page).parent / link for link in links if not link.startswith("http")]
    assert [place for place in targets if not place.exists()] == []
    for file, anchor in re.findall(r"\]\(([\w./]*)#([\w-]+)\)", (root / page).read_text()):
        text = ((root / page).parent / file if file else root / page).read_text()
        headings = re.findall(r"^#+ (.+)", text, re.MULTILINE)
        assert anchor in [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


@pytest.mark.parametrize("name", TEXTS)
def test_files_mentioned_in_the_docs_exist(name: str, root: Path) -> None:
    named = set(
        re.findall(r"\b(?:rllib_configs|cluster|examples|experiments|docs|camac_dra)/[\w./-]+\w", TEXTS[name])
    )
    assert named
    missing = [name for name in named if not (root / name).exists()]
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
def folder_with_fake_slurm(tmp_path: Path) -> Iterator[None]:
    """Avoid ``monkeypatch``, which would turn off the cache of baselines."""
    with (
        patch.object(schedulers, "SCHEDULERS", {"slurm": lambda target, shadow: FakeScheduler()}),
        chdir(tmp_path),
    ):
        yield


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # RLlib's own
@pytest.mark.usefixtures("folder_with_fake_slurm")
def test_readme_commands_succeed_when_run_in_order(ray_cluster: Any, tmp_path: Path) -> None:
    """Run the README's commands, and the first deployments of the operators' pages."""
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

    (tmp_path / "examples").symlink_to(ROOT / "examples")

    def trained() -> Path:
        return max(path.parent for path in Path("runs").glob("*/checkpoints"))

    holding = [words for words in commands(TEXTS["docs/holding.md"]) if words[0] == "deploy"]
    done = []
    main_job, *others = commands(TEXTS["README.md"])
    others += map(str.split, ON_OWN_TABLES)
    for_any_run, with_protocol, *_ = commands(TEXTS["docs/deployment.md"])
    for words in [main_job, for_any_run, *others, *holding[:2], with_protocol]:
        words = [str(trained()) if word == "runs/NAME" else word for word in words]
        if {"talking_shop", "job_shop", "own_shop", "examples/channel.yaml"} & {*words}:
            words += ["--training.total_envs", "8", "--training.evaluation_episodes", "1"]
        if "slurm:" in words:  # it would poll until it is stopped
            words += ["--steps", "1"]
        assert main([*words, *(SHORT_RUN if words[0].startswith("--") else [])]) == 0
        done.append(words[0])
    assert done[:8] == [
        "--config",
        "deploy",
        "--config",
        "--config",
        "schedule",
        "schedule",
        "--config",
        "plan",
    ]
    assert done[8:] == ["init", "--config", "plan", "plan", *["deploy"] * 3]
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
