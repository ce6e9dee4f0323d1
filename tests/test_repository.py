"""Repository hygiene: locked versions, make targets, package metadata and file formats."""

import importlib.metadata
import inspect
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version

import camac_dra
from camac_dra.environment.third_party.factory import LIBRARIES

# Drop the variables that an outer make (`make test ARGS=-x`) would pass to an inner one.
OUTER = ("MAKE", "MFLAGS", "ARGS", "TESTS", "VENV")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(OUTER)}


def read_lock_file(path: Path) -> dict[str, Requirement]:
    """Return a lock file's requirements by canonical name, including those of the files it includes."""
    requirements: dict[str, Requirement] = {}
    for line in path.read_text().splitlines():
        line = line.strip()
        if line.startswith("-r "):
            requirements |= read_lock_file(path.parent / line[3:])
        elif line and not line.startswith("#"):
            requirement = Requirement(line)
            requirements[canonicalize_name(requirement.name)] = requirement
    return requirements


def tracked_files(root: Path) -> list[Path]:
    """Return the files tracked by git or, without git, the Python files of the package and the tests."""
    try:
        listing = subprocess.run(
            ["git", "ls-files"], cwd=root, capture_output=True, text=True, check=True
        ).stdout
        return [root / name for name in listing.splitlines() if (root / name).is_file()]
    except OSError, subprocess.CalledProcessError:
        return [path for folder in ("camac_dra", "tests") for path in (root / folder).rglob("*.py")]


@pytest.fixture(scope="module")
def metadata(root: Path, tmp_path_factory: pytest.TempPathFactory) -> importlib.metadata.Distribution:
    """Return the package metadata that setup.py generates."""
    folder = tmp_path_factory.mktemp("metadata")
    command = [sys.executable, "setup.py", "-q", "egg_info", "--egg-base", str(folder)]
    result = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, result.stderr
    return importlib.metadata.PathDistribution(folder / "camac_dra.egg-info")


def test_every_requirement_is_locked_to_one_version(root: Path) -> None:
    for name, requirement in read_lock_file(root / "requirements-dev.txt").items():
        (specifier,) = requirement.specifier
        assert specifier.operator == "==", f"{name}: {requirement}"
        assert "*" not in specifier.version
        assert requirement.url is None, "requirements must not use URLs"


@pytest.mark.parametrize("name", ["requirements.txt", "requirements-dev.txt"])
def test_lock_file_contains_no_urls_or_local_paths(root: Path, name: str) -> None:
    text = (root / name).read_text()
    assert not re.search(r"https?:|file:|--index|--find|-e |\+", text)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["requirements.txt", "requirements-dev.txt"])
def test_lock_file_includes_all_transitive_dependencies(root: Path, name: str) -> None:
    """Each requirement of an installed package must be locked at a compatible version."""
    lock = read_lock_file(root / name)
    missing = []
    incompatible = []
    for requirement in lock.values():
        if requirement.marker is not None and not requirement.marker.evaluate():
            continue
        for text in importlib.metadata.requires(requirement.name) or ():
            needed = Requirement(text)
            extras = requirement.extras or {""}
            if needed.marker and not any(needed.marker.evaluate({"extra": extra}) for extra in extras):
                continue
            locked_requirement = lock.get(canonicalize_name(needed.name))
            if locked_requirement is None:
                missing.append(f"{requirement.name} needs {needed}")
            elif not needed.specifier.contains(
                next(iter(locked_requirement.specifier)).version, prereleases=True
            ):
                incompatible.append(f"{requirement.name} needs {needed}, locked is {locked_requirement}")
    # torch's CUDA build depends on extra libraries, which must not be installed with the CPU build.
    missing = [line for line in missing if not re.match(r"torch needs (nvidia|cuda|triton)", line)]
    assert missing == []
    assert incompatible == []


def test_installed_versions_match_the_lock_file(root: Path) -> None:
    differing = {}
    for name, requirement in read_lock_file(root / "requirements-dev.txt").items():
        if requirement.marker is None or requirement.marker.evaluate():
            installed = importlib.metadata.version(name)
            if not requirement.specifier.contains(Version(installed).public):
                differing[name] = f"{installed}, locked {requirement.specifier}"
    assert differing == {}, "run: make distclean test"


@pytest.mark.slow
def test_dependency_ranges_include_the_locked_versions(
    root: Path, metadata: importlib.metadata.Distribution
) -> None:
    lock = read_lock_file(root / "requirements-dev.txt")
    for text in metadata.requires or ():
        requirement = Requirement(text)
        version = next(iter(lock[canonicalize_name(requirement.name)].specifier)).version
        assert requirement.specifier.contains(version), f"{requirement} does not allow {version}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "version"),
    [
        ("tensorboard", "2.20.0"),  # imports pkg_resources
        ("filelock", "3.29.7"),  # lacks lock_descriptor
        ("packaging", "24.1"),  # too old for Ray
        ("matplotlib", "3.10.6"),  # warns at import with current pyparsing
        ("pettingzoo", "1.26.1"),  # lacks make
        ("mpe2", "1.1.1"),  # lacks simple_spread_v4
        ("python-calamine", "0.11.0"),  # lacks load_merged_cells
    ],
)
def test_dependency_ranges_exclude_known_broken_versions(
    metadata: importlib.metadata.Distribution, name: str, version: str
) -> None:
    ranges = {needed.name: needed.specifier for needed in map(Requirement, metadata.requires or ())}
    assert not ranges[name].contains(version)


def test_install_commands_keep_the_upper_bounds_of_setup(root: Path) -> None:
    bounded = dict(re.findall(r'\["(\w+)(>=[\d.]+,<[\d.]+)"\]', (root / "setup.py").read_text()))
    assert bounded
    sources = (
        "README.md",
        "docs/**/*.md",
        "rllib_configs/*.yaml",
        "camac_dra/**/*.py",
        "experiments/**/*.py",
    )
    texts = [file.read_text(encoding="utf-8") for pattern in sources for file in root.glob(pattern)]
    commands = [command for text in texts for command in re.findall(r"pip install ([^`\"\n]+)", text)]
    for argument in [*" ".join(commands).replace("'", "").split(), *LIBRARIES.values()]:
        name = re.match(r"[\w-]*", argument)[0]
        assert name != "camac-dra", "this package is not on PyPI"
        assert argument.endswith(bounded.get(name, "")), argument


@pytest.mark.slow
def test_metadata_declares_the_version_extras_license_and_python_range(
    metadata: importlib.metadata.Distribution,
) -> None:
    assert metadata.version == camac_dra.__version__
    environments = {"pettingzoo", "mpe2", "lbforaging", "rware", "vmas"}
    assert {"test", "dev", "onnx", *environments} == set(metadata.metadata.get_all("Provides-Extra") or ())
    assert metadata.metadata["License"] == "MIT"
    pythons = SpecifierSet(metadata.metadata["Requires-Python"])
    assert pythons.contains("3.14")
    assert not pythons.contains("3.13.9")
    assert not pythons.contains("3.15.0")


def test_torch_is_pinned_without_a_build_suffix(root: Path) -> None:
    assert "torch==2.16.0" in (root / "requirements.txt").read_text().splitlines()


def test_package_includes_the_py_typed_marker(root: Path) -> None:
    assert (root / "camac_dra" / "py.typed").is_file()


@pytest.mark.slow
def test_make_without_a_target_lists_every_command(root: Path) -> None:
    result = subprocess.run(["make"], cwd=root, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    for command in (
        "run",
        "test",
        "check",
        "format",
        "clean",
        "bench",
        "lint",
        "layers",
        "doctor",
        "install",
    ):
        assert re.search(rf"^  make {command} +\S", result.stdout, re.MULTILINE), command


@pytest.mark.slow
def test_make_rejects_an_unsupported_python_version(root: Path, tmp_path: Path) -> None:
    old = tmp_path / "python3"
    old.write_text("#!/bin/sh\nexit 1\n")
    old.chmod(0o755)
    command = ["make", "install", f"PYTHON={old}", f"VENV={tmp_path / 'venv'}"]
    result = subprocess.run(command, cwd=root, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
    assert result.returncode == 2
    assert "is not Python 3.14" in result.stderr
    assert not (tmp_path / "venv").exists()


def test_readme_mentions_make_train_and_make_test(root: Path) -> None:
    text = (root / "README.md").read_text()
    assert re.search(r"^make train +#", text, re.MULTILINE)
    assert re.search(r"^make test\b", text, re.MULTILINE)


@pytest.mark.slow
@pytest.mark.parametrize("failing", ["install-dev", "test", "check", "nothing"])
def test_ci_script_runs_every_step_and_fails_if_any_step_fails(
    root: Path, tmp_path: Path, failing: str
) -> None:
    (tmp_path / ".ci").mkdir()
    shutil.copy(root / ".ci" / "run", tmp_path / ".ci")
    parts = {"install-dev", "install-servers", "test", "check"}
    targets = [f"{name}:\n\t@echo {name}; test {name} != {failing}\n" for name in parts]
    (tmp_path / "Makefile").write_text("\n".join(targets))
    command = [str(tmp_path / ".ci" / "run")]
    result = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
    assert (result.returncode == 0) == (failing == "nothing")
    done = {line.strip() for line in result.stdout.splitlines()} & parts
    assert done == ({"install-dev", "install-servers"} if failing == "install-dev" else parts)


@pytest.mark.parametrize(
    ("words", "arguments"),
    [
        (["train"], '--config "talking_shop" --deploy'),
        (["train", "ARGS=--size full"], '--config "talking_shop" --deploy --size full'),
        (["train", "CONFIG=job_shop"], '--config "job_shop" --deploy'),
        (["run"], "carbon"),
        (["run", "CONFIG=edge"], '--config "edge"'),
        (["run", "ARGS=--training.seed 1"], '--config "market" --training.seed 1'),
    ],
)
def test_make_starts_the_documented_job(root: Path, tmp_path: Path, words: list[str], arguments: str) -> None:
    variables = [f"VENV={tmp_path}", f"PYTHON={sys.executable}", "CONFIG=", "ARGS="]  # not an outer make's
    command = ["make", "--dry-run", *variables, *words]
    printed = subprocess.check_output(command, cwd=root, env=ENVIRONMENT, text=True, timeout=60)
    assert re.findall(r"-m camac_dra\.run (.*\S)", printed) == [arguments]


def test_make_check_runs_all_tests_and_linters(root: Path, tmp_path: Path) -> None:
    def dry_run(*options: str) -> str:
        command = ["make", "--dry-run", *options, "check", f"VENV={tmp_path}", f"PYTHON={sys.executable}"]
        return subprocess.check_output(command, cwd=root, env=ENVIRONMENT, text=True, timeout=60)

    fast = '-m "smoke or not slow"'
    others = ['-m "slow and not smoke"', "--cluster", "ruff format", "ruff check", "mypy", "lint-imports"]
    everything = dry_run()
    assert [part for part in (fast, *others) if part not in everything] == []
    after_fast_tier = dry_run("--assume-old=test")
    assert [part for part in (fast, *others) if part not in after_fast_tier] == [fast]


def test_all_tools_use_the_same_line_length(root: Path) -> None:
    tools = tomllib.loads((root / "pyproject.toml").read_text())["tool"]
    lengths = tools["ruff"], tools["black"], tools["isort"], tools["pylint"]["format"]
    assert [next(value for key, value in section.items() if "length" in key) for section in lengths] == [
        110
    ] * 4
    assert tools["pytest"]["ini_options"]["filterwarnings"][0] == "error"


def test_text_files_have_portable_line_endings_and_paths(root: Path) -> None:
    suffixes = (".py", ".toml", ".txt", ".md", ".yaml", ".yml", ".json", "")
    carriage_returns = []
    absolute_paths = []
    missing_final_newline = []
    for path in tracked_files(root):
        is_verbatim = {"data", "rllib_checkpoint"} & set(path.relative_to(root).parts)
        if path.suffix in suffixes and not is_verbatim:
            content = path.read_bytes()
            carriage_returns += [path] if b"\r" in content else []
            absolute_paths += [path] if str(root).encode() in content else []
            missing_final_newline += [path] if content and not content.endswith(b"\n") else []
    assert (carriage_returns, absolute_paths, missing_final_newline) == ([], [], [])


def test_configurations_are_standard_yaml(root: Path) -> None:
    for path in (root / "rllib_configs").glob("*.yaml"):
        assert isinstance(yaml.safe_load(path.read_text()), dict), path


def test_image_tags_and_the_table_of_releases_have_the_current_version(root: Path) -> None:
    texts = [file.read_text() for file in (root / "cluster").iterdir() if file.is_file()]
    assert set(re.findall(r"REGISTRY/camac-dra:([\d.]+)", "".join(texts))) == {camac_dra.__version__}
    assert f"\n| {camac_dra.__version__} |" in (root / "CHANGELOG.md").read_text()


def test_pre_commit_runs_the_linters_of_make_lint(root: Path) -> None:
    recipe = re.search(r"^lint:.*?\n\n", (root / "Makefile").read_text(), re.MULTILINE | re.DOTALL)[0]
    linters = re.findall(r"\$\(bin\)/(.*?)(?: \$\(code\))? \|\|", recipe)
    (local,) = yaml.safe_load((root / ".pre-commit-config.yaml").read_text())["repos"]
    hooks = [hook["entry"].removesuffix(" --force-exclude") for hook in local["hooks"]]
    assert hooks == [f".venv/bin/{linter}" for linter in linters]


def test_changelog_and_license_are_up_to_date(root: Path) -> None:
    assert f"## {camac_dra.__version__}" in (root / "CHANGELOG.md").read_text()
    license_text = (root / "LICENSE").read_text()
    assert license_text.startswith("MIT License\n\nCopyright (c) 2024 Mudd Sair Sharif and contributors")


@pytest.mark.slow
def test_the_annotations_of_every_function_and_class_can_be_evaluated(root: Path) -> None:
    """`inspect.signature` evaluates them, and Ray calls it for every actor and task."""
    for file in (root / "camac_dra").rglob("[!_]*.py"):
        module = importlib.import_module(".".join(file.relative_to(root).with_suffix("").parts))
        own = [
            value for value in vars(module).values() if getattr(value, "__module__", "") == module.__name__
        ]
        members = [member for value in own if inspect.isclass(value) for member in vars(value).values()]
        for definition in (module, *own, *members):
            function = getattr(definition, "__func__", definition)
            if inspect.ismodule(function) or inspect.isclass(function) or inspect.isfunction(function):
                inspect.get_annotations(function)
