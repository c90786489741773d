"""Clients that repeat one prebuilt write, and count what became of it."""

import resource
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import cache, partial

import grpc_client
from clients import RedisClient, Refused, encoded
from grpc_client import GrpcClient, GrpcError

VALUE_BYTES = 250_000
# The default of etcdctl and raft-ctl.
DEADLINE_S = 5
# Redis clients send no deadline. They wait much longer than the gate's own timeout.
REDIS_PATIENCE_S = 10
# A collapse begins only when the first writes time out.
WARM_UP_S = DEADLINE_S
MEASURED_S = 8
# Without a pause, clients whose writes are rejected at once would use all CPU time.
PAUSE_AFTER_ERROR_S = 0.25

REDIS_REJECTIONS = ("LOADING", "NOTREADY", "OOM")
# etcd's API has no code that means "no effect", so its own clients match the message too.
ETCD_REJECTIONS = ("etcdserver: too many requests", "etcdserver: no leader")


class Rejected(OSError):
    """The write had no effect. After any other OSError, its outcome is unknown."""


class Writer:
    """Connects on first use, and again after the connection has failed."""

    def write(self) -> None:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError


@cache
def redis_set(value_bytes: int) -> bytes:
    return encoded("SET", f"redis-{value_bytes}", "v" * value_bytes)


@cache
def etcd_put(value_bytes: int) -> bytes:
    key = grpc_client.field(1, b"etcd-%d" % value_bytes)
    return grpc_client.framed(key + grpc_client.field(2, b"v" * value_bytes))


class RedisWriter(Writer):
    def __init__(self, port: int, value_bytes: int) -> None:
        self.port = port
        self.request = redis_set(value_bytes)
        self.client: RedisClient | None = None

    def write(self) -> None:
        try:
            self.client = self.client or RedisClient(self.port, REDIS_PATIENCE_S)
            self.client.pipeline([self.request])
        except OSError as error:
            code = str(error).partition(" ")[0] if isinstance(error, Refused) else ""
            if code in REDIS_REJECTIONS:
                raise Rejected(error) from error
            if code != "UNKNOWN":
                self.close()
            raise

    def close(self) -> None:
        if self.client:
            # Closing flushes what a failed write has left.
            with suppress(OSError):
                self.client.close()
        self.client = None


class ScriptWriter(RedisWriter):
    """Runs a script that counts to `steps`, and then writes."""

    def __init__(self, port: int, steps: int) -> None:
        super().__init__(port, 0)
        self.request = encoded("EVAL", f"for i = 1, {steps} do end return redis.call('INCR', KEYS[1])", "1", "scripts")


class EtcdWriter(Writer):
    def __init__(self, host: str, port: int, value_bytes: int, deadline_s: float = DEADLINE_S) -> None:
        self.connect = partial(GrpcClient, host, port, deadline_s)
        self.request = etcd_put(value_bytes)
        self.client: GrpcClient | None = None

    def call(self, method: str, body: bytes) -> bytes:
        try:
            self.client = self.client or self.connect()
            return self.client.call(method, body)
        except GrpcError as error:
            if error.message in ETCD_REJECTIONS:
                raise Rejected(error) from error
            raise
        except OSError:
            self.close()
            raise

    def write(self) -> None:
        self.call("KV/Put", self.request)

    def close(self) -> None:
        if self.client:
            self.client.close()
        self.client = None


class RedisReader(RedisWriter):
    """Stores a value once, and then reads it instead of writing."""

    def __init__(self, port: int, value_bytes: int, stores: bool = True) -> None:
        super().__init__(port, value_bytes)
        if stores:
            self.write()
        self.request = encoded("GET", f"redis-{value_bytes}")


class EtcdReader(EtcdWriter):
    """Like RedisReader."""

    def __init__(self, host: str, port: int, value_bytes: int, stores: bool = True) -> None:
        super().__init__(host, port, value_bytes)
        if stores:
            super().write()
        self.request = grpc_client.framed(grpc_client.field(1, b"etcd-%d" % value_bytes))

    def write(self) -> None:
        self.call("KV/Range", self.request)


@dataclass
class Outcomes:
    acknowledged: int = 0
    # The failures by their text.
    rejected: Counter[str] = field(default_factory=Counter)
    unknown: Counter[str] = field(default_factory=Counter)
    # Acknowledged writes after the warm-up.
    per_second: float = 0
    longest_s: float = 0

    def attempt(self, write: Callable[[], object]) -> bool:
        """Returns whether the write was acknowledged."""
        start = time.monotonic()
        try:
            write()
        except OSError as error:
            (self.rejected if isinstance(error, Rejected) else self.unknown)[str(error)] += 1
            return False
        finally:
            self.longest_s = max(self.longest_s, time.monotonic() - start)
        self.acknowledged += 1
        return True


def run_clients(count: int, client: Callable[[int], Outcomes]) -> Outcomes:
    """Runs each client on a thread, and adds up their outcomes."""
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    total = Outcomes()
    with ThreadPoolExecutor(count) as pool:
        for outcomes in pool.map(client, range(count)):
            total.acknowledged += outcomes.acknowledged
            total.rejected += outcomes.rejected
            total.unknown += outcomes.unknown
            total.per_second += outcomes.per_second
            total.longest_s = max(total.longest_s, outcomes.longest_s)
    return total


def repeat_writes(
    new_writer: Callable[[], Writer],
    clients: int,
    interval_s: float = 0,
    warm_up_s: float = WARM_UP_S,
    measured_s: float = MEASURED_S,
) -> Outcomes:
    """Each client has one write in flight, and starts at most one per interval. The last writes are awaited."""
    start = time.monotonic()
    end = start + warm_up_s + measured_s

    def client(number: int) -> Outcomes:
        outcomes = Outcomes()
        due = start + interval_s * number / clients
        with closing(new_writer()) as writer:
            while due < end:
                time.sleep(max(0, due - time.monotonic()))
                is_acknowledged = outcomes.attempt(writer.write)
                now = time.monotonic()
                if is_acknowledged and start + warm_up_s <= now < end:
                    outcomes.per_second += 1 / measured_s
                due = max(due + interval_s, now if is_acknowledged else now + PAUSE_AFTER_ERROR_S)
        return outcomes

    return run_clients(clients, client)
