"""Run one of Ray's scripts in a process from `tests.fork_server`, whose socket is beside this file.

This takes the place of Ray's ``setup_worker.py``, and has its arguments. On a node, ``-m MODULE ARGUMENT...``
runs a driver instead. Without the socket, either runs in a new interpreter.
"""

import argparse
import json
import os
import shlex
import signal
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
        if argv[0] == "-m":
            sys.exit(wait_for_driver(connection))
        connection.recv(1)


def wait_for_driver(connection: socket.socket) -> int:
    """Pass signals on to the driver, and return its exit code."""
    with connection.makefile() as lines:
        driver = int(lines.readline())
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda received, _: os.kill(driver, received))
        return int(lines.readline())


if __name__ == "__main__":
    main()
