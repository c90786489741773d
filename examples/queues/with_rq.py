"""RQ: `work URL` runs a worker, and `produce URL` adds a job for each number of its input."""

import sys
import traceback

from record import work, write
from redis import Redis, RedisError
from rq import Queue, Worker


def main(role: str, url: str) -> None:
    queue = Queue(connection=Redis.from_url(url))
    if role == "work":
        Worker([queue]).work(logging_level="WARNING")
        return
    for job in map(int, sys.stdin):
        try:
            queue.enqueue(work, job)
            write("acknowledged", job)
        except RedisError:
            traceback.print_exc()
            write("error", job)


if __name__ == "__main__":
    main(*sys.argv[1:])
