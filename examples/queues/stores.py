"""The two stores that the jobs go through, and the processes that they consist of."""

import json
import os
import random
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from redis import Redis


class Host:
    """Runs programs in a directory, until the stack ends them. All write to the file `log`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.stack = stack
        self.log = stack.enter_context((directory / "log").open("ab", buffering=0))
        # Below the ports of outgoing connections, which could take that of a killed server.
        self.ports = iter(random.sample(range(10_000, 32_000), 1000))

    def free_port(self) -> int:
        while True:
            with suppress(OSError), socket.create_server(("127.0.0.1", next(self.ports))) as free:
                return int(free.getsockname()[1])


class Program:
    """A process with its children."""

    def __init__(self, host: Host, name: str, *words: object) -> None:
        self.host, self.name, self.words = host, name, [str(word) for word in words]
        self.start()
        host.stack.callback(self.kill)

    def start(self) -> None:
        self.process = subprocess.Popen(
            # It ends with this program, even if this one is killed.
            ["setpriv", "--pdeathsig", "KILL", *self.words],
            cwd=self.host.directory,
            env={**os.environ, "PROGRAM": self.name},
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=self.host.log,
            stderr=self.host.log,
            start_new_session=True,
        )

    def runs(self) -> bool:
        return self.process.poll() is None

    def send(self, number: signal.Signals) -> None:
        if self.runs():
            os.killpg(self.process.pid, number)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.process.wait()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited a minute for {what}")
        time.sleep(0.05)


def wait_for_port(port: int) -> None:
    def is_open() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until(f"a server on port {port}", is_open)


class Raft:
    """Three nodes and two gates, with default settings."""

    def __init__(self, host: Host, binaries: Path) -> None:
        self.host, self.binaries = host, binaries
        ids = (1, 2, 3)
        lines = ["[Cluster]", "Name = queues", "DataDirectory = data", "[Nodes]"]
        lines += [f"Node{n} = N{n}" for n in ids]
        lines += [f"[Node.N{n}]\nHost = 127.0.0.1\nPort = {host.free_port()}" for n in ids]
        (host.directory / "raft.ini").write_text("\n".join(lines) + "\n")
        self.nodes = {n: Program(host, "node", *self.command("raft"), "-n", n) for n in ids}
        self.leader()
        self.ports = [host.free_port(), host.free_port()]
        for port in self.ports:
            listeners = ["--redis", f"127.0.0.1:{port}", "--etcd", "off"]
            Program(host, "gate", *self.command("raft-gate"), *listeners)
            wait_for_port(port)

    def command(self, program: str) -> list[str]:
        return [str(self.binaries / program), "-c", "raft.ini"]

    def wait(self, *condition: str) -> bytes:
        words = [*self.command("raft-ctl"), "--timeout", "60s", "--json", "wait", *condition]
        return subprocess.check_output(words, cwd=self.host.directory, stderr=self.host.log)

    def leader(self) -> Program:
        """Waits until all nodes are up, and returns the one that leads."""
        self.wait("--applied", "1")
        return self.nodes[json.loads(self.wait("--leader"))["leader"]]

    def fail_over(self) -> None:
        """The nodes do that by themselves."""

    def rejoin(self) -> None:
        """The nodes do that by themselves."""


class RedisPair:
    """A primary and an asynchronous replica that both sync every write, behind a proxy.

    This class does what Sentinel would: it promotes the replica, and makes the old primary follow.
    """

    def __init__(self, host: Host) -> None:
        self.servers: dict[int, Program] = {}
        self.primary, self.replica = host.free_port(), host.free_port()
        for port in (self.primary, self.replica):
            (host.directory / str(port)).mkdir()
            words = f"--bind 127.0.0.1 --port {port} --dir {port} --repl-diskless-sync-delay 0"
            words += " --appendonly yes --appendfsync always"
            self.servers[port] = Program(host, "redis", "redis-server", *words.split())
        wait_for_port(self.primary)
        self.rejoin()
        self.connections: set[socket.socket] = set()
        self.ports = [host.free_port()]
        listener = host.stack.enter_context(socket.create_server(("127.0.0.1", self.ports[0])))
        threading.Thread(target=self.accept, args=[listener], daemon=True).start()

    def leader(self) -> Program:
        """Waits until the replica follows the primary, and returns the primary."""
        with Redis("127.0.0.1", self.primary) as primary, Redis("127.0.0.1", self.replica) as other:
            # The replica gets new writes only some time after it reports that it is connected.
            mark = str(time.time()).encode()
            primary.set("mark", mark)
            wait_until("the replica", lambda: other.get("mark") == mark)
        return self.servers[self.primary]

    def fail_over(self) -> None:
        with Redis("127.0.0.1", self.replica) as replica:
            replica.replicaof("NO", "ONE")
        old = list(self.connections)
        self.primary, self.replica = self.replica, self.primary
        hang_up(*old)

    def rejoin(self) -> None:
        wait_for_port(self.replica)
        with Redis("127.0.0.1", self.replica) as replica:
            replica.replicaof("127.0.0.1", str(self.primary))

    def accept(self, listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        """Connects a client with the primary. If that is dead, the client waits for the next."""
        with client, socket.socket() as server, suppress(TimeoutError):
            wait_until("a primary", lambda: server.connect_ex(("127.0.0.1", self.primary)) == 0)
            self.connections.add(server)
            threading.Thread(target=forward, args=[client, server], daemon=True).start()
            forward(server, client)
            self.connections.remove(server)


def forward(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(data)
    hang_up(source, target)


def hang_up(*connections: socket.socket) -> None:
    for connection in connections:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
