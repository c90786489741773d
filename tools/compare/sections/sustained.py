"""Native puts through several snapshots."""

import math
import os
from collections.abc import Iterator

from clusters import RaftCluster
from loads import bench_puts
from options import Options
from results import Metrics, Table, measure_rounds

SECONDS = 30
COLUMNS = {
    "worst_second": "Slowest second, % of mean throughput",
    "p50_ms": "Median, ms",
    "p999_ms": "p99.9, ms",
    "max_ms": "Longest, ms",
    "snapshots": "Snapshots per node",
}


def measure(options: Options) -> Iterator[Table]:
    seconds = math.ceil(options.scaled(SECONDS))

    def measure_round(_: str) -> Metrics:
        with RaftCluster(options.directory, options.build()) as cluster:
            os.sync()
            report = bench_puts(cluster, 64, 32, "--seconds", seconds, "--per-second")
            fewest_puts = min(second["ops"] for second in report["per_second"])
            return {
                "worst_second": 100 * fewest_puts / report["ops_per_second"],
                **{f"{name}_ms": report[f"{name}_us"] / 1000 for name in ("p50", "p999", "max")},
                "snapshots": cluster.snapshots_per_node(),
            }

    results = measure_rounds("sustained", ["raft"], options.rounds, measure_round)
    row = [str(seconds), *(results.cell("raft", metric) for metric in COLUMNS)]
    yield Table("sustained", ["Seconds", *COLUMNS.values()], [row], text_columns=0)
