"""Draws figures over time as SVG: panels below each other, with one axis for the time."""

import math
from dataclasses import dataclass

WIDTH = 720
LEFT, RIGHT = 70, 690
PANEL_HEIGHT = 170
TITLE_HEIGHT = 40
AXIS_HEIGHT = 45
LEGEND_WIDTH = 80
LINE_COLORS = ["#0072b2", "#d55e00", "#009e73", "#777"]


def text(x: float, y: float, words: str, anchor: str = "middle", color: str = "#333") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{color}">{words}</text>'


@dataclass(frozen=True)
class Panel:
    title: str
    # Each line has a value for each second.
    lines: dict[str, list[float]]
    # It is drawn as a dashed line.
    bound: float


def ticks(highest: float) -> list[float]:
    """Up to seven round numbers from 0 to `highest`."""
    decade = 10 ** math.floor(math.log10(highest / 6))
    step = next(decade * factor for factor in (1, 2, 5, 10) if decade * factor * 6 >= highest)
    return [step * count for count in range(int(highest / step) + 1)]


class Timeline:
    def __init__(self, seconds: int, shaded: list[tuple[float, float]]) -> None:
        """`shaded` has the beginnings and ends of the times that get a grey background."""
        self.seconds = seconds
        self.shaded = shaded

    def x_of(self, second: float) -> int:
        return round(LEFT + min(second / self.seconds, 1) * (RIGHT - LEFT))

    def peaks(self, values: list[float]) -> dict[int, float]:
        """The highest value in each column of pixels."""
        found: dict[int, float] = {}
        for second, value in enumerate(values):
            x = self.x_of(second)
            found[x] = max(value, found.get(x, 0))
        return found

    def draw(self, panel: Panel, bottom: int) -> list[str]:
        top = bottom - PANEL_HEIGHT + TITLE_HEIGHT
        highest = max(panel.bound, *map(max, panel.lines.values()))

        def y_of(value: float) -> int:
            return round(bottom - value / highest * (bottom - top))

        parts = [text(10, top - 14, panel.title, "start")]
        for begin, end in self.shaded:
            outline = f"M{self.x_of(begin)} {top}H{self.x_of(end)}V{bottom}H{self.x_of(begin)}"
            parts.append(f'<path d="{outline}" fill="#eee"/>')
        for tick in ticks(highest):
            parts.append(f'<path d="M{LEFT} {y_of(tick)}H{RIGHT}" stroke="#ddd"/>')
            parts.append(text(LEFT - 8, y_of(tick) + 4, f"{tick:g}", "end"))
        dashed = 'stroke="#333" stroke-dasharray="4"'
        parts.append(f'<path d="M{LEFT} {y_of(panel.bound)}H{RIGHT}" {dashed}/>')
        for number, (name, values) in enumerate(panel.lines.items()):
            color = LINE_COLORS[number]
            points = " ".join(f"{x},{y_of(value)}" for x, value in self.peaks(values).items())
            parts.append(f'<polyline points="{points}" fill="none" stroke="{color}"/>')
            left = RIGHT - LEGEND_WIDTH * (len(panel.lines) - number)
            parts.append(text(left, top - 14, f"&#9679; {name}", "start", color))
        return parts

    def svg(self, title: str, panels: list[Panel]) -> str:
        bottom = PANEL_HEIGHT * len(panels)
        height = bottom + AXIS_HEIGHT
        parts = [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}"',
            f' width="{WIDTH}" font-family="sans-serif" font-size="13">',
            f"<title>{title}</title>",
            f'<rect width="{WIDTH}" height="{height}" fill="white"/>',
        ]
        for number, panel in enumerate(panels, start=1):
            parts += self.draw(panel, PANEL_HEIGHT * number)
        for minute in ticks(self.seconds / 60):
            parts.append(text(self.x_of(minute * 60), bottom + 18, f"{minute:g}"))
        parts.append(text((LEFT + RIGHT) / 2, height - 8, "minutes; grey while a node restarts"))
        return "\n".join([*parts, "</svg>\n"])
