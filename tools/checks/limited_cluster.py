"""A gate and nodes whose memory, disk and restarts are measured, under a hard memory limit."""

import os
import time
import urllib.request
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from clusters import Build, RaftCluster, free_ports
from disks import DiskActivity
from memory_limit import memory_limit
from processes import anonymous_bytes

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
    # The traffic of the whole disk meanwhile, and for how long it had requests.
    disk: DiskActivity
    # For how long its threads ran or waited for a CPU, in total. Without disk waits, it needs no longer.
    runnable_s: float


def runnable_seconds(pid: int) -> float:
    nanoseconds = 0
    for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
        with suppress(FileNotFoundError, ProcessLookupError):
            nanoseconds += sum(map(int, path.read_text().split()[:2]))
    return nanoseconds / 1e9


def size_of(path: Path) -> int:
    """The space that a file takes; 0 if the node has just removed it."""
    with suppress(FileNotFoundError):
        return path.stat().st_blocks * 512
    return 0


class LimitedCluster(RaftCluster):
    """Nodes are counted from 0 here, like the processes of a `Cluster`."""

    def __init__(self, parent: Path, build: Build, limit_bytes: int | None, stack: ExitStack) -> None:
        super().__init__(parent, build)
        self.http_ports = free_ports(self.nodes)
        self.prefixes = [
            stack.enter_context(memory_limit(str(node), limit_bytes)) if limit_bytes else []
            for node in range(self.nodes)
        ]

    def node_command(self, index: int) -> list[object]:
        http = f"Node.N{index + 1}.Http=127.0.0.1:{self.http_ports[index]}"
        return [*self.prefixes[index], *super().node_command(index), "--set", http]

    def data_of(self, node: int) -> Path:
        return self.directory / "data" / str(node + 1)

    def memory_bytes(self, process: int) -> int:
        """The anonymous resident memory of a node or the gate; 0 while it is down."""
        return anonymous_bytes(self.processes[process].pid)

    def disk_bytes(self, node: int) -> int:
        return sum(map(size_of, self.data_of(node).rglob("*")))

    def snapshot_bytes(self, node: int) -> int:
        return max(map(size_of, self.data_of(node).glob("snapshots/*.snap")), default=0)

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

    def stop_and_start(self, node: int) -> Start:
        stopped = self.processes[node]
        stopped.terminate()
        stopped.wait(MAX_RESTART_S)
        started, disk = time.monotonic(), DiskActivity.of(self.directory)
        self.restart(node)

        def seconds_until(page: str) -> float:
            while not self.answers(node, page):
                self.check_processes()
                if time.monotonic() > started + MAX_RESTART_S:
                    raise SystemExit(f"node {node + 1} doesn't answer /{page} after its start")
                time.sleep(POLL_S)
            return time.monotonic() - started

        alive_s, loaded_s, ready_s = map(seconds_until, ("livez", "metrics", "readyz"))
        disk = DiskActivity.of(self.directory).since(disk)
        return Start(alive_s, loaded_s, ready_s, disk, runnable_seconds(self.processes[node].pid))
