"""A gate and nodes whose memory, disk and restarts are measured, under a hard memory limit."""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import argparse
import os
import re
import subprocess
import tempfile
import time
import urllib.request
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import systems
from memory_limit import memory_limit
from systems import Gate, free_ports

# A node that isn't ready after this time ends the run.
MAX_RESTART_S = 600
POLL_S = 0.02
# The last bytes of a snapshot's file begin with this.
FOOT_MAGIC = b"RAFTFOOT"
FOOT_BYTES = 64


@dataclass(frozen=True)
class Start:
    """The seconds after a node's start."""

    until_alive_s: float
    # It has read its snapshot and verified its log.
    until_loaded_s: float
    # It has applied everything, also what the others have written meanwhile.
    until_ready_s: float


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--programs", type=Path, help="take the programs from here, and build none")
    parser.add_argument("--directory", type=Path, default=systems.TARGET, help="keep the data here")


def prepare_directory(arguments: argparse.Namespace, stack: ExitStack) -> Path:
    """Chooses or builds the programs, and returns a temporary directory for their data."""
    if arguments.programs:
        systems.BUILT = arguments.programs.resolve()
    else:
        systems.run(["cargo", "build", "--release", "--locked", "--quiet"], cwd=systems.ROOT)
    arguments.directory.mkdir(parents=True, exist_ok=True)
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=arguments.directory)))


def size_of(path: Path) -> int:
    """The space that a file takes; 0 if the node has just removed it."""
    with suppress(FileNotFoundError):
        return path.stat().st_blocks * 512
    return 0


class LimitedCluster(Gate):
    """Nodes are counted from 0 here, like the processes of a `System`."""

    name = "limited"

    def __init__(self, directory: Path, limit_bytes: int | None, stack: ExitStack) -> None:
        super().__init__(directory)
        self.http_ports = free_ports(self.nodes)
        self.prefixes = [
            stack.enter_context(memory_limit(str(node), limit_bytes)) if limit_bytes else []
            for node in range(self.nodes)
        ]

    def spawn(self, command: list[Any]) -> None:
        node = len(self.processes)
        if node < self.nodes:
            http = f"Node.N{node + 1}.Http=127.0.0.1:{self.http_ports[node]}"
            command = [*self.prefixes[node], *command, "--set", http]
        super().spawn(command)

    def data_of(self, node: int) -> Path:
        return Path(self.directory / "data" / str(node + 1))

    def memory_bytes(self, process: int) -> int:
        """The anonymous resident memory of a node or the gate; 0 while it is down."""
        with suppress(OSError):
            status = Path(f"/proc/{self.processes[process].pid}/status").read_text()
            if found := re.search(r"RssAnon:\s*(\d+)", status):
                return int(found[1]) << 10
        return 0

    def disk_bytes(self, node: int) -> int:
        return sum(map(size_of, self.data_of(node).rglob("*")))

    def snapshot_bytes(self, node: int, pattern: str = "*.snap") -> int:
        return max(map(size_of, self.data_of(node).glob(f"snapshots/{pattern}")), default=0)

    def is_finishing_snapshot(self, node: int) -> bool:
        """Whether a snapshot is written whole, but doesn't count yet. A start then replays most."""
        for path in self.data_of(node).glob("snapshots/*.tmp"):
            with suppress(OSError), path.open("rb") as file:
                file.seek(-FOOT_BYTES, os.SEEK_END)
                return file.read(FOOT_BYTES).startswith(FOOT_MAGIC)
        return False

    def answers(self, node: int, page: str) -> bool:
        url = f"http://127.0.0.1:{self.http_ports[node]}/{page}"
        with suppress(OSError), urllib.request.urlopen(url, timeout=1):
            return True
        return False

    def check_processes(self) -> None:
        for number, process in enumerate(self.processes):
            if process.poll() is not None:
                log = (self.directory / f"{number}.log").read_text()
                raise SystemExit(f"a process has ended with {process.returncode}:\n{log[-2000:]}")

    def stop_and_start(self, node: int) -> Start:
        stopped: subprocess.Popen[bytes] = self.processes[node]
        stopped.terminate()
        stopped.wait(MAX_RESTART_S)
        started = time.monotonic()
        self.restart(stopped)

        def seconds_until(page: str) -> float:
            while not self.answers(node, page):
                self.check_processes()
                if time.monotonic() > started + MAX_RESTART_S:
                    raise SystemExit(f"node {node + 1} doesn't answer /{page} after its start")
                time.sleep(POLL_S)
            return time.monotonic() - started

        return Start(seconds_until("livez"), seconds_until("metrics"), seconds_until("readyz"))
