#!/usr/bin/env python3
"""Draws a limit and its strength by seed, and checks that `raft-ctl bench` names it.

It prints one line for each seed. The exit code is 1 if an answer is wrong, or if over a fifth are "unknown". It needs
root, iproute2, libfuse3-dev and an idle host.
"""

import argparse
import json
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

sys.path.append(str(Path(__file__).resolve().parents[1] / "compare"))

from clients import redis_call
from clusters import NODES, Build, RaftCluster
from disks import emulated_disks
from links import limited_links
from processes import TARGET, absolute, interrupt_on_sigterm

SECONDS = 3
Setup = Callable[[RaftCluster], AbstractContextManager[RaftCluster]]


def plain(cluster: RaftCluster) -> RaftCluster:
    return cluster


@dataclass(frozen=True)
class Case:
    resource: str
    load: str
    conditions: str = "no limit"
    setup: Setup = plain


@contextmanager
def repeating(action: Callable[[], object]) -> Iterator[None]:
    should_stop = threading.Event()

    def repeat() -> None:
        while not should_stop.is_set():
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        should_stop.set()
        thread.join()


@contextmanager
def slow_links(mbit: int, queue_ms: int, cluster: RaftCluster) -> Iterator[RaftCluster]:
    with limited_links(NODES, mbit, queue_ms) as links, cluster.behind(links):
        yield cluster


@contextmanager
def slow_disks(megabytes_per_s: int, flush_us: int, cluster: RaftCluster) -> Iterator[RaftCluster]:
    with emulated_disks(NODES, megabytes_per_s, flush_us) as disks, cluster.on(disks):
        yield cluster


@contextmanager
def slow_scripts(steps: int, cluster: RaftCluster) -> Iterator[RaftCluster]:
    script = f"redis.call('SET', 'busy', 1) for i = 1, {steps} do end"
    with cluster:
        cluster.start_gate()
        with repeating(lambda: redis_call(cluster.redis_port, "EVAL", script, 0)):
            yield cluster


@contextmanager
def paused_nodes(percent: int, period_ms: int, cluster: RaftCluster) -> Iterator[RaftCluster]:
    def pause_once() -> None:
        for number, share in [(signal.SIGSTOP, percent), (signal.SIGCONT, 100 - percent)]:
            for process in cluster.processes:
                process.send_signal(number)
            time.sleep(period_ms * share / 1e5)

    with cluster, repeating(pause_once):
        yield cluster


def draw_rate(random: Random) -> Case:
    return Case("rate", f"{random.choice(['put', 'mixed'])} --keys 1000 --rate {random.randint(100, 5000)}")


def draw_in_flight(random: Random) -> Case:
    return Case("in_flight", f"get --clients {random.randint(1, 2)} --depth 1 --keys 100")


def draw_busy_thread(random: Random) -> Case:
    if random.random() < 0.5:
        return Case("generator", "get --consistency stale --keys 100k --zipf 0.99 --value-size 1")
    return Case("event_loop", f"txn --txn-keys {random.randint(64, 128)} --value-size 8 --clients 8 --depth 4")


def draw_pause(random: Random) -> Case:
    percent, period_ms = random.randint(60, 95), random.choice([20, 50, 100])
    load = f"{random.choice(['put', 'mixed'])} --keys 1000 --clients {random.choice([1, 8, 64])} --depth {random.choice([1, 32])}"
    return Case("event_loop", load, f"paused {percent} % of {period_ms} ms", partial(paused_nodes, percent, period_ms))


def draw_link(random: Random) -> Case:
    mbit, queue_ms = random.choice([10, 20, 50, 100, 200]), random.choice([2, 2, 5, 20, 50])
    while True:
        size, clients, depth = random.choice([256, 1024, 4096, 16384]), random.choice([4, 16, 64]), random.choice([1, 4, 32])
        # The link needs between 5 ms and a second for the requests in flight.
        if 5 <= size * clients * depth * 8 / mbit / 1000 <= 1000:
            break
    load = f"{random.choice(['put', 'put', 'get'])} --keys 20 --value-size {size} --clients {clients} --depth {depth}"
    return Case("network", load, f"{mbit} Mbit/s, a queue of {queue_ms} ms", partial(slow_links, mbit, queue_ms))


def draw_flush(random: Random) -> Case:
    flush_ms = random.randint(4, 40)
    load = f"put --clients {random.choice([1, 8, 64])} --depth {random.choice([1, 4])}"
    return Case("disk_latency", load, f"flushes of {flush_ms} ms", partial(slow_disks, 500, flush_ms * 1000))


def draw_disk_bandwidth(random: Random) -> Case:
    megabytes = random.randint(10, 40)
    load = f"put --value-size {random.choice([4, 16])}KiB --keys 500 --depth {random.choice([2, 4])}"
    return Case("disk_bandwidth", load, f"disks of {megabytes} MB/s", partial(slow_disks, megabytes, 200))


def draw_script(random: Random) -> Case:
    steps = random.randint(10, 60) * 1_000_000
    return Case("state_machine", "put --depth 1", f"scripts of {steps:,} steps", partial(slow_scripts, steps))


# The seeds take these in turn.
DRAWS = [
    *(draw_link, draw_pause, draw_flush, draw_rate, draw_link, draw_disk_bandwidth),
    *(draw_busy_thread, draw_link, draw_in_flight, draw_pause, draw_script),
]


def check(seed: int, build: Build) -> str:
    case = DRAWS[seed % len(DRAWS)](Random(seed))
    with case.setup(RaftCluster(TARGET, build)) as cluster:
        flags = ["--seconds", SECONDS, "--warm-up", "500ms", "--timeout", "30s", "--no-limits", "--json"]
        report = json.loads(cluster.control("bench", *case.load.split(), *flags))
    found = report["bottleneck"]
    verdict = {case.resource: "right", "unknown": "unknown"}.get(found["resource"], "WRONG")
    answer = f"{report['ops_per_second']:,.0f}/s, {found['resource']}: {found['evidence']}"
    print(f"{verdict}: seed {seed}, {case.conditions}, {case.load}: {answer}", flush=True)
    return verdict


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", nargs="*", type=int, metavar="SEED", help="check these instead of 50 in a row")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--programs", type=absolute, default=TARGET / "release", metavar="DIR")
    args = parser.parse_args()
    interrupt_on_sigterm()
    seeds = args.seeds or range(args.first_seed, args.first_seed + 50)
    counts = Counter(check(seed, Build.in_directory(args.programs)) for seed in seeds)
    print(f"{counts['right']} right, {counts['unknown']} unknown, {counts['WRONG']} wrong")
    sys.exit(counts["WRONG"] > 0 or counts["unknown"] * 5 > len(seeds))


if __name__ == "__main__":
    main()
