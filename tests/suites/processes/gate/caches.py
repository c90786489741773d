"""Reads through a client-side cache at the first gate, while a writer changes the keys at the other one.

rounds.py describes the first three arguments. The fourth is the library: redis-py or cashews.
"""

import asyncio
import itertools
import sys
import threading

import cashews
import redis
from redis.cache import CacheConfig
from rounds import (
    HOST,
    OTHER_PORT,
    PATIENCE,
    PORT,
    PREFIX,
    patient_client,
    rounds,
    wait_until,
)

# Cashews adds this to its keys.
NAMESPACE = "cashews:"
KEYS = [f"{NAMESPACE}{PREFIX}{index}" for index in range(20)]


def reader_of_redis_py():
    client = redis.Redis(HOST, PORT, cache_config=CacheConfig())
    return lambda key: (value := client.get(key)) and int(value)


def reader_of_cashews():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    cache = cashews.Cache()
    # Two defaults leave stale values with any server. Cashews sees no invalidations in RESP3, which redis-py 8
    # prefers. And it caches a key as absent if a read takes more than a second.
    cache.setup(f"redis://{HOST}:{PORT}", client_side=True, protocol=2, socket_timeout=PATIENCE)
    return lambda key: asyncio.run_coroutine_threadsafe(cache.get(key.removeprefix(NAMESPACE)), loop).result()


read = {"redis-py": reader_of_redis_py, "cashews": reader_of_cashews}[sys.argv[4]]()
observer, writer = patient_client(PORT), patient_client(OTHER_PORT)
fresh_values = itertools.count(1)
values = {}


def misses():
    """Returns how many reads have reached the gate."""
    return observer.info("commandstats").get("cmdstat_get", {}).get("calls", 0)


def overwrite(key):
    values[key] = next(fresh_values)
    writer.set(key, values[key])
    wait_until(f"the cache to drop the overwritten {key}", lambda: read(key) == values[key])


def delete(key):
    writer.delete(key)
    wait_until(f"the cache to drop the deleted {key}", lambda: read(key) is None)


def expire(key, milliseconds=50):
    writer.set(key, next(fresh_values), px=milliseconds)
    wait_until(f"the cache to drop the overwritten {key}", lambda: read(key) != values[key])
    if writer.exists(key):
        # No read may overlap the expiry: Cashews could handle the invalidation first, and then cache the reply.
        wait_until(f"{key} to expire", lambda: not writer.exists(key))
        wait_until(f"the cache to drop the expired {key}", lambda: read(key) is None)
    else:
        # The key may have expired before it was cached.
        overwrite(key)
        expire(key, 2 * milliseconds)


def are_all_cached():
    before = misses()
    found = {key: read(key) for key in KEYS}
    assert found == values, f"the cache has {found} instead of {values}"
    return misses() == before


for key in KEYS:
    overwrite(key)
first_misses = misses()
for number in rounds():
    # Each key stays cached for many rounds, so one leader serves the read and the next one the write.
    key = KEYS[number % len(KEYS)]
    if number % 13 == 0:
        expire(key)
    elif number % 3 == 0:
        delete(key)
    overwrite(key)
    wait_until("the cache to answer all reads", are_all_cached)

# A gate may flush the cache at an election, but not at every write.
per_round = (misses() - first_misses) / (number + 1)
assert 1 <= per_round < len(KEYS) / 2, f"{per_round} reads of a round have missed the cache"
print("ok")
