"""Shared helpers for the tests of real plants: a small problem, and web servers on loopback."""

import contextlib
import json
import threading
from collections.abc import Callable, Iterator, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from camac_dra.config.schema.environment import EnvironmentConfig


def problem(names: Sequence[str] = ("search", "ads"), **limits: float) -> EnvironmentConfig:
    section = {"agent_names": list(names), "num_resources": len(limits), "resource_limits": limits}
    return EnvironmentConfig.model_validate(section)


class Request(BaseHTTPRequestHandler):
    """One request to a server of `serving`; ``body`` is its JSON."""

    body: Any

    def reply(self, body: Any, status: int = 200, **headers: str) -> None:
        """Send bytes unchanged, and anything else as JSON. Underscores in header names become hyphens."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        for name, value in {"Content_Length": str(len(data)), **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def serving(answer: Callable[[Request], object]) -> Iterator[str]:
    """Run a server on loopback that passes each request to ``answer``; yield its address."""

    class Handler(Request):
        def respond(self) -> None:
            length = int(self.headers.get("Content-Length", 0))
            self.body = json.loads(self.rfile.read(length)) if length else None
            with contextlib.suppress(ConnectionError):  # the client has given up
                answer(self)

        do_GET = do_POST = do_PATCH = do_DELETE = do_CONNECT = respond  # noqa: N815 - the server's names

    class Server(ThreadingHTTPServer):
        request_queue_size = 64

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
