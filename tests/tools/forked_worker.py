"""Run one of Ray's scripts in a process from `tests.fork_server`, whose socket is beside this file.

This takes the place of Ray's ``setup_worker.py``, and has its arguments. Without the socket, the script runs
in a new interpreter.
"""

import argparse
import json
import os
import shlex
import socket
import sys

SOCKET = "socket"
NAMESPACES = ("net", "uts", "pid", "mnt")  # those of a node; see nodes.sh


def main() -> None:
    """Start the script, and exit when it does."""
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--language")  # only workers have it
    parser.add_argument("--serialized-runtime-env-context", dest="context", type=json.loads, default={})
    options, argv = parser.parse_known_args()
    address = os.path.join(os.path.dirname(__file__), SOCKET)
    if not os.path.exists(address):
        setup = [os.path.join(os.path.dirname(argv[0]), "setup_worker.py")] if options.language else []
        os.execv(sys.executable, [sys.executable, *setup, *sys.argv[1:]])

    environ = os.environ | options.context.get("env_vars", {})
    folder = None
    if prefix := options.context.get("command_prefix"):  # cd FOLDER &&, for a working directory
        folder = environ["PWD"] = shlex.split(prefix[1])[0]
    request = {"argv": argv, "environ": environ, "folder": os.getcwd(), "working_directory": folder}
    namespaces = [os.open(f"/proc/self/ns/{name}", os.O_RDONLY) for name in NAMESPACES]
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        socket.send_fds(connection, [b"\0"], [0, 1, 2, *namespaces])
        connection.sendall(json.dumps(request).encode() + b"\n")
        connection.recv(1)


if __name__ == "__main__":
    main()
