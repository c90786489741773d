"""Measures a load over whole snapshot cycles, so that rare snapshots can't hide their cost."""

import json
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from clusters import Cluster, RaftCluster
from disks import DiskActivity
from options import Options
from processes import TIMEOUT_S, clean_environment
from results import Metrics

# A load generator is told to run for this long, and is stopped earlier.
MAX_LOAD_S = 600
POLL_S = 0.02


@dataclass(frozen=True)
class Sample:
    entries: int
    time_s: float
    cpu_ns: Counter[str]
    snapshots: int
    disk: "DiskSample | None"


@dataclass(frozen=True)
class DiskSample:
    """The counters of the leader's emulated disk."""

    time_s: float
    activity: DiskActivity
    # The leader's writes to its log. Other systems don't report them.
    syncs: int | None

    @staticmethod
    def take(cluster: Cluster, leader: int) -> "DiskSample":
        syncs = node_status(cluster, leader)["writes"] if isinstance(cluster, RaftCluster) else None
        return DiskSample(time.monotonic(), DiskActivity.of(cluster.disks[leader].directory), syncs)

    def since(self, first: "DiskSample") -> Metrics:
        activity = self.activity.since(first.activity)
        metrics = {"disk_bytes_per_s": activity.written_bytes / (self.time_s - first.time_s)}
        if self.syncs is not None and first.syncs is not None:
            metrics["flushes"] = activity.flushes / (self.syncs - first.syncs)
        return metrics


def node_status(cluster: RaftCluster, index: int) -> Any:
    return json.loads(cluster.control("status", "--json"))["nodes"][index]


def measure_disk(cluster: Cluster, run_load: Callable[[], float]) -> Metrics:
    """Adds the figures of the leader's disk, if it has its own, to the rate that `run_load` returns."""
    if not cluster.disks:
        return {"rate": run_load()}
    leader = cluster.leader()
    first = DiskSample.take(cluster, leader)
    rate = run_load()
    return {"rate": rate, **DiskSample.take(cluster, leader).since(first)}


def cpu_metrics(cluster: Cluster, before: Counter[str], after: Counter[str], writes: float) -> Metrics:
    """The µs per write by `ROLE.THREAD`, and for all nodes as `cpu_us`."""
    metrics = {key: (after[key] - before[key]) / 1000 / writes for key in after}
    return {"cpu_us": metrics["leader.total"] + (cluster.nodes - 1) * metrics["follower.total"], **metrics}


def take_sample(cluster: RaftCluster, leader: int) -> Sample:
    status = node_status(cluster, leader)
    if status["role"] != "leader":
        raise SystemExit("the leader changed during a round: the host is too busy")
    counters = (time.monotonic(), cluster.cpu_times_ns(leader), cluster.snapshot_count(leader))
    return Sample(status["applied"], *counters, DiskSample.take(cluster, leader) if cluster.disks else None)


def measure_cycles(options: Options, cluster: RaftCluster, command: Sequence[object], min_seconds: float) -> Metrics:
    """Measures from the end of one snapshot to the end of a later one. Each write must be one entry."""
    leader, words = cluster.leader(), list(map(str, command))
    idle = take_sample(cluster, leader)
    with subprocess.Popen(words, cwd=cluster.directory, env=clean_environment(), stdout=subprocess.DEVNULL) as load:

        def pause(seconds: float) -> None:
            time.sleep(seconds)
            if load.poll() is not None:
                raise SystemExit(f"{' '.join(words)} ended before a snapshot, with exit code {load.returncode}")

        try:
            while take_sample(cluster, leader).entries < idle.entries + 1000:
                pause(POLL_S)
            cluster.control("-t", f"{TIMEOUT_S}s", "snapshot", "trigger")
            first = take_sample(cluster, leader)
            pause(options.scaled(min_seconds))
            count = cluster.snapshot_count(leader)
            while cluster.snapshot_count(leader) == count and not options.smoke:
                pause(POLL_S)
            last = take_sample(cluster, leader)
        finally:
            load.kill()
    writes = last.entries - first.entries
    rate, snapshots = writes / (last.time_s - first.time_s), last.snapshots - first.snapshots
    disk = last.disk.since(first.disk) if last.disk and first.disk else {}
    return {"rate": rate, "snapshots": snapshots, **disk, **cpu_metrics(cluster, first.cpu_ns, last.cpu_ns, writes)}
