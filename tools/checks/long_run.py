#!/usr/bin/env python3
"""Fills a cluster, and keeps it under load through rolling restarts and a hard memory limit.

It prints each bound of docs/guide/how-to/sizing.md beside what it has measured. The exit code is 1 if one is
missed. It needs root, about 5 times the data as memory, and 15 times as disk space.
"""

import argparse
import json
import multiprocessing
import shutil
import sys
import threading
import time
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from http.client import HTTPException
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "compare"))

import processes
from bounds import GIB, disk_bound_bytes, memory_bound_bytes, restart_bound_s
from clusters import NODES, Build
from limited_cluster import POLL_S, LimitedCluster, Start
from mixed_load import CLIENTS, Client, DiskProbe, LongPush, Target, WrongReply
from timeline import Panel, Timeline

MAX_SILENT_START_S = 1
MAX_WAIT_BEYOND_SYNC_MS = 250

# Memory and disk have levelled off if their peak in the last third exceeds the earlier one by less.
MAX_GROWTH = 1.05

# A rolling restart waits for the worst moment for at most this share of its third of the run.
PATIENT_SHARE = 0.7


@dataclass
class Served:
    """What one client has seen."""

    # For each second, the longest wait of a request that began in it.
    longest_ms: list[float]
    waits_ms: list[float] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Restart:
    began_s: float
    ended_s: float
    start: Start
    is_at_worst_moment: bool


@dataclass
class Run:
    seconds: int
    limit_bytes: int
    # The size of a snapshot.
    data_bytes: int = 0
    served: dict[str, Served] = field(default_factory=dict)
    restarts: list[Restart] = field(default_factory=list)
    # A value for each second, of each node. Memory has the gate as the last.
    memory_gib: list[list[float]] = field(default_factory=lambda: [[] for _ in range(NODES + 1)])
    disk_gib: list[list[float]] = field(default_factory=lambda: [[] for _ in range(NODES)])

    def of_cluster(self) -> list[Served]:
        return [served for name, served in self.served.items() if name != DiskProbe.name]

    def longest_waits_ms(self) -> list[float]:
        return list(map(max, *(served.longest_ms for served in self.of_cluster())))

    def wait_bound_ms(self) -> float:
        return max(self.served[DiskProbe.name].longest_ms) + MAX_WAIT_BEYOND_SYNC_MS

    def disk_bound_gib(self) -> float:
        return disk_bound_bytes(self.data_bytes) / GIB


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))


def fill(kind: type[Client], target: Target) -> None:
    kind(target).fill()


def keep_asking(kind: type[Client], target: Target, start: float, seconds: int) -> Served:
    """After a delay, the client sends without pauses until it is back at its rate."""
    client = kind(target)
    served = Served(longest_ms=[0.0] * seconds)
    while (second := int(time.monotonic() - start)) < seconds:
        sent = time.monotonic()
        try:
            client.request()
        except (OSError, HTTPException, WrongReply) as error:
            served.failures.append(f"second {second}: {error!r}")
        wait_ms = (time.monotonic() - sent) * 1000
        served.waits_ms.append(wait_ms)
        served.longest_ms[second] = max(served.longest_ms[second], wait_ms)
        sleep_until(start + min(seconds, len(served.waits_ms) / client.requests_per_second))
    return served


def keep_sampling(cluster: LimitedCluster, run: Run, start: float) -> None:
    for second in range(run.seconds):
        sleep_until(start + second)
        for process, samples in enumerate(run.memory_gib):
            samples.append(cluster.memory_bytes(process) / GIB)
        for node, samples in enumerate(run.disk_gib):
            samples.append(cluster.disk_bytes(node) / GIB)


def restart_all(cluster: LimitedCluster, run: Run, start: float, first: int, latest: float) -> None:
    """A rolling restart. It waits for the worst moment of the `first` node, but only to `latest`."""
    while time.monotonic() < latest and not cluster.is_finishing_snapshot(first):
        cluster.check_processes()
        time.sleep(POLL_S)
    for node in [*range(first, NODES), *range(first)]:
        is_at_worst_moment = cluster.is_finishing_snapshot(node)
        began_s = time.monotonic() - start
        took = cluster.stop_and_start(node)
        ended_s = time.monotonic() - start
        run.restarts.append(Restart(began_s, ended_s, took, is_at_worst_moment))
        moment = ", just before its next snapshot" if is_at_worst_moment else ""
        print(f"second {began_s:.0f}: node {node + 1} restarted in {took.until_ready_s:.1f} s{moment}")
        traffic = f"read {took.disk.read_bytes / GIB:.1f} GiB and wrote {took.disk.written_bytes / GIB:.1f} GiB"
        print(f"  loaded after {took.until_loaded_s:.1f} s; the disk was busy for {took.disk.busy_s:.1f} s, {traffic}")
        print(f"  its threads ran or waited for a CPU for {took.runnable_s:.1f} s")


def measure(cluster: LimitedCluster, run: Run, data_bytes: int, kinds: list[type[Client]]) -> None:
    target = Target(cluster.redis_port, cluster.etcd_port, cluster.directory, data_bytes)
    # Each client has a process, so that none waits for Python's global lock.
    with multiprocessing.Pool(len(kinds)) as pool:
        print(f"writing {data_bytes / GIB:.2f} GiB")
        pool.starmap(fill, [(kind, target) for kind in kinds], chunksize=1)
        print(f"running for {run.seconds} s")
        start = time.monotonic()
        asking = {
            kind.name: pool.apply_async(keep_asking, (kind, target, start, run.seconds))
            for kind in kinds
        }
        sampler = threading.Thread(target=keep_sampling, args=(cluster, run, start), daemon=True)
        sampler.start()
        # Each node is the first of a rolling restart once, in its own third of the run.
        third_s = run.seconds / NODES
        for first in range(NODES):
            earliest = start + first * third_s
            sleep_until(earliest)
            restart_all(cluster, run, start, first, latest=earliest + PATIENT_SHARE * third_s)
        run.served = {name: result.get() for name, result in asking.items()}
        sampler.join()
    cluster.check_processes()
    run.data_bytes = max(map(cluster.snapshot_bytes, range(NODES)))


def peak(samples_of_nodes: list[list[float]]) -> float:
    return max(map(max, samples_of_nodes))


def growth(samples_of_nodes: list[list[float]]) -> float:
    """The peak in the last third of the run, divided by the peak before."""
    highest = list(map(max, *samples_of_nodes))
    last_third = len(highest) * 2 // 3
    return float(max(highest[last_third:]) / max(highest[:last_third]))


def figures(run: Run) -> list[tuple[str, float, float]]:
    """What was measured, its value, and its bound."""
    failures = sum(len(served.failures) for served in run.served.values())
    alive_s = max(restart.start.until_alive_s for restart in run.restarts)
    ready_s = max(restart.start.until_ready_s for restart in run.restarts)
    return [
        ("failed requests", failures, 0),
        ("longest wait, ms", max(run.longest_waits_ms()), run.wait_bound_ms()),
        ("memory of a node, GiB", peak(run.memory_gib[:NODES]), run.limit_bytes / GIB),
        ("its growth", growth(run.memory_gib[:NODES]), MAX_GROWTH),
        ("disk of a node, GiB", peak(run.disk_gib), run.disk_bound_gib()),
        ("its growth", growth(run.disk_gib), MAX_GROWTH),
        ("start until alive, s", alive_s, MAX_SILENT_START_S),
        ("start until ready, s", ready_s, restart_bound_s(run.data_bytes)),
    ]


def report(run: Run) -> None:
    print(f"\n{'waits in ms':24}{'requests':>10}{'median':>10}{'p99':>10}{'longest':>10}")
    for name, served in run.served.items():
        waits = sorted(served.waits_ms)
        ranks = [len(waits) // 2, len(waits) * 99 // 100, -1]
        print(f"{name:24}{len(waits):10}" + "".join(f"{waits[rank]:10.1f}" for rank in ranks))
        for failure in served.failures[:3]:
            print(f"  {failure}")
    heading = f"{run.data_bytes / GIB:.2f} GiB of data"
    print(f"\n{heading:24}{'measured':>10}{'bound':>10}")
    for name, value, bound in figures(run):
        print(f"{name:24}{value:10.2f}{bound:10.2f}{'  MISSED' if value > bound else ''}")


def plot(run: Run) -> str:
    names = [f"node {node + 1}" for node in range(NODES)] + ["gate"]
    waits = {"request": run.longest_waits_ms(), "sync": run.served[DiskProbe.name].longest_ms}
    panels = [
        Panel("Longest wait in ms, and its bound", waits, run.wait_bound_ms()),
        Panel("Memory in GiB, and its limit", dict(zip(names, run.memory_gib)), run.limit_bytes / GIB),
        Panel("Disk in GiB, and its bound", dict(zip(names, run.disk_gib)), run.disk_bound_gib()),
    ]
    restarts = [(restart.began_s, restart.ended_s) for restart in run.restarts]
    return Timeline(run.seconds, restarts).svg("Latency, memory and disk in a long run", panels)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gib", type=float, default=4, help="write so much data [default: 4]")
    parser.add_argument("--minutes", type=float, default=30, help="run so long [default: 30]")
    parser.add_argument("--no-limit", action="store_true", help="set no memory limit; needs no root")
    parser.add_argument("--long-push", action="store_true", help="add RPUSHes of 100,000 elements")
    parser.add_argument("--programs", type=processes.absolute, help="take the programs from here, and build none")
    parser.add_argument("--directory", type=Path, default=processes.TARGET, help="keep the data here")
    parser.add_argument("--plot", type=Path, help="draw latency, memory and disk into this SVG file")
    parser.add_argument("--json", type=Path, help="save all measurements in this file")
    parser.add_argument("--logs", type=Path, help="copy the programs' logs into this directory")
    return parser.parse_args()


def main() -> int:
    arguments = parse_arguments()
    data_bytes = int(arguments.gib * GIB)
    limit_bytes = memory_bound_bytes(data_bytes)
    run = Run(seconds=round(arguments.minutes * 60), limit_bytes=limit_bytes)
    if not arguments.programs:
        processes.run(["cargo", "build", "--release", "--locked", "--quiet"])
    build = Build.in_directory(arguments.programs or processes.TARGET / "release")
    with ExitStack() as stack:
        cluster = LimitedCluster(arguments.directory, build, None if arguments.no_limit else limit_bytes, stack)
        stack.enter_context(cluster)
        cluster.start_gate()
        if arguments.logs:
            arguments.logs.mkdir(parents=True, exist_ok=True)
            for log in cluster.directory.glob("*.log"):
                stack.callback(shutil.copy, log, arguments.logs)
        kinds = [*CLIENTS, LongPush] if arguments.long_push else CLIENTS
        measure(cluster, run, data_bytes, kinds)
    if arguments.json:
        arguments.json.write_text(json.dumps(asdict(run)))
    if arguments.plot:
        arguments.plot.write_text(plot(run))
    report(run)
    return int(any(value > bound for _, value, bound in figures(run)))


if __name__ == "__main__":
    sys.exit(main())
