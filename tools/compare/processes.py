"""Runs commands, and reads the CPU time and memory of processes. A failure raises SystemExit with its message."""

import ctypes
import errno
import os
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).absolute()
TIMEOUT_S = 60

# Processes are idle if they use less than this share of a core during one check.
IDLE_SHARE = 0.1
IDLE_CHECK_S = 0.1
MAX_IDLE_CHECKS = 30


def absolute(text: str) -> Path:
    return Path(text).absolute()


def interrupt_on_sigterm() -> None:
    """Lets the `with` blocks stop their servers."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def clean_environment() -> dict[str, str]:
    """Omits the variables that could point a program at another cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("RAFT_", "ETCD_"))}


def run(command: Sequence[object], cwd: Path = ROOT, *, quiet: bool = False, timeout_s: float | None = None) -> str:
    """Returns the standard output. With `quiet`, standard error appears only in the message of a failure."""
    words = list(map(str, command))
    result = subprocess.run(
        words,
        cwd=cwd,
        env=clean_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE if quiet else None,
        timeout=timeout_s,
        text=True,
        check=False,
    )
    if result.returncode != 0:
        raise SystemExit(f"{' '.join(words)} exited with {result.returncode}\n{result.stderr or ''}".strip())
    return result.stdout


def call_libc(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        error = ctypes.get_errno()
        raise SystemExit(f"{function}: {os.strerror(error)}{': this needs root' if error == errno.EPERM else ''}")


def wait_for(condition: Callable[[], T | None], subject: str, pause_s: float = 0.02) -> T:
    """Returns the first true value of `condition`. An OSError counts as false."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(OSError):
            if value := condition():
                return value
        time.sleep(pause_s)
    raise SystemExit(f"{subject} took more than {TIMEOUT_S} s")


def children_of(pid: int) -> list[int]:
    children: list[int] = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            children += map(int, (thread / "children").read_text().split())
    return children


def process_cpu_ns(pid: int) -> int:
    """Includes running child processes, and threads that have exited."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) != 0:
        raise SystemExit(f"process {pid} has exited")
    return time.clock_gettime_ns(clock.value) + sum(map(process_cpu_ns, children_of(pid)))


def cpu_times_ns(pid: int) -> Counter[str]:
    """Returns the CPU time by thread name, with `main` for the main thread and `total` for the process."""
    times = Counter(total=process_cpu_ns(pid))
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            name = "main" if thread.name == str(pid) else (thread / "comm").read_text().strip()
            times[name] += int((thread / "schedstat").read_text().split()[0])
    return times


def wait_until_idle(pids: Sequence[int]) -> None:
    """Gives followers and snapshots a few seconds to finish."""
    for _ in range(MAX_IDLE_CHECKS):
        before = sum(map(process_cpu_ns, pids))
        time.sleep(IDLE_CHECK_S)
        if (sum(map(process_cpu_ns, pids)) - before) / 1e9 < IDLE_SHARE * IDLE_CHECK_S:
            return


def anonymous_bytes(pid: int) -> int:
    """Returns the anonymous resident memory, or 0 if the process has exited."""
    with suppress(OSError):
        if match := re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()):
            return int(match[1]) << 10
    return 0
