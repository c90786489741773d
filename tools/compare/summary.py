"""The README's table and plot, and the table of waits, from the rounds of one run."""

import statistics
from collections.abc import Callable, Iterable
from typing import Any

from plot import Point, svg

# The figures of a round, by work and by system.
Round = dict[str, dict[str, dict[str, Any]]]

# The text of a cell, for the name of a system.
Cell = Callable[[str], str]

NAMES = {"raft": "raft", "etcd": "etcd", "redis": "Redis"}


def median(rounds: list[Round], work: str, system: str, figure: str) -> float:
    """Raises a StatisticsError if no round has measured it."""
    found = [seen[work][system][figure] for seen in rounds if system in seen.get(work, {})]
    return float(statistics.median(found))


def markdown(title: str, names: Iterable[str], lines: dict[str, list[str]]) -> str:
    """A table with a column for each system. Empty without lines."""
    head = [f"| {title} | {' | '.join(names)} |", "|---|---:|---:|---:|"]
    body = [f"| {line} | {' | '.join(cells)} |" for line, cells in lines.items()]
    return "\n".join(head + body) if body else ""


def table(rounds: list[Round], loads: list[str], versions: list[str]) -> str:
    """The lines that were measured, as Markdown. `loads` are the works that put."""

    def rate(*works: str) -> Cell:
        return lambda system: (
            f"{max(median(rounds, work, system, 'ops_per_second') for work in works):,.0f}"
        )

    def latency(work: str) -> Cell:
        return lambda system: f"{median(rounds, work, system, 'p50_us') / 1000:.2f} ms"

    def failover(system: str) -> str:
        waits_ms = (median(rounds, fault, system, "p50_ms") for fault in ("killed", "silent"))
        return "{:,.0f} / {:,.0f} ms".format(*waits_ms)

    def memory(system: str) -> str:
        return f"{median(rounds, 'memory-256', system, 'mib'):,.0f} MiB"

    etcd, redis = "**etcd clients** (gRPC)", "**Redis clients** (RESP)"
    own = "**Own protocols** (raft's / gRPC / RESP)"
    lines = {}
    # The second item is the name under which raft was measured.
    for line, raft, cell in [
        (f"{etcd}: puts a second, 256 in flight", "grpc", rate("grpc-puts")),
        (f"{etcd}: a put of one client, median", "grpc", latency("grpc-put")),
        (f"{redis}: `SET`s a second, 2,048 in flight", "gate", rate("setx32")),
        (f"{own}: puts a second, at the best load", "raft", rate(*loads)),
        (f"{own}: a put of one client, median", "raft", latency("1x1")),
        ("**Fail-over** (RESP / etcd's JSON / RESP): leader killed / silent, median", "raft", failover),
        ("**Memory**: a node with a million keys", "raft", memory),
    ]:
        cells = [if_measured(cell, system) for system in (raft, "etcd", "redis")]
        if any(cells):
            lines[line] = cells
    with_version = {version.split()[0]: version for version in versions}
    return markdown("", (with_version.get(name, name) for name in NAMES.values()), lines)


def if_measured(cell: Cell, system: str) -> str:
    try:
        return cell(system)
    except statistics.StatisticsError:
        return ""


def waits(rounds: list[Round]) -> str:
    """How long clients waited in fail-overs and while keys expired, as Markdown."""
    lines: dict[str, dict[str, float]] = {}
    for seen in rounds:
        for fault in ("killed", "silent"):
            for system, found in seen.get(fault, {}).items():
                line = f"leader {fault} {len(found['outages_ms'])} times"
                lines.setdefault(f"{line}, median", {})[system] = found["p50_ms"]
                lines.setdefault(f"{line}, 99 %", {})[system] = found["p99_ms"]
        for system, found in seen.get("expiry", {}).items():
            for request, wait_ms in found.items():
                lines.setdefault(f"keys expire, the longest {request}", {})[system] = wait_ms
    cells = {
        line: [f"{of[system]:,.0f}" if system in of else "" for system in NAMES]
        for line, of in lines.items()
    }
    return markdown("A client's wait, ms", NAMES.values(), cells)


def plot(rounds: list[Round], loads: list[str]) -> str:
    """Latency against load as SVG. Empty if no load was measured."""
    lines: dict[str, list[Point]] = {}
    for system, name in NAMES.items():
        for load in loads:
            if any(system in seen.get(load, {}) for seen in rounds):
                figures = ("ops_per_second", "p50_us", "p99_us")
                rate, p50_us, p99_us = (median(rounds, load, system, it) for it in figures)
                lines.setdefault(name, []).append(Point(rate, p50_us / 1000, p99_us / 1000))
    return svg(lines) if lines else ""
