"""Small clients of the gate, Redis and etcd, for measurements of single requests."""

import base64
import http.client
import json
import socket
from contextlib import closing
from typing import Any


class Refused(OSError):
    """The server has answered with an error."""


def encoded(*words: object) -> bytes:
    """A Redis command, in UTF-8."""
    parts = "".join(f"${len(word.encode())}\r\n{word}\r\n" for word in map(str, words))
    return f"*{len(words)}\r\n{parts}".encode()


class RedisClient:
    """One connection, with one command or pipeline at a time."""

    def __init__(self, port: int, timeout_s: float = 60) -> None:
        # The file keeps the connection open.
        with socket.create_connection(("127.0.0.1", port), timeout_s) as connection:
            self.file = connection.makefile("rwb")

    def close(self) -> None:
        self.file.close()

    def call(self, *words: object) -> Any:
        [reply] = self.pipeline([encoded(*words)])
        return reply

    def pipeline(self, commands: list[bytes]) -> list[Any]:
        """Reads all replies even if one is an error, so that the connection stays usable."""
        self.file.write(b"".join(commands))
        self.file.flush()
        replies = []
        errors = []
        for _ in commands:
            try:
                replies.append(self.reply())
            except Refused as error:
                errors.append(error)
        if errors:
            raise errors[0]
        return replies

    def reply(self) -> Any:
        line = self.file.readline().decode()
        kind, rest = line[:1], line[1:-2]
        if kind in ("", "-"):
            raise Refused(rest or "the connection has ended")
        if kind == "+":
            return rest
        if kind == ":":
            return int(rest)
        if int(rest) < 0:
            return None
        if kind == "$":
            return self.file.read(int(rest) + 2)[:-2].decode()
        return [self.reply() for _ in range(int(rest))]


def redis_call(port: int, *words: object, timeout_s: float = 60) -> Any:
    """One command on a connection of its own."""
    with closing(RedisClient(port, timeout_s)) as client:
        return client.call(*words)


def etcd_call(port: int, path: str, timeout_s: float = 60, host: str = "127.0.0.1", **fields: str | int) -> Any:
    """One call of etcd's API as JSON. Its text fields are keys and values."""
    body = {
        name: base64.b64encode(value.encode()).decode() if isinstance(value, str) else value
        for name, value in fields.items()
    }
    with closing(http.client.HTTPConnection(host, port, timeout_s)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body).encode())
        answer = connection.getresponse()
        if answer.status != 200:
            raise Refused(answer.read().decode())
        return json.load(answer)
