"""Measures a load over whole snapshot cycles, so that rare snapshots can't hide their cost."""

import json
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from clusters import Cluster, RaftCluster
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


def cpu_metrics(cluster: Cluster, before: Counter[str], after: Counter[str], writes: float) -> Metrics:
    """The µs per write by `ROLE.THREAD`, and for all nodes as `cpu_us`."""
    metrics = {key: (after[key] - before[key]) / 1000 / writes for key in after}
    return {"cpu_us": metrics["leader.total"] + (cluster.nodes - 1) * metrics["follower.total"], **metrics}


def take_sample(cluster: RaftCluster, leader: int) -> Sample:
    status = json.loads(cluster.control("status", "--json"))["nodes"][leader]
    if status["role"] != "leader":
        raise SystemExit("the leader changed during a round: the host is too busy")
    return Sample(status["applied"], time.monotonic(), cluster.cpu_times_ns(leader), cluster.snapshot_count(leader))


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
    return {"rate": rate, "snapshots": snapshots, **cpu_metrics(cluster, first.cpu_ns, last.cpu_ns, writes)}
