"""Sends jobs through Redis clients while their gates fail. It needs root.

The exit code is 1 if a client hangs, exits, or keeps reconnecting. README.md explains the set-up.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import network
from network import Gate
from record import Record
from stores import Host, ProcessGroup

HERE = Path(__file__).resolve().parent
LIBRARIES = {
    "redis-py": [sys.executable, str(HERE / "with_redis_py.py")],
    "ioredis": ["node", str(HERE / "with_ioredis.js")],
    "node-redis": ["node", str(HERE / "with_node_redis.js")],
    "sidekiq": ["ruby", str(HERE / "with_sidekiq.rb")],
    "celery": [sys.executable, str(HERE / "with_celery.py")],
    "predis": ["php", str(HERE / "with_predis.php")],
    "jedis": ["java", str(HERE / "WithJedis.java")],
    "go-redis": ["with_go_redis"],
}
FAULTS: dict[str, Callable[[Gate], None]] = {
    "kill": Gate.kill,
    "cut": lambda gate: gate.cut_off(network.NODES),
    "vanish": lambda gate: gate.cut_off(network.NODES, network.CLIENTS),
}
STEP_SECONDS = 0.1
# A client works if so many new jobs run. That takes longer than a gate's checks of its clients.
PROOF_JOBS = 20
PATIENCE_SECONDS = 120
# Enough for Celery's chained tracebacks.
TAIL_LINES = 200


def print_tail(log: Path) -> None:
    lines = log.read_text(errors="replace").splitlines()
    print(f"--- The end of {log}", *lines[-TAIL_LINES:], sep="\n", file=sys.stderr)


class Library:
    """A producer and a worker. Their database tells their connections from those of others."""

    def __init__(self, name: str, database: int, urls: list[str], parent: Host) -> None:
        self.name = name
        self.database = database
        directory = parent.directory / name
        directory.mkdir()
        self.record = Record(directory)
        url = ";".join(f"{url}/{database}" for url in urls)

        def start(role: str) -> ProcessGroup:
            host = Host(directory, parent.stack, f"{role}.log")
            return ProcessGroup(host, role, *LIBRARIES[name], role, url)

        self.worker = start("work")
        self.producer = start("produce")
        self.sent = 0
        self.begin_round()

    def begin_round(self) -> None:
        self.first = self.sent
        self.moved_at = time.monotonic()
        self.longest_pause = 0.0

    def jobs(self, event: str) -> set[int]:
        """Returns the jobs of this round that have had this event."""
        return {job for job in self.record.jobs[event] if job >= self.first}

    def check_processes(self) -> None:
        for role, program in ("worker", self.worker), ("producer", self.producer):
            if not program.runs():
                print_tail(Path(program.log.name))
                code = program.process.returncode
                raise ChildProcessError(f"the {role} of {self.name} has exited with code {code}")

    def print_logs(self) -> None:
        for program in self.worker, self.producer:
            print_tail(Path(program.log.name))

    def step(self) -> None:
        """Gives the producer another job once the last one is acknowledged or has failed."""
        self.check_processes()
        seen = self.record.jobs
        ran_before = len(seen["ran"])
        self.record.read()
        self.longest_pause = max(self.longest_pause, time.monotonic() - self.moved_at)
        if len(seen["ran"]) > ran_before:
            self.moved_at = time.monotonic()
        if len(seen["acknowledged"]) + len(seen["error"]) == self.sent:
            assert self.producer.process.stdin
            self.producer.process.stdin.write(b"%d\n" % self.sent)
            self.sent += 1


class Trial:
    """Three nodes, three gates, and the libraries."""

    def __init__(self, host: Host, binaries: Path, way: str, names: list[str]) -> None:
        self.log = host.directory / "log"
        nodes = network.RemoteNodes(host, binaries)
        self.gates = [Gate(nodes, address, way) for address in network.GATES]
        self.libraries: list[Library] = []
        self.heal()
        # All clients begin at the first gate, so that the first fault hits them.
        for gate in self.gates[1:]:
            gate.kill()
        if way == "sentinel" and not self.flow_until(self.gates[0].is_master):
            raise TimeoutError("the only gate doesn't become the master")
        urls = network.open_way(way, host)
        for database, name in enumerate(names, 1):
            self.libraries.append(Library(name, database, urls, host))
        if hung := self.find_hung():
            raise TimeoutError(f"{hung} run no jobs even before the first fault")
        self.heal()

    def flow_until(self, condition: Callable[[], bool]) -> bool:
        end = time.monotonic() + PATIENCE_SECONDS
        while not condition():
            if time.monotonic() > end:
                return False
            time.sleep(STEP_SECONDS)
            for library in self.libraries:
                library.step()
        return True

    def find_hung(self) -> list[str]:
        """Waits until all libraries run new jobs, and names those that don't."""
        goals = {library: library.sent + PROOF_JOBS for library in self.libraries}

        def lagging() -> list[str]:
            return [
                library.name
                for library, goal in goals.items()
                if max(library.jobs("ran"), default=0) < goal
            ]

        self.flow_until(lambda: not lagging())
        return lagging()

    def heal(self) -> None:
        for gate in self.gates:
            gate.heal()
        if not self.flow_until(lambda: all(gate.is_healthy() for gate in self.gates)):
            raise TimeoutError("a gate doesn't become healthy")

    def upgrade(self) -> None:
        """Restarts all gates at once, so that no client has another one to go to."""

        def starts() -> int:
            return self.log.read_bytes().count(b" serving redis=")

        goal = starts() + len(self.gates)
        for gate in self.gates:
            gate.send(signal.SIGUSR2)
        if not self.flow_until(lambda: starts() == goal):
            raise TimeoutError("a gate doesn't restart")

    def survives(self, fault: str) -> bool:
        """Lets the gate in use and another one fail, and prints how each library fares."""
        for library in self.libraries:
            library.begin_round()
        used, spared, other = self.gates
        if fault == "upgrade":
            self.upgrade()
        else:
            FAULTS[fault](other)
            FAULTS[fault](used)
        hung = self.find_hung()
        # A client flaps if it replaces a working connection when the other gates return.
        settled = spared.connections()
        # Celery forgets idle connections at the failed gates. Those aren't new when the gates return.
        earlier = network.client_addresses()
        self.heal()
        hung = hung or self.find_hung()
        present = {connection for gate in self.gates for connection in gate.connections()}
        closing = {database for database, _ in settled - present}
        opening = {database for database, address in present if address not in earlier}
        flapping = closing & opening
        self.gates = [spared, other, used]
        is_fine = True
        for library in self.libraries:
            verdict = "flaps" if library.database in flapping else "ok"
            verdict = "hangs" if library.name in hung else verdict
            is_fine &= verdict == "ok"
            figures = f"pause {library.longest_pause:.1f} s, errors {len(library.jobs('error'))}"
            print(f"{fault} {library.name}: {verdict}, {figures}", flush=True)
            if verdict != "ok":
                library.print_logs()
        return is_fine


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("way", choices=["sentinel", "redis-port", "haproxy", "name"], help="how clients find a gate")
    add("--faults", nargs="+", choices=[*FAULTS, "upgrade"], default=["kill", "cut", "upgrade"])
    add("--libraries", nargs="+", choices=list(LIBRARIES), default=list(LIBRARIES))
    add("--timeouts", action="store_true", help="set those that docs/guide/how-to/gates.md names")
    add("--channel-error-retry", action="store_true", help="let Celery's worker survive UNKNOWN")
    add("--celery-workarounds", action="store_true", help="avoid its bugs in reconnecting")
    add("--binaries", type=Path, default=HERE.parents[1] / "target/release", help="where raft is")
    return parser.parse_args()


def main() -> int:
    arguments = parse_arguments()
    network.enter()
    if arguments.timeouts:
        os.environ["WITH_TIMEOUTS"] = "1"
    if arguments.channel_error_retry:
        os.environ["WITH_CHANNEL_ERROR_RETRY"] = "1"
    if arguments.celery_workarounds:
        os.environ["WITH_CELERY_WORKAROUNDS"] = "1"
    # Otherwise a fault only rarely finds Celery's worker with an unacknowledged job.
    os.environ["WITH_DELAYED_JOBS"] = "1"
    directory = Path(tempfile.mkdtemp(prefix="gates-"))
    print(f"After a failure, the logs stay in {directory}", file=sys.stderr)
    with ExitStack() as stack:
        host = Host(directory, stack)
        trial = Trial(host, arguments.binaries.resolve(), arguments.way, arguments.libraries)
        for number, fault in enumerate(arguments.faults, 1):
            try:
                if not trial.survives(fault):
                    raise ChildProcessError("a library hangs or flaps")
            except (ChildProcessError, TimeoutError) as error:
                print(f"Round {number} ({fault}): {error}", file=sys.stderr)
                return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
