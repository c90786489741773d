"""The clusters that library.py measures, and how their programs are built."""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import json
import os
import re
import subprocess
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from systems import NODES, ROOT, TARGET, System, free_ports, run, until

PEERS_TARGET = TARGET.absolute() / "compare"
PEERS_OPTIONS = ["--release", "--locked", "--manifest-path", ROOT / "tools/compare/peers/Cargo.toml"]
PEERS_OPTIONS += ["--target-dir", PEERS_TARGET]
PEER_FEATURES = ("raft-rs", "openraft")
# The first setting keeps mimalloc from returning freed memory to the kernel.
PEER_ENVIRONMENT = ("MIMALLOC_PURGE_DELAY=-1", "ORDERED=0", "PACK=0", "INLINE=1")
GENERATOR = "write-load"
MAP_MACHINE = "hash_map_machine"


@dataclass(frozen=True)
class Server:
    title: str
    # Relative to a directory like target/release.
    program: str
    # As the load generator calls it.
    protocol: str = "plain"
    environment: tuple[str, ...] = ()

    @property
    def is_peer(self) -> bool:
        return self.protocol == "plain"


@dataclass(frozen=True)
class WriteLoad:
    clients: int
    depth: int
    value_bytes: int
    # The writes per second of an open loop.
    rate: int | None = None


def build_peers(servers: Collection[Server]) -> Path:
    """Builds each server separately, so that neither changes the other's dependencies."""
    run(["cargo", "build", *PEERS_OPTIONS, "--bin", GENERATOR])
    for feature in PEER_FEATURES:
        program = f"{feature}-server"
        if any(server.program == program for server in servers):
            run(["cargo", "build", *PEERS_OPTIONS, "--features", feature, "--bin", program])
    return PEERS_TARGET / "release"


def build_raft() -> Path:
    options = ["--release", "--locked", "--package", "raft-node", "--target-dir", TARGET.absolute()]
    run(["cargo", "build", *options, "--bin", "raft", "--example", MAP_MACHINE], cwd=ROOT)
    return TARGET.absolute() / "release"


def lint_peers() -> None:
    for feature in PEER_FEATURES:
        run(["cargo", "clippy", *PEERS_OPTIONS, "--features", feature, "--", "-Dwarnings"])


class Cluster(System):
    """Three replicas with their default configuration."""

    name = "cluster"

    def __init__(self, directory: Path, server: Server, program: Path, generator: Path) -> None:
        super().__init__(directory)
        self.server = server
        self.program = program
        self.generator = generator
        self.ports: dict[int, int] = dict(enumerate(free_ports(NODES), 1))
        self.leader_port = 0

    def start(self) -> None:
        if self.server.is_peer:
            self.spawn_peers()
        else:
            self.spawn_raft()
        self.leader_port = until(self.find_leader, f"the election in {self.server.title}")
        # Keeps preallocation, and the deletion of the previous cluster, out of the measured time.
        os.sync()

    def spawn_peers(self) -> None:
        peer_ports = free_ports(NODES)
        command = ["env", *PEER_ENVIRONMENT, *self.server.environment, self.program]
        for node, port in self.ports.items():
            self.spawn([*command, node, f"data-{node}", port, *peer_ports])

    def spawn_raft(self) -> None:
        text = "[Cluster]\nDataDirectory = data\n[Nodes]\n"
        text += "".join(f"Node{node} = N{node}\n" for node in self.ports)
        for node, port in self.ports.items():
            text += f"[Node.N{node}]\nHost = 127.0.0.1\nPort = {port}\n"
        (self.directory / "raft.ini").write_text(text)
        for node in self.ports:
            self.spawn([self.program, "-c", "raft.ini", "-n", node])

    def find_leader(self) -> int | None:
        """Returns the port of the replica that accepts a write."""
        for port in self.ports.values():
            if self.run_generator(port, WriteLoad(1, 1, 0), 0).returncode == 0:
                return port
        return None

    def run_generator(self, port: int, load: WriteLoad, seconds: float) -> subprocess.CompletedProcess[str]:
        command = [self.generator, self.server.protocol, port, load.clients, load.depth]
        command += [load.value_bytes, seconds, *([load.rate] if load.rate else [])]
        result = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
        for number, process in enumerate(self.processes):
            if process.poll() is not None:
                log = self.read_log(number)[-2000:]
                raise SystemExit(f"{self.server.title}: a replica exited with {process.returncode}\n{log}")
        return result

    def read_log(self, number: int) -> str:
        return Path(self.directory, f"{number}.log").read_text()

    def count_snapshots(self) -> int:
        logs = "".join(map(self.read_log, range(NODES)))
        return len(re.findall(r"\ssnapshot\s+index=", logs))

    def measure(self, load: WriteLoad, seconds: float) -> dict[str, float]:
        """Returns the generator's results, with `cpu_us` per write and `snapshots` per replica."""
        snapshots, cpu_seconds = self.count_snapshots(), self.processor_seconds()
        result = self.run_generator(self.leader_port, load, seconds)
        if result.returncode != 0:
            raise SystemExit(f"{self.server.title}: {result.stderr}")
        metrics: dict[str, float] = json.loads(result.stdout)
        metrics["cpu_us"] = (self.processor_seconds() - cpu_seconds) * 1e6 / metrics["writes"]
        metrics["snapshots"] = (self.count_snapshots() - snapshots) / NODES
        return metrics
