"""`full_store.py LIBRARY URL` fills a store with jobs, starts a worker, and keeps the store full meanwhile.

It fails unless each accepted job runs. The worker imports this module, and records its jobs in the file `ran`.
"""

import os
import secrets
import signal
import subprocess
import sys
import time
from pathlib import Path

import celery
import dramatiq
import kombu.exceptions
import redis
import rq
from dramatiq.brokers.redis import RedisBroker

if __name__ == "__main__":
    os.environ.update(URL=sys.argv[2], PYTHONPATH=str(Path(__file__).parent))
URL = os.environ["URL"]
JOB_BYTES = 100_000
BACKLOG = 40
PATIENCE_SECONDS = 40
RAN = Path("ran")


def work(number, _payload):
    with RAN.open("a") as file:
        file.write(f"{number}\n")


store = redis.Redis.from_url(URL)
app = celery.Celery(broker=URL)
task = app.task(work, name="work", acks_late=True)
dramatiq.set_broker(RedisBroker(url=URL))
actor = dramatiq.actor(work)
queue = rq.Queue(connection=store)

# How each library sends a job, and the command of its worker.
LIBRARIES = {
    "celery": (task.delay, "celery --app full_store worker --concurrency 2"),
    "dramatiq": (actor.send, "dramatiq full_store --processes 1"),
    "rq": (
        lambda *arguments: queue.enqueue("full_store.work", *arguments),
        f"rq.cli worker --quiet --url {URL} --worker-class rq.SimpleWorker",
    ),
}


def is_accepted(write, *arguments):
    try:
        write(*arguments)
    except (redis.ResponseError, kombu.exceptions.OperationalError) as error:
        assert "maxmemory" in str(error), error
        return False
    return True


def fill():
    for length in (JOB_BYTES, 5000, 200, 1):
        while is_accepted(store.rpush, "filler", "x" * length):
            pass


def wait_for_jobs(count, worker, meanwhile):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while missing := set(range(count)) - set(map(int, RAN.read_text().split())):
        assert worker.poll() is None, "the worker has exited"
        assert time.monotonic() < deadline, f"these of {count} jobs never ran: {missing}"
        meanwhile()


def main(library):
    send, command = LIBRARIES[library]
    accepted = 0

    def produce():
        nonlocal accepted
        # RQ compresses its jobs.
        accepted += is_accepted(send, accepted, secrets.token_hex(JOB_BYTES // 2))

    for _ in range(BACKLOG):
        produce()
    assert accepted == BACKLOG
    fill()
    produce()
    assert accepted == BACKLOG, "the producer has a reserve"
    RAN.touch()
    worker = subprocess.Popen([sys.executable, "-Bm", *command.split()], start_new_session=True)
    try:
        wait_for_jobs(BACKLOG, worker, produce)
        wait_for_jobs(accepted, worker, fill)
    finally:
        if worker.poll() is None:
            os.killpg(worker.pid, signal.SIGKILL)
    print(f"all {accepted} jobs ran")


if __name__ == "__main__":
    main(sys.argv[1])
