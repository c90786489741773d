#!/usr/bin/env python3
"""Compares what raft-gate answers to etcd's JSON API with the answers of a real etcd.

    tools/raft-gate/checks/compare_etcd.py              all cases of etcd_cases.py
    tools/raft-gate/checks/compare_etcd.py watch txn    the cases with these words in their names

It starts an etcd, three nodes and a gate of its own. With --gate it uses a running server instead,
and deletes all keys there.

Both servers get the same requests. Their answers must be the same, but for names, ids and numbers that
belong to one of them. Revisions differ too, but what is equal, earlier or later at etcd must be so at
the gate. The exit code is 1 if there is a difference.
"""

import argparse
import json
import re
import sys
import tempfile
from base64 import b64decode
from collections.abc import Iterator
from contextlib import ExitStack
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from socket import create_connection
from typing import Any

from etcd_cases import (
    ALL,
    CASES,
    Answers,
    Events,
    Own,
    Raw,
    Request,
    Step,
    Watch,
    delete,
    put,
)
from programs import Cluster, add_binaries, etcd_servers, free_ports, wait_for

SECONDS = 10


class Server:
    """A server, and all its answers."""

    def __init__(self, address: str) -> None:
        """Takes HOST:PORT."""
        self.address = address
        self.connection = HTTPConnection(address, timeout=SECONDS)
        self.watch: HTTPResponse | None = None
        self.answers: Answers = []

    def is_up(self) -> bool:
        """Says whether it takes a write that needs everything to be up."""
        request = put("a", "1", lease="1")
        try:
            return "lease not found" in str(self.call(request).get("error"))
        except (OSError, HTTPException):
            self.connection.close()
            return False

    def ask(self, step: Step) -> None:
        """Takes a step, and notes the answer."""
        try:
            self.answers.append(self.take(step))
        except (OSError, HTTPException, ValueError) as error:
            self.connection.close()
            self.answers.append({"failed": f"{type(error).__name__}: {error}"})

    def take(self, step: Step) -> dict[str, Any]:
        """Takes a step. An answer has its HTTP status besides its own fields."""
        match step:
            case Own(request):
                return self.call(request)
            case Request():
                return self.call(step)
            case Watch(body):
                return self.open(self.resolved(body))
            case Events(count):
                return self.events(count)
            case Raw(data):
                return self.raw(data)

    def resolved(self, value: Any) -> Any:
        """Puts earlier answers into a body."""
        if callable(value):
            return value(self.answers)
        if isinstance(value, dict):
            return {name: self.resolved(inner) for name, inner in value.items()}
        if isinstance(value, list):
            return [self.resolved(inner) for inner in value]
        return value

    def call(self, request: Request) -> dict[str, Any]:
        """Sends a request. A stream of several objects has them in a list."""
        path = request.path if request.path.startswith("/") else f"/v3/{request.path}"
        body = self.resolved(request.body)
        text = body if isinstance(body, str) else json.dumps(body)
        self.connection.request(request.method, path, text.encode())
        response = self.connection.getresponse()
        answer = response.read().decode()
        if not answer.startswith("{"):
            return {"status": response.status, "error": answer}
        lines = [json.loads(line) for line in answer.splitlines()]
        own = lines[0] if len(lines) == 1 else {"objects": lines}
        return {"status": response.status, **own}

    def open(self, body: dict[str, Any]) -> dict[str, Any]:
        """Opens a watch on a connection of its own, and returns the first message."""
        if self.watch:
            self.watch.close()
        connection = HTTPConnection(self.address, timeout=SECONDS)
        connection.request("POST", "/v3/watch", json.dumps(body))
        self.watch = connection.getresponse()
        # Python forgets the socket if the server says that it will close it, and then a client
        # such as Patroni can't leave the watch.
        head = {"status": self.watch.status, "closes": self.watch.will_close}
        return {**head, **json.loads(self.watch.readline())}

    def events(self, count: int) -> dict[str, Any]:
        """Waits for events. How they are spread over messages is up to the server."""
        assert self.watch
        events: list[Any] = []
        while len(events) < count:
            result = json.loads(self.watch.readline())["result"]
            new = result.get("events", [])
            if not new and result.get("canceled"):
                return {"events": events, "result": result}
            revisions = [int(event["kv"]["mod_revision"]) for event in new]
            if revisions and int(result["header"]["revision"]) < revisions[-1]:
                return {"failed": f"the header is older than an event: {result}"}
            if new and events and new[0]["kv"]["mod_revision"] == events[-1]["kv"]["mod_revision"]:
                return {"failed": f"a transaction is spread over messages: {events[-1]}, {new[0]}"}
            events += new
        return {"events": events}

    def raw(self, data: bytes) -> dict[str, Any]:
        """Sends bytes, and returns the statuses of all answers until the server disconnects."""
        host, _, port = self.address.rpartition(":")
        with create_connection((host, int(port)), timeout=SECONDS) as connection:
            connection.sendall(data)
            with connection.makefile("rb") as file:
                answer = file.read()
        return {"statuses": re.findall(r"HTTP/1\.\d (\d+)", answer.decode())}


class Revisions:
    """Which revision of the gate belongs to which one of etcd."""

    def __init__(self) -> None:
        """Begins with none."""
        self.known: dict[int, int] = {}

    def mistake(self, etcd: int, gate: int, *, is_header: bool) -> str | None:
        """Notes a pair, and says what doesn't fit.

        A header can have a higher revision at the gate, whose log has other entries, too. But it
        must be lower than that of the next change.
        """
        if etcd not in self.known:
            latest = max(self.known.values(), default=0)
            self.known[etcd] = gate
            return None if gate > latest else f"{gate} isn't later than {latest}, which came before"
        expected, following = self.known[etcd], self.known.get(etcd + 1, sys.maxsize)
        if gate == expected or (is_header and expected < gate < following):
            return None
        return f"{gate} instead of {expected}, the same as before"


# Fields whose values belong to one server. Where they are equal at etcd, they are so at the gate.
IDS = {"cluster_id", "member_id", "ID", "lease", "leader"}
REVISIONS = {"revision", "create_revision", "mod_revision", "compact_revision", "rev"}
# Fields that only need the same type.
OWN = {
    *("etcdserver", "etcdcluster", "version", "name", "peerURLs", "clientURLs", "raft_term"),
    *("dbSize", "dbSizeInUse", "raftIndex", "raftTerm", "raftAppliedIndex"),
}


class Comparison:
    """Compares answers, and remembers what belongs together."""

    def __init__(self) -> None:
        """Begins with nothing."""
        self.revisions = Revisions()
        self.ids: dict[tuple[str, str], str] = {}

    def differences(self, etcd: Any, gate: Any, path: str = "") -> Iterator[str]:
        """Names each place where the answers differ."""
        name = path.rpartition(".")[2]
        if type(etcd) is not type(gate):
            yield f"{path}: etcd {shown(etcd)}, gate {shown(gate)}"
        elif isinstance(etcd, dict):
            for key in etcd | gate:
                if key == "revision" and key not in etcd:
                    continue  # Etcd leaves it out of some headers.
                if key == "cancel_reason" and "compact_revision" in etcd:
                    continue  # In JSON, the gate also says it in words.
                yield from self.differences(etcd.get(key), gate.get(key), f"{path}.{key}")
        elif isinstance(etcd, list) and name not in OWN:
            if len(etcd) != len(gate):
                yield f"{path}: etcd {shown(etcd)}, gate {shown(gate)}"
            if name == "keys":  # Those of a lease have no order.
                etcd, gate = sorted(etcd), sorted(gate)
            for number, pair in enumerate(zip(etcd, gate, strict=False)):
                yield from self.differences(*pair, f"{path}[{number}]")
        elif not self.are_same(name, etcd, gate):
            yield f"{path}: etcd {shown(etcd)}, gate {shown(gate)}"
        elif name in REVISIONS:
            pair = int(etcd), int(gate)
            mistake = self.revisions.mistake(*pair, is_header=path.endswith("header.revision"))
            if mistake:
                yield f"{path}: {mistake}"

    def are_same(self, name: str, etcd: Any, gate: Any) -> bool:
        """Compares two values of the same type."""
        if name in OWN or name in REVISIONS:
            return not isinstance(etcd, str) or etcd.isdecimal() == gate.isdecimal()
        if name in IDS and etcd != gate:
            pair = self.ids.setdefault(("etcd", etcd), gate), self.ids.setdefault(("gate", gate), etcd)
            return pair == (gate, etcd)
        if name == "TTL":
            return abs(int(etcd) - int(gate)) <= 2
        return bool(etcd == gate)


def shown(value: Any) -> str:
    """Shows JSON with readable keys and values."""

    def readable(name: str, inner: Any) -> Any:
        if name in ("key", "range_end", "value") and isinstance(inner, str):
            try:
                return "=" + b64decode(inner, validate=True).decode("latin-1")
            except ValueError:
                return inner
        return plain(inner)

    def plain(inner: Any) -> Any:
        if isinstance(inner, dict):
            return {name: readable(name, part) for name, part in inner.items()}
        return [plain(part) for part in inner] if isinstance(inner, list) else inner

    text = "nothing" if value is None else json.dumps(plain(value), default=str)
    return text if len(text) < 1000 else f"{text[:1000]}..."


def run(steps: list[Step], etcd: Server, gate: Server, comparison: Comparison) -> Iterator[str]:
    """Takes the steps at both servers, and describes each one whose answers differ."""
    for number, step in enumerate(steps, 1):
        request = step.request if isinstance(step, Own) else step
        text = " ".join([type(request).__name__.lower(), *map(shown, gate.resolved([*request]))])
        etcd.ask(step)
        gate.ask(step)
        expected, answer = etcd.answers[-1], gate.answers[-1]
        if isinstance(step, Own):
            found = (answer.get("status"), answer.get("error"))
            differences = [] if found == (step.status, step.message) else [f"gate {shown(answer)}"]
        elif "etcdserver:" not in expected.get("error", "etcdserver:"):
            # The libraries of etcd refuse it. How they say it is up to them.
            differences = [] if answer.get("error") else [f"only etcd refuses it: {expected}"]
        else:
            differences = list(comparison.differences(expected, answer))
        if differences:
            yield "\n     ".join([f"  {number}. {text}", *differences])


def main() -> int:
    """Compares all cases, and prints what differs."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("words", nargs="*", help="only the cases with these words in their names")
    parser.add_argument("--gate", metavar="HOST:PORT", help="use this one; it loses all its keys")
    add_binaries(parser)
    arguments = parser.parse_args()
    failed = 0
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        etcd = Server(next(iter(etcd_servers(1, directory, stack))))
        address = arguments.gate
        if not address:
            cluster = Cluster(arguments.binaries.resolve(), directory, stack)
            port = free_ports(1)[0]
            cluster.gate("etcd", port)
            address = f"127.0.0.1:{port}"
        gate = Server(address)
        for server in etcd, gate:
            wait_for(f"{server.address} to answer", server.is_up)
            server.ask(delete(ALL, ALL))
        comparison = Comparison()
        for name, steps in CASES.items():
            if arguments.words and not any(word in name for word in arguments.words):
                continue
            found = list(run([delete(ALL, ALL), *steps], etcd, gate, comparison))
            failed += bool(found)
            print(f"{name}: {f'{len(found)} differences' if found else 'same'}", *found, sep="\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
