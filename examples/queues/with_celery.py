"""Celery: `work URL` runs a worker, and `produce URL` adds a job for each number of its input."""

import os
import sys
import traceback

from celery import Celery  # type: ignore[import-untyped]
from record import work, write

RESULT_SECONDS = 30
# A worker holds a delayed job without acknowledging it. These are never due during a run.
DELAY_SECONDS = 3000
JOBS_PER_DELAYED_JOB = 10


def main(role: str, url: str) -> None:
    app = Celery(broker=url, backend=url)
    options = {"master_name": "mymaster"} if url.startswith("sentinel:") else {}
    app.conf.broker_transport_options = options
    app.conf.result_backend_transport_options = options
    app.conf.broker_channel_error_retry = "WITH_CHANNEL_ERROR_RETRY" in os.environ
    arguments = ["worker", "--concurrency=1", f"--hostname={os.environ['PROGRAM']}"]
    if "WITH_CELERY_WORKAROUNDS" in os.environ:
        # Without a broker, kombu fails to close the channels of these two, and skips that of the
        # jobs. Celery then closes it without a transport, and exits if a job is unacknowledged.
        app.conf.worker_enable_remote_control = False
        arguments.append("--without-gossip")
        # The default pool drops a half-read reply of its child when it reconnects, and then hangs.
        arguments.append("--pool=solo")
    task = app.task(work)
    if role == "work":
        app.worker_main(arguments)
        return
    for job in map(int, sys.stdin):
        failure = "error"
        try:
            if "WITH_DELAYED_JOBS" in os.environ and job % JOBS_PER_DELAYED_JOB == 0:
                task.apply_async([job], countdown=DELAY_SECONDS, ignore_result=True)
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
