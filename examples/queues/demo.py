"""Sends jobs through RQ, Celery and BullMQ while the store's leader is killed and paused.

The exit code is 1 if, with raft, a job or its result was lost, a job ran twice, or a worker exited
or hung. README.md explains the set-up and the columns.
"""

import argparse
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from record import Record
from stores import Host, ProcessGroup, Raft, RedisPair

HERE = Path(__file__).resolve().parent
LIBRARIES = {
    "rq": [sys.executable, str(HERE / "with_rq.py")],
    "celery": [sys.executable, str(HERE / "with_celery.py")],
    "bullmq": ["node", str(HERE / "with_bullmq.js")],
}
# So many workers, and as many producers.
WORKERS = 4
# The producers are at most so many jobs ahead of the workers, so that a fault hits both.
WINDOW = 40
# Redis' replica is promoted after about the time that an election takes.
FAIL_OVER_SECONDS = 1
DOWN_SECONDS = 3
# A wait ends if nothing has happened for so long.
PATIENCE_SECONDS = 60

HARM = ["never ran", "ran twice", "results lost", "workers exited", "workers hung"]
COLUMNS = ["kills", "pauses", "acknowledged", "errors", *HARM]


class Run:
    """One library on one store."""

    def __init__(self, host: Host, store: Raft | RedisPair, library: str) -> None:
        self.host, self.store, self.record = host, store, Record(host.directory)
        self.counts = Counter[str]()
        # Jobs are numbers. The producers have got those below `sent`, and get those below `due`.
        self.sent = self.due = 0
        urls = [f"redis://127.0.0.1:{port}" for port in store.ports * WORKERS][:WORKERS]
        self.workers, self.producers = (
            [
                ProcessGroup(host, f"{role}{n}", *LIBRARIES[library], role, urls[n])
                for n in range(WORKERS)
            ]
            for role in ("work", "produce")
        )

    def step(self) -> bool:
        """Feeds the producers, restarts workers that have exited, and says whether jobs moved."""
        time.sleep(0.005)
        has_moved = self.record.read()
        while self.sent < min(self.due, self.record.front + WINDOW):
            pipe = self.producers[self.sent % WORKERS].process.stdin
            assert pipe
            pipe.write(b"%d\n" % self.sent)
            self.sent += 1
        for worker in self.workers:
            if not worker.runs():
                self.counts["workers exited"] += 1
                worker.start()
        return has_moved

    def flow_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.step()

    def flow_until(self, condition: Callable[[], bool]) -> bool:
        end = time.monotonic() + PATIENCE_SECONDS
        while not condition() and time.monotonic() < end:
            if self.step():
                end = time.monotonic() + PATIENCE_SECONDS
        return condition()

    def drain(self, jobs: range) -> None:
        """Waits until each of these jobs has got an error, or was acknowledged and has run."""
        ran, acknowledged, errors = (
            self.record.jobs[it] for it in ("ran", "acknowledged", "error")
        )
        self.flow_until(lambda: all(n in errors or n in ran and n in acknowledged for n in jobs))

    def count_hung_workers(self) -> int:
        """Sends extra jobs until each worker has taken one, and counts those that take none."""
        first, end = self.due, time.monotonic() + PATIENCE_SECONDS
        while True:
            hung = sum(self.record.last_of.get(it.name, -1) < first for it in self.workers)
            if not hung or time.monotonic() > end:
                return hung
            self.due = max(self.due, self.sent + 2 * WORKERS)
            self.flow_for(0.2)

    def send_with_fault(self, count: int, fault: str) -> bool:
        """Sends jobs, and kills or pauses the leader amid them. Says whether jobs still flow."""
        leader = self.store.leader()
        self.due += count
        if not self.flow_until(lambda: self.record.front >= self.due - count * 2 // 3):
            return False
        process = leader.processes()[0]
        self.host.log.write(f"demo: {fault} {leader.name}, process {process}\n".encode())
        if fault == "kills":
            leader.kill()
        else:
            leader.pause()
        self.counts[fault] += 1
        self.flow_for(FAIL_OVER_SECONDS)
        self.store.fail_over()
        self.flow_for(DOWN_SECONDS - FAIL_OVER_SECONDS)
        if fault == "kills":
            leader.start()
        else:
            leader.resume()
        self.store.rejoin()
        return True

    def measure(self, count: int, faults: int, linger_seconds: float) -> Counter[str]:
        if self.count_hung_workers():
            raise TimeoutError("the workers take no jobs even before the first fault")
        jobs = range(self.due, self.due + count)
        for n in range(faults):
            if not self.send_with_fault(count // faults, "pauses" if n % 2 else "kills"):
                break
        self.due = jobs.stop
        self.drain(jobs)
        self.flow_for(linger_seconds)
        self.counts["workers hung"] = self.count_hung_workers()
        # A producer that has added a later job no longer waits for the result of an earlier one.
        self.drain(range(jobs.stop, self.due))
        seen = self.record.jobs
        for job in jobs:
            self.counts["acknowledged"] += job in seen["acknowledged"]
            self.counts["errors"] += job not in seen["acknowledged"]
            self.counts["never ran"] += job in seen["acknowledged"] and job not in seen["ran"]
            self.counts["ran twice"] += seen["ran"][job] > 1
            self.counts["results lost"] += job in seen["no-result"]
        return self.counts


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--jobs", type=int, default=10_000, help="for each library (default: %(default)s)")
    add("--faults", type=int, default=20, help="kills and pauses, in turn (default: %(default)s)")
    add("--libraries", nargs="+", choices=list(LIBRARIES), default=list(LIBRARIES))
    add("--stores", nargs="+", choices=["raft", "redis"], default=["raft"], help="default: raft")
    # BullMQ runs a job again up to a minute after its worker has failed to report the end.
    add("--linger", type=float, default=65, help="seconds to wait for BullMQ's late repetitions")
    add("--binaries", type=Path, default=HERE.parents[1] / "target/release", help="where raft is")
    add("--keep", action="store_true", help="keep logs and data even if nothing went wrong")
    arguments = parser.parse_args()
    if not 0 <= 10 * arguments.faults <= arguments.jobs:
        parser.error("--jobs must be at least 10 times --faults, and neither may be negative")
    if "redis" in arguments.stores and not shutil.which("redis-server"):
        parser.error("redis-server is missing (Debian: redis-server)")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    code = 0
    print("library  store  " + "  ".join(COLUMNS), flush=True)
    for library in arguments.libraries:
        for name in arguments.stores:
            directory = Path(tempfile.mkdtemp(prefix=f"queues-{library}-{name}-"))
            keep = True
            try:
                with ExitStack() as stack:
                    host = Host(directory, stack)
                    binaries = arguments.binaries.resolve()
                    run = Run(
                        host, Raft(host, binaries) if name == "raft" else RedisPair(host), library
                    )
                    linger = arguments.linger if library == "bullmq" else 0
                    counts = run.measure(arguments.jobs, arguments.faults, linger)
                cells = "  ".join(f"{counts[column]:{len(column)}}" for column in COLUMNS)
                print(f"{library:7}  {name:5}  {cells}", flush=True)
                failed = name == "raft" and any(counts[column] for column in HARM)
                code |= failed
                keep = failed or arguments.keep
            finally:
                if keep:
                    print(f"The log and the record are in {directory}", file=sys.stderr)
                else:
                    shutil.rmtree(directory)
    return code


if __name__ == "__main__":
    sys.exit(main())
