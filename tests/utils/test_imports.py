"""One module imports the code that users name, and it refuses untrusted names."""

import ast
import copy
import pickle
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from camac_dra.config.config_loader import import_callable
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.utils.errors import CheckpointError, ConfigurationError
from camac_dra.utils.imports import UntrustedName, importing_only

SETTING = "environment.reward_fn"
# Functions that import or run what a string names: by their own name, and together with their owner's.
IMPORTERS = {"import_module", "__import__", "resolve_name", "locate", "run_module", "run_path", "exec_module"}
IMPORTERS |= {"entry_points", "from_checkpoint", "restore_from_path", "unsafe_load", "full_load"}
QUALIFIED_IMPORTERS = {"eval", "exec", "gymnasium.make", "gymnasium.make_vec", "Tuner.restore"}
# The files that call one, and why no stored name can reach the call unchecked.
REASONS = {
    "migrations/simulators.py": "the modules of its own table",
    "utils/imports.py": "checks the name",
    "environment/third_party/factory.py": "calls check_importable first",
    "training/studies/search.py": "Ray Tune's own state, of which the manual warns",
    "utils/child_main.py": "a module of this package, which the parent process names",
    "apps/plants/guard_process.py": "a function of this package, which the parent process names",
    **dict.fromkeys(
        [
            "deployment/runtime/deployment.py",
            "environment/observations/observer.py",
            "migrations/stored_names.py",
            "models/__init__.py",
            "training/algorithms/learner.py",
            "training/online_learning.py",
            "training/studies/benchmark.py",
            "utils/entry_points.py",
        ],
        "the name comes from a table in this package",
    ),
}


def dynamic_imports(source: str) -> Iterator[str]:
    """Yield the functions in ``source`` that import a name other than a literal."""
    if not any(f"{name}(" in source for name in IMPORTERS | QUALIFIED_IMPORTERS):  # parsing is slow
        return
    for call in ast.walk(ast.parse(source)):
        if isinstance(call, ast.Call) and not (call.args and isinstance(call.args[0], ast.Constant)):
            name = ast.unparse(call.func)
            if name.rpartition(".")[2] in IMPORTERS or name in QUALIFIED_IMPORTERS:
                yield name


def test_no_other_file_imports_a_computed_name(root: Path) -> None:
    package = root / "camac_dra"
    found = {
        file.relative_to(package).as_posix(): calls
        for file in package.rglob("*.py")
        if (calls := list(dynamic_imports(file.read_text("utf-8"))))
    }
    assert found.keys() == REASONS.keys(), "import users' code with camac_dra.utils.imports.import_object"
    with_several = {file for file, calls in found.items() if len(calls) > 1}
    assert with_several == {"utils/imports.py", "utils/entry_points.py"}


def test_a_new_setting_imports_nothing_until_it_is_listed() -> None:
    with pytest.raises(LookupError, match=r"training\.callback: must be listed in CODE_SETTINGS"):
        import_callable("json.loads", "training.callback")


def test_a_module_that_its_package_exports_as_an_attribute_is_found(tmp_path, monkeypatch) -> None:
    files = {
        "__init__": "from robots.envs import arms_v1",
        "envs/__init__": "",
        "envs/arms_v1": "def parallel_env(): return 'arms'",
        "legs_v1": "import absent_physics",
    }
    (tmp_path / "robots/envs").mkdir(parents=True)
    for name, code in files.items():
        (tmp_path / f"robots/{name}.py").write_text(code, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    causes = {
        "robots.arms_v1.env": "has no attribute 'env'",
        "robots.arms_v2.env": "No module named 'robots.arms_v2'",
        "robots.legs_v1.env": "No module named 'absent_physics'",
    }
    with patch.dict(sys.modules):
        assert import_callable("robots.arms_v1.parallel_env", SETTING)() == "arms"
        for path, cause in causes.items():
            with pytest.raises(ConfigurationError, match=cause):
                import_callable(path, SETTING)


def test_a_block_imports_only_the_given_names_and_the_packages_own() -> None:
    with importing_only(["copy.copy"]):
        assert import_callable("copy.copy", SETTING) is copy.copy
        assert import_callable("camac_dra.utils.errors.CheckpointError", SETTING) is CheckpointError
        with pytest.raises(CheckpointError, match="not trusted"):
            import_callable("copy.deepcopy", SETTING)
    assert import_callable("copy.deepcopy", SETTING) is copy.deepcopy


@pytest.mark.parametrize(
    "name", ["json.loads", "camac_dra.run.main", "CartPole-v1", "json:Game-v0", "mpe2.simple_spread_v3.env"]
)
def test_an_untrusted_name_is_refused_in_other_processes_too(name: str) -> None:
    factory = pickle.loads(pickle.dumps(copy.deepcopy(ThirdPartyFactory(UntrustedName(name)))))
    with pytest.raises(CheckpointError, match=r"not trusted\. To trust the whole checkpoint, pass --trust"):
        factory.make()
