#!/usr/bin/env python3
"""Tests the fail-over of PostgreSQL by Patroni, with a cluster of raft nodes and gates as its etcd.

    tools/raft-gate/checks/failover.py          three nodes, two gates, three PostgreSQL servers
    tools/raft-gate/checks/failover.py --etcd   the same with three etcd servers, to compare

Clients write rows to all servers that accept any, while the program kills the primary, the raft
leader and the gates, pauses each for longer than Patroni's lease, and switches over. It prints for how
long writes stopped each time. At the end it checks that no acknowledged row is lost, and that no
server accepted a row after another one had taken over. The exit code is 1 if one of these fails.

It needs PostgreSQL, and Patroni with its command on the PATH: pip install 'patroni[etcd3,psycopg3]'.
PostgreSQL refuses to run as root: started by root, it runs as the user postgres.
"""

import argparse
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from postgres import TTL, Row, Server, Writer
from programs import Cluster, Program, add_binaries, etcd_servers, free_ports, wait_for

TARGETS = ("primary", "leader", "first-gate", "other-gate")
EVENTS = ("switch-over", *(f"{verb}-{target}" for verb in ("kill", "pause") for target in TARGETS))


class Store(NamedTuple):
    """What Patroni uses as its etcd."""

    addresses: list[str]
    gates: list[Program]
    leader: Callable[[], Program]


def raft(binaries: Path, directory: Path, stack: ExitStack) -> Store:
    """Starts three nodes and two gates."""
    cluster = Cluster(binaries, directory, stack)
    ports = free_ports(2)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    urls = ",".join(f"http://{address}" for address in addresses)
    gates = [cluster.gate("etcd", port, "--etcd-urls", urls) for port in ports]
    return Store(addresses, gates, cluster.leader)


def etcd(directory: Path, stack: ExitStack) -> Store:
    """Starts three etcd servers. Those that don't lead take the place of the gates."""
    servers = etcd_servers(3, directory, stack)
    addresses = list(servers)

    def leader() -> Program | None:
        words = ["etcdctl", "--endpoints", ",".join(addresses), "endpoint", "status"]
        environment = os.environ | {"ETCDCTL_API": "3"}
        run = subprocess.run(words, env=environment, check=False, capture_output=True)
        leads = [b" true," in line for line in run.stdout.splitlines()]
        return servers[addresses[leads.index(True)]] if len(leads) == 3 and True in leads else None

    first = wait_for("a leader of etcd", leader)
    gates = [server for server in servers.values() if server is not first]
    return Store(addresses, gates, lambda: wait_for("a leader of etcd", leader))


class Trial:
    """The servers, their clients, and what is done to them."""

    def __init__(self, store: Store, servers: list[Server]) -> None:
        """Begins to write."""
        self.store = store
        self.servers = servers
        primary = self.primary()
        subprocess.run([*primary.psql(), "-c", Writer.TABLE], check=True)
        numbers = itertools.count(1)
        self.writers = [Writer(server, numbers) for server in servers]
        for writer in self.writers:
            writer.start()

    def primary(self) -> Server:
        """Waits until all servers are well, two of them as synchronous and normal standby."""
        roles = ["leader", "replica", "sync_standby"]
        # Standbys are "running" in Patroni 3.0, and "streaming" in later versions.
        states = {"running", "streaming"}

        def look() -> Server | None:
            for server in self.servers:
                members = server.members()
                if sorted(member["role"] for member in members) != roles:
                    return None
                if not states.issuperset(member["state"] for member in members):
                    return None
            leaders = [member["name"] for member in members if member["role"] == "leader"]
            return next(server for server in self.servers if server.name in leaders)

        return wait_for("three servers that are well", look, 240)

    def rows(self) -> list[Row]:
        """Returns all acknowledged rows in the order of their acknowledgements."""
        rows = [row for writer in self.writers for row in list(writer.rows)]
        return sorted(rows, key=lambda row: row.acknowledged)

    def wait_for_rows(self) -> None:
        """Waits until a row is acknowledged that was sent from now on."""
        now = time.monotonic()
        wait_for("a new row", lambda: any(row.sent > now for row in self.rows()[-100:]), 240)

    def disturb(self, what: str, begin: Callable[[], None], end: Callable[[], None]) -> None:
        """Does something, waits until all are well again, and prints what came of it."""
        before, start = self.primary(), time.monotonic()
        self.wait_for_rows()
        begin()
        self.wait_for_rows()
        end()
        after = self.primary()
        self.wait_for_rows()
        times = [row.acknowledged for row in self.rows() if row.acknowledged > start]
        stopped = max(later - earlier for earlier, later in itertools.pairwise(times))
        result = f"{before.name} -> {after.name}" if before is not after else "the same"
        print(f"{what:34} writes stopped for {stopped:5.1f} s, primary: {result}", flush=True)

    def kill(self, what: str, program: Program) -> None:
        """Kills a program, and starts it again when others do its work."""
        self.disturb(f"kill the {what}, {program.name}", program.kill, program.start)

    def pause(self, what: str, program: Program) -> None:
        """Pauses a program for longer than the lease."""

        def begin() -> None:
            program.pause()
            time.sleep(TTL + 10)

        self.disturb(f"pause the {what}, {program.name}", begin, program.resume)

    def switch_over(self) -> None:
        """Makes another server the primary, as an operator does."""
        words = ["patronictl", "-c", str(self.servers[0].configuration), "switchover", "--force"]

        def begin() -> None:
            subprocess.run(words, check=True, stdout=subprocess.DEVNULL)

        self.disturb("switch over", begin, lambda: None)

    def run(self, event: str) -> None:
        """Does one of the events."""
        verb, _, what = event.partition("-")
        if event == "switch-over":
            self.switch_over()
        else:
            find: dict[str, Callable[[], Program]] = {
                "primary": self.primary,
                "leader": self.store.leader,
                "first-gate": lambda: self.store.gates[0],
                "other-gate": lambda: self.store.gates[1],
            }
            act = {"kill": self.kill, "pause": self.pause}[verb]
            act(what.replace("-", " "), find[what]())

    def mistakes(self) -> list[str]:
        """Stops the clients, and says what went wrong."""
        primary = self.primary()
        for writer in self.writers:
            writer.is_stopped = True
            writer.join(30)
        rows = self.rows()
        words = [*primary.psql(), "-c", "select number from rows"]
        found = subprocess.run(words, check=True, capture_output=True, text=True).stdout
        lost = {row.number for row in rows} - set(map(int, found.split()))
        print(f"{len(rows)} rows were acknowledged, {len(lost)} of them are lost")
        mistakes = [f"lost: {sorted(lost)}"] if lost else []
        newest = rows[0]
        for row in rows:
            if row.timeline > newest.timeline:
                newest = row
            elif row.timeline < newest.timeline and row.sent > newest.acknowledged:
                mistakes.append(f"two primaries: {row} was accepted after {newest}")
            elif row.timeline == newest.timeline and row.server != newest.server:
                mistakes.append(f"two primaries of one timeline: {row} and {newest}")
        return mistakes


def main() -> int:
    """Runs the test, and keeps the logs and data if it fails."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--etcd", action="store_true", help="use etcd in place of raft-gate")
    parser.add_argument("--only", choices=EVENTS, action="append", help="as often as needed")
    add_binaries(parser)
    arguments = parser.parse_args()
    # Ends all programs before it ends itself.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    directory = Path(tempfile.mkdtemp(prefix="failover-"))
    print(f"logs and data: {directory}", flush=True)
    user = None if os.getuid() else "postgres"
    directory.chmod(0o755)
    home = directory / "postgres"
    home.mkdir()
    if user:
        subprocess.run(["chown", user, str(home)], check=True)
    with ExitStack() as stack:
        if arguments.etcd:
            store = etcd(directory, stack)
        else:
            store = raft(arguments.binaries.resolve(), directory, stack)
        servers = [Server(f"pg{number}", home, user, store.addresses) for number in (1, 2, 3)]
        for server in servers:
            stack.callback(server.stop)
            server.start()
        trial = Trial(store, servers)
        for event in arguments.only or EVENTS:
            trial.run(event)
        mistakes = trial.mistakes()
    if mistakes:
        print(*mistakes[:10], sep="\n")
        return 1
    print("there was one primary at a time")
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
