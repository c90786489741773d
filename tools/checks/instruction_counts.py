"""Counts the leader's instructions outside the kernel, without hardware counters.

The leader and its Lua process run unchanged in QEMU's user mode. To them, QEMU looks like a kernel
without seccomp filters. Valgrind won't do: the Lua process would confine Valgrind with itself.
"""

import os
import platform
import re
import shlex
import shutil
from array import array
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from clusters import Build, RaftCluster, require_program
from loads import LOADS, CostLoad, Script
from processes import TARGET, TIMEOUT_S, children_of, run, wait_until_idle
from results import alternate

# An emulated node is slow, so it gets this share of a load's requests. They cause no snapshot.
SHARE = 0.1
KEYS = 2000
ROUNDS = 5


def find_emulator() -> str:
    """Exits with advice if a program is missing."""
    emulator = shutil.which(f"qemu-{platform.machine()}")
    if not emulator or not shutil.which("redis-benchmark"):
        raise SystemExit("a program is missing: install Debian's qemu-user and redis-tools")
    return emulator


def build_library(name: str, directory: Path, *options: str) -> Path:
    source = Path(__file__).with_name(f"{name}.c")
    library = directory / f"{name}.so"
    run(["cc", "-O2", "-shared", "-fPIC", *options, source, "-o", library])
    return library


def emulator_command(directory: Path, counters: Path) -> list[str]:
    """Returns the words to put before a program."""
    emulator = find_emulator()
    major = int(re.findall(r"version (\d+)", run([emulator, "--version"]))[0])
    api_version = 1 if major < 9 else 2
    plugin = build_library("instructions", directory, f"-DAPI_VERSION={api_version}")
    clock = ["-E", f"LD_PRELOAD={build_library('slow_clock', directory)}"]
    # With ERMS, glibc copies by `rep movsb`, which would count once for each byte.
    model = "max,-erms,-fsrm" if platform.machine() == "x86_64" else "max"
    # On two processors, the node and its Lua process may spin while they wait for each other.
    pinned = ["taskset", "--cpu-list", str(max(os.sched_getaffinity(0)))]
    return [*pinned, emulator, "-cpu", model, *clock, "-plugin", f"{plugin},directory={counters}"]


class EmulatedLeader(RaftCluster):
    """Node 1 leads, and only its instructions are counted."""

    settings = f"[Client]\nRequestTimeout = {TIMEOUT_S}s\n[Gate]\nTimeout = {TIMEOUT_S}s\n"

    def start(self) -> None:
        self.counters = self.directory / "counters"
        self.counters.mkdir()
        self.emulator = emulator_command(self.directory, self.counters)
        self.emulated = Path(shutil.copy(require_program(self.build.node), self.directory))
        super().start()
        self.start_gate()
        self.control("-t", f"{TIMEOUT_S}s", "transfer-leader", 1)
        self.emulate_children()

    def node_command(self, index: int) -> list[object]:
        program, *words = super().node_command(index)
        start = [program] if index else [*self.emulator, self.emulated]
        # The leader's slow clock makes its heartbeats rare.
        return [*start, *words, "--set", "Cluster.ElectionTimeout=10s"]

    def emulate_children(self) -> None:
        """For /proc/self/exe, QEMU natively starts whatever is at the path of its program."""
        command = shlex.join([*self.emulator, str(self.build.node)])
        self.emulated.unlink()
        self.emulated.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        self.emulated.chmod(0o755)

    def instructions(self) -> int:
        """Those of the leader and its children so far, once they are idle."""
        leader = self.processes[0].pid
        wait_until_idle([leader])
        if not all((self.counters / str(child)).exists() for child in children_of(leader)):
            raise SystemExit("the Lua process runs outside of QEMU, so it can't be counted")
        return sum(sum(array("Q", path.read_bytes())) for path in self.counters.iterdir())

    def count_round(self, load: CostLoad) -> int:
        """The instructions for a request."""
        requests = load.whole_pipelines(SHARE)
        before = self.instructions()
        load.send(self, requests, KEYS)
        spent = self.instructions() - before
        if isinstance(load, Script) and not children_of(self.processes[0].pid):
            raise SystemExit("the Lua process isn't found, so it can't be counted")
        if self.leader() != 0:
            raise SystemExit("the leader has changed, so the machine is too busy")
        return spent // requests


def count(load: str, programs: Path, baseline: Path) -> dict[str, list[int]]:
    """The instructions for a request in each round, by build. The first round creates the keys."""
    current = Build.in_directory(programs)
    builds = {"programs": current, "baseline": replace(Build.in_directory(baseline), ctl=current.ctl)}
    rounds: dict[str, list[int]] = {name: [] for name in builds}
    with ExitStack() as stack:
        clusters = {name: stack.enter_context(EmulatedLeader(TARGET, build)) for name, build in builds.items()}
        for name in alternate(list(builds), ROUNDS):
            rounds[name].append(clusters[name].count_round(LOADS[load]))
    return rounds
