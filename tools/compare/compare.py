#!/usr/bin/env python3
"""Puts the same load on raft, etcd and Redis, in turn and several rounds, and tells the ratios.

    tools/compare/compare.py                       everything that takes minutes
    tools/compare/compare.py --quick               once and briefly, to see that it works
    tools/compare/compare.py --only 1x1,64x32      only these works
    tools/compare/compare.py --only grpc           the gate beside etcd, with the same generator
    tools/compare/compare.py --only entries,keys   growth, which takes half an hour

The table goes to standard output as Markdown, with --json also to a file with all that was
measured. What isn't installed is left out: etcd (Debian: etcd-server), Redis (redis-server).
Each system has its data below --directory, whose disk is measured as well.
"""

import argparse
import json
import os
import platform
import shutil
import signal
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Callable, Optional

import systems
from systems import ETCD_LOAD, NODES, ROOT, TARGET, Etcd, Gate, GrpcGate, Load, Raft, Redis, run

PUTS = {f"{clients}x{depth}": Load("put", clients, depth) for clients, depth in
        [(1, 1), (64, 1), (256, 1), (64, 4), (64, 32)]}
# What Redis clients do. The keys are there when they are read.
MANY_KEYS = {
    f"{op}x{depth}": Load(op, 64, depth) for depth in [32, 1]
    for op in ["set", "get", "incr", "eval", "lpush", "hset", "zadd"]
}
# The same as redis-benchmark does it unless told otherwise: all clients use one key.
ONE_KEY = {f"hot-{work}": replace(load, value_size=3, keys=1) for work, load in MANY_KEYS.items()}
COMMANDS = ONE_KEY | MANY_KEYS
# What clients of etcd do. Each client of a watch has a stream, with `depth` watches on it.
GRPC = {
    "grpc-puts": Load("put", 256, 1),
    "grpc-reads": Load("get", 256, 1),
    "grpc-put": Load("put", 1, 1),
    "grpc-read": Load("get", 1, 1),
    "grpc-streams": Load("watch", 1000, 1),
    "grpc-watches": Load("watch", 10, 100),
}
LOADS = PUTS | COMMANDS | GRPC | {
    "reads": Load("get", 64, 32),
    "large": Load("put", 64, 4, value_size=64 << 10, keys=1000),
}

# Who takes part in what, where it isn't these.
ALL = {"raft", "etcd", "redis"}
PARTS = {"64x4": {"etcd"}, "reads": {"raft", "etcd"}, "large": {"raft"}}
PARTS |= {work: {"gate", "redis"} for work in COMMANDS}
PARTS |= {work: {"grpc", "etcd"} for work in GRPC}


@dataclass(frozen=True)
class Goal:
    """A figure beside another one of the same round, and the ratio to be reached."""

    work: str
    figure: str
    versus: str
    # Both figures out of what a round has measured; a KeyError where one is missing.
    pair: Callable[[dict], tuple]
    least: Optional[float] = None
    most: Optional[float] = None

    def text(self):
        return f"at least {self.least:.3g}" if self.most is None else f"at most {self.most:.3g}"

    def is_met(self, ratio):
        return ratio >= self.least if self.most is None else ratio <= self.most


def beside(work, key, other):
    """The same figure of raft and of another system."""
    return lambda seen: (seen[work]["raft"][key], seen[work][other][key])


def through_gate(work):
    """What Redis clients reach through the gate, and with one Redis."""
    return lambda seen: (seen[work]["gate"][RATE], seen[work]["redis"][RATE])


def over_grpc(work, key):
    """The same figure of the gate and of etcd."""
    return lambda seen: (seen[work]["grpc"][key], seen[work]["etcd"][key])


def best_of_etcd(seen):
    """The most that etcd reached in this round, whatever the load."""
    rates = [seen[work]["etcd"]["ops_per_second"] for work in PUTS if "etcd" in seen.get(work, {})]
    if not rates:
        raise KeyError("etcd")
    return seen["64x32"]["raft"]["ops_per_second"], max(rates)


def least_latency(seen):
    """A sync and two round trips: what a write can't do without."""
    one = seen["1x1"]["raft"]
    limits = one["limits"]
    round_trip = limits["loopback"]["round_trip_p50_us"]
    return one["p50_us"], limits["disk"]["sync_p50_us"] + 2 * round_trip


def bandwidth(seen):
    """What a node has stored, and what each of three writers can store on this disk at a time."""
    large = seen["large"]["raft"]
    return large["value_bytes_per_second"], large["limits"]["disk"]["shared_bytes_per_second"]


RATE, P50, P99 = "ops_per_second", "p50_us", "p99_us"
GOALS = [
    Goal("1x1", "median, us", "etcd", beside("1x1", P50, "etcd"), most=1 / 4),
    Goal("1x1", "median, us", "a sync and two round trips", least_latency, most=2),
    Goal("1x1", "median, us", "one Redis", beside("1x1", P50, "redis")),
    Goal("64x1", "puts/s", "etcd", beside("64x1", RATE, "etcd"), least=10),
    Goal("64x1", "99 %, us", "etcd", beside("64x1", P99, "etcd"), most=1 / 8),
    Goal("64x1", "puts/s", "one Redis", beside("64x1", RATE, "redis")),
    Goal("256x1", "puts/s", "etcd", beside("256x1", RATE, "etcd"), least=12),
    Goal("256x1", "puts/s", "one Redis", beside("256x1", RATE, "redis")),
    Goal("64x32", "puts/s", "etcd's best of all loads", best_of_etcd, least=40),
    Goal("64x32", "puts/s", "one Redis", beside("64x32", RATE, "redis"), least=1),
    Goal("reads", "reads/s", "etcd", beside("reads", RATE, "etcd"), least=30),
    Goal("large", "bytes/s", "the disk, each of three writers", bandwidth, least=0.7),
    *(Goal(work, "commands/s", "one Redis", through_gate(work), least=least)
      for op, least in [("set", 0.6), ("get", 0.5), ("incr", 0.6), ("eval", None),
                        ("lpush", None), ("hset", None), ("zadd", None)]
      for work, load in COMMANDS.items() if load.op == op),
    Goal("grpc-puts", "puts/s", "etcd", over_grpc("grpc-puts", RATE), least=3),
    Goal("grpc-reads", "reads/s", "etcd", over_grpc("grpc-reads", RATE), least=3),
    *(Goal(work, figure, "etcd", over_grpc(work, key), most=1)
      for work in ["grpc-put", "grpc-read", "grpc-streams", "grpc-watches"]
      for figure, key in [("median, us", P50), ("99 %, us", P99)]),
    Goal("memory", "resident bytes", "etcd", beside("memory", "bytes", "etcd"), most=1 / 3),
    Goal("idle", "% of a core for each node", "0.5 %", beside("idle", "percent", "goal"), most=1),
    Goal("idle", "% of a core for each node", "etcd", beside("idle", "percent", "etcd")),
    Goal("entries", "puts/s", "a new cluster", beside("entries", RATE, "new"), least=0.9),
    Goal("keys", "puts/s", "100,000 keys", beside("keys", RATE, "few"), least=0.5),
    Goal("core", "entries/s", "5 million", beside("core", RATE, "goal"), least=1),
    Goal("core", "entries/s", "openraft", beside("core", RATE, "openraft"), least=6),
]

MEANINGS = {
    "1x1": "1 client, one request at a time",
    "64x1": "64 clients, one request at a time",
    "256x1": "256 clients, one request at a time",
    "64x32": "64 clients, 32 requests under way of each",
    "reads": "linearizable reads, 64 x 32",
    "large": "values of 64 KiB, 64 x 4",
    **{work: f"through the gate: {load.op.upper()}, 64 x {load.depth}, keys: {load.keys:,}"
       for work, load in COMMANDS.items()},
    "grpc-puts": "over gRPC: puts, 256 x 1",
    "grpc-reads": "over gRPC: linearizable reads, 256 x 1",
    "grpc-put": "over gRPC: puts, 1 x 1",
    "grpc-read": "over gRPC: linearizable reads, 1 x 1",
    "grpc-streams": "over gRPC: a put reaches 1,000 watches, each on its own stream",
    "grpc-watches": "over gRPC: a put reaches 1,000 watches on 10 streams",
    "memory": "keys with 256 bytes each, written once",
    "idle": "a quiet cluster of three",
    "entries": "behind many entries, 64 x 32",
    "keys": "with many keys, 64 x 32",
    "core": "the protocol alone, three nodes in memory, 4,096 clients",
}

# What takes long, or needs something that isn't here, is measured where it is asked for.
USUAL = [work for work in MEANINGS if work not in ("entries", "keys", "core")]


def say(text):
    print(text, file=sys.stderr, flush=True)


def under_load(kinds, args):
    """The works that are a load: in each round on one system after the other."""
    # What is etcd's best isn't known before.
    asked = {*args.only, "64x4"} if "64x32" in args.only else args.only
    chosen = [work for work in LOADS if work in asked]
    if not chosen:
        return
    needed = set().union(*(PARTS.get(work, ALL) for work in chosen))
    kinds = [kind for kind in kinds if kind.name in needed]
    with ExitStack() as stack:
        systems = [stack.enter_context(kind(args.directory)) for kind in kinds]
        for number in range(args.rounds):
            # Whoever is first in one round is last in the next.
            order = systems if number % 2 == 0 else systems[::-1]
            seen = {work: {} for work in chosen}
            for work in chosen:
                for system in order:
                    if system.name in PARTS.get(work, ALL):
                        found = system.load(LOADS[work], args.seconds)
                        seen[work][system.name] = found
                        say(f"round {number + 1}  {work:6} {system.name:6} "
                            f"{found[RATE]:12,.0f}/s  median {found[P50]:10,.1f} us")
            yield seen


def memory(kinds, args):
    """What nodes hold in memory when each of many keys was written once."""
    keys = 20_000 if args.quick else 1_000_000
    seen = {}
    for kind in kinds:
        if kind in (Raft, Etcd):
            with kind(args.directory) as system:
                before = system.resident_bytes()
                system.fill(keys)
                after = system.resident_bytes()
            seen[system.name] = {"keys": keys, "bytes": after / NODES, "empty": before / NODES}
            say(f"memory  {system.name:6} {after / NODES / 1e6:,.0f} MB a node, {keys:,} keys")
    yield {"memory": seen}


def idle(kinds, args):
    """What a cluster costs that nobody uses."""
    seconds = 3 if args.quick else 60
    seen = {"goal": {"percent": 0.5}}
    for kind in kinds:
        if kind in (Raft, Etcd):
            with kind(args.directory) as system:
                # What a start leaves to be done isn't idleness.
                time.sleep(seconds / 6)
                before = system.processor_seconds()
                time.sleep(seconds)
                spent = system.processor_seconds() - before
            percent = 100 * spent / seconds / NODES
            seen[system.name] = {"seconds": seconds, "percent": percent}
            say(f"idle    {system.name:6} {percent:.3f} % of a core for each node")
    yield {"idle": seen}


def entries(_, args):
    """A cluster with a long history beside a new one."""
    wanted = 200_000 if args.quick else 100_000_000
    load = PUTS["64x32"]
    with Raft(args.directory / "old") as old:
        while (last := old.entries()) < wanted:
            say(f"entries {last:,} of {wanted:,}")
            old.load(load, 1 if args.quick else 60)
        with Raft(args.directory / "new") as new:
            for _ in range(args.rounds):
                yield alternately("entries", (old, load), ("new", new, load), args)


def keys(_, args):
    """A cluster with many keys beside one with few."""
    many = 200_000 if args.quick else 10_000_000
    of_many = Load("put", 64, 32, keys=many)
    with Raft(args.directory / "many") as full, Raft(args.directory / "few") as small:
        say(f"keys    writes {many:,} of them")
        full.fill(many)
        small.fill(PUTS["64x32"].keys)
        for _ in range(args.rounds):
            yield alternately("keys", (full, of_many), ("few", small, PUTS["64x32"]), args)


def alternately(work, one, other, args):
    """One round: a load on one cluster, then on the other."""
    (own, own_load), (name, reference, load) = one, other
    seen = {"raft": own.load(own_load, args.seconds), name: reference.load(load, args.seconds)}
    say(f"{work:7} {seen['raft'][RATE]:,.0f}/s, {name} {seen[name][RATE]:,.0f}/s")
    return {work: seen}


def core(_, args):
    """The protocol without network and disk, beside openraft's own benchmark of the same."""
    clients = 4096
    for _ in range(args.rounds):
        seen = {"goal": {RATE: 5e6}}
        run(["cargo", "bench", "--bench", "core", "--", f"{clients}_clients"], cwd=ROOT)
        found = TARGET / "criterion" / "core" / f"{clients}_clients" / "new" / "estimates.json"
        nanoseconds = json.loads(found.read_text())["median"]["point_estimate"]
        seen["raft"] = {RATE: clients * 1e9 / nanoseconds}
        if args.openraft:
            operations = 100_000 if args.quick else 5_000_000
            printed = run(
                ["cargo", "run", "--release", "--bin", "bench", "--"]
                + ["-c", clients, "-n", operations],
                cwd=args.openraft / "benchmarks" / "minimal",
                # Its own toolchain is a nightly one that need not be here.
                env=os.environ | {"RUSTUP_TOOLCHAIN": "stable"},
            )
            seen["openraft"] = {RATE: int(printed.split("op/ms: ")[1].split()[0]) * 1000}
        say("core    " + ", ".join(f"{name} {it[RATE]:,.0f}/s" for name, it in seen.items()))
        yield {"core": seen}


def judged(goal, rounds):
    """What came of a goal: medians, and the median of the ratios of each round."""
    pairs = []
    for seen in rounds:
        try:
            pairs.append(goal.pair(seen))
        except (KeyError, TypeError):
            continue
    if not pairs:
        return None
    ratios = [own / other for own, other in pairs]
    ratio = statistics.median(ratios)
    has_goal = goal.least is not None or goal.most is not None
    return {
        "work": goal.work,
        "figure": goal.figure,
        "versus": goal.versus,
        "raft": statistics.median(own for own, _ in pairs),
        "other": statistics.median(other for _, other in pairs),
        "ratio": ratio,
        "ratios": ratios,
        "goal": goal.text() if has_goal else None,
        "met": goal.is_met(ratio) if has_goal else None,
    }


def number(value):
    """Three digits are told, or all before the point."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def table(results):
    """The results as Markdown."""
    lines = ["| Work | Figure | raft | Beside | | Ratio, median (all rounds) | Goal | |"]
    lines.append("|---|---|---:|---|---:|---|---|---|")
    for it in results:
        ratios = ", ".join(f"{ratio:.3g}" for ratio in sorted(it["ratios"]))
        verdict = {True: "met", False: "**missed**", None: ""}[it["met"]]
        lines.append(
            f"| {MEANINGS[it['work']]} | {it['figure']} | {number(it['raft'])} | {it['versus']} "
            f"| {number(it['other'])} | **{it['ratio']:.3g}** ({ratios}) | {it['goal'] or ''} "
            f"| {verdict} |"
        )
    return "\n".join(lines)


def machine(directory):
    """Where this was measured."""
    words = Path("/proc/cpuinfo").read_text().split("model name\t: ")
    pages = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return {
        "processor": words[1].split("\n")[0] if len(words) > 1 else platform.machine(),
        "cores": os.cpu_count(),
        "memory_gib": round(pages / 2**30),
        "kernel": platform.release(),
        "file_system": run(["stat", "-f", "-c", "%T", directory]).strip(),
    }


def installed():
    """The systems that can take part."""
    kinds = [Raft]
    for kind, needed in [
        (Etcd, ["etcd"]),
        (GrpcGate, ["etcd"]),
        (Redis, ["redis-server", "redis-benchmark"]),
        (Gate, ["redis-benchmark"]),
    ]:
        missing = [program for program in needed if shutil.which(program) is None]
        if missing:
            say(f"{kind.name} is left out: no {' and no '.join(missing)} here")
        else:
            kinds.append(kind)
    return kinds


def build(kinds, args):
    """Everything as it is compared: optimised."""
    if not args.programs:
        subprocess.run(["cargo", "build", "--release", "--workspace"], cwd=ROOT, check=True)
    if Etcd in kinds:
        own = ["--manifest-path", ROOT / "tools/compare/Cargo.toml"]
        target = ["--target-dir", ETCD_LOAD.parents[1]]
        subprocess.run(["cargo", "build", "--release", *own, *target], check=True)


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", type=lambda text: text.split(","), default=USUAL,
                        metavar="WORK,...", help=f"of {', '.join(MEANINGS)}; grpc is all grpc-...")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5, help="of each measurement")
    parser.add_argument("--quick", action="store_true", help="one round of a second each")
    parser.add_argument("--programs", type=Path, metavar="DIR",
                        help="take raft, raft-ctl and raft-gate from here instead of building them")
    parser.add_argument("--no-build", action="store_true", help="take the programs as they are")
    parser.add_argument("--json", type=Path, metavar="FILE", help="where all figures go")
    parser.add_argument("--directory", type=Path, default=TARGET / "compare" / "data",
                        help="for the data of all systems, on the disk that counts")
    parser.add_argument("--openraft", type=Path, metavar="DIR",
                        help="a checkout of github.com/databendlabs/openraft, for `core`")
    args = parser.parse_args()
    args.only = [work for word in args.only for work in (GRPC if word == "grpc" else [word])]
    unknown = set(args.only) - set(MEANINGS)
    if unknown:
        parser.error(f"no such work: {', '.join(sorted(unknown))}")
    if args.quick:
        args.rounds = args.seconds = 1
    args.directory = args.directory.absolute()
    if args.programs:
        args.programs = args.programs.absolute()
        if not (args.programs / "raft").exists():
            parser.error(f"there is no raft in {args.programs}")
    return args


def main():
    args = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    kinds = installed()
    if args.programs:
        systems.BUILT = args.programs
    if not args.no_build:
        build(kinds, args)
    args.directory.mkdir(parents=True, exist_ok=True)
    about = {
        "v": 1,
        "date": time.strftime("%Y-%m-%d"),
        "machine": machine(args.directory),
        "versions": [kind.version() for kind in kinds if not issubclass(kind, Gate)],
        "seconds": args.seconds,
    }
    rounds = []
    try:
        for work in (under_load, memory, idle, entries, keys, core):
            if work is under_load or work.__name__ in args.only:
                # One after the other, so that what was measured isn't lost.
                for seen in work(kinds, args):
                    rounds.append(seen)
    except KeyboardInterrupt:
        say("ended early; what was measured follows")
    results = [found for goal in GOALS if (found := judged(goal, rounds))]
    if args.json:
        args.json.write_text(json.dumps(about | {"results": results, "rounds": rounds}, indent=1))
    where = about["machine"]
    print(f"{about['date']}; {where['processor']}, {where['cores']} cores, "
          f"{where['memory_gib']} GiB; Linux {where['kernel']}, {where['file_system']}; "
          f"{'; '.join(about['versions'])}\n")
    print(table(results))


if __name__ == "__main__":
    main()
