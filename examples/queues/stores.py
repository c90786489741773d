"""The two stores that the jobs go through, and the processes that they consist of."""

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from redis import Redis

sys.path.append(str(Path(__file__).resolve().parents[2] / "tools/raft-gate/checks"))

from programs import Cluster, Program, free_ports, is_served, wait_for


class Host:
    """Runs programs in a directory, until the stack ends them. All write to one log."""

    def __init__(self, directory: Path, stack: ExitStack, log_name: str = "log") -> None:
        self.directory = directory
        self.stack = stack
        self.log = stack.enter_context((directory / log_name).open("ab", buffering=0))


class ProcessGroup(Program):
    """A program on a host, with its children: the workers of some libraries fork."""

    process: subprocess.Popen[bytes]

    def __init__(self, host: Host, name: str, *words: str) -> None:
        super().__init__(name, list(words), host.directory)
        self.log = host.log
        self.start()
        host.stack.callback(self.kill)

    def start(self) -> None:
        self.process = subprocess.Popen(
            # It ends with this program, even if this one is killed.
            ["setpriv", "--pdeathsig", "KILL", *self.words],
            cwd=self.directory,
            env={**os.environ, "PROGRAM": self.name},
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=self.log,
            stderr=self.log,
            start_new_session=True,
        )

    def runs(self) -> bool:
        return self.process.poll() is None

    def send(self, number: signal.Signals) -> None:
        if self.runs():
            os.killpg(self.process.pid, number)


def wait_for_port(port: int) -> None:
    wait_for(f"a server on port {port}", lambda: is_served(port))


class Nodes(Cluster):
    """Three nodes, with default settings."""

    def __init__(self, host: Host, binaries: Path) -> None:
        self.host = host
        super().__init__(binaries, host.directory, host.stack)

    def start(self, name: str, program: str, *arguments: str) -> Program:
        """Starts a node or a gate on the host, so that its output is in the common log."""
        return ProcessGroup(self.host, name, *self.command(program, *arguments))

    def leader(self) -> Program:
        """Waits until all nodes are up, and returns the one that leads."""
        self.wait("--applied", "1")
        return super().leader()


class Raft(Nodes):
    """Three nodes and two gates, with default settings."""

    def __init__(self, host: Host, binaries: Path) -> None:
        super().__init__(host, binaries)
        self.ports = free_ports(2)
        for port in self.ports:
            self.gate("redis", port)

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
        self.primary, self.replica = free_ports(2)
        for port in (self.primary, self.replica):
            (host.directory / str(port)).mkdir()
            words = f"--bind 127.0.0.1 --port {port} --dir {port} --repl-diskless-sync-delay 0"
            words += " --appendonly yes --appendfsync always"
            self.servers[port] = ProcessGroup(host, f"redis-{port}", "redis-server", *words.split())
        wait_for_port(self.primary)
        self.rejoin()
        self.connections: set[socket.socket] = set()
        self.ports = free_ports(1)
        listener = host.stack.enter_context(socket.create_server(("127.0.0.1", self.ports[0])))
        threading.Thread(target=self.accept, args=[listener], daemon=True).start()

    def leader(self) -> Program:
        """Waits until the replica follows the primary, and returns the primary."""
        with Redis("127.0.0.1", self.primary) as primary, Redis("127.0.0.1", self.replica) as other:
            # The replica gets new writes only some time after it reports that it is connected.
            mark = str(time.time()).encode()
            primary.set("mark", mark)
            wait_for("the replica", lambda: other.get("mark") == mark)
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
            wait_for("a primary", lambda: server.connect_ex(("127.0.0.1", self.primary)) == 0)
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
