"""The processor time of the threads of processes and of their children."""

import ctypes
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path


def by_thread_ns(pid: int) -> Counter[str]:
    """The time by the name of the thread. Threads that have ended are missing."""
    times: Counter[str] = Counter()
    with suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            times += with_children_ns(thread)
    return times


def with_children_ns(thread: Path) -> Counter[str]:
    times: Counter[str] = Counter()
    with suppress(FileNotFoundError, ProcessLookupError):
        name = (thread / "comm").read_text().strip()
        running_ns, *_ = (thread / "schedstat").read_text().split()
        times[name] = int(running_ns)
        for child in (thread / "children").read_text().split():
            times += by_thread_ns(int(child))
    return times


def by_role_ns(roles: dict[int, str]) -> Counter[tuple[str, str]]:
    """The time by role and thread. `roles` has the role of each process id."""
    times: Counter[tuple[str, str]] = Counter()
    for pid, role in roles.items():
        for name, time_ns in by_thread_ns(pid).items():
            times[role, name] += time_ns
    return times


def children_of(pid: int) -> list[int]:
    children: list[int] = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            children += map(int, (thread / "children").read_text().split())
    return children


def whole_process_ns(pid: int) -> int:
    """The time of a process and of its living children, also of threads that have ended."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) != 0:
        raise SystemExit(f"process {pid} has ended")
    return time.clock_gettime_ns(clock.value) + sum(map(whole_process_ns, children_of(pid)))
