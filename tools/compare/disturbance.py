"""Notices what competes with a measurement: the hypervisor, and the other processes of this host."""

import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from processes import call_libc

# The limits are averages over a measurement. CPU time is in cores.
MAX_STEAL = 0.1
MAX_OTHER_CPU = 0.1
MAX_OTHER_DISK_BYTES_PER_S = 2 << 20
# A shorter measurement counts as this long, because the kernel reports whole ticks.
MIN_SECONDS = 1
PF_KTHREAD = 0x200000
PR_SET_CHILD_SUBREAPER = 36


@dataclass(frozen=True)
class HostUsage:
    """Totals since the host started."""

    time_s: float
    steal_s: float
    other_cpu_s: float
    other_disk_bytes: int

    def disturbances_since(self, earlier: "HostUsage") -> list[str]:
        seconds = max(self.time_s - earlier.time_s, MIN_SECONDS)
        reasons = []
        if (steal := (self.steal_s - earlier.steal_s) / seconds) > MAX_STEAL:
            reasons.append(f"the hypervisor stole {steal:.2f} cores")
        if (cpu := (self.other_cpu_s - earlier.other_cpu_s) / seconds) > MAX_OTHER_CPU:
            reasons.append(f"other processes used {cpu:.2f} cores")
        if (disk := (self.other_disk_bytes - earlier.other_disk_bytes) / seconds) > MAX_OTHER_DISK_BYTES_PER_S:
            reasons.append(f"other processes read and wrote {disk / 2**20:.0f} MiB/s")
        return reasons


def adopt_orphans() -> None:
    """Otherwise the Lua interpreter of a killed node would pass to init, and its CPU time count as another's."""
    call_libc("prctl", PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def read_other_processes(proc: Path, own_pid: int) -> dict[int, list[str]]:
    """Returns the fields of `stat` that follow the name. Omits kernel threads, which mostly work for the measured
    systems, and this process with its descendants."""
    processes = {}
    for path in proc.glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            processes[int(path.name)] = (path / "stat").read_text(errors="replace").rpartition(")")[2].split()
    own = {own_pid}
    while children := {pid for pid, fields in processes.items() if int(fields[1]) in own} - own:
        own |= children
    return {pid: fields for pid, fields in processes.items() if pid not in own and not int(fields[6]) & PF_KTHREAD}


def read_disk_bytes(process: Path) -> int:
    """Only root can read this for the processes of other users."""
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        counters = dict(line.split(": ") for line in (process / "io").read_text().splitlines())
        return int(counters["read_bytes"]) + int(counters["write_bytes"])
    return 0


def read_host_usage(proc: Path = Path("/proc")) -> HostUsage:
    """A process that has exited still counts, because the kernel adds its totals to those of its parent."""
    ticks_per_s = os.sysconf("SC_CLK_TCK")
    others = read_other_processes(proc, os.getpid())
    return HostUsage(
        time_s=time.monotonic(),
        steal_s=int((proc / "stat").read_text().split()[8]) / ticks_per_s,
        other_cpu_s=sum(int(ticks) for fields in others.values() for ticks in fields[11:15]) / ticks_per_s,
        other_disk_bytes=sum(read_disk_bytes(proc / str(pid)) for pid in others),
    )
