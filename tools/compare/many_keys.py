"""Measurements with millions of keys: their memory, and the waits when they all expire."""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

from clients import RedisClient, encoded, etcd_call, redis_call, redis_pipe
from systems import Etcd, Gate, Redis, until

# A request about the key with this name.
Request = Callable[[RedisClient, str], object]


def key(number: int) -> str:
    """It has 16 bytes."""
    return f"key:{number:012}"


def puts(keys: int, value_size: int, *options: object) -> list[bytes]:
    """Commands that write each key once, in random order."""
    command = encoded("SET", key(0), "v" * value_size, *options)
    before, _, after = command.partition(key(0).encode())
    return [before + key(number).encode() + after for number in random.sample(range(keys), keys)]


def memory_mib(system: Gate | Etcd | Redis, keys: int, value_size: int) -> float:
    """The anonymous resident memory of the largest node after each key was written."""
    if isinstance(system, Etcd):
        system.fill(keys, value_size)
    else:
        redis_pipe(system.port, puts(keys, value_size))
    # Followers catch up, and a snapshot ends.
    time.sleep(2)
    return float(max(system.anonymous_bytes()) / 2**20)


def requests(system: Gate | Redis) -> dict[str, Request]:
    """What clients ask while the keys expire."""
    found: dict[str, Request] = {
        "GET": lambda client, name: client.call("GET", name),
        "SET NX": lambda client, name: client.call("SET", name, "v", "NX"),
        "SCAN": lambda client, _: client.call("SCAN", 0),
        "DBSIZE": lambda client, _: client.call("DBSIZE"),
        "INCR of another key": lambda client, _: client.call("INCR", "counter"),
    }
    if isinstance(system, Gate):
        etcd = partial(etcd_call, system.etcd_port, "kv/range")
        found["etcd's get"] = lambda _, name: etcd(key=name)
        found["raft-ctl scan of 100"] = lambda _, name: system.control("scan", name[:-2])
        # These two pass all expired keys to find the first one that was written again.
        found["etcd's range of all"] = lambda *_: etcd(key="key:", range_end="key;", limit=1)
        found["raft-ctl scan of all"] = lambda *_: system.control("scan", "key:", "--limit", 1)
    return found


def expiry_waits_ms(system: Gate | Redis, keys: int) -> dict[str, float]:
    """The longest wait of each kind of request while all keys expire in the same millisecond."""
    # A first pass shows how long the second one will take.
    start = time.time()
    redis_pipe(system.port, puts(keys, 20, "EX", 3600))
    end = time.time() + 1.5 * (time.time() - start) + 3
    redis_pipe(system.port, puts(keys, 20, "PXAT", int(end * 1000)))
    if time.time() > end - 0.5:
        raise SystemExit("the keys expired while they were written: the machine is too busy")
    time.sleep(end - 0.5 - time.time())

    def longest_wait_ms(request: Request) -> float:
        longest_s = 0.0
        time.sleep(random.uniform(0, 0.1))
        with closing(RedisClient(system.port)) as client:
            # Deleting a key takes some microseconds.
            while time.time() < end + 1 + keys * 4e-6:
                sent = time.monotonic()
                # The last keys are deleted last.
                request(client, key(random.randrange(keys - 10_000, keys)))
                longest_s = max(longest_s, time.monotonic() - sent)
                time.sleep(0.1)
        return longest_s * 1000

    kinds = requests(system)
    with ThreadPoolExecutor(len(kinds)) as pool:
        waits = dict(zip(kinds, pool.map(longest_wait_ms, kinds.values()), strict=True))
    until(lambda: redis_call(system.port, "DBSIZE") < keys / 10, "the expiry")
    return waits
