"""Runs the load generators, and defines the loads whose CPU time and instructions are measured."""

import csv
import json
import random
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from clients import encoded, redis_call
from clusters import RaftCluster, require_installed
from processes import run
from results import Metrics

LOAD_TIMEOUT_S = 300
KEYS = 100_000
# The connections of `write_keys`. A single one would put few writes into each sync.
PIPES = 8
CLIENTS = 64
# redis-benchmark replaces this with a number of 12 digits.
RANDOM = "__rand_int__"
VALUE = "v" * 256
SET = ("SET", f"key:{RANDOM}", VALUE)
HSET = ("HSET", "hash", f"key:{RANDOM}", VALUE)
ZADD = ("ZADD", "set", RANDOM, f"member:{RANDOM}")
LPUSH = ("LPUSH", "list", VALUE)

ONE_CALL = "return redis.call('incr', KEYS[1])"
# A job passes through a queue, in the 11 calls of a library like BullMQ.
JOB = """
local id = redis.call('INCR', 'queue:id')
local job = KEYS[1]
redis.call('HSET', job, 'name', 'mail', 'data', ARGV[1], 'id', id)
redis.call('HEXISTS', 'queue:meta', 'paused')
redis.call('LPUSH', 'queue:wait', job)
redis.call('XADD', 'queue:events', 'MAXLEN', '~', 1000, '*', 'event', 'added', 'job', job)
redis.call('RPOPLPUSH', 'queue:wait', 'queue:active')
redis.call('HINCRBY', job, 'attempts', 1)
local fields = redis.call('HGETALL', job)
redis.call('LREM', 'queue:active', -1, job)
redis.call('ZADD', 'queue:completed', id, job)
redis.call('DEL', job)
return #fields
"""


def bench_puts(cluster: RaftCluster, clients: int, depth: int, *flags: object) -> Any:
    """Returns the report of `raft-ctl bench put`."""
    load = ["--clients", clients, "--depth", depth, "--warm-up", 0, *flags]
    report = json.loads(cluster.control("bench", "put", "--json", "--no-limits", *load))
    if report["errors"]:
        raise SystemExit(f"{report['errors']} puts failed")
    cluster.check_processes()
    return report


def redis_benchmark(port: int, clients: int, depth: int, requests: int, keys: int, command: Sequence[str]) -> Metrics:
    program = require_installed("redis-benchmark", "redis-tools")
    flags = ["--csv", "-p", port, "-c", clients, "-P", depth, "-n", requests, "-r", keys]
    output = run([program, *flags, *command], quiet=True, timeout_s=LOAD_TIMEOUT_S)
    [report] = csv.DictReader(output.splitlines()[-2:])
    return {"rate": float(report["rps"]), "p50_us": float(report["p50_latency_ms"]) * 1000}


def redis_load(
    program: Path, port: int, clients: int, depth: int, keys: int, seconds: float, words: Sequence[str], *, waits_for_majority: bool
) -> Metrics:
    command = [program, "majority" if waits_for_majority else "plain", port, clients, depth, keys, seconds, *words]
    return dict(json.loads(run(command, timeout_s=LOAD_TIMEOUT_S)))


def etcd_load(program: Path, operation: str, port: int, clients: int, depth: int, keys: int, seconds: float) -> Metrics:
    return dict(json.loads(run([program, operation, port, clients, depth, keys, seconds], timeout_s=LOAD_TIMEOUT_S)))


def write_keys(port: int, keys: int, *arguments: str) -> None:
    """Sends `SET KEY ARGUMENTS` once for each key, in random order."""
    template = encoded("SET", f"key:{RANDOM}", *arguments).replace(RANDOM.encode(), b"%012d")
    numbers = random.Random(0).sample(range(keys), keys)
    command = [require_installed("redis-cli", "redis-tools"), "-p", str(port), "--pipe"]

    def send(pipe: int) -> None:
        data = b"".join(template % number for number in numbers[pipe::PIPES])
        subprocess.run(command, input=data, stdout=subprocess.DEVNULL, check=True, timeout=LOAD_TIMEOUT_S)

    with ThreadPoolExecutor(PIPES) as pool:
        list(pool.map(send, range(PIPES)))


@dataclass(frozen=True)
class CostLoad:
    title: str
    # The requests in flight for each client.
    depth: int
    # So many take about a second.
    requests: int

    def send(self, cluster: RaftCluster, requests: int, keys: int) -> None:
        """Exits if a request fails."""
        raise NotImplementedError

    def whole_pipelines(self, share: float) -> int:
        """About this share of the requests, so that no pipeline is filled up beyond the count."""
        in_flight = CLIENTS * self.depth
        return max(1, round(self.requests * share / in_flight)) * in_flight


@dataclass(frozen=True)
class NativePut(CostLoad):
    value_bytes: int

    def send(self, cluster: RaftCluster, requests: int, keys: int) -> None:
        data = ["--requests", requests, "--keys", keys, "--value-size", self.value_bytes]
        bench_puts(cluster, CLIENTS, self.depth, *data)


@dataclass(frozen=True)
class Command(CostLoad):
    words: tuple[str, ...]

    def prepare(self, port: int) -> tuple[str, ...]:
        """Returns the command."""
        return self.words

    def send(self, cluster: RaftCluster, requests: int, keys: int) -> None:
        redis_benchmark(cluster.redis_port, CLIENTS, self.depth, requests, keys, self.prepare(cluster.redis_port))


@dataclass(frozen=True)
class Script(Command):
    """The words are one key, and the arguments."""

    source: str

    def prepare(self, port: int) -> tuple[str, ...]:
        digest = redis_call(port, "SCRIPT", "LOAD", self.source)
        return ("EVALSHA", digest, "1", *self.words)


SCRIPTS = {
    "script": Script("script with one call, 64x32", 32, 50_000, (f"counter:{RANDOM}",), ONE_CALL),
    "job": Script("job script with 11 calls, 64x1", 1, 6_000, (f"job:{RANDOM}", VALUE), JOB),
}
LOADS: dict[str, CostLoad] = {
    "put": NativePut("native put, 256 bytes, 64x32", 32, 200_000, 256),
    "set": Command("`SET`, 64x32", 32, 150_000, SET),
    "hset": Command("`HSET`, 64x32", 32, 100_000, HSET),
    **SCRIPTS,
}
