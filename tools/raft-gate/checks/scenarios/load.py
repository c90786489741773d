"""Work that goes on during the faults, and checks that wait."""

import itertools
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Self, TypeVar

from programs import wait_for

PATIENCE_SECONDS = 120

Found = TypeVar("Found")


class Failed(Exception):
    """A request has failed, as it may during a fault. It may have taken effect."""


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"{what}: expected {expected!r:.2000}, found {found!r:.2000}")


def wait(what: str, look: Callable[[], Found | None]) -> Found:
    return wait_for(what, look, PATIENCE_SECONDS)


def retry(what: str, request: Callable[[], Found]) -> Found:
    """Repeats a request until it doesn't fail."""
    failures: list[Failed] = []

    def attempt() -> list[Found]:
        try:
            return [request()]
        except Failed as failure:
            failures.append(failure)
            return []

    try:
        return wait(what, attempt)[0]
    except TimeoutError as error:
        raise error from failures[-1]


def eventually(what: str, look: Callable[[], object], expected: object) -> None:
    """Waits until a request gives this result."""
    with suppress(TimeoutError):
        wait(what, lambda: retry(what, look) == expected)
        return
    expect(what, look(), expected)


class Load:
    """Calls a step with 1, 2, 3... on a thread, and logs the failed requests to failures.log."""

    def __init__(
        self, directory: Path, step: Callable[[int], object], pause_seconds: float = 0.05
    ) -> None:
        self.log, self.step, self.pause_seconds = directory / "failures.log", step, pause_seconds
        self.successes = self.failures = 0
        self.stopped = threading.Event()

    def __enter__(self) -> Self:
        self.thread = ThreadPoolExecutor(1)
        self.result = self.thread.submit(self.repeat)
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self.stopped.set()
        self.thread.shutdown(wait=not error)
        if not error:
            self.result.result()

    def repeat(self) -> None:
        for number in itertools.count(1):
            try:
                self.step(number)
                self.successes += 1
            except Failed as failure:
                self.failures += 1
                with self.log.open("a") as log:
                    print(failure, file=log)
            if self.stopped.wait(self.pause_seconds):
                return

    def count(self) -> int:
        """The successes so far. Raises what a step has found wrong."""
        if self.result.done():
            self.result.result()
        return self.successes

    def __str__(self) -> str:
        return f"{self.successes} ({self.failures} failed)"
