"""A client of HTTP servers on loopback."""

import json
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any

from .load import PATIENCE_SECONDS, Failed

# kube-apiserver closes a connection that has been idle for 90 seconds.
MAX_IDLE_SECONDS = 30


class Refused(Failed):
    """The server has answered with an error."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status} {text}")
        self.status = status


class Web:
    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.port, self.tls = port, tls
        self.headers: dict[str, str] = {}
        # Each thread keeps a connection.
        self.local = threading.local()

    def connect(self) -> HTTPConnection:
        if self.tls:
            return HTTPSConnection(
                "127.0.0.1", self.port, timeout=PATIENCE_SECONDS, context=self.tls
            )
        return HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_SECONDS)

    @contextmanager
    def send(
        self, connection: HTTPConnection, method: str, path: str, body: object = None
    ) -> Iterator[HTTPResponse]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        text = None if body is None else json.dumps(body).encode()
        try:
            connection.request(method, path, text, self.headers | {"Content-Type": kind})
            response = connection.getresponse()
            if response.status >= 400:
                raise Refused(response.status, f"{method} {path}: {response.read().decode()}")
            yield response
        except (OSError, HTTPException) as error:
            connection.close()
            raise Failed(f"{method} {path}: {error!r}") from error

    def read(self, method: str, path: str, body: object = None) -> bytes:
        if not hasattr(self.local, "connection"):
            self.local.connection = self.connect()
        elif time.monotonic() - self.local.last_used > MAX_IDLE_SECONDS:
            self.local.connection.close()  # The next request opens it again.
        self.local.last_used = time.monotonic()
        with self.send(self.local.connection, method, path, body) as response:
            return response.read()

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Sends and receives JSON."""
        return json.loads(self.read(method, path, body) or "null")

    @contextmanager
    def stream(self, path: str) -> Iterator[HTTPResponse]:
        """Sends a GET on a connection of its own."""
        with closing(self.connect()) as connection, self.send(connection, "GET", path) as response:
            yield response
