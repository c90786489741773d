#!/usr/bin/env python3
"""Measures how long a node takes from its start until it has applied its whole log.

For each kind of data, one node gets writes at full speed. It is killed at the worst moment, when it
has nearly finished a snapshot. The exit code is 1 if a restart exceeds the bound of docs/limits.md.
"""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import argparse
import subprocess
import sys
import time
from contextlib import ExitStack

from bounds import MIB, restart_bound_s
from limited_cluster import POLL_S, LimitedCluster, add_options, prepare_directory

# redis-benchmark replaces this with a number of 12 digits.
RANDOM = "__rand_int__"
SHORT = "v" * 20
COMMANDS = {
    "long-strings": ["SET", f"key:{RANDOM}", "v" * 4096],
    "short-strings": ["SET", f"key:{RANDOM}", SHORT],
    "expiring-strings": ["SET", f"key:{RANDOM}", SHORT, "EX", "86400"],
    "list": ["RPUSH", "list", *[SHORT] * 10],
    "sorted-set": ["ZADD", "set", RANDOM, f"member:{RANDOM}"],
}

ENDLESS = str(2_000_000_000)
MAX_FILL_S = 3600


class LoneNode(LimitedCluster):
    nodes = 1


def kill_at_worst_moment(cluster: LoneNode, command: list[str], least_bytes: int) -> int:
    """Writes until a snapshot is this long, and is being read back. Returns its length."""
    options = ["-p", str(cluster.port), "-n", ENDLESS, "-r", ENDLESS, "-c", "16", "-P", "32"]
    load = subprocess.Popen(["redis-benchmark", *options, *command], stdout=subprocess.DEVNULL)
    deadline = time.monotonic() + MAX_FILL_S
    try:
        while load.poll() is None and time.monotonic() < deadline:
            written_bytes = cluster.snapshot_bytes(0, "*.tmp")
            if written_bytes >= least_bytes and cluster.is_finishing_snapshot(0):
                cluster.processes[0].kill()
                return written_bytes
            time.sleep(POLL_S)
    finally:
        load.kill()
        load.wait()
    raise SystemExit("the load has ended before the node had that much data")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=200, help="write at least so much [default: 200]")
    parser.add_argument("--only", choices=COMMANDS, action="append", help="measure only this kind")
    add_options(parser)
    arguments = parser.parse_args()
    has_missed = False
    for kind in arguments.only or COMMANDS:
        with ExitStack() as stack:
            cluster = LoneNode(prepare_directory(arguments, stack), limit_bytes=None, stack=stack)
            stack.enter_context(cluster)
            data_bytes = kill_at_worst_moment(cluster, COMMANDS[kind], arguments.mib * MIB)
            start = cluster.stop_and_start(0)
        bound_s = restart_bound_s(data_bytes)
        has_missed |= start.until_ready_s > bound_s
        print(
            f"{kind}: {data_bytes // MIB} MiB, loaded after {start.until_loaded_s:.1f} s, "
            f"ready after {start.until_ready_s:.1f} s, bound {bound_s:.1f} s"
        )
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
