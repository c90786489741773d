#!/usr/bin/env python3
"""Records elections in a real three-node cluster, and draws the pictures of election.md."""

import argparse
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "raft-gate/checks"))

from programs import Cluster, add_binaries

TUTORIALS = Path(__file__).resolve().parents[2] / "docs/guide/tutorials"
# Several election timeouts, and long enough for the nodes to store their events before a kill.
PAUSE_SECONDS = 2


def plot(cluster: Cluster, picture: Path, *arguments: str) -> None:
    """Draws the events that the nodes have recorded."""
    command = cluster.command("raft-ctl", "events", "--plot", str(picture), *arguments)
    subprocess.run(command, cwd=cluster.directory, check=True)


def draw_failover(cluster: Cluster, picture: Path) -> None:
    """Kills the leader, and restarts it after another node has been elected."""
    time.sleep(PAUSE_SECONDS)
    old_leader = cluster.leader()
    old_leader.kill()
    cluster.wait("--leader")
    time.sleep(PAUSE_SECONDS)
    old_leader.start()
    cluster.wait("--applied", "1")
    time.sleep(PAUSE_SECONDS)
    plot(cluster, picture)


def draw_minority(cluster: Cluster, picture: Path) -> None:
    """Kills a follower and the leader, and restarts only the leader."""
    old_leader = cluster.leader()
    follower = next(number for number, node in cluster.nodes.items() if node is not old_leader)
    since = datetime.now(UTC).isoformat()
    cluster.nodes[follower].kill()
    old_leader.kill()
    time.sleep(PAUSE_SECONDS)
    old_leader.start()
    cluster.wait("--leader")
    plot(cluster, picture, "--since", since, f"data/{follower}")


def main() -> None:
    """Draws both pictures from one cluster."""
    parser = argparse.ArgumentParser(description=__doc__)
    add_binaries(parser)
    parser.add_argument("--host", default=Cluster.address, help="the nodes' loopback address")
    options = parser.parse_args()
    Cluster.address = options.host
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        cluster = Cluster(options.binaries.resolve(), Path(directory), stack)
        draw_failover(cluster, TUTORIALS / "election.svg")
        draw_minority(cluster, TUTORIALS / "minority.svg")


if __name__ == "__main__":
    main()
