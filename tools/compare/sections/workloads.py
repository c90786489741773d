"""Larger values, clients without pipelining and ten million keys, compared with raft-rs."""

from collections.abc import Iterator
from functools import partial

from options import Options
from results import Table, comparison_header, measure_rounds

from sections.libraries import BASELINE, RS_BTREE, STORE, WriteLoad, measure_round

LOADS = {
    "4 KiB, 64x4": WriteLoad(4096, depth=4),
    "256 B, 64x1": WriteLoad(256, depth=1),
    "16 B, 64x32, ten million keys": WriteLoad(16, keys=10_000_000),
}


def measure(options: Options) -> Iterator[Table]:
    systems = [STORE, RS_BTREE, *([BASELINE] if options.baseline else [])]
    rows = []
    for title, load in LOADS.items():
        results = measure_rounds(title, systems, options.rounds, partial(measure_round, options, load))
        rows.append([title, "Writes/s", *results.compare(systems, "rate")])
        rows.append(["", "CPU, µs", *results.compare(systems, "cpu_us", 2)])
    yield Table("workloads", ["Load", "", *comparison_header(systems)], rows, text_columns=2)
