#!/usr/bin/env python3
"""Compares raft with other replicated stores: Valkey with two synced replicas, and ZooKeeper.

    tools/compare/replicated.py                            everything, in about 9 minutes
    tools/compare/replicated.py --only set,queues --costs  one work and one row, with processor times
    tools/compare/replicated.py --programs NEW --baseline OLD --systems raft --only bullmq

It needs what tools/setup/install-test-tools installs, and Debian's zookeeper and ruby-sidekiq.
"""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import argparse
import json
import os
import subprocess
import time
from contextlib import ExitStack
from dataclasses import asdict, replace
from pathlib import Path

import delays
import generators
import goal_tables
from compare import machine, positive, say
from contenders import Contender, OneRedis, OwnProtocol, ThroughGate
from goal_tables import Results
from goals import ROWS, Row
from measurement import await_quiet
from pairs import absolute, exit_on_sigterm, some_of
from systems import BUILT, ROOT, TARGET
from valkey_servers import PromptedValkey, Valkey
from zookeeper_servers import ZooKeeper

OTHERS = {kind.name: kind for kind in (Valkey, PromptedValkey, OneRedis, ZooKeeper)}
SYSTEMS = ["raft", *OTHERS]


def arguments() -> argparse.Namespace:
    rows = [row.name for row in ROWS]
    works = [work.name for row in ROWS for work in row.works]
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--only", type=some_of(rows + works), default=rows, metavar="NAME,...",
        help=f"measure only these rows ({', '.join(rows)}) or works ({', '.join(works)})")
    add("--systems", type=some_of(SYSTEMS), default=SYSTEMS, metavar="NAME,...",
        help=f"start only these of {', '.join(SYSTEMS)}")
    add("--programs", type=absolute, metavar="DIR",
        help="take raft, raft-ctl and raft-gate from here instead of building them")
    add("--baseline", type=absolute, metavar="DIR", help="also measure this other build of raft")
    add("--rounds", type=positive, default=3, help="repeat each measurement this often")
    add("--seconds", type=positive, default=2, help="measure for this long each time")
    add("--link-delay", type=float, default=0, metavar="MS",
        help="delay every packet by this time, in each direction")
    add("--costs", action="store_true", help="print the processor time of processes and threads")
    add("--json", type=Path, metavar="FILE", help="save all measurements")
    add("--directory", type=absolute, default=(TARGET / "compare" / "data").absolute(),
        metavar="DIR", help="keep the data of all systems here")
    args = parser.parse_args()
    if args.link_delay < 0:
        parser.error("a delay can't be negative")
    return args


def chosen_rows(only: list[str]) -> list[Row]:
    rows = []
    for row in ROWS:
        works = [work for work in row.works if row.name in only or work.name in only]
        if works:
            rows.append(replace(row, works=works))
    return rows


def contenders(row: Row, args: argparse.Namespace) -> list[Contender]:
    """The systems of a row, not started yet."""
    raft = OwnProtocol if row.has_own_protocol else ThroughGate
    found: list[Contender] = []
    if args.baseline:
        found.append(raft(args.directory, "baseline", args.baseline))
    if "raft" in args.systems:
        found.append(raft(args.directory, "raft", args.programs or BUILT))
    return found + [OTHERS[name](args.directory) for name in row.others if name in args.systems]


def versions(rows: list[Row], args: argparse.Namespace) -> list[str]:
    """Exits if anything is missing, before the first measurement."""
    found = [system.installed_version() for row in rows for system in contenders(row, args)]
    operations = [work.load.op for row in rows for work in row.works]
    found += [generators.library_version(it) for it in operations if it in generators.WORKERS]
    return list(dict.fromkeys(found))


def measure_row(row: Row, args: argparse.Namespace, results: Results) -> None:
    systems = contenders(row, args)
    prefix = delays.prefix(0, row.sync_delay_ms, args.directory) if row.sync_delay_ms else []
    with ExitStack() as stack:
        for system in systems:
            say(f"{row.name}: starting {system.name}")
            system.prefix = prefix
            stack.enter_context(system)
            if row.needs_keys:
                system.prepare()
            await_quiet(system.roles())
        for _ in range(args.rounds):
            measure_round(row, systems, args.seconds, results)
            systems.reverse()


def measure_round(row: Row, systems: list[Contender], seconds: int, results: Results) -> None:
    for work in row.works:
        by_system = results.setdefault(work, {})
        for system in systems:
            figures = system.measure(work.load, seconds)
            by_system.setdefault(system.name, []).append(figures)
            latency = f"  99 % {figures.p99_us:9,.0f} us" if figures.p99_us else ""
            say(f"{work.name:8} {system.name:9} {figures.ops_per_second:9,.0f}/s{latency}"
                f"  client {figures.client_share:4.0%} of a core")
            await_quiet(system.roles())


def report(results: Results, installed: list[str], args: argparse.Namespace) -> None:
    date = time.strftime("%Y-%m-%d")
    host = machine(args.directory)
    print(f"{date}; {host['processor']}, {host['cores']} cores; {'; '.join(installed)}")
    if args.link_delay:
        print(f"Delay: {args.link_delay:g} ms each way")
    print("", *goal_tables.ratios(results), sep="\n")
    if args.costs:
        print("", *goal_tables.costs(results), sep="\n")
    if args.json:
        saved = {
            "date": date,
            "machine": host,
            "versions": installed,
            "seconds": args.seconds,
            "link_delay_ms": args.link_delay,
            "works": {work.name: systems for work, systems in results.items()},
        }
        args.json.write_text(json.dumps(saved, indent=1, default=asdict))


def main() -> None:
    args = arguments()
    exit_on_sigterm()
    # With a delay, the script starts a second time, without a way to a registry.
    if delays.MARK not in os.environ:
        generators.build()
        if "raft" in args.systems and not args.programs:
            subprocess.run(["cargo", "build", "--release"], cwd=ROOT, check=True)
    args.directory.mkdir(parents=True, exist_ok=True)
    delays.impose(args.link_delay, 0, args.directory)
    rows = chosen_rows(args.only)
    installed = versions(rows, args)
    results: Results = {}
    try:
        for row in rows:
            measure_row(row, args, results)
    finally:
        # What was measured before a failure is still worth having.
        report(results, installed, args)


if __name__ == "__main__":
    main()
