"""The systems of library.py, and how their programs are built."""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import json
import re
import subprocess
from pathlib import Path

from compare import say
from generators import BUILD_DIRECTORY, HERE
from systems import NODES, Load, Raft, System, bench, free_ports, run

HIQLITE_MANIFEST = HERE / "hiqlite-node/Cargo.toml"
HIQLITE_NODE = BUILD_DIRECTORY.absolute() / "release/hiqlite-node"
OWN_MACHINE_SOURCE = HERE / "own_machine.rs"
OWN_MACHINE = BUILD_DIRECTORY.absolute() / "own_machine"

CLIENTS = 64
DEPTH = 32


def cargo_options() -> list[object]:
    return ["--locked", "--manifest-path", HIQLITE_MANIFEST, "--target-dir", BUILD_DIRECTORY]


def rustc_options(programs: Path) -> list[object]:
    """They link the library that the programs were built with. Cargo would compile it again."""
    library = ["--extern", f"raft_node={programs}/libraft_node.rlib", "-L", programs / "deps"]
    profile = ["-Copt-level=2", "-Cpanic=abort", "-Coverflow-checks", "-Ccodegen-units=1"]
    return ["--edition=2024", OWN_MACHINE_SOURCE, *library, *profile, "--out-dir", BUILD_DIRECTORY]


def build_hiqlite() -> Path:
    run(["cargo", "build", "--release", *cargo_options()])
    return HIQLITE_NODE


def build_own_machine(programs: Path) -> None:
    run(["rustc", *rustc_options(programs)])


def lint(programs: Path) -> None:
    run(["clippy-driver", *rustc_options(programs), "--emit=metadata", "-Dwarnings"])
    run(["cargo", "clippy", "--release", *cargo_options(), "--", "-Dwarnings"])


class Writable(System):
    title: str

    def __init__(self, directory: Path, path: Path) -> None:
        """`path` is that of its program or programs."""
        super().__init__(directory)
        self.path = path

    def warm_up(self, value_bytes: int) -> None:
        self.writes_per_second(value_bytes, 1)

    def writes_per_second(self, value_bytes: int, seconds: int) -> float:
        raise NotImplementedError

    def p99_us(self, value_bytes: int, seconds: int, rate: int) -> float:
        raise NotImplementedError


class Store(Writable, Raft):
    name = "store"
    title = "raft's store"

    def program(self, name: str) -> Path:
        return self.path / name

    def writes_per_second(self, value_bytes: int, seconds: int) -> float:
        return self.puts(value_bytes, seconds, DEPTH)["ops_per_second"]

    def p99_us(self, value_bytes: int, seconds: int, rate: int) -> float:
        return self.puts(value_bytes, seconds, 1, "--rate", rate)["p99_us"]

    def puts(self, value_bytes: int, seconds: int, depth: int, *options: object) -> dict[str, float]:
        load = Load("put", CLIENTS, depth, value_bytes)
        report = self.control(*bench(load, seconds), "--warm-up", 0, "--no-limits", *options)
        figures: dict[str, float] = json.loads(report)
        if figures["errors"]:
            raise SystemExit(f"{figures['errors']} puts have failed")
        return figures


class WithWriteLoad(Writable):
    """Its load comes from write_load.rs."""

    in_flight = CLIENTS * DEPTH

    def measure(self, plan: str) -> float:
        raise NotImplementedError

    def writes_per_second(self, value_bytes: int, seconds: int) -> float:
        return self.measure(f"{value_bytes} {self.in_flight} {seconds}")

    def p99_us(self, value_bytes: int, seconds: int, rate: int) -> float:
        return self.measure(f"{value_bytes} {CLIENTS} {seconds} {rate}")


class OwnMachine(WithWriteLoad, Raft):
    name = "own"
    title = "raft with a trivial machine"

    def program(self, name: str) -> Path:
        return OWN_MACHINE if name == "raft" else self.path / name

    def measure(self, plan: str) -> float:
        ports = re.findall(r"Port = (\d+)", (self.directory / "raft.ini").read_text())
        return float(run([OWN_MACHINE, "load", f"127.0.0.1:{ports[self.leader() - 1]}", plan]))


class Hiqlite(WithWriteLoad):
    name = "hiqlite"
    title = "hiqlite"
    log_sync = "immediate"

    def start(self) -> None:
        ports = [str(port) for port in free_ports(2 * NODES)]
        for node in range(1, NODES + 1):
            command = [str(self.path), str(node), self.log_sync, *ports]
            process = subprocess.Popen(
                command, cwd=self.directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            self.processes.append(process)
        if not all(process.stdout.readline() for process in self.processes):
            raise SystemExit("hiqlite hasn't started")

    def measure(self, plan: str) -> float:
        leader = self.processes[0]
        print(plan, file=leader.stdin, flush=True)
        figure = leader.stdout.readline()
        if not figure:
            raise SystemExit("hiqlite's leader has ended")
        return float(figure)

    def warm_up(self, value_bytes: int) -> None:
        """Also chooses the number of writes in flight with which it is fastest."""
        rates = {
            in_flight: round(self.measure(f"{value_bytes} {in_flight} 1"))
            for in_flight in (16, 64, 256, CLIENTS * DEPTH)
        }
        say(f"{self.name}: writes/s by the writes in flight: {rates}")
        self.in_flight = max(rates, key=lambda in_flight: rates[in_flight])


class UnsyncedHiqlite(Hiqlite):
    """With its default, which can lose acknowledged writes."""

    name = "unsynced"
    title = "hiqlite, with a sync only every 200 ms"
    log_sync = "interval_200"
