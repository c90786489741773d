"""Alternating rounds that are repeated if disturbed, their medians, and Markdown tables."""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import TypeVar

from disturbance import HostUsage, read_host_usage

T = TypeVar("T")
Metrics = dict[str, float]

# A round with less throughput was disturbed by something that this host doesn't show.
MIN_SHARE_OF_BEST = 2 / 3
KEPT = "**kept**"


def alternate(systems: Sequence[T], rounds: int) -> Iterator[T]:
    """Yields A, B, B, A and so on, so that a drift of the host's speed favours no system."""
    for number in range(rounds):
        yield from reversed(systems) if number % 2 else systems


@dataclass(frozen=True)
class Results:
    rounds: dict[str, list[Metrics]]

    def median(self, system: str, metric: str) -> float:
        return median(metrics[metric] for metrics in self.rounds[system])

    def cell(self, system: str, metric: str, decimals: int = 0) -> str:
        """Formats the median. The cell is empty if the system has no such measurement."""
        if system not in self.rounds or metric not in self.rounds[system][0]:
            return ""
        return f"{self.median(system, metric):,.{decimals}f}"

    def compare(self, systems: Iterable[str], metric: str, decimals: int = 0) -> list[str]:
        """Returns the cells below `comparison_header(systems)`."""
        first, *others = (self.cell(system, metric, decimals) for system in systems)
        return [first, *others, *(ratio(first, other) for other in others)]


@dataclass(frozen=True)
class Rounds:
    count: int
    # How often one system's round is repeated while it is disturbed.
    max_repeats: int
    read_usage: Callable[[], HostUsage] = read_host_usage
    # The rows for `take_disturbed`.
    disturbed: list[list[str]] = field(default_factory=list)

    def take_disturbed(self, section: str) -> "Table":
        """Lists the disturbed rounds since the last call."""
        rows = self.disturbed.copy()
        self.disturbed.clear()
        is_any_kept = any(row[-1] == KEPT for row in rows)
        note = "The figures above include the rounds that were kept. Measure again on an idle host." * is_any_kept
        header = ["Disturbed load", "System", "Round", "Reason", "Outcome"]
        return Table(f"{section}: disturbed rounds", header, rows, note, text_columns=len(header))


def slow_rates(metrics: Metrics, rounds: Sequence[Metrics]) -> Iterator[str]:
    """Compares with the best round, because a disturbance only slows a system down, and may last for most rounds."""
    for name, value in metrics.items():
        if name.rpartition(".")[2] == "rate":
            best = max(other.get(name, 0) for other in rounds)
            if value < MIN_SHARE_OF_BEST * best:
                yield f"{name} was {value:,.0f}, and {best:,.0f} in another round"


def measure_rounds(title: str, systems: Iterable[str], rounds: Rounds, measure: Callable[[str], Metrics]) -> Results:
    """Repeats the disturbed rounds after all others, when the disturbance may have passed. A repetition replaces its
    round even if it is slower."""
    results: dict[str, dict[int, Metrics]] = {system: {} for system in systems}
    order = alternate(list(results), rounds.count)
    pending = slots = [(system, index // len(results) + 1) for index, system in enumerate(order)]
    competition = {}
    for repeats in range(rounds.max_repeats + 1):
        for system, number in pending:
            before = rounds.read_usage()
            metrics = results[system][number] = measure(system)
            competition[system, number] = rounds.read_usage().disturbances_since(before)
            values = " ".join(f"{name}={round(value, 3)}" for name, value in metrics.items())
            print(f"{title} | round {number} | {system} | {values}", file=sys.stderr)
        pending = []
        outcome = "repeated" if repeats < rounds.max_repeats else KEPT
        for system, number in slots:
            slow = slow_rates(results[system][number], list(results[system].values()))
            if reasons := "; ".join([*competition[system, number], *slow]):
                pending.append((system, number))
                rounds.disturbed.append([title, system, str(number), reasons, outcome])
                print(f"{title} | round {number} | {system} | disturbed, {outcome}: {reasons}", file=sys.stderr)
    return Results({system: list(by_number.values()) for system, by_number in results.items()})


def comparison_header(systems: Iterable[str]) -> list[str]:
    first, *others = systems
    return [first, *others, *(f"{first} / {other}" for other in others)]


def ratio(numerator: str, denominator: str) -> str:
    """Divides two formatted cells, so that a ratio always agrees with the printed numbers."""
    top, bottom = (float(cell.replace(",", "") or 0) for cell in (numerator, denominator))
    if not numerator or not bottom:
        return ""
    return f"{top / bottom:.{3 if top / bottom < 0.1 else 2}f}"


@dataclass(frozen=True)
class Table:
    name: str
    header: list[str]
    rows: list[list[str]]
    note: str = ""
    # The leading columns, which are aligned left.
    text_columns: int = 1

    def cell(self, row: str, column: str) -> str:
        return {cells[0]: cells for cells in self.rows}[row][self.header.index(column)]

    def markdown(self) -> str:
        header, *rows = (f"| {' | '.join(cells)} |" for cells in [self.header, *self.rows])
        rule = "|" + "---|" * self.text_columns + "---:|" * (len(self.header) - self.text_columns)
        return "\n".join([f"<!-- {self.name} -->", "", header, rule, *rows, "", self.note]).rstrip()
