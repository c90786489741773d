#!/usr/bin/env python3
"""Checks that x86-64 and ARM64 nodes open each other's data, and agree on the state through failovers.

tools/checks/platforms builds the ARM64 node and runs this script.
"""

import argparse
import json
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "compare"))

from clients import redis_call
from clusters import NODES, Build, RaftCluster
from processes import TARGET, absolute, interrupt_on_sigterm

# Values that share a page, and values with an allocation of their own.
VALUE_BYTES = (1, 15, 300, 70_000)


class MixedCluster(RaftCluster):
    """Nodes are counted from 0. All start on x86-64."""

    # Emulated nodes are slow.
    settings = "[Gate]\nTimeout = 60s\n"

    def __init__(self, native: Build, arm64_node: Path) -> None:
        super().__init__(TARGET / "tmp", native, ["Cluster.ElectionTimeout=3s"])
        self.programs = {"x86-64": [native.node], "ARM64": [Path("qemu-aarch64"), arm64_node]}
        # The reply to each read command, for all acknowledged writes.
        self.expected: dict[tuple[str, ...], str] = {}

    def run_ctl(self, *words: object) -> str:
        return self.control("--timeout=60s", *words)

    def kill_node(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def restart_all_on(self, *architectures: str) -> None:
        """All nodes are down at once, so the state can only come from their disks."""
        for node in range(NODES):
            self.kill_node(node)
        for node, architecture in enumerate(architectures):
            self.commands[node] = list(map(str, [*self.programs[architecture], *self.node_command(node)[1:]]))
            self.restart(node)

    def write_keys(self) -> None:
        for size in VALUE_BYTES:
            # The bytes above 127 matter because C's `char` is signed only on x86-64.
            key, value = f"é{len(self.expected)}", "é" * (size // 2) + "x"
            for write, read, reply in [
                (("SET", key, value, "EX", 86_400), ("GET", key), value),
                (("HSET", "hash", key, value), ("HGET", "hash", key), value),
                (("ZADD", "scores", -size - 0.5, key), ("ZSCORE", "scores", key), str(-size - 0.5)),
                (("RPUSH", f"list-{key}", key, value), ("LINDEX", f"list-{key}", "-1"), value),
                (("INCRBY", f"count-{key}", -size << 33), ("GET", f"count-{key}"), str(-size << 33)),
            ]:
                redis_call(self.redis_port, *write)
                self.expected[read] = reply

    def write_snapshot_and_log(self) -> None:
        self.write_keys()
        self.run_ctl("snapshot", "trigger")
        self.write_keys()

    def verify(self, stage: str) -> None:
        for port in self.ports:
            self.wait_for_port(port)
        self.run_ctl("wait", "--leader")
        index = json.loads(self.run_ctl("--json", "put", "stage", stage))["index"]
        self.run_ctl("wait", "--applied", index)
        for read, reply in self.expected.items():
            if redis_call(self.redis_port, *read) != reply:
                raise SystemExit(f"{stage}: {' '.join(read)} doesn't return the value that was written")
        report = json.loads(self.run_ctl("--json", "hash"))
        hashes = [node["state_hash"] for node in report["nodes"]]
        if not hashes[0] or hashes != [hashes[0]] * NODES:
            raise SystemExit(f"{stage}: not all nodes report the same state hash: {report}")
        # A node whose state differs may recover from its peers, which would hide the difference.
        if quarantined := list(self.directory.glob("data/*/set-aside/*")):
            raise SystemExit(f"{stage}: a node has quarantined data: {quarantined}")
        self.check_processes()
        print(f"{stage}: {len(self.expected)} values intact, state hash {hashes[0]} on {NODES} nodes", flush=True)

    def fail_over_from(self, node: int) -> None:
        self.run_ctl("transfer-leader", node + 1)
        self.write_keys()
        if self.leader() != node:
            raise SystemExit(f"node {node + 1} lost leadership before it was killed")
        self.kill_node(node)
        self.write_keys()
        self.restart(node)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("native", type=absolute, help="the directory of raft, raft-ctl and raft-gate for x86-64")
    parser.add_argument("arm64_node", type=absolute, help="raft for ARM64")
    arguments = parser.parse_args()
    interrupt_on_sigterm()
    with MixedCluster(Build.in_directory(arguments.native), arguments.arm64_node) as cluster:
        cluster.start_gate()
        cluster.write_snapshot_and_log()
        cluster.restart_all_on("ARM64", "ARM64", "ARM64")
        cluster.verify("ARM64 opened the data of x86-64")

        cluster.write_snapshot_and_log()
        cluster.restart_all_on("x86-64", "x86-64", "x86-64")
        cluster.verify("x86-64 opened the data of ARM64")

        for leader, followers in [("x86-64", "ARM64"), ("ARM64", "x86-64")]:
            cluster.restart_all_on(leader, followers, followers)
            cluster.verify("a mixed cluster started")
            cluster.fail_over_from(0)
            cluster.verify(f"failover from {leader} to {followers}")


if __name__ == "__main__":
    main()
