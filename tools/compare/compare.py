#!/usr/bin/env python3
"""Puts the same load on raft, etcd and Redis, in turn and several rounds, and tells the ratios.

    tools/compare/compare.py --plot latency.svg    the main figures and the plot, in 8 minutes
    tools/compare/compare.py --quick               once and briefly, to see that it works
    tools/compare/compare.py --only 1x1,64x32      only these works
    tools/compare/compare.py --only killed --systems raft --kills 100
    tools/compare/compare.py --only puts --link-delay 10 --sync-delay 2
    tools/compare/compare.py --only entries,keys   growth, which takes half an hour

The tables go to standard output as Markdown, with --json also to a file with all that was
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
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Callable

import delays
import leader_loss
import many_keys
import summary
import systems
from systems import ETCD_LOAD, NODES, ROOT, TARGET, Etcd, Gate, GrpcGate, Load, Raft, Redis, run

PUTS = {f"{clients}x{depth}": Load("put", clients, depth, limits=clients == 1) for clients, depth in
        [(1, 1), (4, 1), (16, 1), (64, 1), (256, 1), (64, 32)]}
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
    "large": Load("put", 64, 4, value_size=64 << 10, keys=1000, limits=True),
}
# The size of the values.
MEMORY = {f"memory-{size}": size for size in [20, 100, 256]}

# Who takes part in what, where it isn't these.
ALL = {"raft", "etcd", "redis"}
PARTS = {"reads": {"raft", "etcd"}, "large": {"raft"}}
PARTS |= {work: {"gate", "redis"} for work in COMMANDS}
PARTS |= {work: {"grpc", "etcd"} for work in GRPC}
# etcd takes more than a minute for a million keys.
PARTS |= {"memory-20": {"raft", "redis"}, "memory-100": {"raft", "redis"}}


@dataclass(frozen=True)
class Comparison:
    """A figure beside another one of the same round."""

    work: str
    figure: str
    versus: str
    # Both figures out of what a round has measured; a KeyError where one is missing.
    pair: Callable[[dict], tuple]


def beside(work, key, other):
    """The same figure of raft and of another system."""
    return lambda seen: (seen[work]["raft"][key], seen[work][other][key])


def through_gate(work):
    """What Redis clients reach through the gate, and with one Redis."""
    return lambda seen: (seen[work]["gate"][RATE], seen[work]["redis"][RATE])


def over_grpc(work, key):
    """The same figure of the gate and of etcd."""
    return lambda seen: (seen[work]["grpc"][key], seen[work]["etcd"][key])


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
OTHERS = {"etcd": "etcd", "redis": "one Redis"}
COMPARISONS = [
    *(Comparison("1x1", "median, us", name, beside("1x1", P50, it)) for it, name in OTHERS.items()),
    Comparison("1x1", "median, us", "a sync and two round trips", least_latency),
    Comparison("64x1", "99 %, us", "etcd", beside("64x1", P99, "etcd")),
    *(Comparison(work, "puts/s", name, beside(work, RATE, it))
      for work in list(PUTS)[1:] for it, name in OTHERS.items()),
    *(Comparison(work, "leader's processor time, us", "one Redis", beside(work, "leader_us", "redis"))
      for work in ["64x1", "64x32"]),
    Comparison("reads", "reads/s", "etcd", beside("reads", RATE, "etcd")),
    Comparison("large", "bytes/s", "the disk, each of three writers", bandwidth),
    *(Comparison(work, "commands/s", "one Redis", through_gate(work)) for work in COMMANDS),
    Comparison("grpc-puts", "puts/s", "etcd", over_grpc("grpc-puts", RATE)),
    Comparison("grpc-reads", "reads/s", "etcd", over_grpc("grpc-reads", RATE)),
    *(Comparison(work, figure, "etcd", over_grpc(work, key))
      for work in ["grpc-put", "grpc-read", "grpc-streams", "grpc-watches"]
      for figure, key in [("median, us", P50), ("99 %, us", P99)]),
    *(Comparison(work, "MiB of a node", name, beside(work, "mib", it))
      for work in MEMORY for it, name in OTHERS.items()),
    Comparison("idle", "% of a core for each node", "etcd", beside("idle", "percent", "etcd")),
    Comparison("entries", "puts/s", "a new cluster", beside("entries", RATE, "new")),
    Comparison("keys", "puts/s", "100,000 keys", beside("keys", RATE, "few")),
    Comparison("core", "entries/s", "openraft", beside("core", RATE, "openraft")),
]

MEANINGS = {
    "1x1": "1 client, one request at a time",
    **{f"{count}x1": f"{count} clients, one request at a time" for count in [4, 16, 64, 256]},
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
    **{work: f"a million keys with values of {size} bytes" for work, size in MEMORY.items()},
    "killed": "fail-over, leader killed",
    "silent": "fail-over, leader silent",
    "expiry": "1.5 million keys expire together",
    "idle": "a quiet cluster of three",
    "entries": "behind many entries, 64 x 32",
    "keys": "with many keys, 64 x 32",
    "core": "the protocol alone, three nodes in memory, 4,096 clients",
}

# Names for several works.
GROUPS = {"puts": [*PUTS], "memory": [*MEMORY], "failover": [*leader_loss.FAULTS], "grpc": [*GRPC]}
GROUPS["readme"] = ["grpc-puts", "grpc-put", "setx32", *PUTS, *MEMORY, *GROUPS["failover"]]


def say(text):
    print(text, file=sys.stderr, flush=True)


def under_load(kinds, args):
    """The works that are a load: in each round on one system after the other."""
    chosen = [work for work in LOADS if work in args.only]
    if not chosen:
        return
    needed = set().union(*(PARTS.get(work, ALL) for work in chosen))
    kinds = [kind for kind in kinds if kind.name in needed]
    with ExitStack() as stack:
        systems = [stack.enter_context(kind(args.directory)) for kind in kinds]
        for system in systems:
            # A warm-up, which also writes most keys.
            system.load(PUTS["64x32"], 1)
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


def servers(kinds):
    """The systems by the names in the results, with a gate in front of raft."""
    return {"raft" if kind is Gate else kind.name: kind for kind in kinds if kind in (Gate, Etcd, Redis)}


def memory(kinds, args):
    """What nodes hold in memory when each of many keys was written once."""
    keys = 20_000 if args.quick else 1_000_000
    for work in [work for work in MEMORY if work in args.only]:
        seen = {}
        for name, kind in servers(kinds).items():
            if name in PARTS.get(work, ALL):
                with kind(args.directory) as system:
                    seen[name] = {"keys": keys, "mib": many_keys.memory_mib(system, keys, MEMORY[work])}
                say(f"{work:10} {name:6} {seen[name]['mib']:,.0f} MiB, {keys:,} keys")
        yield {work: seen}


def failover(kinds, args):
    """How long a client can't write when the leader is lost."""
    faults = [fault for fault in leader_loss.FAULTS if fault in args.only]

    def measure(job):
        delay_ms = args.link_delay + args.sync_delay
        found = leader_loss.measure(*job, args.kills, args.directory, delay_ms)
        say(f"{job[1]}  {job[0]:6} median {found['p50_ms']:,.0f} ms, 99 % {found['p99_ms']:,.0f} ms")
        return found

    # The clusters mostly wait, so several run at a time. The starts of the others would show in
    # the short times of raft.
    names = list(servers(kinds))
    for together in ([it for it in names if it == "raft"], [it for it in names if it != "raft"]):
        jobs = [(name, fault) for fault in faults for name in together]
        with ThreadPoolExecutor(4) as pool:
            for (name, fault), found in zip(jobs, pool.map(measure, jobs)):
                yield {fault: {name: found}}


def expiry(kinds, args):
    """How long requests wait while many keys expire."""
    for name, kind in servers(kinds).items():
        if kind is not Etcd:
            with kind(args.directory) as system:
                waits = many_keys.expiry_waits_ms(system, 20_000 if args.quick else 1_500_000)
            say(f"expiry  {name:6} {max(waits.values()):,.0f} ms at most")
            yield {"expiry": {name: waits}}


def idle(kinds, args):
    """What a cluster costs that nobody uses."""
    seconds = 3 if args.quick else 60
    seen = {}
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
        seen = {}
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


def compared(comparison, rounds):
    """The medians of both figures, and the median of the ratios of each round."""
    pairs = []
    for seen in rounds:
        try:
            pairs.append(comparison.pair(seen))
        except (KeyError, TypeError):
            continue
    if not pairs:
        return None
    ratios = [own / other for own, other in pairs]
    return {
        "work": comparison.work,
        "figure": comparison.figure,
        "versus": comparison.versus,
        "raft": statistics.median(own for own, _ in pairs),
        "other": statistics.median(other for _, other in pairs),
        "ratio": statistics.median(ratios),
        "ratios": ratios,
    }


def number(value):
    """Three digits are told, or all before the point."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def table(results):
    """The results as Markdown."""
    lines = ["| Work | Figure | raft | Beside | | Ratio, median (all rounds) |"]
    lines.append("|---|---|---:|---|---:|---|")
    for it in results:
        ratios = ", ".join(f"{ratio:.3g}" for ratio in sorted(it["ratios"]))
        lines.append(
            f"| {MEANINGS[it['work']]} | {it['figure']} | {number(it['raft'])} | {it['versus']} "
            f"| {number(it['other'])} | **{it['ratio']:.3g}** ({ratios}) |"
        )
    return "\n".join(lines) if results else ""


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


def installed(names):
    """Those of these systems that can take part."""
    kinds = [Raft] if "raft" in names else []
    for kind, needed in [
        (Etcd, ["etcd"]),
        (GrpcGate, ["etcd"]),
        (Redis, ["redis-server", "redis-benchmark"]),
        (Gate, ["redis-benchmark"]),
    ]:
        if ("raft" if issubclass(kind, Gate) else kind.name) not in names:
            continue
        missing = [program for program in needed if shutil.which(program) is None]
        if missing:
            say(f"{kind.name} is left out: no {' and no '.join(missing)} here")
        else:
            kinds.append(kind)
    return kinds


def build(kinds, args):
    """Everything as it is compared: optimised."""
    if not args.programs:
        subprocess.run(["cargo", "build", "--release"], cwd=ROOT, check=True)
    if Etcd in kinds:
        own = ["--manifest-path", ROOT / "tools/compare/Cargo.toml"]
        target = ["--target-dir", ETCD_LOAD.parents[1]]
        subprocess.run(["cargo", "build", "--release", *own, *target], check=True)


def positive(text):
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", type=lambda text: text.split(","), default=["readme"],
                        metavar="WORK,...", help=f"of {', '.join(MEANINGS)}; or of the groups "
                        f"{', '.join(GROUPS)}. The default is readme, the works of the README's table")
    parser.add_argument("--systems", type=lambda text: set(text.split(",")), default=ALL,
                        metavar="NAME,...", help="of raft, etcd, redis")
    parser.add_argument("--rounds", type=positive, default=3)
    parser.add_argument("--seconds", type=positive, default=2, help="of each measurement")
    parser.add_argument("--kills", type=positive, default=20, help="of each kind of fail-over")
    parser.add_argument("--quick", action="store_true",
                        help="one round of a second each, two kills, and few keys")
    parser.add_argument("--link-delay", type=float, default=0, metavar="MS",
                        help="delay every packet by this time, in each direction")
    parser.add_argument("--sync-delay", type=float, default=0, metavar="MS",
                        help="make every sync take this much longer")
    parser.add_argument("--plot", type=Path, metavar="FILE",
                        help="draw the latency of puts against their load into this file, as SVG")
    parser.add_argument("--programs", type=Path, metavar="DIR",
                        help="take raft, raft-ctl and raft-gate from here instead of building them")
    parser.add_argument("--no-build", action="store_true", help="take the programs as they are")
    parser.add_argument("--json", type=Path, metavar="FILE", help="where all figures go")
    parser.add_argument("--directory", type=Path, default=TARGET / "compare" / "data",
                        help="for the data of all systems, on the disk that counts")
    parser.add_argument("--openraft", type=Path, metavar="DIR",
                        help="a checkout of github.com/databendlabs/openraft, for `core`")
    args = parser.parse_args()
    args.only = [work for word in args.only for work in GROUPS.get(word, [word])]
    unknown = set(args.only) - set(MEANINGS)
    if unknown:
        parser.error(f"no such work: {', '.join(sorted(unknown))}")
    if not args.systems <= ALL:
        parser.error(f"no such system: {', '.join(sorted(args.systems - ALL))}")
    if min(args.link_delay, args.sync_delay) < 0:
        parser.error("a delay can't be negative")
    if args.plot and not set(args.only) & set(PUTS):
        parser.error("--plot needs the works of the group puts")
    if args.quick:
        args.rounds, args.seconds, args.kills = 1, 1, 2
    args.directory = args.directory.absolute()
    if args.programs:
        args.programs = args.programs.absolute()
        if not (args.programs / "raft").exists():
            parser.error(f"there is no raft in {args.programs}")
    return args


def main():
    args = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    kinds = installed(args.systems)
    if args.programs:
        systems.BUILT = args.programs
    # With the delays, there is no way to a registry.
    if not args.no_build and delays.MARK not in os.environ:
        build(kinds, args)
    args.directory.mkdir(parents=True, exist_ok=True)
    delays.impose(args.link_delay, args.sync_delay, args.directory)
    about = {
        "v": 2,
        "date": time.strftime("%Y-%m-%d"),
        "machine": machine(args.directory),
        "versions": [kind.version() for kind in kinds if not issubclass(kind, Gate)],
        "seconds": args.seconds,
        "link_delay_ms": args.link_delay,
        "sync_delay_ms": args.sync_delay,
    }
    rounds = []
    try:
        for work in (under_load, memory, failover, expiry, idle, entries, keys, core):
            if work in (under_load, memory, failover) or work.__name__ in args.only:
                # One after the other, so that what was measured isn't lost.
                for seen in work(kinds, args):
                    rounds.append(seen)
    except KeyboardInterrupt:
        say("ended early; what was measured follows")
    results = [found for it in COMPARISONS if (found := compared(it, rounds))]
    if args.json:
        args.json.write_text(json.dumps(about | {"results": results, "rounds": rounds}, indent=1))
    where = about["machine"]
    print(f"{about['date']}; {where['processor']}, {where['cores']} cores, "
          f"{where['memory_gib']} GiB; Linux {where['kernel']}, {where['file_system']}; "
          f"{'; '.join(about['versions'])}")
    if args.link_delay or args.sync_delay:
        print(f"Delays: {args.link_delay:g} ms each way, {args.sync_delay:g} ms for a sync")
    headlines = summary.table(rounds, [*PUTS], about["versions"])
    for text in [headlines, table(results), summary.waits(rounds)]:
        if text:
            print(f"\n{text}")
    if args.plot and (picture := summary.plot(rounds, [*PUTS])):
        args.plot.write_text(picture)


if __name__ == "__main__":
    main()
