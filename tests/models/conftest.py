"""Fixtures that the tests of models share."""

from functools import cache

import pytest


@pytest.fixture(scope="package", autouse=True)
def _shared_onnx_operators():
    """Let all exports use one list of ONNX Script's operators, which torch would build for each."""
    from onnxscript._framework_apis import torch_2_11 as interface

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(interface, "get_torchlib_ops", cache(interface.get_torchlib_ops))
        yield
