"""Programs that tests start on loopback, and end afterwards.

Besides the checks in this folder, examples/queues/stores.py and tests/data/versions/make.py import this.
"""

import argparse
import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, TypeVar

Found = TypeVar("Found")

# Below the ports of outgoing connections, which could take that of a killed server.
PORTS = iter(random.sample(range(10_000, 32_000), 22_000))


def add_binaries(parser: argparse.ArgumentParser) -> None:
    """Adds the option that says where the programs of this project lie."""
    parser.add_argument(
        "--binaries",
        type=Path,
        default=Path(__file__).resolve().parents[3] / "target/debug",
        help="where raft, raft-ctl and raft-gate lie [default: target/debug]",
    )


class Program:
    """A process that writes its output to NAME.log in its directory."""

    def __init__(
        self, name: str, words: list[str], directory: Path, user: str | None = None
    ) -> None:
        """Takes the command line, and the user that runs it if it isn't this one."""
        self.name = name
        self.words = words
        self.directory = directory
        self.user = user
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts the program."""
        with (self.directory / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                self.words,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                user=self.user,
                extra_groups=[] if self.user else None,
            )

    def processes(self) -> list[int]:
        """Lists what belongs to the program, the first one first."""
        return [self.process.pid] if self.process and self.process.poll() is None else []

    def send(self, number: signal.Signals) -> None:
        """Sends a signal to all processes of the program."""
        for process in self.processes():
            try:
                os.kill(process, number)
            except ProcessLookupError:
                pass  # It has just ended.

    def kill(self) -> None:
        """Ends the program as a power failure would."""
        self.send(signal.SIGKILL)
        if self.process:
            self.process.wait()

    def pause(self) -> None:
        """Lets the program do nothing until it is resumed."""
        self.send(signal.SIGSTOP)

    def resume(self) -> None:
        """Lets a paused program continue."""
        self.send(signal.SIGCONT)

    def stop(self) -> None:
        """Asks the program to end, and kills it if it doesn't."""
        if not self.process:
            return
        self.resume()
        if self.process.poll() is None:
            self.process.terminate()
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            pass
        self.kill()


def free_ports(count: int) -> list[int]:
    """Finds ports that nobody uses."""
    ports: list[int] = []
    while len(ports) < count:
        with suppress(OSError), socket.create_server(("127.0.0.1", next(PORTS))) as free:
            ports.append(free.getsockname()[1])
    return ports


def wait_for(what: str, look: Callable[[], Found | None], seconds: float = 60) -> Found:
    """Looks again and again until there is something."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        found = look()
        if found:
            return found
        time.sleep(0.1)
    raise TimeoutError(f"{what}: not within {seconds:.0f} s")


def is_served(port: int) -> bool:
    """Says whether a server listens on loopback."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def configuration(name: str, ports: dict[int, int], host: str = "127.0.0.1") -> str:
    """Returns the raft.ini of a cluster on one host. `ports` has the port of each node's number."""
    text = f"[Cluster]\nName = {name}\nDataDirectory = data\n[Nodes]\n"
    text += "".join(f"Node{number} = N{number}\n" for number in ports)
    text += "".join(
        f"[Node.N{number}]\nHost = {host}\nPort = {port}\n" for number, port in ports.items()
    )
    return text


class Cluster:
    """Three nodes with their raft.ini in a directory, and gates for them."""

    address = "127.0.0.1"

    def __init__(
        self, binaries: Path, directory: Path, stack: ExitStack, settings: str = ""
    ) -> None:
        """Starts the nodes. `settings` are further sections of raft.ini."""
        self.binaries = binaries
        self.directory = directory
        self.stack = stack
        ports = dict(enumerate(free_ports(3), 1))
        (directory / "raft.ini").write_text(configuration("test", ports, self.address) + settings)
        self.nodes = {
            number: self.start(f"raft-{number}", "raft", "-n", str(number)) for number in ports
        }
        self.leader()

    def command(self, program: str, *arguments: str) -> list[str]:
        """Returns the command line of one of the project's programs with this raft.ini."""
        return [str(self.binaries / program), "-c", "raft.ini", *arguments]

    def start(self, name: str, program: str, *arguments: str) -> Program:
        """Starts one of the project's programs with this raft.ini, until the stack ends it."""
        started = Program(name, self.command(program, *arguments), self.directory)
        self.stack.callback(started.stop)
        started.start()
        return started

    def gate(self, protocol: str, port: int, *options: str) -> Program:
        """Starts a gate that serves one protocol."""
        listeners = {"redis": "off", "etcd": "off", protocol: f"127.0.0.1:{port}"}
        words = [word for name, at in listeners.items() for word in (f"--{name}", at)]
        gate = self.start(f"gate-{port}", "raft-gate", *words, *options)
        wait_for(f"the gate on port {port}", lambda: is_served(port))
        return gate

    def wait(self, *condition: str) -> Any:
        """Runs `raft-ctl wait`, and returns its JSON."""
        words = self.command("raft-ctl", "-t", "60s", "--json", "wait", *condition)
        return json.loads(subprocess.check_output(words, cwd=self.directory))

    def leader(self) -> Program:
        """Finds the node that leads."""
        return self.nodes[self.wait("--leader")["leader"]]


def etcd_servers(count: int, directory: Path, stack: ExitStack) -> dict[str, Program]:
    """Starts a cluster of etcd, and returns its servers by their addresses."""
    ports = free_ports(2 * count)
    names = {f"etcd{number}": ports[number::count] for number in range(count)}
    peers = ",".join(f"{name}=http://127.0.0.1:{peer}" for name, (_, peer) in names.items())
    servers = {}
    for name, (client, peer) in names.items():
        words = ["etcd", "--name", name, "--data-dir", name, "--initial-cluster", peers]
        words += ["--advertise-client-urls", f"http://127.0.0.1:{client}"]
        words += ["--listen-client-urls", f"http://127.0.0.1:{client}"]
        words += ["--initial-advertise-peer-urls", f"http://127.0.0.1:{peer}"]
        words += ["--listen-peer-urls", f"http://127.0.0.1:{peer}"]
        servers[f"127.0.0.1:{client}"] = Program(name, words, directory)
    for server in servers.values():
        stack.callback(server.stop)
        server.start()
    return servers
