#!/usr/bin/env python3
"""Measures the restart of examples/sqlite with a small and with a large database.

Build it first: cargo build --release --example sqlite

Two single nodes get all their data through their logs. Then they take turns: a node is killed, its
files leave the page cache, and the time runs from its start until it has applied a new command.
"""

import argparse
import os
import socket
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

# One command inserts a MiB. An argument of a program has less than 128 KiB.
ROWS = ["v" * 65536] * 16
INSERT = "INSERT INTO t VALUES " + ",".join(["(?)"] * len(ROWS))
POLL_S = 0.001


class Node:
    def __init__(self, program: Path, directory: Path) -> None:
        self.program = program
        self.directory = directory
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port: int = probe.getsockname()[1]
        settings = f"[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = {self.port}\n"
        (directory / "raft.ini").write_text(settings)
        self.start()

    def start(self) -> None:
        """Returns once the node listens, so that no pause of a client is measured."""
        self.process = subprocess.Popen(
            [self.program, "-n", "1"], cwd=self.directory, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT
        )
        while self.process.poll() is None:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self.port)) == 0:
                    return
            time.sleep(POLL_S)
        raise SystemExit(f"the node has exited with {self.process.returncode}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def execute(self, *words: str) -> None:
        subprocess.run([self.program, "execute", *words], cwd=self.directory, check=True, stdout=subprocess.DEVNULL)

    def restart_s(self) -> float:
        self.kill()
        for path in filter(Path.is_file, self.directory.rglob("*")):
            with path.open("rb") as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        began = time.monotonic()
        self.start()
        self.execute("INSERT INTO t VALUES (1)")
        return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--program", type=Path, default=Path("target/release/examples/sqlite"))
    parser.add_argument("--mib", type=int, default=1024, help="the large size [default: 1024]")
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    with ExitStack() as stack:
        nodes = []
        for mib in (1, options.mib):
            directory = stack.enter_context(tempfile.TemporaryDirectory(dir="target"))
            node = Node(options.program.resolve(), Path(directory))
            stack.callback(node.kill)
            node.execute("CREATE TABLE t (v)")
            for _ in range(mib):
                node.execute(INSERT, *ROWS)
            nodes.append(node)
        ratios = []
        for _ in range(options.rounds):
            small_s, large_s = (node.restart_s() for node in nodes)
            print(f"1 MiB: {small_s:.3f} s, {options.mib} MiB: {large_s:.3f} s")
            ratios.append(large_s / small_s)
        print(f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
