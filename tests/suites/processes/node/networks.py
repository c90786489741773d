"""Runs a cluster on a network with a fault or a stranger. It needs root.

    python3 tests/suites/processes/node/networks.py target/debug SCENARIO [OLD_PROGRAMS]

Each node has a network namespace, and the clients and name servers share another, which is a
stranger's host to the nodes. They reach no other host, and leave no process behind.
"""

import json
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import zlib
from collections.abc import Callable
from pathlib import Path

DEADLINE_SECONDS = 60
NODES = [1, 2, 3]
PORT = 3111
NAME_SERVER, DEAD_NAME_SERVER = "10.0.0.100", "10.0.0.101"
STRANGER = NAME_SERVER
STRANGER_VERDICT = 26

processes: list[subprocess.Popen[bytes]] = []


def sh(command: str) -> None:
    subprocess.run(["sh", "-ec", command], check=True)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class NameServer:
    """Resolves nodeN.test to 10.0.0.N, or fails every query while `is_down` is set."""

    def __init__(self) -> None:
        self.is_down = False
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((NAME_SERVER, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            question = query[12 : query.index(0, 12) + 5]
            answer = b""
            if question.startswith(b"\5node") and question.endswith(b"\0\1\0\1"):
                address = bytes([10, 0, 0, int(question[5:6])])
                answer = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + address
            flags, answer = (0x8182, b"") if self.is_down else (0x8180, answer)
            header = query[:2] + struct.pack("!5H", flags, 1, bool(answer), 0, 0)
            self.socket.sendto(header + question + answer, client)


def create_hosts(*addresses: str) -> None:
    """In `addresses`, {} is the node's id. The kernel prefers the first as a source."""
    Path("resolv.conf").write_text(f"nameserver {NAME_SERVER}\n")
    Path("nsswitch.conf").write_text("hosts: dns\n")
    sh(f"""mount -t tmpfs tmpfs /run
        target=$(readlink -m /etc/resolv.conf)
        case $target in /run/*) install -D /dev/null $target; esac
        mount --bind resolv.conf /etc/resolv.conf
        mount --bind nsswitch.conf /etc/nsswitch.conf
        ip link set lo up
        ip link add switch up address 02:00:00:00:00:01 type bridge
        ip address add {NAME_SERVER}/24 dev switch""")
    for node in NODES:
        sh(f"""ip netns add host{node}
            ip link add port{node} up master switch type veth peer name eth0 netns host{node}
            ip -n host{node} link set eth0 up
            ip -n host{node} link set lo up""")
        for address in addresses:
            sh(f"ip -n host{node} address add {address.format(node)}/24 dev eth0")


def write_config(host: str, extra: str = "", file: str = "raft.ini") -> None:
    text = f"[Cluster]\nDataDirectory = {tempfile.mkdtemp(dir='.')}\n"
    text += f"NodeCount = {len(NODES)}\n[Nodes]\n"
    text += "".join(f"Node{node} = N{node}\n" for node in NODES)
    for node in NODES:
        text += f"[Node.N{node}]\nHost = {host.format(node)}\nPort = {PORT}\n{extra}\n"
    Path(file).write_text(text)
    # The new data directory is for a new cluster.
    sh(f"rm -rf {file}.state")


def start(name: str, command: str) -> None:
    with Path(f"{name}.log").open("w") as log:
        processes.append(subprocess.Popen(command.split(), stdout=log, stderr=log))


def start_node(node: int, options: str = "", program: str = "raft") -> None:
    start(f"node{node}", f"ip netns exec host{node} {program} -n {node} {options}")


def start_nodes(options: str = "--set Tls.Mode=off") -> None:
    """By default, the nodes serve the clients' host."""
    while processes:
        processes[-1].kill()
        processes.pop().wait()
    for node in NODES:
        start_node(node, options)


def ctl(arguments: str, host: int | None = None) -> subprocess.CompletedProcess[str]:
    prefix = f"ip netns exec host{host}" if host else ""
    command = f"{prefix} raft-ctl {arguments}".split()
    return subprocess.run(command, capture_output=True, text=True, check=False)


def wait_for_write(options: str = "", host: int | None = None) -> None:
    wait_until("a write", lambda: ctl(f"{options} put k v", host).returncode == 0)


def gate_accepts_write() -> bool:
    try:
        with socket.create_connection(("127.0.0.1", 6379), DEADLINE_SECONDS) as gate:
            gate.sendall(b"SET k v\r\n")
            return gate.recv(512) == b"+OK\r\n"
    except ConnectionError:
        return False


def slow_dns() -> None:
    create_hosts("10.0.0.{}")
    NameServer()
    write_config("node{}.test")
    start_nodes()
    wait_for_write()
    sh(f"ip address add {DEAD_NAME_SERVER}/24 dev switch")
    with socket.socket(type=socket.SOCK_DGRAM) as dead:
        dead.bind((DEAD_NAME_SERVER, 53))
        servers = f"nameserver {DEAD_NAME_SERVER}\nnameserver {NAME_SERVER}\n"
        Path("resolv.conf").write_text(servers + "options timeout:3\n")
        start("gate", "raft-gate")
        put = ctl(f"-t {DEADLINE_SECONDS}s put k v")
        assert put.returncode == 0, put.stderr
        wait_until("the gate", gate_accepts_write)
        # A third of the TTL is the timeout of each request, and is shorter than a lookup.
        lock = ctl(f"-t {DEADLINE_SECONDS}s lock --ttl 8s name -- true")
        assert lock.returncode == 0, lock.stderr
        error = ctl("-t 1s put k v").stderr
        assert "the DNS lookup of node" in error, error
        assert "start raft" not in error, error


def dns_down() -> None:
    create_hosts("10.0.0.{}")
    name_server = NameServer()
    write_config("node{}.test")
    write_config("10.0.0.{}", file="addresses.ini")
    start_nodes()
    start("gate", "raft-gate")
    wait_until("the gate", gate_accepts_write)
    name_server.is_down = True
    sh("for port in 1 2 3; do ip link set port$port nomaster; done")

    def is_disconnected(node: int) -> bool:
        command = f"ip netns exec host{node} ss -Htn state established not dst {NAME_SERVER}"
        return not subprocess.check_output(command.split())

    wait_until("the connections between the nodes to end", lambda: all(map(is_disconnected, NODES)))
    sh("for port in 1 2 3; do ip link set port$port master switch; done")
    wait_for_write("-c addresses.ini")
    wait_until("the gate", gate_accepts_write)


def two_addresses() -> None:
    create_hosts("10.0.0.1{}", "10.0.0.{}")
    NameServer()

    def set_firewall(action: str, source: str) -> None:
        """Drops the replies to connections from the nodes' addresses `source`."""
        for node in NODES:
            for peer in NODES:
                rule = f"to {source.format(peer)} ipproto tcp sport {PORT} blackhole"
                sh(f"ip -n host{node} rule {action} {rule}")

    def wait_for_write_on_leader() -> None:
        """The firewall may keep raft-ctl from the other hosts."""
        wait_until("a write", lambda: any(ctl(f"-n {n} put k v", n).returncode == 0 for n in NODES))

    set_firewall("add", "10.0.0.1{}")
    for host, extra in ("10.0.0.{}", ""), ("node{}.test", "Listen = 0.0.0.0"):
        write_config(host, extra)
        start_nodes("")
        wait_for_write_on_leader()

    set_firewall("add", "10.0.0.{}")
    write_config("10.0.0.{}")
    start_nodes("")
    wait_until("the reason", lambda: "no TCP connection" in ctl("-n 1 -t 1s put k v", 1).stderr)
    # Now only the kernel's choice works, which raft.ini doesn't list.
    set_firewall("delete", "10.0.0.1{}")
    wait_for_write(host=1)


def nat() -> None:
    create_hosts("10.0.0.{}", "10.1.0.{}")
    write_config("10.0.0.{}", "Listen = 0.0.0.0")
    write_config("10.1.0.{}", file="public.ini")
    start_nodes()
    wait_for_write()
    # For the client, the private addresses now belong to sockets that never respond.
    Path("/proc/sys/net/ipv4/conf/all/arp_ignore").write_text("1")
    sh("ip address add 10.1.0.100/24 dev switch")
    sh("for node in 1 2 3; do ip address add 10.0.0.$node dev lo; done")
    private = [socket.create_server((f"10.0.0.{node}", PORT)) for node in NODES]
    for _ in range(20):
        wait_for_write("-c public.ini")
    assert not select.select(private, [], [], 0)[0], "a private address was dialed"


def start_with_leader_1() -> None:
    """With this election timeout, no lost packet deposes the leader."""
    create_hosts("10.0.0.{}")
    write_config("10.0.0.{}")
    config = Path("raft.ini").read_text()
    Path("raft.ini").write_text(config.replace("[Nodes]", "ElectionTimeout = 2s\n[Nodes]"))
    start_nodes()
    wait_for_health({})
    transfer_to(1)


def transfer_to(node: int) -> None:
    wait_until("the transfer", lambda: ctl(f"transfer-leader {node}").returncode == 0)


def drop(source: int, target: int, share: float = 1) -> None:
    """Drops packets on arrival, since TCP would learn of a drop at the sender."""
    rule = f"-s 10.0.0.{source} -m statistic --mode random --probability {share} -j DROP"
    sh(f"ip netns exec host{target} iptables -A INPUT {rule}")


def repair_network() -> None:
    for node in NODES:
        sh(f"ip netns exec host{node} iptables -F")


def wait_for_health(
    expected: dict[str, str], transfer: int | None = None, host: int | None = None
) -> None:
    """Waits for one reason per code in `expected`, with that text, and for the advice to transfer.
    No other reason may appear, except for those of a disk that other tests slow down."""

    def is_expected() -> bool:
        output = ctl("health --json", host).stdout
        Path("health.log").write_text(output)
        if not output.startswith('{"v":1,"healthy"'):
            return False
        reasons = [each for each in json.loads(output)["reasons"] if each["code"] != "slow_sync"]
        advice = f"transfer-leader {transfer}" if transfer else "transfer-leader"
        return (
            sorted(reason["code"] for reason in reasons) == sorted(expected)
            and all(expected[reason["code"]] in reason["message"] for reason in reasons)
            and (advice in output) == bool(transfer)
        )

    wait_until(f"the health reasons {expected}, and a transfer to {transfer}", is_expected)


def wait_for_explanation(*texts: str, host: int | None = None) -> None:
    def is_expected() -> bool:
        output = ctl("explain --json --since 1h", host).stdout
        Path("explain.log").write_text(output)
        return all(text in output for text in texts)

    wait_until(f"an explanation with {texts}", is_expected)


def lossy_host() -> None:
    start_with_leader_1()
    for peer in 2, 3:
        drop(1, peer, 0.1)
        drop(peer, 1, 0.1)
    host = {"packet_loss": "the host of node 1 loses packets"}
    wait_for_health(host, transfer=2)
    wait_for_explanation("host of node 1 has been losing packets", "transfer-leader 2")
    transfer_to(2)
    wait_for_health(host)
    repair_network()
    wait_for_health({})
    wait_for_explanation("host of node 1 lost packets")


def five_nodes() -> None:
    NODES.extend([4, 5])
    start_with_leader_1()
    drop(1, 3, 0.2)
    wait_for_health({"packet_loss": "the link between nodes 1 and 3 loses packets"}, transfer=2)
    # Only the followers' own traffic can show this.
    drop(2, 4, 0.2)
    wait_until("the advice to avoid node 2", lambda: "transfer-leader 5" in ctl("health").stdout)


def cut_link() -> None:
    start_with_leader_1()
    drop(1, 3)
    link = {"link_down": "node 3: node 1 has no connection to it"}
    wait_for_health({**link, "out_of_sync": "node 3", "no_leader": "node 3"}, transfer=2)
    wait_for_explanation("between nodes 1 and 3 have failed", "transfer-leader 2")
    # On the hosts at its ends, raft-ctl can't use the link either.
    for host in 1, 3:
        wait_for_explanation("no connection to node 3", "transfer-leader 2", host=host)
    wait_for_health({**link, "node_down": "node 3"}, transfer=2, host=1)
    transfer_to(2)
    wait_for_health(link)
    repair_network()
    wait_for_health({})
    sh("ip link set port3 nomaster")
    wait_until("node 1 to miss node 3", lambda: not has_connection(1, 3))
    wait_until("node 2 to miss node 3", lambda: not has_connection(2, 3))
    wait_for_health({"node_down": "node 3"})


def has_connection(node: int, peer: int) -> bool:
    command = f"ip netns exec host{node} ss -Htn state established dst 10.0.0.{peer}"
    return bool(subprocess.check_output(command.split()))


def saturated_links() -> None:
    start_with_leader_1()
    sh("ip -n host1 link set eth0 gso_max_segs 1")
    for port in "port2", "port3":
        sh(f"""tc qdisc add dev {port} root handle 1: tbf rate 10mbit burst 10k limit 30k
            tc qdisc add dev {port} parent 1:1 pfifo limit 10""")
    bench = ctl("bench put --clients 4 --value-size 4KiB --seconds 15")
    assert bench.returncode == 0, bench.stderr
    command = ["tc", "-s", "-j", "qdisc", "show", "dev", "port2"]
    queue = json.loads(subprocess.check_output(command))[0]
    assert queue["drops"] > queue["packets"] * 0.03, queue
    events = ctl("events --json").stdout
    assert "leader_ready" in events and "packet_loss" not in events, events


def full_link_with_short_queue() -> None:
    start_with_leader_1()
    sh("ip netns exec host1 tc qdisc add dev eth0 root tbf rate 200mbit burst 4k latency 2ms")
    bench = ctl("bench put --keys 20 --value-size 16KiB --clients 64 --depth 32 --seconds 6 --no-limits")
    assert bench.returncode == 0, bench.stderr
    log = Path("node1.log").read_text()
    assert "resource=network" in log and "resource=disk" not in log


def wait_for_log(node: int, text: str, count: int = 1) -> None:
    log = Path(f"node{node}.log")
    wait_until(f"{text!r} in {log}", lambda: log.read_text().count(text) >= count)


def wait_until_served(host: int | None, nodes: list[int] = NODES, options: str = "") -> None:
    """Waits until each of `nodes` serves a read from `host`."""

    def is_served(node: int) -> bool:
        return ctl(f"{options} -n {node} get k", host).stdout == "v\n"

    wait_until(f"nodes {nodes} to serve host {host}", lambda: all(map(is_served, nodes)))


def wait_for_status(text: str, host: int | None = None, options: str = "") -> None:
    wait_until(f"a status with {text!r}", lambda: text in ctl(f"{options} status", host).stdout)


def expect_rejection(*texts: str, host: int | None = None, options: str = "") -> None:
    def is_rejected() -> bool:
        result = ctl(f"-t 300ms {options} put k stranger", host)
        assert result.returncode != 0, "a stranger was served"
        return all(text in result.stderr for text in texts)

    wait_until(f"a rejection with {texts}", is_rejected)


def say_hello(role: int, cluster: int) -> tuple[int, bytes]:
    """Greets node 1 as a client (2) or as node 9 (1). Returns the verdict and the whole response."""
    node = 9 if role == 1 else 0
    body = struct.pack("<4I16s8xHQ", 1, 1, 0, 99, cluster.to_bytes(16, "little"), node, node)
    body += struct.pack("<66xB8x", role) + b"\4raft" + bytes(4)
    header = b"\xf7RAFT\r\nH" + struct.pack("<I", 16 + len(body))
    with socket.create_connection(("10.0.0.1", PORT), DEADLINE_SECONDS) as connection:
        connection.sendall(header + struct.pack("<I", zlib.crc32(header + body)) + body)
        with connection.makefile("rb") as stream:
            response = stream.read(16)
            response += stream.read(struct.unpack_from("<I", response, 8)[0] - 16)
    address_at = 142 + response[141]
    return struct.unpack_from("<H", response, address_at + 1 + response[address_at])[0], response


def strangers() -> None:
    NODES.extend([4, 5])
    create_hosts("10.0.0.1{}", "10.0.0.{}")
    del NODES[4:]
    write_config("10.0.0.{}", file="four.ini")
    del NODES[3:]
    write_config("10.0.0.{}")
    start_nodes("")
    wait_for_write(host=1)
    wait_for_log(1, "no TLS: serves only loopback and the cluster's own hosts")
    wait_for_status("serve only loopback and the cluster's own hosts", host=2)
    expect_rejection(f"{STRANGER} isn't one of them", "set up TLS", "Mode = off")
    for options in "", "--dry-run":
        enabled = ctl(f"-t {DEADLINE_SECONDS}s {options} user enable admin", 1)
        assert "permissions need TLS" in enabled.stderr, enabled

    status = json.loads(ctl(f"-t {DEADLINE_SECONDS}s status --json", 1).stdout)
    cluster = int(status["cluster"], 16)
    for role, named in (2, 0), (2, cluster), (1, 0), (1, cluster ^ 1):
        verdict, response = say_hello(role, named)
        assert verdict == STRANGER_VERDICT, response
        # All that describes the node is empty, and no tagged field follows the text.
        assert not any(response[32:114] + response[133:143]), response
        assert len(response) == 163 + struct.unpack_from("<H", response, 161)[0], response
    assert say_hello(1, cluster)[0] != STRANGER_VERDICT

    # The members' raft.ini never lists the new hosts.
    start_node(4, "-c four.ini --join")
    wait_for_log(1, "10.0.0.4 isn't one of them")
    added = ctl(f"-t {DEADLINE_SECONDS}s members add 10.0.0.4:3111", 1)
    assert added.returncode == 0, added
    wait_until_served(4, [1, 2, 3, 4], "-c four.ini")
    processes[2].kill()
    start("node5", "ip netns exec host5 raft -n 3 -c four.ini --join --host 10.0.0.5")
    expect_rejection("10.0.0.15 isn't one of them", host=5)
    replaced = ctl(f"-t {DEADLINE_SECONDS}s members replace 3 10.0.0.5:3111", 4)
    assert replaced.returncode == 0, replaced
    wait_until_served(5, [1, 2, 4], "-c four.ini")


def repair_from_elsewhere() -> None:
    """The peers see node 2 at an address that isn't the cluster's, as behind NAT."""
    create_hosts("10.0.0.{}")
    write_config("10.0.0.{}")
    start_nodes("")
    wait_for_write(host=1)
    for key in "needle", "later":
        assert ctl(f"-t {DEADLINE_SECONDS}s put {key} v", 1).returncode == 0
    wait_until("node 2", lambda: ctl("-n 2 get --consistency stale later", 2).stdout == "v\n")
    processes[1].terminate()
    processes.pop(1).wait()
    (segment,) = (path for path in Path().glob("*/2/log/*") if b"needle" in path.read_bytes())
    segment.write_bytes(segment.read_bytes().replace(b"needle", b"noodle"))
    sh("""ip -n host2 address add 10.0.0.22/24 dev eth0
        ip -n host2 route replace 10.0.0.0/24 dev eth0 src 10.0.0.22""")
    expect_rejection("10.0.0.22 isn't one of them", host=2, options="-n 1")
    start_node(2)
    wait_for_log(2, "[log_repaired]")


def own_hosts() -> None:
    """Clients connect from another address than their host's node has in raft.ini."""
    create_hosts("10.0.0.1{}", "10.0.0.{}")
    NameServer()
    sh("ip address add fd00::100/64 dev switch nodad")
    for node in NODES:
        sh(f"""ip -n host{node} address add fd00::{node}/64 dev eth0 nodad preferred_lft 0
            ip -n host{node} address add fd00::1{node}/64 dev eth0 nodad""")
    for host, extra, stranger in (
        ("node{}.test", "Listen = ::", STRANGER),
        ("fd00::{}", "", "fd00::100"),
    ):
        write_config(host, extra)
        start_nodes("")
        wait_for_write(host=1)
        for node in NODES:
            wait_until_served(node)
        expect_rejection(f" {stranger} isn't one of them")
    # This is how a temporary address is replaced.
    sh("""ip -n host1 address add fd00::21/64 dev eth0 nodad
        ip -n host1 address change fd00::11/64 dev eth0 nodad preferred_lft 0""")
    wait_until_served(1)


def reload_with_tls(settings: str, event: str = "[reloaded]") -> None:
    counts = [Path(f"node{node}.log").read_text().count(event) for node in NODES]
    config = Path("raft.ini").read_text().split("[Tls]")[0]
    Path("raft.ini").write_text(f"{config}[Tls]\n{settings}\n")
    for process in processes:
        process.send_signal(signal.SIGHUP)
    for node, count in zip(NODES, counts, strict=True):
        wait_for_log(node, event, count + 1)


def switch_to_tls() -> None:
    create_hosts("10.0.0.{}")
    write_config("10.0.0.{}")
    sh("cp raft.ini plain.ini; raft-ctl tls init; cp tls/ca.pem .")
    plain, tls = "-c plain.ini", "-c plain.ini --ca tls/ca.pem --cert tls/client.pem"
    start_nodes("")
    wait_for_write(host=1)
    for mode in "allow", "prefer":
        reload_with_tls(f"Mode = {mode}")
        wait_for_write(tls)
        wait_for_write(plain, host=2)
        for options in plain, f"{plain} --ca ca.pem":
            expect_rejection(f"{STRANGER} isn't one", "PlaintextHosts = any", options=options)

    reload_with_tls("Mode = off")
    wait_until_served(None)
    wait_for_status("no TLS: anyone")
    reload_with_tls("Mode = allow", f"has also served {STRANGER}. Set PlaintextHosts")
    reload_with_tls("Mode = allow\nPlaintextHosts = any")
    wait_until_served(None)
    wait_for_status("TLS is optional: anyone", options=tls)
    with Path("watch.log").open("w") as log:
        watch = subprocess.Popen(["raft-ctl", "watch", "k"], stdout=log, stderr=log)

    def sees_write() -> bool:
        ctl("put k seen")
        return "seen" in Path("watch.log").read_text()

    wait_until("the watch", sees_write)
    reload_with_tls("Mode = allow")
    wait_for_write(tls)
    expect_rejection(f"{STRANGER} isn't one")
    connections = ["ss", "-Htn", "state", "established"]
    wait_until("the watch to be cut off", lambda: not subprocess.check_output(connections))
    watch.kill()
    for command in "role set root --admin", "user add admin --role root", "user enable admin":
        result = ctl(f"-t {DEADLINE_SECONDS}s {tls} {command}")
        assert result.returncode == 0, result


def upgrade() -> None:
    old = os.environ["OLD_PROGRAMS"]
    create_hosts("10.0.0.{}")
    write_config("10.0.0.{}")

    def check_config() -> str:
        command = ["raft", "--check-config"]
        return subprocess.run(command, capture_output=True, text=True, check=True).stderr

    def wait_for_old_client() -> None:
        command = [f"{old}/raft-ctl", "put", "k", "v"]
        wait_until("a write", lambda: subprocess.run(command, check=False).returncode == 0)

    for node in NODES:
        start_node(node, program=f"{old}/raft")
    wait_for_old_client()
    assert "write Mode = off in [Tls]" in check_config()
    reload_with_tls("Mode = off")
    assert not check_config()
    for node in NODES:
        processes[0].terminate()
        processes.pop(0).wait()
        start_node(node)
        wait_for_old_client()
        wait_until_served(None)
        wait_for_status("no TLS: anyone")
    reload_with_tls("")
    wait_for_write(host=1)
    rejected = subprocess.run([f"{old}/raft-ctl", "status"], capture_output=True, check=False)
    assert rejected.returncode and b"Mode = off" in rejected.stderr, rejected


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        *(slow_dns, dns_down, two_addresses, nat),
        *(lossy_host, five_nodes, cut_link, saturated_links, full_link_with_short_queue),
        *(strangers, repair_from_elsewhere, own_hosts, switch_to_tls, upgrade),
    )
}


def main() -> None:
    if len(sys.argv) not in (3, 4) or sys.argv[2] not in SCENARIOS:
        sys.exit(__doc__)
    programs, scenario = os.path.abspath(sys.argv[1]), sys.argv[2]
    # Process 1 of the new namespaces runs the scenario.
    inner = f"import runpy; runpy.run_path({os.path.abspath(__file__)!r})[{scenario!r}]()"
    command = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", sys.executable]
    variables = {"PATH": f"{programs}:{os.environ['PATH']}"}
    if sys.argv[3:]:
        variables["OLD_PROGRAMS"] = os.path.abspath(sys.argv[3])
    with tempfile.TemporaryDirectory() as home:
        result = subprocess.run([*command, "-c", inner], cwd=home, env=variables, check=False)
        if result.returncode != 0:
            for log in sorted(Path(home).glob("*.log")):
                print(f"== {log.name}\n{log.read_text()}")
            sys.exit("error: the scenario failed")


if __name__ == "__main__":
    main()
