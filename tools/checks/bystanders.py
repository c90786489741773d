"""Modest clients that other clients' load must not disturb: a lock, a lease, and small requests through each port."""

import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "examples"))

import grpc_client
from clusters import RaftCluster
from processes import TIMEOUT_S, clean_environment
from writers import (
    EtcdReader,
    EtcdWriter,
    Outcomes,
    RedisReader,
    RedisWriter,
    Rejected,
    ScriptWriter,
    Writer,
)

from client import Client

TTL_S = 3
WRITE_INTERVAL_S = 0.2
SMALL_BYTES = 16


class NativeWriter(Writer):
    """It follows the leader, and retries rejected writes."""

    def __init__(self, cluster: RaftCluster) -> None:
        self.client = Client([f"{cluster.host(node)}:{port}" for node, port in enumerate(cluster.ports)])

    def write(self) -> None:
        try:
            self.client.put(b"native", b"v" * SMALL_BYTES)
        except RuntimeError as error:
            raise Rejected(error) from error

    def close(self) -> None:
        self.client.connection = None


class NativeReader(NativeWriter):
    def write(self) -> None:
        try:
            self.client.get(b"native")
        except RuntimeError as error:
            raise Rejected(error) from error


class Lease(EtcdWriter):
    """Each write renews the lease."""

    def __init__(self, port: int) -> None:
        super().__init__("127.0.0.1", port, 0)
        granted = self.call("Lease/LeaseGrant", grpc_client.framed(grpc_client.field(1, TTL_S)))
        self.request = grpc_client.framed(grpc_client.field(1, grpc_client.integer_field(granted, 2)))
        self.renewed_at = time.monotonic()
        self.is_lost = False

    def write(self) -> None:
        if not grpc_client.integer_field(self.call("Lease/LeaseKeepAlive", self.request), 3):
            self.is_lost = True
            raise Rejected("the lease has expired")
        # etcd's clients give a lease up if no renewal is confirmed within its TTL, even if the cluster still has it.
        self.is_lost |= time.monotonic() - self.renewed_at > TTL_S
        self.renewed_at = time.monotonic()


@dataclass
class Experience:
    """It is complete when the bystanders have stopped."""

    writes: dict[str, Outcomes] = field(default_factory=dict)
    renewals: Outcomes = field(default_factory=Outcomes)
    has_lease: bool = False
    # What `raft-ctl lock` said if it failed.
    lock_error: str = ""


def small_writers(cluster: RaftCluster) -> dict[str, Writer]:
    return {
        "native": NativeWriter(cluster),
        "redis": RedisWriter(cluster.redis_port, SMALL_BYTES),
        "script": ScriptWriter(cluster.redis_port, 1),
        "etcd": EtcdWriter("127.0.0.1", cluster.etcd_port, SMALL_BYTES),
        "get": NativeReader(cluster),
        "GET": RedisReader(cluster.redis_port, SMALL_BYTES),
        "range": EtcdReader("127.0.0.1", cluster.etcd_port, SMALL_BYTES),
    }


def repeat_until(stop: threading.Event, interval_s: float, attempt: Callable[[], object]) -> None:
    due = time.monotonic()
    while not stop.wait(max(0, due - time.monotonic())):
        due = time.monotonic() + interval_s
        attempt()


@contextmanager
def holding_lock(cluster: RaftCluster, experience: Experience) -> Iterator[None]:
    command = [str(cluster.build.ctl), "-c", "raft.ini", "lock", "--ttl", f"{TTL_S}s", "bystander"]
    with subprocess.Popen(
        [*command, "--", "sh", "-c", "echo held; exec cat"],
        cwd=cluster.directory,
        env=clean_environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as holder:
        try:
            if not (holder.stdout and holder.stdout.readline()):
                raise SystemExit(f"raft-ctl lock failed: {holder.communicate()[1]}")
            yield
            _, errors = holder.communicate(timeout=TIMEOUT_S)
            if holder.returncode != 0:
                experience.lock_error = f"exit code {holder.returncode}: {' '.join(errors.split())}"
        finally:
            holder.kill()


@contextmanager
def bystanders(cluster: RaftCluster) -> Iterator[Experience]:
    experience = Experience()
    stop = threading.Event()
    with holding_lock(cluster, experience), ExitStack() as stack:
        lease = stack.enter_context(closing(Lease(cluster.etcd_port)))
        loops = [(TTL_S / 3, partial(experience.renewals.attempt, lease.write))]
        for port, writer in small_writers(cluster).items():
            stack.callback(writer.close)
            writer.write()
            experience.writes[port] = Outcomes()
            loops.append((WRITE_INTERVAL_S, partial(experience.writes[port].attempt, writer.write)))
        with ThreadPoolExecutor(len(loops)) as pool:
            running = [pool.submit(repeat_until, stop, *loop) for loop in loops]
            try:
                yield experience
            finally:
                stop.set()
        for loop in running:
            loop.result()
        # Only a renewal after the load proves that the lease has survived it.
        experience.has_lease = experience.renewals.attempt(lease.write) and not lease.is_lost
