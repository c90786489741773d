#!/usr/bin/env python3
"""Compares raft's store and a trivial state machine with hiqlite, which is built on openraft.

Each system has three processes on loopback. Keys have 16 bytes, and values 16 or 256. The 99th
percentile is that of an open loop at half of hiqlite's rate, with at most 64 writes in flight.

hiqlite's leader calls msync for each write, and its followers for each batch. raft syncs each batch
on all nodes. hiqlite gets its writes inside the leader's process, and raft over TCP.

hiqlite needs Rust 1.95 and Debian's libsqlite3-dev. Its first build takes long.
"""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import argparse
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from statistics import median

import library_systems
import systems
from compare import positive, say
from goal_tables import line
from library_systems import Hiqlite, OwnMachine, Store, UnsyncedHiqlite, Writable
from limited_cluster import add_options, prepare_directory
from measurement import await_quiet
from pairs import absolute, exit_on_sigterm, in_turns, ratio_text

VALUE_SIZES = (16, 256)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="--programs must be cargo's own target/release, since the machine links its library.",
    )
    add = parser.add_argument
    add("--rounds", type=positive, default=3, help="repeat each measurement this often")
    add("--seconds", type=positive, default=2, help="measure for this long each time")
    add("--hiqlite", type=absolute, metavar="FILE", help="take this hiqlite-node, and build none")
    add("--lint", action="store_true", help="only run clippy on the two programs")
    add_options(parser)
    return parser.parse_args()


def in_rounds(
    sides: list[Writable], rounds: int, unit: str, measure: Callable[[Writable], float]
) -> dict[Writable, list[float]]:
    figures: dict[Writable, list[float]] = {side: [] for side in sides}
    servers = {process.pid: side.name for side in sides for process in side.processes}
    for side in in_turns(sides, rounds):
        await_quiet(servers)
        figures[side].append(measure(side))
        say(f"{side.name:9} {figures[side][-1]:9,.0f} {unit}")
    return figures


def compare_systems(sides: list[Writable], size: int, rounds: int, seconds: int) -> Iterator[str]:
    """The lines of the table for values of this size. The ratios are to the first system."""
    rival = sides[0]
    for side in sides:
        side.warm_up(size)
    rates = in_rounds(sides, rounds, "writes/s", lambda side: side.writes_per_second(size, seconds))
    half_rate = round(median(rates[rival]) / 2)
    tails_us = in_rounds(sides, rounds, "us", lambda side: side.p99_us(size, seconds, half_rate))
    for side in sides:
        cells = [str(size), side.title]
        for figures in (rates, tails_us):
            cells.append(f"{median(figures[side]):,.0f}")
            cells.append("" if side is rival else ratio_text(figures[side], figures[rival]))
        yield line(*cells)


def main() -> None:
    args = arguments()
    exit_on_sigterm()
    with ExitStack() as stack:
        directory = prepare_directory(args, stack)
        if args.lint:
            library_systems.lint(systems.BUILT)
            return
        hiqlite = args.hiqlite or library_systems.build_hiqlite()
        library_systems.build_own_machine(systems.BUILT)
        sides = [
            Hiqlite(directory, hiqlite),
            Store(directory, systems.BUILT),
            OwnMachine(directory, systems.BUILT),
            UnsyncedHiqlite(directory, hiqlite),
        ]
        for side in sides:
            stack.enter_context(side)
        print(line("Bytes", "System", "Writes/s", "Ratio", "99 %, us", "Ratio"))
        print("|---:|---|---:|---|---:|---|")
        for size in VALUE_SIZES:
            print(*compare_systems(sides, size, args.rounds, args.seconds), sep="\n")


if __name__ == "__main__":
    main()
