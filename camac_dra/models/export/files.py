"""Writes a policy as ONNX files, with torch's exporter."""

import json
import logging
import os
import re
import sys
import textwrap
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr
from io import StringIO
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import torch

from camac_dra import __version__
from camac_dra.models.acting import JointPolicy
from camac_dra.models.export.check import check_graph, random_inputs
from camac_dra.models.export.graph import SENDERS, PolicyGraph
from camac_dra.models.team import PolicyMapping
from camac_dra.utils.errors import CapabilityError, ConfigurationError, OutputError
from camac_dra.utils.files import atomic_write_files, writable_directory

os.environ.setdefault("ORT_DISABLE_TELEMETRY", "1")  # otherwise ONNX Runtime reports its use to Microsoft
try:
    import onnx
    import onnxruntime
    from onnxscript import opset20 as op
except ImportError as error:
    raise ConfigurationError(
        f"export: needs the extra 'onnx' ({error}). Run: pip install onnx onnxscript onnxruntime"
    ) from None

PRODUCER = "camac-dra"


def export_policy(policy: JointPolicy, output: Path) -> dict[Path, dict[str, Any]]:
    """Write a checked file for each network and pair of spaces, and return each file's metadata.

    A single file is ``output``. Several have a policy's or an agent's name before the suffix. Only earlier
    exports are replaced, and nothing is written unless all files can be.

    Raises:
        CapabilityError: the policy cannot be exported.
        OutputError: a file cannot be written, or another one is in its way.
    """
    assert policy.team is not None
    assert policy.config is not None
    model = policy.config.model
    network = f"model.type {model.type}" + f", model.bidding {model.bidding}" * (model.type == "market")
    if policy.audience == "everyone":
        raise CapabilityError(
            f"export: {network} cannot be exported: its agents act on messages from all the others, which no "
            "observation holds. Use deploy to run them"
        )
    groups = _agents_by_file(policy.team, output)
    _check_targets(list(groups), output)
    files, descriptions = {}, {}
    for path, agents in groups.items():
        name = policy.team.agent_ids[agents[0]]
        try:
            exported = _export(policy, PolicyGraph(policy, agents).eval())
        except Exception as error:  # users' networks, the exporter and the runtime may raise anything
            raise CapabilityError(
                f"export: the policy of {name!r} ({network}) cannot be exported: {_reason(error)}"
            ) from error
        descriptions[path] = _metadata(policy.team, agents, exported.graph)
        onnx.helper.set_model_props(exported, {key: json.dumps(v) for key, v in descriptions[path].items()})
        files[path] = exported.SerializeToString()
    atomic_write_files(files)
    return descriptions


def _agents_by_file(team: PolicyMapping, output: Path) -> dict[Path, list[int]]:
    groups: dict[tuple[int, str], list[int]] = {}
    for agent, policy in enumerate(team.assignment):
        spaces = team.own_spaces and team.own_spaces.descriptions[agent]
        groups.setdefault((policy, repr(spaces)), []).append(agent)
    names = [team.policies[policy] for policy, _ in groups]
    if len(groups) > len(team.policies):
        names = [team.agent_ids[agents[0]] for agents in groups.values()]
    labels = [re.sub(r"[^\w-]", "_", name)[:50] for name in names]
    if len({label.casefold() for label in labels}) < len(labels):
        labels = [f"{index}_{label}" for index, label in enumerate(labels)]
    paths = [output.with_suffix(f".{label}.onnx") for label in labels] if len(labels) > 1 else [output]
    return dict(zip(paths, groups.values(), strict=True))


def _check_targets(paths: list[Path], output: Path) -> None:
    if output not in paths and os.path.exists(output):
        raise OutputError(
            f"{output}: exists, and would be mistaken for this policy, which needs {len(paths)} files such "
            f"as {paths[0].name}. Move it, or choose another --output"
        )
    for path in paths:
        if os.path.exists(path) and not _is_export(path):
            raise OutputError(
                f"{path}: exists and is not an earlier export, so it will not be overwritten. Move it, or "
                "choose another --output"
            )
    writable_directory(output.parent)


def _is_export(path: Path) -> bool:
    try:
        return path.is_file() and onnx.load_from_string(path.read_bytes()).producer_name == PRODUCER
    except Exception:  # noqa: BLE001 (unreadable, or any of protobuf's errors)
        return False


def _export(policy: JointPolicy, graph: PolicyGraph) -> onnx.ModelProto:
    """Return the graph as an ONNX model, once it has passed the check."""
    examples = tuple(map(torch.from_numpy, random_inputs(graph, 3, np.random.default_rng(0)).values()))
    with torch.no_grad(), _silenced(), _symbolic_len(graph):
        program = torch.onnx.export(
            graph,
            examples,
            input_names=list(graph.inputs),
            output_names=graph.outputs,
            opset_version=op.version,
            dynamic_shapes=(tuple({0: "batch"} for _ in examples),),
            custom_translation_table={
                torch.ops.aten.atan.default: _atan,
                torch.ops.aten.cummin.default: _cummin,
            },
            verbose=False,
        )
    assert program is not None
    for node in program.model.graph.all_nodes():
        node.metadata_props.clear()  # stack traces, with the paths of this machine
    model = program.model_proto
    model.producer_name, model.producer_version = PRODUCER, __version__
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    options.log_severity_level = 4  # errors are raised too
    session = onnxruntime.InferenceSession(model.SerializeToString(), options, ["CPUExecutionProvider"])
    check_graph(
        policy, graph, lambda inputs: dict(zip(graph.outputs, session.run(None, inputs), strict=True))
    )
    del model.graph.output[-1]  # the scores
    return model


def _atan(x: Any) -> Any:
    """Translate ``atan`` in float32, since ONNX Runtime lacks it in float64."""
    return op.CastLike(op.Atan(op.Cast(x, to=onnx.TensorProto.FLOAT)), x)


def _cummin(x: Any, dim: int) -> Any:
    """Translate ``cummin``, which ONNX lacks, as the minimum of each prefix."""
    prefixes = [op.Slice(x, [0], [end + 1], [dim]) for end in range(x.shape[dim])]
    values = op.Concat(*(op.ReduceMin(prefix, [dim]) for prefix in prefixes), axis=dim)
    return values, op.Concat(*(op.ArgMin(part, axis=dim, select_last_index=1) for part in prefixes), axis=dim)


@contextmanager
def _symbolic_len(graph: PolicyGraph) -> Iterator[None]:
    """Make ``len(x)`` mean ``x.shape[0]`` in the networks' source files. An int would fix the batch size."""

    def length(value: Any) -> Any:
        return value.shape[0] if isinstance(value, torch.Tensor) else len(value)

    names = {kind.__module__ for layer in graph.actor.modules() for kind in type(layer).__mro__}
    with ExitStack() as stack:
        for name in names & sys.modules.keys():
            if name.partition(".")[0] not in ("torch", *sys.stdlib_module_names):
                stack.enter_context(patch.object(sys.modules[name], "len", length, create=True))
        yield


@contextmanager
def _silenced() -> Iterator[None]:
    """Hide the exporter's warnings, logs and dumps of graphs, which concern its own developers."""
    level = logging.root.manager.disable
    logging.disable()
    try:
        with warnings.catch_warnings(action="ignore"), redirect_stderr(StringIO()):
            yield
    finally:
        logging.disable(level)


def _reason(error: BaseException) -> str:
    """Return the start of the message of an error's first cause, as one line."""
    if error.__cause__ is not None:
        return _reason(error.__cause__)
    line = textwrap.shorten(str(error).strip().partition("\n\n")[0], 400)
    return line if isinstance(error, CapabilityError) else f"{type(error).__name__}: {line}"


def _metadata(team: PolicyMapping, agents: list[int], graph: onnx.GraphProto) -> dict[str, Any]:
    ids = team.agent_ids
    metadata: dict[str, Any] = {
        "agents": [ids[a] for a in agents],
        "inputs": _types(graph.input),
        "outputs": _types(graph.output),
    }
    if team.neighbours is not None and not team.channel.moving:
        metadata["neighbours"] = {ids[a]: [ids[b] for b in team.neighbours[a] if b >= 0] for a in agents}
    if SENDERS in metadata["inputs"]:
        metadata[SENDERS] = list(ids)
    return metadata


def _types(values: Any) -> dict[str, str]:
    """Describe a graph's inputs or outputs by name, as in ``float32 (batch, 18)``."""
    types = {}
    for value in values:
        tensor = value.type.tensor_type
        shape = ", ".join(["batch", *(str(axis.dim_value) for axis in tensor.shape.dim[1:])])
        types[value.name] = f"{onnx.helper.tensor_dtype_to_np_dtype(tensor.elem_type)} ({shape})"
    return types
