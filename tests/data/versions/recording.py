"""Runs the programs of one version in a temporary directory, for the make*.py in this folder."""

import atexit
import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
sys.path.append(str(REPOSITORY / "tools/raft-gate/checks"))

from programs import Program, configuration, free_ports, wait_for

__all__ = ["Program", "configuration", "free_ports", "wait_for"]

WORK = Path(tempfile.mkdtemp(prefix="raft-versions-"))

# The files of the log are as small as they can be.
STORAGE = "[Storage]\nSegmentSize = 16MiB\nMinFreeSpace = 0\n"


def launch(program: Path, *arguments: str) -> Program:
    """Start a program."""
    started = Program(program.name, [str(program), *arguments], WORK)
    started.start()
    # If the script fails, no process stays behind.
    atexit.register(started.kill)
    return started


def shut_down(program: Program) -> None:
    """End a program in good order. Unlike `Program.stop`, this never falls back to a kill."""
    program.send(signal.SIGTERM)
    wait_for(f"the end of {program.name}", lambda: not program.processes())


def run_ctl(
    programs: Path, address: str, *arguments: str | Path, may_fail: bool = False, **options: Any
) -> str:
    """Run raft-ctl and return its output."""
    done = subprocess.run(
        [programs / "raft-ctl", "--endpoints", address, *arguments],
        stdout=subprocess.PIPE,
        text=True,
        check=not may_fail,
        timeout=60,
        **{"cwd": WORK, "input": "", **options},
    )
    return str(done.stdout)


def node_status(programs: Path, address: str, number: int = 1) -> dict[str, Any]:
    """Return the status of a node."""
    nodes = json.loads(run_ctl(programs, address, "status", "--json", may_fail=True))["nodes"]
    return next(dict(node) for node in nodes if node.get("id") == number)


def settled_status(programs: Path, address: str, number: int = 1) -> dict[str, Any]:
    """Wait until the last entry is a checkpoint, at which the node tells the hash of its state."""

    def look() -> dict[str, Any] | None:
        node = node_status(programs, address, number)
        return node if node["state_hash_index"] == node["applied"] else None

    return wait_for("a checkpoint", look)


def pack(tarball: Path, directory: Path, *names: str) -> None:
    """Write a tarball of these files or folders."""
    options = ["--sparse", "--owner=0", "--group=0", "-I", "gzip -9"]
    subprocess.run(["tar", *options, "-cf", tarball, *names], cwd=directory, check=True)
