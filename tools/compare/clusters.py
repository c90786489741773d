"""Starts and stops the measured systems, by default on loopback. The checks in tools/checks use this module too."""

import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Self

from clients import etcd_call, redis_call
from disks import Disk
from links import Links
from processes import (
    ROOT,
    TARGET,
    TIMEOUT_S,
    clean_environment,
    cpu_times_ns,
    run,
    wait_for,
    wait_until_idle,
)

NODES = 3
# The defaults of raft.ini.
ELECTION_TIMEOUT_MS = 500
HEARTBEAT_MS = 50
# Below the ephemeral ports, so that no connection takes the port of a node that is being restarted.
PORTS = itertools.cycle(range(23000, 24000))
DURABLE_REDIS = ("save ''", "appendonly yes", "appendfsync always")
VALKEY_PACKAGE = "valkey-server=9.1"


def is_free(port: int) -> bool:
    with suppress(OSError), socket.socket() as probe:
        probe.bind(("127.0.0.1", port))
        return True
    return False


def free_ports(count: int) -> list[int]:
    return list(itertools.islice(filter(is_free, PORTS), count))


def require_program(path: Path) -> Path:
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise SystemExit(f"{path} is missing or not executable: build it, or choose another directory")
    return path


def require_installed(program: str, package: str) -> str:
    if not shutil.which(program):
        raise SystemExit(f"{program} isn't on the PATH: install Debian's {package}")
    return program


@cache
def install_valkey() -> Path:
    run([ROOT / "tools/setup/conda-install", TARGET / "valkey", VALKEY_PACKAGE])
    return TARGET / "valkey/bin/valkey-server"


@dataclass(frozen=True)
class Build:
    node: Path
    gate: Path
    ctl: Path

    @classmethod
    def in_directory(cls, directory: Path) -> Self:
        return cls(directory / "raft", directory / "raft-gate", directory / "raft-ctl")


class Cluster:
    """Processes and their temporary directory, for the duration of a `with` block. The nodes come first."""

    nodes = NODES
    # The client port of each node.
    ports: list[int]
    links: Links | None = None
    disks: Sequence[Disk] = ()

    def __init__(self, parent: Path) -> None:
        self.parent = parent
        self.commands: list[list[str]] = []
        self.processes: list[subprocess.Popen[bytes]] = []

    def behind(self, links: Links) -> Self:
        """Makes the nodes of raft or etcd start in these namespaces."""
        self.links = links
        return self

    def on(self, disks: Sequence[Disk]) -> Self:
        """Makes each node keep its data on its own disk."""
        self.disks = disks
        return self

    def data_name(self, index: int) -> str:
        """Returns the path of a node's data, relative to `directory`."""
        raise NotImplementedError

    def host(self, index: int) -> str:
        return self.links.host(index) if self.links else "127.0.0.1"

    def start(self) -> None:
        raise NotImplementedError

    def leader(self) -> int:
        """Returns the leader's index in `processes` and `ports`."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        self.parent.mkdir(parents=True, exist_ok=True)
        self.directory = Path(tempfile.mkdtemp(prefix="cluster-", dir=self.parent.absolute()))
        try:
            self.ports = free_ports(self.nodes)
            for index, disk in enumerate(self.disks):
                link = self.directory / self.data_name(index)
                link.parent.mkdir(exist_ok=True)
                link.symlink_to(tempfile.mkdtemp(dir=disk.directory))
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for index, process in enumerate(self.processes):
            if (process.poll() or 0) > 0:
                print(self.describe_exit(index), file=sys.stderr)
        self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def spawn(self, command: Sequence[object]) -> None:
        index = len(self.processes)
        prefix = self.links.prefix(index) if self.links and index < self.nodes else []
        self.commands.append([*prefix, *map(str, command)])
        self.processes.append(self.launch(index))

    def launch(self, index: int) -> subprocess.Popen[bytes]:
        with (self.directory / f"{index}.log").open("ab") as log:
            return subprocess.Popen(
                self.commands[index],
                cwd=self.directory,
                env=clean_environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def restart(self, index: int) -> None:
        self.processes[index].kill()
        self.processes[index].wait()
        self.processes[index] = self.launch(index)

    def read_log(self, index: int) -> str:
        return (self.directory / f"{index}.log").read_text()

    def describe_exit(self, index: int) -> str:
        command = " ".join(self.commands[index])
        return f"{command} exited with {self.processes[index].returncode}:\n{self.read_log(index)[-2000:]}"

    def check_processes(self) -> None:
        for index, process in enumerate(self.processes):
            if process.poll() is not None:
                raise SystemExit(self.describe_exit(index))

    def wait_for_port(self, port: int, host: str = "127.0.0.1") -> None:
        def connect() -> socket.socket:
            self.check_processes()
            return socket.create_connection((host, port), 1)

        wait_for(connect, f"opening port {port}").close()

    def settle(self) -> None:
        wait_until_idle([process.pid for process in self.processes])
        self.check_processes()

    def cpu_times_ns(self, leader: int) -> Counter[str]:
        """Returns the CPU time by `ROLE.THREAD`. The role `follower` is the mean of the followers."""
        self.check_processes()
        times: Counter[str] = Counter()
        for index, process in enumerate(self.processes):
            role = "leader" if index == leader else "follower" if index < self.nodes else "gate"
            for thread, time_ns in cpu_times_ns(process.pid).items():
                times[f"{role}.{thread}"] += time_ns // (self.nodes - 1 if role == "follower" else 1)
        return times

    def snapshot_count(self, node: int) -> int:
        """Counts the completed snapshots in a raft node's log."""
        return len(re.findall(r"\[snapshot\]|\ssnapshot\s+index=", self.read_log(node)))

    def snapshots_per_node(self) -> float:
        return sum(map(self.snapshot_count, range(self.nodes))) / self.nodes


class RaftCluster(Cluster):
    """Nodes with the default configuration, except for `overrides` of the form `Section.Key=value`."""

    # Further sections of raft.ini, which the gate and raft-ctl read too.
    settings = ""

    def __init__(self, parent: Path, build: Build, overrides: Sequence[str] = ()) -> None:
        super().__init__(parent)
        self.build = build
        self.overrides = overrides

    def configure(self) -> None:
        text = "[Cluster]\nDataDirectory = data\n[Nodes]\n"
        text += "".join(f"Node{node} = N{node}\n" for node in range(1, self.nodes + 1))
        for node, port in enumerate(self.ports, 1):
            text += f"[Node.N{node}]\nHost = {self.host(node - 1)}\nPort = {port}\n"
        (self.directory / "raft.ini").write_text(text + self.settings)

    def start(self) -> None:
        self.configure()
        for index in range(self.nodes):
            self.spawn(self.node_command(index))
        for index, port in enumerate(self.ports):
            self.wait_for_port(port, self.host(index))
        self.control("-t", f"{TIMEOUT_S}s", "wait", "--leader")

    def data_name(self, index: int) -> str:
        return f"data/{index + 1}"

    def node_command(self, index: int) -> list[object]:
        overrides = [word for override in self.overrides for word in ("--set", override)]
        if self.links and "[Tls]" not in self.settings:
            # The clients have a namespace of their own, which no other host can reach.
            overrides += ["--set", "Tls.Mode=off"]
        return [require_program(self.build.node), "-c", "raft.ini", "-n", index + 1, *overrides]

    def start_gate(self) -> None:
        self.redis_port, self.etcd_port = free_ports(2)
        flags = ["--redis", f"127.0.0.1:{self.redis_port}", "--etcd", f"127.0.0.1:{self.etcd_port}"]
        self.spawn([require_program(self.build.gate), "-c", "raft.ini", *flags])
        self.wait_for_port(self.redis_port)
        self.wait_for_port(self.etcd_port)
        wait_for(lambda: redis_call(self.redis_port, "EXISTS", "probe") == 0, "connecting the gate")

    def control_command(self, *words: object) -> list[object]:
        return [require_program(self.build.ctl), "-c", "raft.ini", *words]

    def control(self, *words: object) -> str:
        return run(self.control_command(*words), self.directory, quiet=True)

    def leader(self) -> int:
        return int(json.loads(self.control("status", "--json"))["leader"]) - 1


class SecuredCluster(RaftCluster):
    """Nodes with TLS and permissions, set up as the manual advises. `control` acts as the admin."""

    settings = "[Tls]\nMode = require\n"

    def configure(self) -> None:
        super().configure()
        self.control("tls", "init")

    def start(self) -> None:
        super().start()
        self.control("role", "set", "root", "--admin")
        self.control("user", "add", "admin", "--role", "root")
        self.control("user", "enable", "admin")

    def add_user(self, name: str) -> Path:
        """Returns the token file of a user who may use the keys that begin with its name."""
        self.control("role", "set", name, "--read", name, "--write", name)
        self.control("user", "add", name, "--role", name)
        path = self.directory / f"{name}.token"
        path.touch(0o600)
        path.write_text(self.control("user", "token", name))
        return path


class PeerCluster(Cluster):
    """One of the servers in peers/."""

    def __init__(self, parent: Path, server: Path, environment: Sequence[str], generator: Path) -> None:
        super().__init__(parent)
        # The first variable keeps mimalloc from returning freed memory to the kernel.
        self.server = ["env", "MIMALLOC_PURGE_DELAY=-1", "ORDERED=0", "PACK=0", "INLINE=1", *environment, server]
        self.generator = generator

    def start(self) -> None:
        peer_ports = free_ports(self.nodes)
        for node, port in enumerate(self.ports, 1):
            self.spawn([*self.server, node, self.data_name(node - 1), port, *peer_ports])

    def data_name(self, index: int) -> str:
        return f"data-{index + 1}"

    def accepts_write(self, port: int) -> bool:
        self.check_processes()
        with suppress(SystemExit):
            return bool(run([self.generator, "plain", port, 1, 0, 1, 1, 0], quiet=True))
        return False

    def leader(self) -> int:
        return self.ports.index(wait_for(lambda: next(filter(self.accepts_write, self.ports), None), "the election"))


class EtcdCluster(Cluster):
    """Members with etcd's defaults, except for `flags`."""

    def __init__(self, parent: Path, flags: Sequence[str] = ()) -> None:
        super().__init__(parent)
        self.flags = flags

    def start(self) -> None:
        peers = [f"http://{self.host(index)}:{port}" for index, port in enumerate(free_ports(self.nodes))]
        members = ",".join(f"n{index}={peer}" for index, peer in enumerate(peers))
        for index, peer in enumerate(peers):
            client = f"http://{self.host(index)}:{self.ports[index]}"
            command = [require_installed("etcd", "etcd-server"), "--name", f"n{index}", "--initial-cluster", members]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            self.spawn([*command, *self.flags])

    def data_name(self, index: int) -> str:
        return f"n{index}.etcd"

    def is_leader(self, port: int) -> bool:
        self.check_processes()
        status = etcd_call(port, "maintenance/status", 1, self.host(self.ports.index(port)))
        return bool(status.get("leader") == status["header"]["member_id"])

    def leader(self) -> int:
        return self.ports.index(wait_for(lambda: next(filter(self.is_leader, self.ports), None), "etcd's election"))


class RedisServer(Cluster):
    """One server that syncs every write before it replies."""

    nodes = 1

    def start(self) -> None:
        self.serve(self.ports[0], [*DURABLE_REDIS, "repl-diskless-sync-delay 0"])

    def serve(self, port: int, settings: list[str], *flags: str) -> None:
        directory = self.directory / self.data_name(len(self.processes))
        directory.mkdir(exist_ok=True)
        config = directory / "redis.conf"
        config.write_text("\n".join(["bind 127.0.0.1", f"port {port}", f'dir "{directory}"', *settings]))
        self.spawn([self.program(), config, *flags])
        self.wait_for_port(port)

    def program(self) -> str:
        return require_installed("redis-server", "redis-server")

    def data_name(self, index: int) -> str:
        return f"data-{index + 1}"

    def leader(self) -> int:
        return 0


class ReplicatedRedis(RedisServer):
    """A primary and two replicas."""

    nodes = NODES

    def start(self) -> None:
        super().start()
        primary, *replicas = self.ports
        for port in replicas:
            self.serve(port, [*DURABLE_REDIS, f"replicaof 127.0.0.1 {primary}"])
        for port in replicas:
            wait_for(partial(self.is_replicating, port), "starting a Redis replica")

    @staticmethod
    def is_replicating(port: int) -> bool:
        """A replica rewrites its append-only file after it has connected."""
        info = redis_call(port, "INFO", "replication", "persistence")
        return all(line in info for line in ("master_link_status:up", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"))


class ValkeyCluster(ReplicatedRedis):
    """Debian 12's Redis lacks `WAITAOF`."""

    def program(self) -> str:
        return str(install_valkey())


class SentinelCluster(ReplicatedRedis):
    """A Redis primary, two replicas and three sentinels."""

    def start(self) -> None:
        super().start()
        primary, *replicas = self.ports
        self.sentinels = free_ports(NODES)
        for port in self.sentinels:
            lines = [f"monitor m 127.0.0.1 {primary} 2", f"myid {port:040}"]
            lines += [f"down-after-milliseconds m {ELECTION_TIMEOUT_MS}", "failover-timeout m 2000"]
            # Discovery would take seconds.
            lines += [f"known-replica m 127.0.0.1 {replica}" for replica in replicas]
            lines += [f"known-sentinel m 127.0.0.1 {other} {other:040}" for other in self.sentinels if other != port]
            self.serve(port, [f"sentinel {line}" for line in lines], "--sentinel")

    def leader(self) -> int:
        return self.ports.index(int(redis_call(self.sentinels[0], "SENTINEL", "get-master-addr-by-name", "m")[1]))
