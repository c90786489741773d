"""What replicated.py needs of a system, and how raft and one Redis provide it."""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import json
import resource
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

import generators
from measurement import Figures, measure
from systems import NODES, Gate, Load, Redis, System, bench, run

FILL = Load("fill", clients=64, depth=16)


class Contender(System):
    # The protocol, as socket-load calls it.
    protocol = "redis"
    port: int
    # The words before the command of each server.
    prefix: Sequence[str] = ()

    def spawn(self, command: Sequence[object]) -> None:
        super().spawn([*self.prefix, *command])

    def installed_version(self) -> str:
        """Exits with advice if the system isn't installed."""
        raise NotImplementedError

    def leader_position(self) -> int:
        """Which of the processes leads."""
        return 0

    def roles(self) -> dict[int, str]:
        """The role of each process id."""
        nodes = self.processes[:NODES]
        leader = nodes.pop(self.leader_position())
        return {leader.pid: "leader"} | {node.pid: "followers" for node in nodes}

    def prepare(self) -> None:
        """Writes each key once, without WAITAOF."""
        measure(generators.command("redis", self.port, FILL, seconds=0), {})

    def generator(self, load: Load, seconds: float) -> list[object]:
        return generators.command(self.protocol, self.port, load, seconds)

    def measure(self, load: Load, seconds: int) -> Figures:
        return measure(self.generator(load, seconds), self.roles())


class OneRedis(Contender, Redis):
    def installed_version(self) -> str:
        if not shutil.which("redis-server"):
            raise SystemExit("Redis is missing: install Debian's redis-server")
        return str(self.version())


class ThroughGate(Contender, Gate):
    """Three nodes and a gate of one build."""

    def __init__(
        self, directory: Path, name: str, programs: Path, control_from: Path | None = None
    ) -> None:
        """With `control_from`, two builds get their load from the same raft-ctl."""
        self.name = name
        self.programs = programs
        self.control_from = control_from or programs
        super().__init__(directory)

    def program(self, name: str) -> Path:
        return (self.control_from if name == "raft-ctl" else self.programs) / name

    def installed_version(self) -> str:
        for name in ("raft", "raft-ctl", "raft-gate"):
            if not self.program(name).exists():
                raise SystemExit(f"there is no {self.program(name)}")
        return str(run([self.program("raft"), "--version"])).strip()

    def leader_position(self) -> int:
        return int(self.leader()) - 1

    def roles(self) -> dict[int, str]:
        return super().roles() | {self.processes[NODES].pid: "gate"}


class OwnProtocol(ThroughGate):
    """The same, with load from `raft-ctl bench`. All its reads are linearizable."""

    def prepare(self) -> None:
        self.fill(FILL.keys)

    def measure(self, load: Load, seconds: int) -> Figures:
        own = Load(load.op.removeprefix("sync-"), load.clients, load.depth)
        start = time.monotonic()
        before_s = children_time_s()
        found = json.loads(self.control(*bench(own, seconds), "--warm-up", 0, "--no-limits"))
        share = (children_time_s() - before_s) / (time.monotonic() - start)
        if found["errors"]:
            raise SystemExit(f"{self.name}: {found['errors']} requests of {own.op} have failed")
        return Figures(found["ops"], found["ops_per_second"], found["p50_us"], found["p99_us"], share)


def children_time_s() -> float:
    """The processor time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
