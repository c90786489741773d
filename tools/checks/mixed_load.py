"""The data and the clients of the long run. The clients check their replies, and never retry."""

import base64
import http.client
import json
import os
import random
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, TypeVar

from clients import RedisClient, Refused, encoded

Item = TypeVar("Item")

# Short strings, long strings, queues and etcd's objects each have this share of the data.
SHARE = 1 / 4
# About what a snapshot takes for an item beside its value.
ITEM_OVERHEAD_BYTES = 40
FILL_BATCH_BYTES = 512 << 10


@dataclass(frozen=True)
class Target:
    """The cluster that the clients use."""

    redis_port: int
    etcd_port: int
    directory: Path
    data_bytes: int

    def items(self, value_bytes: int) -> int:
        """How many values of this length make one share of the data."""
        return int(self.data_bytes * SHARE / (value_bytes + ITEM_OVERHEAD_BYTES))


class WrongReply(Exception):
    """The cluster has lost, doubled or changed something."""


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise WrongReply(f"{found!r:.60} instead of {wanted!r:.60}")


def batches(items: Iterable[Item], size: int) -> Iterator[list[Item]]:
    remaining = iter(items)
    while batch := list(islice(remaining, size)):
        yield batch


def value_of(number: int, length: int) -> str:
    return str(number).ljust(length, ".")


class Client:
    """Makes one kind of request at a steady rate."""

    name = ""
    requests_per_second = 20.0

    def __init__(self, target: Target) -> None:
        self.target = target

    def fill(self) -> None:
        """Writes this client's share of the data."""

    def request(self) -> None:
        """Sends a request or a pipeline, and checks the replies. The data keeps its size."""
        raise NotImplementedError


class OfRedis(Client):
    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.redis = RedisClient(target.redis_port)


class Strings(OfRedis):
    """Overwrites random keys, and reads others."""

    prefix = ""
    value_bytes = 0
    writes_per_request = 0
    reads_per_request = 10

    def numbers(self) -> range:
        return range(self.target.items(self.value_bytes))

    def set_and_get(self, written: list[int], read: list[int]) -> None:
        commands = [encoded("SET", self.key(number), self.value(number)) for number in written]
        commands += [encoded("GET", self.key(number)) for number in read]
        wanted = ["OK"] * len(written) + [self.value(number) for number in read]
        expect(self.redis.pipeline(commands), wanted)

    def key(self, number: int) -> str:
        return f"{self.prefix}:{number:010}"

    def value(self, number: int) -> str:
        return value_of(number, self.value_bytes)

    def fill(self) -> None:
        for batch in batches(self.numbers(), FILL_BATCH_BYTES // self.value_bytes):
            self.set_and_get(written=batch, read=[])

    def request(self) -> None:
        written = random.choices(self.numbers(), k=self.writes_per_request)
        read = random.choices(self.numbers(), k=self.reads_per_request)
        self.set_and_get(written, read)


class ShortStrings(Strings):
    name = "short strings"
    prefix = "short"
    value_bytes = 256
    writes_per_request = 100


class LongStrings(Strings):
    name = "long strings"
    prefix = "long"
    value_bytes = 4096
    writes_per_request = 25


class Queues(OfRedis):
    """Pushes numbered jobs to a list, and pops the oldest ones."""

    name = "queues"
    QUEUES = 16
    JOB_BYTES = 1024
    JOBS_PER_REQUEST = 25

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.length = target.items(self.JOB_BYTES) // self.QUEUES
        self.popped = [0] * self.QUEUES

    def jobs(self, first: int, count: int) -> list[str]:
        return [value_of(number, self.JOB_BYTES) for number in range(first, first + count)]

    def fill(self) -> None:
        for queue in range(self.QUEUES):
            for batch in batches(range(self.length), FILL_BATCH_BYTES // self.JOB_BYTES):
                self.redis.call("RPUSH", f"queue:{queue}", *self.jobs(batch[0], len(batch)))

    def request(self) -> None:
        queue = random.randrange(self.QUEUES)
        oldest = self.popped[queue]
        count = self.JOBS_PER_REQUEST
        push = encoded("RPUSH", f"queue:{queue}", *self.jobs(oldest + self.length, count))
        pop = encoded("LPOP", f"queue:{queue}", count)
        replies = self.redis.pipeline([push, pop])
        self.popped[queue] += count
        expect(replies, [self.length + count, self.jobs(oldest, count)])


class LongPush(OfRedis):
    """Makes a long list with one command, and deletes it. All other writes wait meanwhile."""

    name = "long RPUSH"
    requests_per_second = 1 / 30
    ELEMENTS = 100_000

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.commands = [encoded("RPUSH", "burst", *range(self.ELEMENTS)), encoded("DEL", "burst")]

    def request(self) -> None:
        expect(self.redis.pipeline(self.commands), [self.ELEMENTS, 1])


def in_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class EtcdObjects(Client):
    """Replaces random objects, and reads one, in a transaction of etcd's JSON API."""

    name = "etcd objects"
    OBJECT_BYTES = 8192
    WRITES_PER_REQUEST = 5

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.numbers = range(target.items(self.OBJECT_BYTES))
        self.connection = http.client.HTTPConnection("127.0.0.1", target.etcd_port, timeout=60)

    def stored(self, number: int) -> dict[str, str]:
        key = f"/registry/pods/{number:010}"
        return {"key": in_base64(key), "value": in_base64(value_of(number, self.OBJECT_BYTES))}

    def puts(self, numbers: list[int]) -> list[Any]:
        return [{"request_put": self.stored(number)} for number in numbers]

    def transact(self, steps: list[Any]) -> Any:
        self.connection.request("POST", "/v3/kv/txn", json.dumps({"success": steps}).encode())
        answer = self.connection.getresponse()
        if answer.status != http.client.OK:
            raise Refused(answer.read().decode())
        return json.load(answer)["responses"]

    def fill(self) -> None:
        for batch in batches(self.numbers, FILL_BATCH_BYTES // self.OBJECT_BYTES):
            self.transact(self.puts(batch))

    def request(self) -> None:
        wanted = self.stored(random.choice(self.numbers))
        read = {"request_range": {"key": wanted["key"]}}
        puts = self.puts(random.sample(self.numbers, self.WRITES_PER_REQUEST))
        found = self.transact([read, *puts])[0]["response_range"].get("kvs", [])
        expect([stored["value"] for stored in found], [wanted["value"]])


class DiskProbe(Client):
    """Overwrites and syncs a block beside the nodes' data. That shows the disk's own delays."""

    name = "the disk's sync"
    BLOCK = bytes(4096)

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.file = os.open(target.directory / "probe", os.O_CREAT | os.O_WRONLY)

    def request(self) -> None:
        os.pwrite(self.file, self.BLOCK, 0)
        os.fdatasync(self.file)


CLIENTS: list[type[Client]] = [ShortStrings, LongStrings, Queues, EtcdObjects, DiskProbe]
