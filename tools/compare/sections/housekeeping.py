"""How snapshots, catch-up and backups affect the latency on slow emulated disks. It needs root."""

import json
import subprocess
import time
from collections.abc import Callable, Iterator
from functools import partial

from clusters import NODES, RaftCluster
from disks import emulated_disks
from loads import KEYS
from options import Options
from processes import TIMEOUT_S, clean_environment, run
from results import Metrics, Table, measure_rounds, ratio

from sections.disks import SNAPSHOTS_BEFORE_REUSE

MEGABYTES_PER_S = 125
WRITES_PER_S = 4000
VALUE_BYTES = 1024
STEADY = "Nothing"
# The load's duration in each case. Its task is repeated meanwhile.
SECONDS = 10
POLL_S = 0.05


class LoadedCluster:
    def __init__(self, options: Options, cluster: RaftCluster) -> None:
        self.options, self.cluster = options, cluster
        self.leader = cluster.leader()
        keys = round(options.scaled(KEYS))
        self.generator = [options.peer("write-load"), "store", cluster.ports[self.leader], keys, VALUE_BYTES]

    def control(self, *words: object) -> None:
        self.cluster.control("-t", f"{2 * TIMEOUT_S}s", *words)

    def download_snapshot(self) -> None:
        """Saves the newest snapshot, without taking one."""
        nodes = json.loads(self.cluster.control("snapshot", "ls", "--json"))["nodes"]
        index = max(snapshot["index"] for node in nodes for snapshot in node["snapshots"] or [])
        self.control("snapshot", "save", "--index", index, "--force", "backup.snap")

    def write_snapshots(self, count: int) -> None:
        """Overwrites all keys and takes a snapshot, so many times."""
        for _ in range(count):
            run([*self.generator, 64, 8, "fill"])
            self.control("snapshot", "trigger")

    def p99_during(self, task: Callable[[], object]) -> float:
        command = [*self.generator, 64, 1, self.options.scaled(SECONDS), WRITES_PER_S]
        with subprocess.Popen(list(map(str, command)), env=clean_environment(), stdout=subprocess.PIPE) as load:
            while load.poll() is None:
                task()
            if load.returncode != 0:
                raise SystemExit("a write has failed")
            return float(json.loads(load.communicate()[0])["p99_us"]) / 1000

    def p99_during_catch_up(self) -> float:
        """A follower returns after the leader has compacted what it needs."""
        follower = (self.leader + 1) % NODES
        self.cluster.processes[follower].kill()
        self.write_snapshots(3)
        self.cluster.restart(follower)
        return self.p99_during(partial(time.sleep, POLL_S))


def measure_round(options: Options, build: str) -> Metrics:
    cluster = RaftCluster(options.directory, options.builds()[build])
    with emulated_disks(NODES, MEGABYTES_PER_S) as disks, cluster.on(disks):
        loaded = LoadedCluster(options, cluster)
        loaded.write_snapshots(SNAPSHOTS_BEFORE_REUSE)
        cluster.settle()
        return {
            STEADY: loaded.p99_during(partial(time.sleep, POLL_S)),
            "Snapshots and compaction": loaded.p99_during(partial(loaded.control, "snapshot", "trigger")),
            "Downloads of a snapshot": loaded.p99_during(loaded.download_snapshot),
            "A follower's catch-up": loaded.p99_during_catch_up(),
        }


def measure(options: Options) -> Iterator[Table]:
    builds = list(options.builds())
    results = measure_rounds("housekeeping", builds, options.rounds, partial(measure_round, options))
    rows = []
    for task in results.rounds["raft"][0]:
        cells = [results.cell(build, task, 1) for build in builds]
        rows.append([task, *cells, ratio(cells[0], results.cell("raft", STEADY, 1))])
    yield Table("housekeeping", ["p99 in ms, during", *builds, "raft / undisturbed"], rows)
