"""A hard limit for the memory of a process and its page cache, as a container has. It needs root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

CGROUP_V1 = Path("/sys/fs/cgroup/memory")


@contextmanager
def memory_limit(name: str, limit_bytes: int) -> Iterator[list[str]]:
    """Yields the words to put before a command. The command keeps the process that runs them."""
    if not CGROUP_V1.is_dir():
        # With version 2 of cgroups, systemd owns the hierarchy.
        limits = [f"--property=MemoryMax={limit_bytes}", "--property=MemorySwapMax=0"]
        yield ["systemd-run", "--scope", "--quiet", *limits]
        return
    # Inside this process's own group, so that the limits of that one still hold.
    group = own_group() / f"raft-{os.getpid()}-{name}"
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_bytes))
        (group / "memory.swappiness").write_text("0")
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


def own_group() -> Path:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if "memory" in controllers.split(","):
            return CGROUP_V1 / path.lstrip("/")
    raise SystemExit("this process is in no cgroup for memory")
