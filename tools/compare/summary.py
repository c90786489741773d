"""The README's table and plot, and the table of waits, from the rounds of one run."""

import statistics
from collections.abc import Iterable
from typing import Any

from plot import Point, svg

# The figures of a round, by work and by system.
Round = dict[str, dict[str, dict[str, Any]]]

NAMES = {"raft": "raft", "etcd": "etcd", "redis": "Redis"}


def median(rounds: list[Round], work: str, system: str, figure: str) -> float:
    """Raises a StatisticsError if no round has measured it."""
    found = [seen[work][system][figure] for seen in rounds if system in seen.get(work, {})]
    return float(statistics.median(found))


def markdown(title: str, lines: dict[str, list[str]]) -> str:
    """A table with a column for each system. Empty without lines."""
    head = [f"| {title} | {' | '.join(NAMES.values())} |", "|---|---:|---:|---:|"]
    body = [f"| {line} | {' | '.join(cells)} |" for line, cells in lines.items()]
    return "\n".join(head + body) if body else ""


def cell(rounds: list[Round], loads: Iterable[str], line: str, system: str) -> str:
    def of(work: str, figure: str) -> float:
        return median(rounds, work, system, figure)

    try:
        if line == "Throughput":
            return f"{max(of(load, 'ops_per_second') for load in loads):,.0f}"
        if line == "Latency":
            return f"{of('1x1', 'p50_us') / 1000:.2f} ms"
        if line == "Fail-over":
            return f"{of('killed', 'p50_ms'):,.0f} / {of('silent', 'p50_ms'):,.0f} ms"
        return f"{of('memory-256', 'mib'):,.0f} MiB"
    except statistics.StatisticsError:
        return ""


def table(rounds: list[Round], loads: list[str]) -> str:
    """The lines that were measured, as Markdown. `loads` are the works that put."""
    lines = {}
    for line, meaning in {
        "Throughput": "puts a second, at the best load",
        "Latency": "a put of one client, median",
        "Fail-over": "leader killed / silent, median",
        "Memory": "a node with a million keys",
    }.items():
        cells = [cell(rounds, loads, line, system) for system in NAMES]
        if any(cells):
            lines[f"**{line}**: {meaning}"] = cells
    return markdown("", lines)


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
    return markdown("A client's wait, ms", cells)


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
