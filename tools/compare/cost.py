#!/usr/bin/env python3
"""Compares the processor time that a request costs two builds, on three nodes with the defaults.

    tools/compare/cost.py --programs NEW --baseline OLD
    tools/compare/cost.py --programs NEW --baseline OLD --only hset,job --rounds 3

Both directories have raft and raft-gate, built with the same profile. The load comes from the
raft-ctl of --programs, and from redis-benchmark. A node's time includes its Lua process.
"""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import argparse
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from compare import positive, say
from contenders import ThroughGate
from cost_loads import LOADS, CostLoad, NativePut
from goal_tables import LEAST_THREAD_SHARE, line
from measurement import await_quiet
from pairs import absolute, exit_on_sigterm, in_turns, ratio_text, some_of
from systems import BUILT, NODES, TARGET, Load
from thread_times import by_role_ns, whole_process_ns

# The microseconds for a request, by what has spent them.
Costs = dict[str, float]

PARTS = ["leader", "busiest thread", "each follower", "gate"]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--programs", type=absolute, default=BUILT, metavar="DIR", help="measure this build")
    add("--baseline", type=absolute, required=True, metavar="DIR", help="compare with this one")
    add("--only", type=some_of(LOADS), default=list(LOADS), metavar="NAME,...",
        help=f"measure only these of {', '.join(LOADS)}")
    add("--rounds", type=positive, default=5, help="repeat each measurement this often")
    add("--scale", type=float, default=1, help="multiply the requests of a round by this")
    add("--directory", type=absolute, default=TARGET, metavar="DIR", help="keep the data here")
    return parser.parse_args()


def totals_ns(roles: dict[int, str]) -> Counter[str]:
    totals: Counter[str] = Counter()
    for pid, role in roles.items():
        totals[role] += whole_process_ns(pid)
    return totals


def measure(cluster: ThroughGate, load: CostLoad, requests: int) -> Costs:
    roles = cluster.roles()
    threads_before = by_role_ns(roles)
    totals_before = totals_ns(roles)
    load.send(cluster, requests, Load.keys)
    await_quiet(roles)
    totals = totals_ns(roles) - totals_before
    threads = by_role_ns(roles) - threads_before
    if cluster.roles() != roles:
        raise SystemExit(f"{cluster.name}: the leader has changed, so the machine is too busy")

    of_leader = {name: time_ns for (role, name), time_ns in threads.items() if role == "leader"}
    least_ns = LEAST_THREAD_SHARE * totals["leader"]
    spent_ns = {
        "leader": totals["leader"],
        **{f"[{name}]": time_ns for name, time_ns in of_leader.items() if time_ns >= least_ns},
        "busiest thread": max(of_leader.values()),
        "each follower": totals["followers"] // (NODES - 1),
    }
    if not isinstance(load, NativePut):
        spent_ns["gate"] = totals["gate"]
    return {part: time_ns / 1000 / requests for part, time_ns in spent_ns.items()}


def compare_builds(name: str, args: argparse.Namespace) -> list[str]:
    """Returns the lines of the table for one load."""
    load = LOADS[name]
    requests = load.whole_pipelines(args.scale)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.directory)))
        old = ThroughGate(directory, "baseline", args.baseline, control_from=args.programs)
        new = ThroughGate(directory, "programs", args.programs)
        rounds: dict[ThroughGate, list[Costs]] = {old: [], new: []}
        for cluster in rounds:
            cluster.installed_version()
            stack.enter_context(cluster)
            # The warm-up.
            measure(cluster, load, requests)
        for cluster in in_turns([old, new], args.rounds):
            costs = measure(cluster, load, requests)
            rounds[cluster].append(costs)
            figures = ", ".join(f"{part} {time_us:.2f}" for part, time_us in costs.items())
            say(f"{name} {cluster.name}: {figures}")
    return [row(load, part, rounds[new], rounds[old]) for part in PARTS if part in rounds[new][0]]


def row(load: CostLoad, part: str, new: list[Costs], old: list[Costs]) -> str:
    new_us = [costs[part] for costs in new]
    old_us = [costs[part] for costs in old]
    medians = [f"{median(times_us):.2f}" for times_us in (new_us, old_us)]
    return line(load.title, part, *medians, ratio_text(new_us, old_us))


def main() -> None:
    args = arguments()
    exit_on_sigterm()
    args.directory.mkdir(parents=True, exist_ok=True)
    table = [line("Load", "Time of", "us", "Baseline, us", "Ratio"), "|---|---|---:|---:|---|"]
    try:
        for name in args.only:
            table += compare_builds(name, args)
    finally:
        # What was measured before a failure is still worth having.
        print(*table, sep="\n")


if __name__ == "__main__":
    main()
