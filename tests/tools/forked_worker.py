"""The script that the tests' Ray runs to start a worker. It asks `tests.fork_server` for one."""

import json
import os
import socket
import sys

SERVER_SOCKET = "CAMAC_TEST_FORK_SERVER"
RAY_SCRIPT = "CAMAC_TEST_RAY_WORKER"


def main() -> None:
    """Start the worker, and exit when it does."""
    argv = [os.environ[RAY_SCRIPT], *sys.argv[1:]]
    if "--runtime-env-hash=0" not in argv:  # a runtime environment may change what is imported
        os.execv(sys.executable, [sys.executable, *argv])
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(os.environ[SERVER_SOCKET])
        socket.send_fds(connection, [b"\0"], [sys.stdout.fileno(), sys.stderr.fileno()])
        connection.sendall(json.dumps({"argv": argv, "environ": dict(os.environ)}).encode() + b"\n")
        connection.recv(1)


if __name__ == "__main__":
    main()
