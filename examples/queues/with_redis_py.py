"""redis-py: `work URL` pops jobs from a list, and `produce URL` pushes the numbers of its input."""

import sys
import time
import traceback
from typing import Any
from urllib.parse import urlsplit

from record import work, write
from redis import Redis, RedisError, Sentinel

RETRY_SECONDS = 0.1


def connect(url: str) -> Any:
    if not url.startswith("sentinel:"):
        return Redis.from_url(url)
    parts = [urlsplit(part) for part in url.split(";")]
    sentinel = Sentinel([(part.hostname or "", part.port or 0) for part in parts])
    return sentinel.master_for("mymaster", db=int(parts[0].path[1:]))


def main(role: str, url: str) -> None:
    client = connect(url)
    while role == "work":
        try:
            _, popped = client.blpop("jobs")
            work(int(popped))
        except RedisError:
            traceback.print_exc()
            time.sleep(RETRY_SECONDS)
    for job in map(int, sys.stdin):
        try:
            client.rpush("jobs", job)
            write("acknowledged", job)
        except RedisError:
            traceback.print_exc()
            write("error", job)


if __name__ == "__main__":
    main(*sys.argv[1:])
