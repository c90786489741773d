#!/usr/bin/env python3
"""Measures the longest write while one node is down, and the other two write large snapshots.

Each write then needs the syncs of both.
"""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import argparse
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from bounds import MIB, memory_bound_bytes
from compare import positive
from limited_cluster import LimitedCluster, add_options, prepare_directory
from pairs import exit_on_sigterm
from systems import NODES, Load, bench

VALUE_BYTES = 4096
# Together about 4 MB a second, as in long_run.py.
PUTS_PER_SECOND = 1000
PATIENT = ("-t", "10m")


def take_snapshots(cluster: LimitedCluster) -> None:
    cluster.control(*PATIENT, "snapshot", "trigger")


def measure(cluster: LimitedCluster, load: Load, seconds: int) -> None:
    words = [*bench(load, seconds), "--rate", PUTS_PER_SECOND, "--no-limits", "--warm-up", 0]
    snapshots = 0
    with ThreadPoolExecutor() as pool:
        puts = pool.submit(cluster.control, *words)
        while not puts.done():
            take_snapshots(cluster)
            snapshots += 1
    report = json.loads(puts.result())
    elections = sum(event["event"] == "election" for event in report["events"])
    size_mib = cluster.snapshot_bytes(cluster.leader() - 1) // MIB
    print(
        f"{snapshots} forced snapshots of {size_mib} MiB in {seconds} s: "
        f"longest write {report['max_us'] / 1000:.0f} ms, 99 % {report['p99_us'] / 1000:.0f} ms, "
        f"{elections} elections, {report['errors']} errors"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--mib", type=positive, default=1024, help="write so much data first [default: 1024]")
    add("--seconds", type=positive, default=45, help="measure for this long [default: 45]")
    add("--limit", action="store_true", help="limit the memory as long_run.py does; needs root")
    add_options(parser)
    args = parser.parse_args()
    exit_on_sigterm()
    data_bytes = args.mib * MIB
    load = Load("put", 64, 4, VALUE_BYTES, keys=data_bytes // VALUE_BYTES)
    with ExitStack() as stack:
        limit_bytes = memory_bound_bytes(data_bytes) if args.limit else None
        cluster = LimitedCluster(prepare_directory(args, stack), limit_bytes, stack)
        stack.enter_context(cluster)
        follower = cluster.processes[cluster.leader() % NODES]
        follower.kill()
        # A benchmark of reads writes each key first.
        data = ["--keys", load.keys, "--value-size", VALUE_BYTES]
        cluster.control(*PATIENT, "bench", "get", *data, "--requests", 1, "--no-limits", "--json")
        take_snapshots(cluster)
        measure(cluster, load, args.seconds)


if __name__ == "__main__":
    main()
