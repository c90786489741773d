"""Draws latency against load as SVG: a line for each system, on logarithmic axes."""

import math
from collections.abc import Iterable
from dataclasses import dataclass

WIDTH, HEIGHT = 720, 400
LEFT, RIGHT, TOP, BOTTOM = 70, 690, 50, 345
COLORS = ["#0072b2", "#d55e00", "#009e73"]


@dataclass(frozen=True)
class Point:
    """What one load came to."""

    puts_per_second: float
    p50_ms: float
    p99_ms: float


class Axis:
    """Whole decades around some values, between two coordinates."""

    def __init__(self, values: Iterable[float], start: int, end: int) -> None:
        exponents = [math.log10(value) for value in values]
        self.low, self.high = math.floor(min(exponents)), math.floor(max(exponents)) + 1
        self.start, self.end = start, end

    def at(self, value: float) -> int:
        share = (math.log10(value) - self.low) / (self.high - self.low)
        return round(self.start + share * (self.end - self.start))

    def ticks(self) -> list[tuple[int, str]]:
        values = [10**exponent for exponent in range(self.low, self.high + 1)]
        return [(self.at(value), f"{value:,}") for value in values]


def text(x: float, y: float, words: str, anchor: str = "middle", color: str = "#333") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{color}">{words}</text>'


def svg(lines: dict[str, list[Point]]) -> str:
    """The points of each line are in the order of rising load."""
    points = [point for line in lines.values() for point in line]
    x = Axis((point.puts_per_second for point in points), LEFT, RIGHT)
    y = Axis((ms for point in points for ms in (point.p50_ms, point.p99_ms)), BOTTOM, TOP)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}"',
        ' font-family="sans-serif" font-size="13">',
        "<title>Latency of a put against load</title>",
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        text(10, 25, "Latency in ms: median, and 99th percentile (dashed)", "start"),
        text((LEFT + RIGHT) / 2, HEIGHT - 12, "puts per second, as more requests are in flight"),
    ]
    for at, label in x.ticks():
        parts += [f'<path d="M{at} {TOP}V{BOTTOM}" stroke="#ddd"/>', text(at, BOTTOM + 18, label)]
    for at, label in y.ticks():
        parts += [f'<path d="M{LEFT} {at}H{RIGHT}" stroke="#ddd"/>', text(LEFT - 8, at + 4, label, "end")]
    for number, (name, line) in enumerate(lines.items()):
        color = COLORS[number]
        medians = [(x.at(point.puts_per_second), y.at(point.p50_ms)) for point in line]
        tails = [(x.at(point.puts_per_second), y.at(point.p99_ms)) for point in line]
        for corners, style in [(medians, 'stroke-width="2"'), (tails, 'stroke-dasharray="4"')]:
            path = " ".join(f"{left},{top}" for left, top in corners)
            parts.append(f'<polyline points="{path}" fill="none" stroke="{color}" {style}/>')
        parts += [f'<circle cx="{left}" cy="{top}" r="3" fill="{color}"/>' for left, top in medians]
        parts.append(text(450 + 90 * number, 25, f"&#9679; {name}", "start", color))
    return "\n".join([*parts, "</svg>\n"])
