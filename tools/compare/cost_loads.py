"""The loads whose cost for the nodes cost.py and instructions.py measure."""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import json
import subprocess
from dataclasses import dataclass

from clients import redis_call
from contenders import ThroughGate

CLIENTS = 64
# redis-benchmark replaces this with a number of 12 digits.
RANDOM = "__rand_int__"
VALUE = "v" * 256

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


@dataclass(frozen=True)
class CostLoad:
    title: str
    # The requests in flight for each client.
    depth: int
    # So many take about a second.
    requests: int

    def send(self, cluster: ThroughGate, requests: int, keys: int) -> None:
        """Exits if a request fails."""
        raise NotImplementedError

    def whole_pipelines(self, share: float) -> int:
        """About this share of the requests, so that no pipeline is filled up beyond the count."""
        in_flight = CLIENTS * self.depth
        return max(1, round(self.requests * share / in_flight)) * in_flight


@dataclass(frozen=True)
class NativePut(CostLoad):
    value_bytes: int

    def send(self, cluster: ThroughGate, requests: int, keys: int) -> None:
        clients = ["--clients", CLIENTS, "--depth", self.depth]
        data = ["--requests", requests, "--keys", keys, "--value-size", self.value_bytes]
        report = cluster.control("bench", "put", "--json", "--no-limits", *clients, *data)
        if errors := json.loads(report)["errors"]:
            raise SystemExit(f"{cluster.name}: {errors} puts have failed")


@dataclass(frozen=True)
class Command(CostLoad):
    words: tuple[str, ...]

    def prepare(self, port: int) -> tuple[str, ...]:
        """Returns the command."""
        return self.words

    def send(self, cluster: ThroughGate, requests: int, keys: int) -> None:
        options = ["-p", cluster.port, "-c", CLIENTS, "-P", self.depth, "-n", requests, "-r", keys]
        command = ["redis-benchmark", "--csv", *map(str, options), *self.prepare(cluster.port)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise SystemExit(f"{cluster.name}: {self.title} has failed: {done.stderr}")


@dataclass(frozen=True)
class Script(Command):
    """The words are one key, and the arguments."""

    source: str

    def prepare(self, port: int) -> tuple[str, ...]:
        digest = redis_call(port, "SCRIPT", "LOAD", self.source)
        return ("EVALSHA", digest, "1", *self.words)


LOADS: dict[str, CostLoad] = {
    "put": NativePut("native put, 256 bytes, 64 x 32", 32, 200_000, 256),
    "set": Command("`SET`, 64 x 32", 32, 150_000, ("SET", f"key:{RANDOM}", VALUE)),
    "hset": Command("`HSET`, 64 x 32", 32, 100_000, ("HSET", "hash", f"key:{RANDOM}", VALUE)),
    "script": Script("script with one call, 64 x 32", 32, 50_000, (f"counter:{RANDOM}",), ONE_CALL),
    "job": Script("job's script with 11 calls, 64 x 1", 1, 6_000, (f"job:{RANDOM}", VALUE), JOB),
    "put16": NativePut("native put, 16 bytes, 64 x 32", 32, 300_000, 16),
    # The gate sends up to 128 of these as one transaction.
    "set16": Command("`SET`, 16 bytes, 64 x 32", 32, 300_000, ("SET", f"key:{RANDOM}", "v" * 16)),
}
