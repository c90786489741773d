"""What the mapping costs on reused segments, if all nodes share the host's disk."""

from collections.abc import Iterator
from functools import partial

from options import Options
from results import Metrics, Table, measure_rounds, ratio

from sections.disks import (
    AUTO,
    LOAD_GROUPS,
    LOADS,
    REUSED,
    create_cluster,
    measure_loads,
)


def measure_round(options: Options, system: str) -> Metrics:
    metrics: Metrics = {}
    for titles in LOAD_GROUPS:
        with create_cluster(options, system, titles) as cluster:
            metrics |= measure_loads(options, system, cluster, titles)
    return metrics


def measure(options: Options) -> Iterator[Table]:
    results = measure_rounds("mapping", [AUTO, REUSED], options.rounds, partial(measure_round, options))
    rows = []
    for title in LOADS:
        auto, mapping = (results.cell(system, f"{title}.rate") for system in (AUTO, REUSED))
        rows.append([title, auto, mapping, ratio(mapping, auto)])
    yield Table("mapping", ["Writes/s", "`auto`", "`mapping`", "`mapping` / `auto`"], rows)
