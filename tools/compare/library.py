#!/usr/bin/env python3
"""Compares raft with servers on raft-rs and openraft, and prints a Markdown table of the medians.

Each run starts three replicas on loopback, warms them up, and writes 100,000 random 16-byte keys.
A failed write ends the comparison. CPU time is summed over all threads of the three replicas.

The loads:
  16, 256  64 clients with 32 writes in flight each, and values of this many bytes
  single   one 16-byte write in flight
  open     256-byte writes at a fixed rate, in batches of 32, timed from their scheduled start

The servers in peers/ need Rust 1.95.
"""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import argparse
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median

from compare import positive, say
from goal_tables import line
from library_systems import (
    GENERATOR,
    MAP_MACHINE,
    Cluster,
    Server,
    WriteLoad,
    build_peers,
    build_raft,
    lint_peers,
)
from pairs import absolute, exit_on_sigterm, in_turns, some_of
from systems import TARGET

SERVERS = {
    "rs-btree": Server("raft-rs, B-tree", "raft-rs-server", environment=("ORDERED=1",)),
    "rs-thread": Server("raft-rs, B-tree, log thread", "raft-rs-server", environment=("ORDERED=1", "INLINE=0")),
    "rs-hash": Server("raft-rs, hash map", "raft-rs-server"),
    "rs-packed": Server("raft-rs, hash map, packed", "raft-rs-server", environment=("PACK=1",)),
    "openraft": Server("openraft, hash map", "openraft-server"),
    "baseline": Server("baseline's store", "raft", "store"),
    "store": Server("raft's store", "raft", "store"),
    "map": Server("raft, hash-map machine", f"examples/{MAP_MACHINE}", "map"),
}
LOADS = {
    "16": WriteLoad(64, 32, 16),
    "256": WriteLoad(64, 32, 256),
    "single": WriteLoad(1, 1, 16),
    "open": WriteLoad(64, 32, 256),
}
RATIOS = (("store", "rs-btree"), ("map", "rs-hash"), ("store", "baseline"))

# The metrics of each round, by system and load.
Results = dict[tuple[str, str], list[dict[str, float]]]


@dataclass(frozen=True)
class Column:
    title: str
    load: str
    metric: str
    decimals: int = 0

    def value(self, results: Results, system: str) -> float | None:
        """Returns the median, rounded as it is printed."""
        values = [metrics[self.metric] for metrics in results.get((system, self.load), [])]
        return round(median(values), self.decimals) if values else None

    def format_median(self, results: Results, system: str) -> str:
        value = self.value(results, system)
        return "" if value is None else f"{value:,.{self.decimals}f}"

    def format_ratio(self, results: Results, system: str, other: str) -> str:
        first, second = self.value(results, system), self.value(results, other)
        return f"{first / second:.2f}" if first and second else ""


COLUMNS = (
    Column("16 B: writes/s", "16", "rate"),
    Column("CPU, µs", "16", "cpu_us", 2),
    Column("256 B: writes/s", "256", "rate"),
    Column("CPU, µs", "256", "cpu_us", 2),
    Column("One in flight: median, µs", "single", "p50_us"),
    Column("CPU, µs", "single", "cpu_us"),
    Column("Open loop: p99, µs", "open", "p99_us"),
)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rounds", type=positive, default=5, help="alternating rounds (default: 5)")
    add("--seconds", type=float, default=5, help="measured seconds of each run (default: 5)")
    add("--warm-up", type=float, default=2, help="seconds of load before that (default: 2)")
    add("--systems", type=some_of(SERVERS), help=f"some of {','.join(SERVERS)}; rs-thread runs only the load single")
    add("--loads", type=some_of(LOADS), default=list(LOADS), help=f"some of {','.join(LOADS)}")
    add("--rate", type=positive, help="writes/s of the open loop (default: half of the baseline's or store's at 256)")
    add("--programs", type=absolute, metavar="DIR", help=f"take raft and examples/{MAP_MACHINE} from here")
    add("--peers", type=absolute, metavar="DIR", help="take the programs of peers/ from here")
    add("--baseline", type=absolute, metavar="DIR", help="also measure the raft in this directory")
    add("--directory", type=absolute, default=TARGET.absolute(), help="keep the data here")
    add("--lint", action="store_true", help="only run clippy on peers/")
    args = parser.parse_args()
    if not (args.seconds > 0 and args.warm_up >= 0):
        parser.error("--seconds must be positive, and --warm-up must not be negative")
    selected = set(args.systems or SERVERS.keys() - {"baseline"})
    if args.baseline:
        selected.add("baseline")
    elif "baseline" in selected:
        parser.error("the system baseline needs --baseline")
    if "single" not in args.loads:
        selected.discard("rs-thread")
    args.systems = [name for name in SERVERS if name in selected]
    args.loads = [name for name in LOADS if name in args.loads]
    if "open" in args.loads and not args.rate and not ("256" in args.loads and selected & {"baseline", "store"}):
        parser.error("the load open needs --rate, or the load 256 on the store or the baseline")
    return args


def prepare_programs(args: argparse.Namespace) -> dict[str, Path]:
    """Builds the programs that weren't given, and returns the generator and each system's server."""
    peers = args.peers or build_peers([SERVERS[name] for name in args.systems])
    directories = {"baseline": args.baseline}
    if {"store", "map"} & set(args.systems):
        directories["store"] = directories["map"] = args.programs or build_raft()
    programs = {name: directories.get(name, peers) / SERVERS[name].program for name in args.systems}
    programs[GENERATOR] = peers / GENERATOR
    for program in programs.values():
        if not program.is_file():
            raise SystemExit(f"{program} doesn't exist")
    return programs


def open_loop_rate(args: argparse.Namespace, results: Results) -> int:
    reference = "baseline" if args.baseline else "store"
    return int(args.rate or median(metrics["rate"] for metrics in results[reference, "256"]) / 2)


def measure_all(args: argparse.Namespace, programs: dict[str, Path], directory: Path) -> Results:
    results: Results = defaultdict(list)
    for name in args.loads:
        load = replace(LOADS[name], rate=open_loop_rate(args, results) if name == "open" else None)
        systems = [system for system in args.systems if system != "rs-thread" or name == "single"]
        for system in in_turns(systems, args.rounds):
            with Cluster(directory, SERVERS[system], programs[system], programs[GENERATOR]) as cluster:
                cluster.measure(LOADS[name], args.warm_up)
                metrics = cluster.measure(load, args.seconds)
            results[system, name].append(metrics)
            say(f"{name:6} {system:9} " + " ".join(f"{key}={round(value, 2)}" for key, value in metrics.items()))
    return results


def format_report(args: argparse.Namespace, results: Results) -> Iterator[str]:
    columns = [column for column in COLUMNS if column.load in args.loads]
    yield line("System", *(column.title for column in columns))
    yield "|---|" + "---:|" * len(columns)
    for system in args.systems:
        yield line(SERVERS[system].title, *(column.format_median(results, system) for column in columns))
    for system, other in RATIOS:
        cells = [column.format_ratio(results, system, other) for column in columns]
        if any(cells):
            yield line(f"*{SERVERS[system].title} / {SERVERS[other].title}*", *cells)
    yield f"\nMedians of {args.rounds} x {args.seconds:g} s, each after a warm-up of {args.warm_up:g} s."
    if "open" in args.loads:
        yield f"The open loop scheduled {open_loop_rate(args, results):,} writes/s with 256-byte values."
    yield "The servers on raft-rs and openraft write no snapshots."
    for system in args.systems:
        if not SERVERS[system].is_peer:
            counts = [Column("", load, "snapshots", 1).format_median(results, system) for load in args.loads]
            text = ", ".join(f"{count} ({load})" for count, load in zip(counts, args.loads))
            yield f"Snapshots completed per replica in the measured time of {SERVERS[system].title}, by load: {text}."


def main() -> None:
    args = parse_arguments()
    if args.lint:
        lint_peers()
        return
    exit_on_sigterm()
    programs = prepare_programs(args)
    args.directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=args.directory) as directory:
        results = measure_all(args, programs, Path(directory))
    print(*format_report(args, results), sep="\n")


if __name__ == "__main__":
    main()
