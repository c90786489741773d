"""Celery: `work URL` runs a worker, and `produce URL` adds a job for each number of its input."""

import os
import sys
import traceback

from celery import Celery  # type: ignore[import-untyped]
from record import work, write

RESULT_SECONDS = 30


def main(role: str, url: str) -> None:
    app = Celery(broker=url, backend=url)
    options = {"master_name": "mymaster"} if url.startswith("sentinel:") else {}
    app.conf.broker_transport_options = options
    app.conf.result_backend_transport_options = options
    app.conf.broker_channel_error_retry = "WITH_CHANNEL_ERROR_RETRY" in os.environ
    task = app.task(work)
    if role == "work":
        app.worker_main(["worker", "--concurrency=1", f"--hostname={os.environ['PROGRAM']}"])
        return
    for job in map(int, sys.stdin):
        failure = "error"
        try:
            result = task.delay(job)
            write("acknowledged", job)
            # The result comes through pub/sub.
            failure = "no-result"
            if result.get(timeout=RESULT_SECONDS) != job * job:
                write(failure, job)
        except Exception:  # noqa: BLE001 (Celery, kombu and redis-py each have their own)
            traceback.print_exc()
            write(failure, job)


if __name__ == "__main__":
    main(*sys.argv[1:])
