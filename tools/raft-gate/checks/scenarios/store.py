"""What the programs use as their etcd, and the faults that it suffers."""

import json
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from programs import Cluster, Program, etcd_servers, free_ports

from .load import PATIENCE_SECONDS, Failed, expect, retry, wait

# The largest request of etcd.
SETTINGS = "[Client]\nMaxValueSize = 1536KiB\n"


class Store(ABC):
    """Servers, and the programs that use them. All run in one directory until the stack ends."""

    urls: list[str]
    # The servers that clients connect to.
    gates: list[Program]
    # The other servers.
    data_servers: list[Program]

    def __init__(self, directory: Path, stack: ExitStack, rounds: int) -> None:
        self.directory, self.stack, self.rounds = directory, stack, rounds
        self.etcdctl_options: list[str] = []

    @abstractmethod
    def leader(self) -> Program:
        """Waits until all servers are up, and returns the one that leads."""

    @abstractmethod
    def another(self, name: str) -> "Store":
        """Starts a second cluster of this kind in a subdirectory."""

    @abstractmethod
    def back_up(self) -> None:
        """Saves a snapshot of the present state."""

    @property
    def endpoints(self) -> str:
        return ",".join(self.urls)

    def start(self, name: str, *words: str) -> Program:
        program = Program(name, list(words), self.directory)
        self.stack.callback(program.kill)
        program.start()
        return program

    def run(self, *words: str, stdin: str = "") -> str:
        """Runs a program to its end, and returns its output."""
        ran = subprocess.run(
            words,
            cwd=self.directory,
            input=stdin,
            text=True,
            capture_output=True,
            check=False,
            timeout=5 * PATIENCE_SECONDS,
        )
        if ran.returncode:
            raise Failed(f"{' '.join(words)}: {ran.stderr.strip()}")
        return ran.stdout

    def etcdctl_words(self, line: str) -> list[str]:
        options = ["--endpoints", self.endpoints, "--dial-timeout=30s", "--command-timeout=30s"]
        return ["etcdctl", *options, *self.etcdctl_options, *line.split()]

    def etcdctl(self, line: str, stdin: str = "") -> str:
        return self.run(*self.etcdctl_words(line), stdin=stdin)

    def etcdctl_json(self, line: str) -> Any:
        return json.loads(self.etcdctl(f"-w json {line}"))

    def expect_error(self, line: str, error: str) -> None:
        try:
            found = self.etcdctl(line)
        except Failed as failure:
            found = str(failure).splitlines()[-1]
        expect(line, found[-len(error) :], error)

    def disturb(self, *counters: Callable[[], int]) -> None:
        """Kills and restarts the leader, then each gate. The counters must rise all the while."""

        def advance(when: str) -> None:
            # The first success may have begun earlier.
            goals = [(counter, counter() + 2) for counter in counters]
            wait(f"progress {when}", lambda: all(counter() >= goal for counter, goal in goals))

        advance("before the first fault")
        for gate in [None, *self.gates] * self.rounds:
            victim = gate or self.leader()
            expect(f"{victim.name} runs", bool(victim.processes()), True)
            victim.kill()
            advance(f"without {victim.name}")
            victim.start()
            self.leader()
            advance(f"after the restart of {victim.name}")


class Raft(Store):
    """Three nodes and two gates."""

    def __init__(self, directory: Path, stack: ExitStack, rounds: int, binaries: Path) -> None:
        super().__init__(directory, stack, rounds)
        self.cluster = Cluster(binaries, directory, stack, SETTINGS)
        self.data_servers = list(self.cluster.nodes.values())
        self.ports = free_ports(2)
        self.start_gates("http")

    def start_gates(self, scheme: str, *options: str) -> None:
        self.urls = [f"{scheme}://127.0.0.1:{port}" for port in self.ports]
        options += ("--etcd-urls", self.endpoints)
        self.gates = [self.cluster.gate("etcd", port, *options) for port in self.ports]
        self.leader()

    def ctl(self, line: str) -> str:
        return self.run(*self.cluster.command("raft-ctl", "-t", "60s", *line.split()))

    def leader(self) -> Program:
        self.ctl("wait --applied 1")
        retry("all gates", lambda: self.etcdctl("endpoint status"))
        return self.cluster.leader()

    def another(self, name: str) -> Store:
        (self.directory / name).mkdir()
        return Raft(self.directory / name, self.stack, 0, self.cluster.binaries)

    def back_up(self) -> None:
        self.ctl("snapshot save --trigger backup.snap")


class Etcd(Store):
    """Three members of etcd. Two of them are killed in place of the gates."""

    def __init__(self, directory: Path, stack: ExitStack, rounds: int) -> None:
        super().__init__(directory, stack, rounds)
        servers = etcd_servers(3, directory, stack)
        self.members = {f"http://{address}": server for address, server in servers.items()}
        self.urls = list(self.members)
        self.gates = list(self.members.values())[:2]
        self.data_servers = list(self.members.values())[2:]
        for member in self.members.values():
            stack.callback(member.kill)  # A leader that is asked to stop waits for a successor.
        self.leader()

    def leader(self) -> Program:
        def find() -> Program | None:
            with suppress(Failed):
                for member in self.etcdctl_json("endpoint status"):
                    if member["Status"].get("leader") == member["Status"]["header"]["member_id"]:
                        return self.members[member["Endpoint"]]
            return None

        return wait("a leader of etcd", find)

    def another(self, name: str) -> Store:
        (self.directory / name).mkdir()
        return Etcd(self.directory / name, self.stack, 0)

    def back_up(self) -> None:
        self.run("etcdctl", "--endpoints", self.urls[0], "snapshot", "save", "backup.db")


def output(program: Program) -> list[str]:
    """The complete lines that a program has printed. It must still run."""
    lines = (program.directory / f"{program.name}.log").read_text().split("\n")[:-1]
    if not program.processes():
        raise AssertionError(f"{program.name} has ended: {lines[-3:]}")
    return lines
