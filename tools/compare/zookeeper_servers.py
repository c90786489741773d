"""Three servers of ZooKeeper, which sync every write by default. Clients connect to the leader."""

# compare.py and systems.py have no annotations.
# mypy: allow-untyped-calls

import socket
from contextlib import suppress
from pathlib import Path

from compare import say
from contenders import FILL, Contender
from goals import OWN_PROTOCOLS
from systems import NODES, free_ports, until
from thread_times import by_role_ns

JAR = Path("/usr/share/java/zookeeper.jar")
MAIN_CLASS = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
# The collector for throughput, and a heap that needn't grow.
JAVA_FLAGS = ["-XX:+UseParallelGC", "-Xms1g", "-Xmx1g"]
SETTINGS = [
    "tickTime=2000",
    "initLimit=10",
    "syncLimit=5",
    "clientPortAddress=127.0.0.1",
    "admin.enableServer=false",
    # The default allows 60 connections from one host.
    "maxClientCnxns=0",
]
STATUS_TIMEOUT_S = 5

# The JVM compiles hot code while it runs. It is warm when its compilers take less than WARM_SHARE
# of the servers' processor time in one pass through all loads.
WARM_SHARE = 0.05
WARM_UP_LOAD_S = 2
MAX_WARM_UP_PASSES = 8


class ZooKeeper(Contender):
    name = "zookeeper"
    protocol = "zookeeper"

    def installed_version(self) -> str:
        versioned = sorted(JAR.parent.glob("zookeeper-[0-9]*.jar"))
        if not versioned:
            raise SystemExit("ZooKeeper is missing: install Debian's zookeeper")
        return versioned[-1].stem.replace("zookeeper-", "ZooKeeper ")

    def start(self) -> None:
        self.ports: list[int] = free_ports(NODES)
        members = []
        for number in range(1, NODES + 1):
            quorum_port, election_port = free_ports(2)
            members.append(f"server.{number}=127.0.0.1:{quorum_port}:{election_port}")
        for number, port in enumerate(self.ports, 1):
            directory = self.directory / str(number)
            directory.mkdir()
            (directory / "myid").write_text(str(number))
            lines = [*SETTINGS, *members, f"dataDir={directory}", f"clientPort={port}"]
            (directory / "zoo.cfg").write_text("\n".join(lines))
            self.spawn(["java", *JAVA_FLAGS, "-cp", JAR, MAIN_CLASS, directory / "zoo.cfg"])
        until(lambda: all("Mode: " in status(port) for port in self.ports), "ZooKeeper's election")
        [self.port] = [port for port in self.ports if "Mode: leader" in status(port)]

    def leader_position(self) -> int:
        return self.ports.index(self.port)

    def prepare(self) -> None:
        self.measure(FILL, seconds=0)
        for _ in range(MAX_WARM_UP_PASSES):
            share = self.warm_up_once()
            say(f"zookeeper: the JVM's compilers take {share:.0%} of its time")
            if share < WARM_SHARE:
                return
        say("warning: the JVM isn't warm yet, so ZooKeeper's figures are too low")

    def warm_up_once(self) -> float:
        """Returns the compilers' share of the processor time."""
        before = by_role_ns(self.roles())
        for work in OWN_PROTOCOLS:
            self.measure(work.load, WARM_UP_LOAD_S)
        spent = by_role_ns(self.roles()) - before
        compiling_ns = sum(ns for (_, thread), ns in spent.items() if "Compiler" in thread)
        return compiling_ns / spent.total()


def status(port: int) -> str:
    """What a server says about itself; empty if it doesn't answer."""
    address = ("127.0.0.1", port)
    with suppress(OSError), socket.create_connection(address, STATUS_TIMEOUT_S) as connection:
        connection.sendall(b"srvr")
        with connection.makefile() as answer:
            return answer.read()
    return ""
