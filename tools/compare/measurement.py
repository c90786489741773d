"""Runs a load generator, and measures the processor time of it and of the servers.

A generator prints a line when its warm-up ends, and a line of JSON when its measurement ends. It
exits after the end of its input, with 0 only if all replies were right.
"""

import json
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from thread_times import by_role_ns

CLIENT = "client"

# Servers are quiet if they take less than this share of a core in one check.
QUIET_SHARE = 0.1
QUIET_CHECK_S = 0.1
MAX_QUIET_CHECKS = 30


@dataclass
class Figures:
    ops: int
    ops_per_second: float
    p50_us: float = 0
    p99_us: float = 0
    # The share of one core that the generator has taken.
    client_share: float = 0
    # The processor time for one operation, by role and thread.
    costs_us: dict[str, dict[str, float]] = field(default_factory=dict)


def measure(command: Sequence[object], servers: dict[int, str]) -> Figures:
    """`servers` has the role of each process id."""
    words = [str(word) for word in command]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
        assert client.stdout
        roles = servers | {client.pid: CLIENT}
        client.stdout.readline()
        before = by_role_ns(roles)
        report = client.stdout.readline()
        spent = by_role_ns(roles) - before
    if client.returncode != 0:
        raise SystemExit(f"{' '.join(words)} ended with {client.returncode}")
    figures = Figures(**json.loads(report))
    if figures.ops == 0:
        raise SystemExit(f"{' '.join(words)} has finished nothing: raise --seconds")
    for (role, thread), time_ns in spent.items():
        threads = figures.costs_us.setdefault(role, {})
        threads[thread] = time_ns / 1000 / figures.ops
    client_us = sum(figures.costs_us[CLIENT].values())
    figures.client_share = client_us * figures.ops_per_second / 1e6
    return figures


def await_quiet(servers: dict[int, str]) -> None:
    """Lets snapshots and rewrites end, so that they don't slow the next system down."""
    for _ in range(MAX_QUIET_CHECKS):
        before = by_role_ns(servers)
        time.sleep(QUIET_CHECK_S)
        spent = by_role_ns(servers) - before
        if spent.total() / 1e9 < QUIET_SHARE * QUIET_CHECK_S:
            return
