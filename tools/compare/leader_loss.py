"""Fail-over as a client sees it: the time from the loss of the leader to the next acknowledged write."""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import signal
import time
from collections.abc import Callable
from pathlib import Path
from subprocess import Popen

from clients import RedisClient, etcd_call, redis_call
from systems import NODES, PATIENCE, Etcd, Gate, System, free_ports, until

# A stopped process is silent as a host without power is: no connection ends, and none is refused.
FAULTS = {"killed": signal.SIGKILL, "silent": signal.SIGSTOP}

# The defaults of raft.ini. etcd and Sentinel get them too, in place of their own, longer ones.
ELECTION_TIMEOUT_MS, HEARTBEAT_MS = 500, 50

# How long the client writes to a complete cluster before each fault.
STEADY_S = 1.0


class Failing(System):
    """A cluster whose leader fails again and again."""

    # How long a write takes at most while there is a leader. etcd and Redis leave it to the client
    # to try again, so theirs gives up after this time.
    attempt_s = 0.05

    def choose_victim(self) -> Popen[bytes]:
        """Returns the leader. From now on, `write` doesn't depend on it."""
        raise NotImplementedError

    def write(self) -> None:
        """Raises an OSError unless the write is acknowledged."""
        raise NotImplementedError

    def recover(self, victim: Popen[bytes]) -> None:
        """Makes the cluster complete again."""
        raise NotImplementedError


class FailingGate(Gate, Failing):
    """The client has one connection to the gate, and no timeout."""

    name = "raft"

    def start(self) -> None:
        super().start()
        self.client = RedisClient(self.port)

    def choose_victim(self) -> Popen[bytes]:
        victim: Popen[bytes] = self.processes[self.leader() - 1]
        return victim

    def write(self) -> None:
        self.client.call("SET", "key", "value")

    def recover(self, victim: Popen[bytes]) -> None:
        self.restart(victim)
        self.control("-t", f"{PATIENCE}s", "wait", "--applied", self.entries())


class FailingEtcd(Etcd, Failing):
    """The client writes to a follower."""

    flags = (f"--election-timeout={ELECTION_TIMEOUT_MS}", f"--heartbeat-interval={HEARTBEAT_MS}")

    def choose_victim(self) -> Popen[bytes]:
        at = self.clients.index(until(self.leader, "the election of etcd"))
        self.follower = self.clients[at - 1]
        victim: Popen[bytes] = self.processes[at]
        return victim

    def write(self) -> None:
        etcd_call(self.follower, "kv/put", self.attempt_s, key="key", value="value")

    def recover(self, victim: Popen[bytes]) -> None:
        port = self.clients[self.processes.index(victim)]
        self.restart(victim)
        until(lambda: succeeds(lambda: etcd_call(port, "kv/range", 1, key="key")), "etcd's restart")


class FailingRedis(Failing):
    """A primary, two replicas and three sentinels. The client asks a sentinel before each write."""

    name = "redis"

    def start(self) -> None:
        self.servers, self.sentinels = free_ports(NODES), free_ports(NODES)
        primary, *replicas = self.servers
        for port in self.servers:
            lines = ["save ''", "appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"]
            self.serve(port, lines + [f"replicaof 127.0.0.1 {primary}"] * (port != primary))
        for port in replicas:
            until(lambda port=port: is_replicating(port), "the start of Redis' replicas")
        for port in self.sentinels:
            # They would need seconds to discover each other.
            lines = [f"monitor m 127.0.0.1 {primary} 2", f"myid {port:040}"]
            lines += [f"down-after-milliseconds m {ELECTION_TIMEOUT_MS}", "failover-timeout m 2000"]
            lines += [f"known-replica m 127.0.0.1 {replica}" for replica in replicas]
            others = [other for other in self.sentinels if other != port]
            lines += [f"known-sentinel m 127.0.0.1 {other} {other:040}" for other in others]
            self.serve(port, [f"sentinel {line}" for line in lines], "--sentinel")

    def serve(self, port: int, lines: list[str], *flags: str) -> None:
        directory = self.directory / str(port)
        directory.mkdir()
        lines = ["bind 127.0.0.1", f"port {port}", f'dir "{directory}"', *lines]
        (directory / "redis.conf").write_text("\n".join(lines))
        self.spawn(["redis-server", directory / "redis.conf", *flags])

    def primary(self) -> int:
        return int(redis_call(self.sentinels[0], "SENTINEL", "get-master-addr-by-name", "m")[1])

    def choose_victim(self) -> Popen[bytes]:
        victim: Popen[bytes] = self.processes[0]
        return victim

    def write(self) -> None:
        redis_call(self.primary(), "SET", "key", "value", timeout_s=self.attempt_s)

    def recover(self, victim: Popen[bytes]) -> None:
        # The sentinels would take more than ten seconds to make a replica of the old primary.
        self.__exit__()
        self.__enter__()


CLUSTERS = {"raft": FailingGate, "etcd": FailingEtcd, "redis": FailingRedis}


def is_replicating(port: int) -> bool:
    try:
        return "master_link_status:up" in redis_call(port, "INFO", "replication")
    except OSError:
        return False


def succeeds(request: Callable[[], object]) -> bool:
    try:
        request()
    except OSError:
        return False
    return True


def outage_ms(cluster: Failing, fault: str) -> float:
    """Lets the leader fail once, right after a write."""
    victim = cluster.choose_victim()
    steady_until = time.monotonic() + STEADY_S
    while time.monotonic() < steady_until:
        time.sleep(0.02)
        until(lambda: succeeds(cluster.write), f"a write to {cluster.name}")
    start = time.monotonic()
    victim.send_signal(FAULTS[fault])
    # The signal must reach all threads before the next write does.
    time.sleep(0.005)
    until(lambda: succeeds(cluster.write), f"the fail-over of {cluster.name}", pause_s=0.005)
    waited_s = time.monotonic() - start
    cluster.recover(victim)
    return waited_s * 1000


def measure(name: str, fault: str, kills: int, directory: Path, delay_ms: float) -> dict[str, object]:
    """`delay_ms` is the sum of the delays of a link and a sync."""
    with CLUSTERS[name](directory / fault) as cluster:
        cluster.attempt_s += 10 * delay_ms / 1000
        outages = sorted(outage_ms(cluster, fault) for _ in range(kills))
    # By nearest rank: of fewer than 100 faults, the 99th percentile is the longest outage.
    p50, p99 = (outages[-(-kills * percent // 100) - 1] for percent in (50, 99))
    return {"p50_ms": p50, "p99_ms": p99, "outages_ms": outages}
