#!/usr/bin/env python3
"""Makes each resource the limit in turn, and checks that `raft-ctl bench` names it.

It prints one line for each case, with MISSED if the benchmark names another limit. The exit code is then 1. It needs
root, iproute2, libfuse3-dev and an idle host.
"""

import argparse
import json
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "compare"))

from clients import redis_call
from clusters import NODES, Build, RaftCluster, SecuredCluster
from disks import emulated_disks
from links import limited_links
from processes import TARGET, absolute, interrupt_on_sigterm

SECONDS = 4
SLOW_SCRIPT = "redis.call('SET', 'busy', 1) for i = 1, 30000000 do end"
Setup = Callable[[RaftCluster], AbstractContextManager[RaftCluster]]


def plain(cluster: RaftCluster) -> RaftCluster:
    return cluster


@contextmanager
def slow_links(cluster: RaftCluster) -> Iterator[RaftCluster]:
    with limited_links(NODES, 20) as links, cluster.behind(links):
        yield cluster


@contextmanager
def slow_disks(megabytes_per_s: int, flush_us: int, cluster: RaftCluster) -> Iterator[RaftCluster]:
    with emulated_disks(NODES, megabytes_per_s, flush_us) as disks, cluster.on(disks):
        yield cluster


@contextmanager
def slow_scripts(cluster: RaftCluster) -> Iterator[RaftCluster]:
    should_stop = threading.Event()

    def run_scripts() -> None:
        while not should_stop.is_set():
            redis_call(cluster.redis_port, "EVAL", SLOW_SCRIPT, 0)

    with cluster:
        cluster.start_gate()
        thread = threading.Thread(target=run_scripts)
        thread.start()
        try:
            yield cluster
        finally:
            should_stop.set()
            thread.join()


@contextmanager
def secured(cluster: RaftCluster) -> Iterator[RaftCluster]:
    with SecuredCluster(cluster.parent, cluster.build) as secured_cluster:
        secured_cluster.add_user("bench")
        yield secured_cluster


# The expected resource, the conditions and the load.
CASES: list[tuple[str, Setup, str]] = [
    ("rate", plain, "put --rate 500"),
    ("in_flight", plain, "get --clients 1 --depth 1 --keys 100"),
    ("event_loop", plain, "txn --txn-keys 128 --value-size 8 --clients 8 --depth 4"),
    ("generator", plain, "get --consistency stale --keys 100k --zipf 0.99 --value-size 1"),
    ("network", slow_links, "put"),
    ("network", slow_links, "put --clients 32 --depth 4"),
    ("network", slow_links, "get --value-size 16KiB --keys 20 --depth 2"),
    ("disk_latency", partial(slow_disks, 500, 20_000), "put --depth 1"),
    ("disk_latency", partial(slow_disks, 500, 20_000), "put"),
    ("disk_bandwidth", partial(slow_disks, 20, 200), "put --value-size 4KiB --keys 1000 --depth 4"),
    ("state_machine", slow_scripts, "put --depth 1"),
    ("unknown", secured, "put --clients 1 --depth 1 --token-file bench.token"),
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("resources", nargs="*", metavar="RESOURCE", help="check only these")
    parser.add_argument("--programs", type=absolute, default=TARGET / "release", metavar="DIR")
    args = parser.parse_args()
    interrupt_on_sigterm()
    has_missed = False
    for expected, setup, load in CASES:
        if args.resources and expected not in args.resources:
            continue
        with setup(RaftCluster(TARGET, Build.in_directory(args.programs))) as cluster:
            report = json.loads(cluster.control("bench", *load.split(), "--seconds", SECONDS, "--no-limits", "--json"))
        found = report["bottleneck"]
        verdict = "ok" if found["resource"] == expected else f"MISSED {expected}"
        has_missed |= verdict != "ok"
        print(f"{verdict}: {load}: {report['ops_per_second']:,.0f}/s, {found['resource']}: {found['evidence']}", flush=True)
    sys.exit(has_missed)


if __name__ == "__main__":
    main()
