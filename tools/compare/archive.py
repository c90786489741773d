#!/usr/bin/env python3
"""Measures the continuous backup into a directory.

loss: the acknowledged writes that are missing after all nodes were killed under load.
cost: the nodes' processor time for a put with an archiver and without, in turns.
size: the archiver's memory and the time of a restore, for some data and for ten times as much.
files: a restore of as many files as six hours give, from a slow bucket, before and after merging.
"""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import argparse
import json
import random
import re
import shutil
import socket
import statistics
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bounds import MIB
from limited_cluster import add_options, prepare_directory
from slow_bucket import BUCKET, slow_bucket
from systems import Gate, Load, bench, processor_seconds, until

PUTS = Load("put", clients=64, depth=32)
# None is as many as the cluster takes.
PUTS_PER_SECOND = [1000, 30_000, None]
ROUND_S = 4
KEY_COUNTS = [200_000, 2_000_000]
RESTORES = 3
FILES_OF_SIX_HOURS = 6 * 3600
MERGED_FILES = 300
REQUEST_S = 0.03


class Archived(Gate):
    name = "archived"

    def ask(self, *words: object) -> Any:
        return json.loads(self.control(*words, "--json"))

    def start_archiver(self, *options: str) -> None:
        """Begins a new archive, and waits for its first base."""
        shutil.rmtree(self.directory / "archive", ignore_errors=True)
        self.follow(*options)
        until(lambda: list(self.directory.glob("archive/bases/*.snap")), "a base")

    def follow(self, *options: str) -> None:
        words = ["backup", "follow", "archive", *options]
        self.spawn([self.program("raft-ctl"), "-c", "raft.ini", *words])

    def log_files(self) -> int:
        return len(list(self.directory.glob("archive/log/*/*.log")))

    def stop_archiver(self) -> int:
        """Waits until it has everything. Returns its peak of resident memory, in bytes."""
        last = self.entries()
        until(lambda: self.periods()[-1]["last_index"] >= last, "archiving", pause_s=0.3)
        if len(self.periods()) > 1:
            print("the archive has a gap")
        archiver = self.processes.pop()
        status = Path(f"/proc/{archiver.pid}/status").read_text()
        archiver.kill()
        archiver.wait()
        [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", status)
        return int(peak_kib) << 10

    def periods(self) -> Any:
        return self.ask("backup", "ls", "archive")["periods"]

    def put(self, rate: int | None) -> Any:
        words = [*bench(PUTS, ROUND_S), "--warm-up", 0, "--no-limits", *rate_option(rate)]
        leader = self.processes[self.leader() - 1]
        before = self.seconds_of_nodes()
        figures = self.with_cost(leader, lambda: json.loads(self.control(*words)))
        return figures | {"nodes_us": (self.seconds_of_nodes() - before) * 1e6 / figures["ops"]}

    def seconds_of_nodes(self) -> float:
        return float(sum(map(processor_seconds, self.processes[: self.nodes])))

    def restore_seconds(self) -> float:
        began = time.monotonic()
        self.control("backup", "restore", "archive", "restored.snap", "--force")
        return time.monotonic() - began


def rate_option(rate: int | None) -> list[object]:
    return ["--rate", rate] if rate else []


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def count_up(cluster: Archived, seconds: float) -> dict[int, float]:
    """Increments a key for so long. Returns when each of its values was acknowledged."""
    acknowledged_at = {}
    end = time.monotonic() + seconds
    with socket.create_connection(("127.0.0.1", cluster.port)) as gate, gate.makefile() as replies:
        while time.monotonic() < end:
            gate.sendall(b"INCR counter\r\n")
            value = int(replies.readline().removeprefix(":"))
            acknowledged_at[value] = time.monotonic()
    return acknowledged_at


def lost_seconds(directory: Path, rate: int | None) -> float:
    """Kills the archiver with the nodes, as the loss of their site would."""
    with Archived(directory) as cluster:
        cluster.start_archiver()
        load = [*bench(PUTS, 10 * ROUND_S), "--no-limits", *rate_option(rate)]
        cluster.spawn([cluster.program("raft-ctl"), "-c", "raft.ini", *load])
        # The end falls anywhere between two files.
        acknowledged_at = count_up(cluster, ROUND_S + random.random())
        killed_at = time.monotonic()
        for process in cluster.processes:
            process.kill()
        restored = int(cluster.ask("backup", "export", "archive", "counter")["value"])
    return killed_at - acknowledged_at.get(restored + 1, killed_at)


def measure_loss(directory: Path, rounds: int) -> None:
    for rate in PUTS_PER_SECOND:
        losses = [lost_seconds(directory, rate) for _ in range(rounds)]
        print(f"{rate or 'unlimited'} puts/s: the writes of {spread(losses)} s are lost")


def measure_cost(directory: Path, rounds: int) -> None:
    for rate in PUTS_PER_SECOND:
        pairs = []
        with Archived(directory) as cluster:
            cluster.fill(PUTS.keys)
            for _ in range(rounds):
                # A base is a snapshot, so both turns begin with one.
                cluster.control("snapshot", "trigger")
                alone = cluster.put(rate)
                cluster.start_archiver()
                pairs.append((alone, cluster.put(rate)))
                cluster.stop_archiver()
        reached = statistics.median(followed["ops"] for _, followed in pairs) / ROUND_S
        for figure in ["leader_us", "nodes_us"]:
            ratios = [followed[figure] / alone[figure] for alone, followed in pairs]
            print(f"{reached:.0f} puts/s: {figure} is {spread(ratios)} times as much")


def measure_size(directory: Path, _rounds: int) -> None:
    for keys in KEY_COUNTS:
        with Archived(directory) as cluster:
            # Each key is once in the base, and once in the log after it.
            cluster.fill(keys)
            cluster.start_archiver()
            cluster.fill(keys)
            peak_mib = cluster.stop_archiver() // MIB
            times = [cluster.restore_seconds() for _ in range(RESTORES)]
            data_mib = (cluster.directory / "restored.snap").stat().st_size // MIB
        print(f"{data_mib} MiB: the archiver takes {peak_mib} MiB, a restore {spread(times)} s")


def print_slow_restore(cluster: Archived) -> None:
    command = [cluster.program("raft-ctl"), "backup", "restore", f"s3://{BUCKET}", "--force"]
    command.append(cluster.directory / "restored.snap")
    times = []
    with slow_bucket(cluster.directory / "archive", REQUEST_S) as environment:
        for _ in range(RESTORES):
            began = time.monotonic()
            subprocess.run(command, env=environment, check=True, capture_output=True)
            times.append(time.monotonic() - began)
    print(f"{cluster.log_files()} files: a restore takes {spread(times)} s")


def measure_files(directory: Path, _rounds: int) -> None:
    with Archived(directory) as cluster:
        # Writes and files come a hundred times as often as in those six hours.
        cluster.start_archiver("--interval", "10ms", "--merge", "0")
        while cluster.log_files() < FILES_OF_SIX_HOURS:
            cluster.put(100)
        cluster.stop_archiver()
        print_slow_restore(cluster)
        most_left = cluster.log_files() // MERGED_FILES + MERGED_FILES + 2
        cluster.follow()
        until(lambda: cluster.log_files() <= most_left, "merging", pause_s=3)
        cluster.stop_archiver()
        print_slow_restore(cluster)


def main() -> None:
    parts = {
        "loss": measure_loss,
        "cost": measure_cost,
        "size": measure_size,
        "files": measure_files,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts, action="append", help="measure only this")
    parser.add_argument("--rounds", type=int, default=5, help="of loss and cost [default: 5]")
    add_options(parser)
    arguments = parser.parse_args()
    with ExitStack() as stack:
        directory = prepare_directory(arguments, stack)
        for name in arguments.only or parts:
            parts[name](directory, arguments.rounds)


if __name__ == "__main__":
    main()
