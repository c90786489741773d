"""Alternating rounds, their medians, and Markdown tables."""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from statistics import median
from typing import TypeVar

T = TypeVar("T")
Metrics = dict[str, float]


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


def measure_rounds(title: str, systems: Iterable[str], rounds: int, measure: Callable[[str], Metrics]) -> Results:
    results: dict[str, list[Metrics]] = {system: [] for system in systems}
    for system in alternate(list(results), rounds):
        metrics = measure(system)
        results[system].append(metrics)
        values = " ".join(f"{name}={round(value, 3)}" for name, value in metrics.items())
        print(f"{title} | round {len(results[system])} | {system} | {values}", file=sys.stderr)
    return Results(results)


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
