"""Gives each node an emulated disk with its own journaling ext4. It needs root and Debian's libfuse3-dev."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from processes import ROOT, TARGET, TIMEOUT_S, call_libc, run, wait_for

CLONE_NEWNS = 0x20000
# The images are in memory, and deleted files keep their space.
IMAGE_BYTES = 4 << 30
FLUSH_US = 1000


@dataclass(frozen=True)
class Disk:
    directory: Path


@dataclass(frozen=True)
class DiskActivity:
    read_bytes: int = 0
    written_bytes: int = 0
    busy_s: float = 0
    flushes: int = 0

    @staticmethod
    def of(path: Path) -> "DiskActivity":
        """The totals of the block device that holds `path`; zeros if there is no single one."""
        device = path.stat().st_dev
        with suppress(FileNotFoundError):
            fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
            return DiskActivity(int(fields[2]) * 512, int(fields[6]) * 512, int(fields[9]) / 1000, int(fields[15]))
        return DiskActivity()

    def since(self, earlier: "DiskActivity") -> "DiskActivity":
        return DiskActivity(
            self.read_bytes - earlier.read_bytes,
            self.written_bytes - earlier.written_bytes,
            self.busy_s - earlier.busy_s,
            self.flushes - earlier.flushes,
        )


@cache
def prepare_emulator() -> Path:
    """Builds the emulator, and moves this process into a mount namespace, so that it leaves no mounts behind."""
    program = TARGET / "slow_disk"
    flags = run(["pkg-config", "--cflags", "--libs", "fuse3"]).split()
    run(["cc", "-O2", ROOT / "tools/compare/slow_disk.c", *flags, "-o", program])
    call_libc("unshare", CLONE_NEWNS)
    run(["mount", "--make-rprivate", "/"])
    return program


def mount(stack: ExitStack, directory: Path, *arguments: object) -> None:
    directory.mkdir(exist_ok=True)
    run(["mount", *arguments, directory])
    stack.callback(run, ["umount", directory])


def create_disk(stack: ExitStack, directory: Path, megabytes_per_s: int, flush_us: int) -> Disk:
    image, device = directory / "image", directory / "device"
    device.mkdir(parents=True)
    run(["truncate", "--size", IMAGE_BYTES, image])
    run(["mkfs.ext4", "-q", "-N", 10_000, "-E", "lazy_itable_init=0,lazy_journal_init=0", image])
    emulator = subprocess.Popen([prepare_emulator(), device, image, str(megabytes_per_s), str(flush_us)])
    stack.callback(emulator.wait, TIMEOUT_S)
    stack.callback(emulator.terminate)
    wait_for((device / "disk").exists, "starting the disk emulator")
    mount(stack, directory / "files", "-o", "loop", device / "disk")
    return Disk(directory / "files")


@contextmanager
def emulated_disks(nodes: int, megabytes_per_s: int, flush_us: int = FLUSH_US) -> Iterator[list[Disk]]:
    """Each disk serves one request at a time."""
    prepare_emulator()
    with ExitStack() as stack:
        parent = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        mount(stack, parent, "-t", "tmpfs", "-o", f"size={(nodes + 1) * IMAGE_BYTES}", "images")
        yield [create_disk(stack, parent / str(node), megabytes_per_s, flush_us) for node in range(nodes)]
