"""A check that a public method can be called with given positional arguments and defaults."""

import ast
import inspect

from camac_dra import coordination, environment, models, training, utils

PACKAGES = (environment, models, training, coordination, utils)


def check_signature(class_name: str, definition: str) -> None:
    """Assert that the class has the method ``def name(arguments)``, with any further arguments optional."""
    packages = [package for package in PACKAGES if hasattr(package, class_name)]
    assert len(packages) == 1, f"{class_name} must be importable from exactly one package"
    function = ast.parse(f"{definition}: ...").body[0]
    assert isinstance(function, ast.FunctionDef)
    names = [argument.arg for argument in function.args.args if argument.arg != "self"]
    defaults = [ast.literal_eval(default) for default in function.args.defaults]

    method = getattr(getattr(packages[0], class_name), function.name)
    actual = [p for p in inspect.signature(method).parameters.values() if p.name != "self"]
    leading = actual[: len(names)]
    assert [p.name for p in leading] == names
    assert all(p.kind is p.POSITIONAL_OR_KEYWORD for p in leading)
    assert [p.default for p in leading[len(names) - len(defaults) :]] == defaults
    further = [p for p in actual[len(names) :] if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    assert all(p.default is not p.empty for p in further), "further arguments must be optional"
