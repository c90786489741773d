"""A private network in which each gate has a host of its own, and the ways to reach the gates."""

import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from redis import Redis, RedisError
from stores import Host, Nodes, ProcessGroup

CLIENTS = "10.0.0.100"
NODES = "10.0.0.200"
GATES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
PORT = 6379
SENTINEL_PORT = 26379
NAME = "gates.example.com"
# No interface has this address, so packets for it vanish without an error.
NOWHERE = "02:00:00:00:00:01"
MANUAL = Path(__file__).resolve().parents[2] / "docs/guide/how-to/gates.md"


def run(line: str) -> None:
    subprocess.run(line.split(), check=True)


def enter() -> None:
    """Starts this program again in new namespaces, so that the machine's network stays as it is."""
    if os.environ.get("ISOLATED_PROCESS") != str(os.getpid()):
        os.environ["ISOLATED_PROCESS"] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv])
    run("mount -t tmpfs tmpfs /run")
    run("ip link set lo up")
    run("ip link add switch up type bridge")
    # Connections come from the first address.
    run(f"ip address add {CLIENTS}/24 dev switch")
    run(f"ip address add {NODES}/24 dev switch")
    for number, gate in enumerate(GATES):
        run(f"ip netns add {gate}")
        run(f"ip link add port{number} up master switch type veth peer name eth0 netns {gate}")
        run(f"ip -n {gate} address add {gate}/24 dev eth0")
        run(f"ip -n {gate} link set eth0 up")
    hosts = "".join(f"{gate} {NAME}\n" for gate in GATES)
    Path("/run/hosts").write_text(Path("/etc/hosts").read_text() + "\n" + hosts)
    run("mount --bind /run/hosts /etc/hosts")


class RemoteNodes(Nodes):
    address = NODES

    def command(self, program: str, *arguments: str) -> list[str]:
        """The gates aren't on the nodes' host. Outside a private network, they would use TLS."""
        settings = ["--set", "Tls.Mode=off"] if program == "raft" else []
        return super().command(program, *arguments, *settings)


class Gate(ProcessGroup):
    """A gate without logins, which listens at the wildcard address of its host."""

    def __init__(self, nodes: Nodes, address: str, way: str) -> None:
        self.address = address
        words = nodes.command("raft-gate", "--redis", f"0.0.0.0:{PORT}", "--require-login=false")
        words += ["--etcd", "0.0.0.0:2379" if way == "haproxy" else "off"]
        if way == "sentinel":
            words += ["--sentinel", f"0.0.0.0:{SENTINEL_PORT}", "--sentinel-on-redis-port", "no"]
        super().__init__(nodes.host, address, "ip", "netns", "exec", address, *words)

    def cut_off(self, *peers: str) -> None:
        for peer in peers:
            run(f"ip -n {self.address} neighbour replace {peer} lladdr {NOWHERE} dev eth0")

    def heal(self) -> None:
        run(f"ip -n {self.address} neighbour flush dev eth0 nud permanent")
        if not self.runs():
            self.start()

    def client(self) -> Redis:
        return Redis.from_url(f"redis://{self.address}:{PORT}")

    def is_healthy(self) -> bool:
        with suppress(RedisError), self.client() as client:
            return bool(client.ping())
        return False

    def is_master(self) -> bool:
        with suppress(RedisError), Redis(self.address, SENTINEL_PORT) as sentinel:
            return f"{self.address}:{PORT}" in str(sentinel.info("sentinel"))
        return False

    def connections(self) -> set[tuple[int, str]]:
        """Returns the database and the address of each connection."""
        with self.client() as client:
            return {(int(line["db"]), line["addr"]) for line in client.client_list()}


def client_addresses() -> set[str]:
    """Returns the local address of each connection that the clients have, also to a gate that is cut off."""
    listing = subprocess.check_output(["ss", "--tcp", "--numeric", "--no-header"], text=True)
    return {line.split()[3] for line in listing.splitlines()}


def open_way(way: str, host: Host) -> list[str]:
    """Returns the URLs that clients get, and starts what these need."""
    if way == "sentinel":
        return [f"sentinel://{gate}:{SENTINEL_PORT}" for gate in GATES]
    if way == "redis-port":
        return [f"sentinel://{gate}:{PORT}" for gate in GATES]
    if way == "name":
        return [f"redis://{NAME}:{PORT}"]
    [configuration] = re.findall(r"```haproxy\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    (host.directory / "haproxy.cfg").write_text(configuration)
    ProcessGroup(host, "haproxy", "haproxy", "-f", "haproxy.cfg")
    return [f"redis://127.0.0.1:{PORT}"]
