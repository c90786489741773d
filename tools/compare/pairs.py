"""What the scripts share that measure two builds or systems in alternating rounds."""

import argparse
import signal
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import TypeVar

Side = TypeVar("Side")


def absolute(text: str) -> Path:
    return Path(text).absolute()


def some_of(known: Collection[str]) -> Callable[[str], list[str]]:
    """The type of an option like `--only a,b`."""

    def parse(text: str) -> list[str]:
        names = text.split(",")
        if not set(names) <= set(known):
            raise argparse.ArgumentTypeError(f"choose from {', '.join(known)}")
        return names

    return parse


def exit_on_sigterm() -> None:
    """Lets the `with` blocks stop their servers."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))


def in_turns(sides: Sequence[Side], rounds: int) -> Iterator[Side]:
    """A, B, B, A and so on, so that a drift of the machine's speed favours neither."""
    for number in range(rounds):
        yield from reversed(sides) if number % 2 else sides


def ratio_text(own: Sequence[float], other: Sequence[float]) -> str:
    """The median of the rounds' ratios, and their range."""
    each = [first / second for first, second in zip(own, other)]
    return f"**{median(each):.2f}** ({min(each):.2f} to {max(each):.2f})"
