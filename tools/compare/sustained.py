#!/usr/bin/env python3
"""Measures native puts for five minutes, through snapshots and compaction, with the defaults.

A short run comes before it and another after it. Each run has three new nodes. The exit code is 1
if a put fails.
"""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import argparse
import json
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import mean

from compare import PUTS, positive
from goal_tables import line
from limited_cluster import add_options, prepare_directory
from pairs import exit_on_sigterm
from systems import Raft, bench


def measure(directory: Path, seconds: int) -> dict[str, float]:
    """Prints a line of the table, and returns the figures of `raft-ctl bench`."""
    with Raft(directory) as cluster:
        words = [*bench(PUTS["64x32"], seconds), "--no-limits", "--per-second"]
        report = json.loads(cluster.control(*words))
    events = [event["event"] for event in report["events"]]
    worst_second = min(second["ops"] for second in report["per_second"])
    rates = [f"{rate:,.0f}" for rate in (report["ops_per_second"], worst_second)]
    latencies_ms = [f"{report[key] / 1000:.1f}" for key in ("p50_us", "p999_us", "max_us")]
    counts = [events.count("snapshot"), events.count("election"), report["errors"]]
    print(line(str(seconds), *rates, *latencies_ms, *map(str, counts)), flush=True)
    return dict(report)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--seconds", type=positive, default=300, help="run for this long [default: 300]")
    add("--short-seconds", type=positive, default=10, help="end a short run then [default: 10]")
    add_options(parser)
    args = parser.parse_args()
    exit_on_sigterm()
    with ExitStack() as stack:
        directory = prepare_directory(args, stack)
        titles = ["Seconds", "Puts/s", "Worst second", "Median, ms", "99.9 %, ms", "Longest, ms"]
        titles += ["Snapshots", "Elections", "Errors"]
        print(line(*titles), line(*["---:"] * len(titles)), sep="\n")
        durations_s = (args.short_seconds, args.seconds, args.short_seconds)
        reports = [measure(directory, seconds) for seconds in durations_s]
    before, sustained, after = (report["ops_per_second"] for report in reports)
    print(f"\nThe sustained rate is {sustained / mean([before, after]):.2f} of the short runs' mean.")
    return int(any(report["errors"] for report in reports))


if __name__ == "__main__":
    sys.exit(main())
