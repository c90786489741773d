#!/usr/bin/env python3
"""Measures how long a node takes from its start until it has applied its whole log.

For each kind of data, one node gets writes at full speed. It is killed at the worst moment, when it
has nearly finished a snapshot, or with --keys after the last key. Each start gets a copy of its
files, none of which is in the page cache. The exit code is 1 if a restart exceeds the bound of
docs/limits.md.
"""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import argparse
import json
import os
import random
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import systems
from bounds import MIB, restart_bound_s
from clients import encoded, redis_pipe
from compare import positive
from cost_loads import RANDOM
from limited_cluster import (
    POLL_S,
    LimitedCluster,
    Start,
    add_options,
    prepare_directory,
)
from pairs import absolute, exit_on_sigterm, in_turns, ratio_text

SHORT = "v" * 20
COMMANDS = {
    "long-strings": ["SET", f"key:{RANDOM}", "v" * 4096],
    "short-strings": ["SET", f"key:{RANDOM}", SHORT],
    "expiring-strings": ["SET", f"key:{RANDOM}", SHORT, "EX", "86400"],
    "list": ["RPUSH", "list", *[SHORT] * 10],
    "sorted-set": ["ZADD", "set", RANDOM, f"member:{RANDOM}"],
}

ENDLESS = str(2_000_000_000)
MAX_FILL_S = 3600


class LoneNode(LimitedCluster):
    nodes = 1
    # The build that writes the data.
    writer: Path

    def program(self, name: str) -> Path:
        return (systems.BUILT if name == "raft-ctl" else self.writer) / name

    def key_count(self) -> int:
        return int(json.loads(self.control("status", "--json"))["nodes"][0]["keys"])

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        # Only the node starts again.
        del self.processes[1:]

    def start_on_copy(self, programs: Path, original: Path) -> Start:
        shutil.rmtree(self.data_of(0), ignore_errors=True)
        systems.run(["cp", "--archive", original, self.data_of(0)])
        evict(self.data_of(0))
        self.processes[0].args[0] = programs / "raft"
        return self.stop_and_start(0)


def evict(directory: Path) -> None:
    """Removes its files from the page cache."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def needed_files(directory: Path) -> list[Path]:
    """The newest snapshot and the log, without spare segments."""
    return sorted(directory.glob("snapshots/*.snap"))[-1:] + sorted(directory.glob("log/*.seg"))


def cold_read_s(directory: Path) -> float:
    evict(directory)
    start = time.monotonic()
    for path in needed_files(directory):
        with path.open("rb") as file:
            while file.read(MIB):
                pass
    return time.monotonic() - start


def write_keys(cluster: LoneNode, command: list[str], keys: int) -> int:
    """Sends the command with so many different numbers. Returns the bytes of their arguments."""
    parts = encoded(*command).split(RANDOM.encode())
    numbers = random.Random(0).sample(range(keys), keys)
    redis_pipe(cluster.port, ((b"%012d" % number).join(parts) for number in numbers))
    return keys * sum(map(len, command[1:]))


def kill_at_worst_moment(cluster: LoneNode, command: list[str], least_bytes: int) -> int:
    """Writes until a snapshot is this long, and is being read back. Returns its length."""
    options = ["-p", str(cluster.port), "-n", ENDLESS, "-r", ENDLESS, "-c", "16", "-P", "32"]
    load = subprocess.Popen(["redis-benchmark", *options, *command], stdout=subprocess.DEVNULL)
    deadline = time.monotonic() + MAX_FILL_S
    try:
        while load.poll() is None and time.monotonic() < deadline:
            written_bytes = cluster.snapshot_bytes(0, "*.tmp")
            if written_bytes >= least_bytes and cluster.is_finishing_snapshot(0):
                cluster.processes[0].kill()
                return written_bytes
            time.sleep(POLL_S)
    finally:
        load.kill()
        load.wait()
    raise SystemExit("the load has ended before the node had that much data")


def restart_in_turns(cluster: LoneNode, builds: dict[str, Path], rounds: int, keys: int | None) -> float:
    """Prints the times, and returns the longest one of the programs.

    Each start must find `keys`. A node that was killed under load has no known number.
    """
    original = cluster.data_of(0).rename(cluster.directory / "original")
    starts: dict[str, list[Start]] = {name: [] for name in builds}
    key_counts = set() if keys is None else {keys}
    for name in in_turns(list(builds), rounds):
        starts[name].append(cluster.start_on_copy(builds[name], original))
        key_counts.add(cluster.key_count())
        cluster.kill()
    if len(key_counts) != 1:
        raise SystemExit(f"the starts have found different numbers of keys: {key_counts}")

    files_mib = sum(path.stat().st_size for path in needed_files(original)) // MIB
    read_s = median(cold_read_s(original) for _ in range(rounds))
    print(f"  {key_counts.pop():,} keys; reading {files_mib} MiB of files takes {read_s:.2f} s")
    ready_s = {name: [start.until_ready_s for start in starts[name]] for name in builds}
    for name, times_s in ready_s.items():
        loaded_s = median(start.until_loaded_s for start in starts[name])
        print(
            f"  {name}: loaded after {loaded_s:.2f} s, ready after {median(times_s):.2f} s "
            f"({min(times_s):.2f} to {max(times_s):.2f})"
        )
    if "baseline" in builds:
        print(f"  ratio: {ratio_text(ready_s['programs'], ready_s['baseline'])}")
    return max(ready_s["programs"])


def measure(kind: str, keys: int | None, args: argparse.Namespace) -> bool:
    """Returns whether the bound holds."""
    with ExitStack() as stack:
        cluster = LoneNode(prepare_directory(args, stack), limit_bytes=None, stack=stack)
        builds = {"programs": systems.BUILT}
        if args.baseline:
            builds["baseline"] = args.baseline
        cluster.writer = args.baseline or systems.BUILT
        stack.enter_context(cluster)
        if keys:
            data_bytes = write_keys(cluster, COMMANDS[kind], keys)
        else:
            data_bytes = kill_at_worst_moment(cluster, COMMANDS[kind], args.mib * MIB)
        stored_keys = cluster.key_count() if keys else None
        cluster.kill()
        bound_s = restart_bound_s(data_bytes)
        print(f"{kind}: {data_bytes // MIB} MiB, bound {bound_s:.1f} s")
        return restart_in_turns(cluster, builds, args.rounds, stored_keys) <= bound_s


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    size = parser.add_mutually_exclusive_group().add_argument
    size("--mib", type=int, default=200, help="write at least so much [default: 200]")
    size("--keys", type=positive, nargs="+", help="write so many keys, or commands of a collection")
    add = parser.add_argument
    add("--only", choices=COMMANDS, action="append", help="measure only this kind")
    add("--baseline", type=absolute, metavar="DIR", help="write with this build, and also start it")
    add("--rounds", type=positive, default=3, help="start each build this often [default: 3]")
    add_options(parser)
    args = parser.parse_args()
    exit_on_sigterm()
    kinds = args.only or COMMANDS
    verdicts = [measure(kind, keys, args) for kind in kinds for keys in args.keys or [None]]
    return int(not all(verdicts))


if __name__ == "__main__":
    sys.exit(main())
