"""Train on this machine's Ray cluster if there is one, and locally otherwise.

This is ``python -m camac_dra.run`` as a single file that can be submitted to a cluster::

    python experiments/train.py --config rllib_configs/default.yaml --environment.num_agents 20
    python experiments/train.py --address 10.0.0.1:6379 --num_workers 8
    ray submit cluster/local.yaml experiments/train.py -- --config rllib_configs/default.yaml --num_workers 2
    python experiments/train.py --num_workers 16 --num_gpus 1

Without ``--address``, it searches for a running cluster on this machine. A configuration path that does not
exist in the current folder is resolved against the project's folder, since a submitted job starts in the home
folder. The ``--num_workers`` workers run on any nodes with free cores. With ``--num_gpus 1``, the learner
runs on a node with a free GPU.

``cluster/README.md`` explains how to quote URLs and lists for ``ray submit``.
"""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path

import camac_dra
from camac_dra.run import main
from camac_dra.utils.cluster.ray_internals import saved_address

PROJECT = Path(camac_dra.__file__).resolve().parents[1]


def with_resolved_config(arguments: list[str]) -> list[str]:
    """Return the arguments, with ``--config`` resolved against the project's folder if it is only there."""
    resolved = list(arguments)
    for index, argument in enumerate(resolved):
        name, equals, value = argument.partition("=")
        if name != "--config":
            continue
        if equals:
            resolved[index] = f"--config={_resolve_config_path(value)}"
        elif index + 1 < len(resolved):
            resolved[index + 1] = _resolve_config_path(resolved[index + 1])
    return resolved


def _resolve_config_path(path: str) -> str:
    in_project = PROJECT / path
    return str(in_project) if not Path(path).exists() and in_project.exists() else path


def with_cluster(arguments: list[str]) -> list[str]:
    """Return the arguments, adding the running cluster's address if they contain no ``--address``."""
    if any(argument.partition("=")[0] == "--address" for argument in arguments):
        return arguments
    address = running_cluster()
    return arguments if address is None else [*arguments, "--address", address]


def running_cluster() -> str | None:
    """Return the address of this machine's Ray cluster, or None if no cluster responds."""
    address = os.environ.get("RAY_ADDRESS") or saved_address()
    if not address:
        return None
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host, int(port)), timeout=5.0).close()
    except (OSError, ValueError):
        return None
    return address


if __name__ == "__main__":
    sys.exit(main(with_cluster(with_resolved_config(sys.argv[1:]))))
