"""The time until a killed node serves again, from a cold page cache."""

import json
import os
import shutil
import time
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from clusters import Build, RaftCluster, free_ports
from loads import write_keys
from options import Options
from processes import run, wait_for
from results import Metrics, Table, comparison_header, measure_rounds

# The number of keys, and the arguments of SET after the key.
DATA = {
    "of 4 KiB": (50_000, ["v" * 4096]),
    "of 20 bytes": (300_000, ["v" * 20]),
    "of 20 bytes with a TTL": (300_000, ["v" * 20, "EX", "86400"]),
}


class SingleNode(RaftCluster):
    nodes = 1

    def node_command(self, index: int) -> list[object]:
        [self.http_port] = free_ports(1)
        return [*super().node_command(index), "--set", f"Node.N1.Http=127.0.0.1:{self.http_port}"]

    def is_ready(self) -> bool:
        if self.processes[0].poll() is not None:
            raise SystemExit(self.describe_exit(0))
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http_port}/readyz", timeout=1):
            return True


def evict_from_page_cache(directory: Path) -> None:
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure_round(node: SingleNode, builds: dict[str, Build], keys: int, system: str) -> Metrics:
    run(["cp", "--archive", "original", "data"], node.directory)
    evict_from_page_cache(node.directory / "data")
    node.commands[0][0] = str(builds[system].node)
    start = time.monotonic()
    node.restart(0)
    wait_for(node.is_ready, "the restart", pause_s=0.01)
    seconds = time.monotonic() - start
    found = json.loads(node.control("status", "--json"))["nodes"][0]["keys"]
    if found != keys:
        raise SystemExit(f"{system} restarted with {found} of {keys} keys")
    node.kill()
    shutil.rmtree(node.directory / "data")
    return {"seconds": seconds}


def measure(options: Options) -> Iterator[Table]:
    builds = options.builds()
    rows = []
    for description, (count, arguments) in DATA.items():
        keys = round(options.scaled(count))
        title = f"{keys:,} values {description}"
        # The older build writes the files, so that both builds can read them.
        with SingleNode(options.directory, builds.get("baseline", builds["raft"])) as node:
            node.start_gate()
            write_keys(node.redis_port, keys, *arguments)
            node.kill()
            (node.directory / "data").rename(node.directory / "original")
            results = measure_rounds(title, builds, options.rounds, partial(measure_round, node, builds, keys))
        rows.append([title, *results.compare(builds, "seconds", 2)])
    yield Table("restart", ["Seconds", *comparison_header(builds)], rows)
