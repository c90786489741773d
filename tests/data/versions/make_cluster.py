#!/usr/bin/env python3
"""Record a stopped cluster of three nodes with its own programs: README.md here describes the result.

tests/data/versions/make_cluster.py FOLDER_WITH_THE_PROGRAMS tests/data/versions/VERSION 127.0.N
"""

import shutil
import sys
from pathlib import Path

from recording import (
    STORAGE,
    WORK,
    launch,
    node_status,
    pack,
    run_ctl,
    settled_status,
    shut_down,
    wait_for,
)

PROGRAMS, RESULT = (Path(argument).absolute() for argument in sys.argv[1:3])
HOSTS = {number: f"{sys.argv[3]}.{number}" for number in (1, 2, 3)}
PORT = 3111
ENDPOINTS = ",".join(f"{host}:{PORT}" for host in HOSTS.values())


def configure() -> None:
    """Write the configuration."""
    text = "[Cluster]\nName = versions\nDataDirectory = data\n[Nodes]\n"
    text += "".join(f"Node{number} = N{number}\n" for number in HOSTS)
    text += "".join(f"[Node.N{number}]\nHost = {host}\nPort = {PORT}\n" for number, host in HOSTS.items())
    (WORK / "raft.ini").write_text(text + STORAGE)


def ctl(*arguments: str) -> str:
    """Run raft-ctl and return its output."""
    return run_ctl(PROGRAMS, ENDPOINTS, *arguments)


def settled_state(*numbers: int) -> str:
    """Wait until these nodes have reached the same checkpoint, and return its index and hash."""

    def look() -> str | None:
        nodes = (settled_status(PROGRAMS, ENDPOINTS, number) for number in numbers)
        states = {f"{node['state_hash_index']} {node['state_hash']}" for node in nodes}
        return states.pop() if len(states) == 1 else None

    return wait_for("the same state on all nodes", look)


def main() -> None:
    """Record the cluster."""
    configure()
    nodes = {number: launch(PROGRAMS / "raft", "-c", "raft.ini", "-n", str(number)) for number in HOSTS}
    ctl("wait", "--leader")
    ctl("put", "in-snapshot", "one")
    ctl("put", "overwritten", "old")
    ctl("put", "deleted", "soon")
    ctl("incr", "counter", "40")
    settled_state(1, 2, 3)
    ctl("snapshot", "trigger")
    wait_for("a snapshot on each node", lambda: len(list(WORK.glob("data/*/snapshots/*.snap"))) == 3)
    ctl("put", "after-snapshot", "two")
    lagging_state = settled_state(1, 2, 3)

    nodes.pop(3).kill()
    ctl("put", "without-node-3", "three")
    ctl("put", "overwritten", "new")
    ctl("del", "deleted")
    ctl("incr", "counter", "2")
    exported = ctl("export")
    state = settled_state(1, 2)
    # The leader is last, so that no election adds entries.
    for number in sorted(nodes, key=lambda number: node_status(PROGRAMS, ENDPOINTS, number)["role"] == "leader"):
        shut_down(nodes[number])

    pack(RESULT / "cluster.tar.gz", WORK, "raft.ini", "data")
    (RESULT / "cluster.txt").write_text(f"$ state\n{state}\n$ state of node 3\n{lagging_state}\n$ export\n{exported}")
    shutil.rmtree(WORK)


main()
