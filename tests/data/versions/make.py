#!/usr/bin/env python3
"""Make the test data of one version with its own programs: README.md here says what it consists of.

tests/data/versions/make.py FOLDER_WITH_THE_PROGRAMS tests/data/versions/VERSION
"""

import base64
import http.client
import json
import pathlib
import shutil
import socket
import subprocess
import sys
import threading
import time

from recording import (
    STORAGE,
    WORK,
    Program,
    configuration,
    free_ports,
    launch,
    node_status,
    pack,
    run_ctl,
    settled_status,
    shut_down,
    wait_for,
)

PROGRAMS, RESULT = (pathlib.Path(argument).absolute() for argument in sys.argv[1:3])
HOST = "127.0.0.1"
PORTS = dict(enumerate(free_ports(2), 1))


def configure(file: str, nodes: list[int]) -> None:
    """Write a configuration. It isn't called raft.ini, because raft-ctl would read that one."""
    ports = {node: PORTS[node] for node in nodes}
    (WORK / file).write_text(configuration("versions", ports) + STORAGE)


def start(program: str, *arguments: str, file: str = "one.ini") -> Program:
    """Start one of the version's programs."""
    return launch(PROGRAMS / program, "-c", file, *arguments)


def start_node() -> Program:
    """Start node 1, and wait until it leads."""
    node = start("raft", "-n", "1")
    ctl("wait", "--leader")
    return node


def ctl(*arguments, port=PORTS[1], **options):
    """Run raft-ctl and return its output."""
    return run_ctl(PROGRAMS, f"{HOST}:{port}", *arguments, **options)


def write_everything():
    """Write entries of every kind, and more than one segment of them."""
    lines = (json.dumps({"key": f"import/{n:03}", "value": f"line {n}"}) for n in range(100))
    ctl("import", "-", input="\n".join(lines))
    for number in range(20):
        ctl("put", "large", "-", input=chr(ord("a") + number) * (1 << 20))
    ctl("put", "large", "small again")
    ctl("put", "greeting", "hello")
    ctl("cas", "greeting", "hello", "good morning")
    ctl("cas", "created", "--absent", "once")
    ctl("put", "gone", "soon")
    ctl("del", "gone")
    ctl("incr", "visits", "41")
    ctl("put", "expired", "early", "--ttl", "1ms")
    ctl("put", "lamp", "on", "--ttl", "300d")
    ctl("put", "candle", "on", "--ttl", "300d")
    ctl("ttl", "candle", "ever")
    ctl("txn", "if exists(greeting); absent(nothing); then incr visits; put both yes; else get gone")
    ctl("txn", "if version(visits) > 7; then del visits; else get visits; get greeting", may_fail=True)
    ctl("session", "open", "closed", "--ttl", "1h")
    ctl("session", "close", "closed")
    ctl("session", "open", "idle", "--ttl", "1h")
    ctl("session", "open", "job", "--ttl", "1h")
    ctl("--client-id", "job", "--seq", "2", "incr", "counted", "5")
    ctl("--client-id", "job", "--seq", "3", "txn", "put owned job for session; incr counted")
    ctl("--client-id", "job", "--seq", "4", "incr", "greeting", may_fail=True)
    # Versions before 0.3 have no users.
    ctl("role", "set", "reader", "--read", "greeting", may_fail=True)
    ctl("user", "add", "ann", "--role", "reader", may_fail=True)
    # Versions before 0.8 don't have these rights.
    ctl("role", "set", "operator", "--monitor", "--backup", may_fail=True)
    ctl("user", "add", "cron", "--role", "operator", may_fail=True)
    # From version 0.5 on, this session has an owner.
    ctl("role", "set", "root", "--admin", may_fail=True)
    ctl("user", "add", "root", "--role", "root", may_fail=True)
    (WORK / "token").touch(mode=0o600)
    (WORK / "token").write_text(ctl("user", "token", "root", may_fail=True))
    for command in ("user enable root", "session open of-root --ttl 1h", "user disable"):
        ctl("--token-file", "token", *command.split(), may_fail=True)


def write_collections() -> None:
    """Write a key of each type. Versions before 0.6 refuse these lines."""
    stream = [
        ["group", "workers", "7-0", "2"],
        ["pending", "workers", "5-1", "ann", "1700000000100", "3"],
        ["consumer", "workers", "ann", "1700000000300", "1700000000200"],
        ["entry", "7-0", "job", "mail"],
        ["end", "9-0", "3", "9-0"],
    ]
    collections = {
        "hash": [["name", "ann"], ["city", "Oslo"]],
        "list": [str(number) for number in range(300)],
        "set": ["a", "b", "c"],
        "zset": [["low", "-inf"], ["middle", "-0.5"], ["high", "1e+20"]],
        "stream": stream,
    }
    lines = ({"key": f"types/{kind}", "type": kind, "elements": it} for kind, it in collections.items())
    ctl("import", "-", input="\n".join(map(json.dumps, lines)), may_fail=True)


def use_gate():
    """Leave a session of RAFT.ONCE, a lease of etcd's API with a key, and entries of its calls."""
    redis, etcd = free_ports(2)
    addresses = ["--redis", f"{HOST}:{redis}", "--etcd", f"{HOST}:{etcd}"]
    gate = start("raft-gate", *addresses)
    wait_for("the gate", lambda: "cluster_serves" in (WORK / "raft-gate.log").read_text())
    with socket.create_connection((HOST, redis), timeout=60) as client:
        client.sendall(b"RAFT.ONCE payments 1 INCRBY paid 7\r\n")
        assert client.makefile("rb").readline() == b":7\r\n"

    def post(path, **request):
        client = http.client.HTTPConnection(HOST, etcd, timeout=60)
        client.request("POST", f"/v3/{path}", json.dumps(request))
        answer = json.load(client.getresponse())
        assert "error" not in answer, answer
        return answer

    key = base64.b64encode(b"leased").decode()
    post("kv/put", key=key, value=key, lease=post("lease/grant", TTL=3600)["ID"])
    if status()["feature_level"] >= 8:
        # Longer than any other session may be.
        lease = post("lease/grant", TTL=400 * 86400)["ID"]
        kept, gone = (base64.b64encode(name).decode() for name in (b"long-leased", b"etcd-gone"))
        puts = [{"key": kept, "value": kept, "lease": lease}, {"key": gone, "value": gone}]
        post("kv/txn", success=[{"request_put": put} for put in puts])
        deleted = post("kv/deleterange", key=gone)
        post("kv/compaction", revision=deleted["header"]["revision"])
        LISTED.append("ttl long-leased --json")
    shut_down(gate)


def change_members(*options: str) -> None:
    """Add node 2 and remove it, which writes configurations of all kinds."""
    configure("two.ini", [1, 2])
    second = start("raft", "-n", "2", "--join", file="two.ini")
    while '"up":true' not in ctl("ping", "--count", "1", "--json", port=PORTS[2], may_fail=True):
        time.sleep(0.1)
    ctl(*options, "members", "add", f"{HOST}:{PORTS[2]}", "--yes")
    ctl(*options, "members", "rm", "2", "--yes")
    shut_down(second)
    shutil.rmtree(WORK / "data" / "2")


def revoke_certificates() -> None:
    """Revoke certificates of each kind of holder, one of them except for its last renewal."""
    for command in (
        "init",
        "issue node-2 user-ann gate-example.com",
        "renew user-ann",
        "revoke --previous user-ann",
        "revoke node-2 gate-example.com",
    ):
        ctl("--config", "one.ini", "tls", *command.split())


def record_archiver() -> None:
    """Run an archiver until the cluster remembers it."""
    endpoint = f"{HOST}:{PORTS[1]}"
    archiver = launch(PROGRAMS / "raft-ctl", "--endpoints", endpoint, "backup", "follow", "archive")
    dump = ("log", "dump", "--node", "1", "--type", "archiver")
    wait_for("the archiver's record", lambda: "is up to date" in ctl(*dump, may_fail=True))
    shut_down(archiver)


def status():
    return node_status(PROGRAMS, f"{HOST}:{PORTS[1]}")


def settled():
    return settled_status(PROGRAMS, f"{HOST}:{PORTS[1]}")


LISTED = [
    "export",
    "session ls --json",
    "ttl lamp --json",
    "ttl candle --json",
    "ttl owned --json",
    "outcome --client-id job --seq 2 --json",
    "outcome --client-id job --seq 3 --json",
    "outcome --client-id job --seq 4 --json",
]
# Version 0.1 has neither a gate nor users.
HAS_GATE = (PROGRAMS / "raft-gate").exists()
if HAS_GATE:
    LISTED += ["ttl leased --json", "outcome --client-id payments --seq 1 --json"]
    LISTED += ["user ls --json", "role ls --json"]


def keep(name, node):
    """Keep the data directory of node 1, and what the node has in it when it starts again."""
    tarball = RESULT / f"{name}.tar.gz"
    pack(tarball, WORK / "data", "1")
    again = start_node()
    lines = [f"$ state\n{node['state_hash_index']} {node['state_hash']}\n"]
    lines += (f"$ {line}\n{ctl(*line.split(), may_fail=True)}" for line in LISTED)
    (RESULT / f"{name}.txt").write_text("".join(lines))
    shut_down(again)
    shutil.rmtree(WORK / "data" / "1")
    subprocess.run(["tar", "-xzf", tarball], cwd=WORK / "data", check=True)


def tear():
    """Cut the last block short, as a power cut in the middle of its write does."""
    last = json.loads(ctl("log", "tail", "data/1", "--lines", "1", "--json"))
    segment = WORK / "data" / "1" / "log" / last["segment"]
    with segment.open("r+b") as file:
        file.seek(last["offset"] + last["bytes"] // 2)
        file.write(bytes(last["bytes"]))


def kill_during_write(node, before):
    """Kill the node under a light load, and tear its last write."""
    load = ["bench", "put", "--no-limits", "--clients", "2", "--depth", "1", "--keys", "20"]
    endpoint = f"{HOST}:{PORTS[1]}"
    command = [PROGRAMS / "raft-ctl", "--endpoints", endpoint, *load, "--value-size", "20"]
    client = subprocess.Popen(command, cwd=WORK, stdout=subprocess.DEVNULL)
    while status()["applied"] < before["applied"] + 100:
        pass
    node.kill()
    client.kill()
    tear()


def keep_reused():
    """Keep a log whose last segment overwrites a compacted one, and has a torn write."""
    node = start_node()
    while max((WORK / "data" / "1" / "log").glob("*.seg")).read_bytes()[8] == 1:
        for _ in range(4):
            ctl("put", "large", "-", input="old bytes " * 100_000)
        ctl("put", "large", "small again")
        ctl("snapshot", "trigger")
    # These entries name their author.
    ctl("--token-file", "token", "user", "enable", "root")
    change_members("--token-file", "token")
    for command in ("session open brief --ttl 1h", "session close brief", "user disable"):
        ctl("--token-file", "token", *command.split())
    ctl("put", "segment", "reused")
    before = settled()
    kill_during_write(node, before)
    keep("reused", before)


RECORDED = [
    "ping --count 1",
    "status",
    "get greeting nothing",
    "get visits --consistency stale",
    "scan --limit 3",
    "export import/",
    "ttl lamp",
    "session ls",
    "outcome --client-id job --seq 2",
    "snapshot ls",
    "snapshot save --existing saved.snap",
    "--client-id job --seq 2 incr counted 5",
    "put new value",
    "put new value --ttl 1h",
    "cas created other never",
    "cas created once twice",
    "del new",
    "incr visits",
    "incr greeting",
    "txn get\\ lamp;\\ put\\ lamp\\ off",
    "session close idle",
    "members set 1 --yes",
    "transfer-leader",
    "snapshot trigger --dry-run",
]


class Recorder:
    """A proxy before node 1 that writes down every message, in the order of their arrival."""

    def __init__(self):
        self.listener = socket.create_server((HOST, 0))
        self.port = self.listener.getsockname()[1]
        self.lines = []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            node = socket.create_connection((HOST, PORTS[1]))
            number = sum(line == "connect" for line in self.lines)
            self.lines.append("connect")
            marks = (f"{number} >", client, node), (f"{number} <", node, client)
            for mark, source, target in marks:
                threading.Thread(target=self.carry, args=(mark, source, target), daemon=True).start()

    def carry(self, mark, source, target):
        held, is_hello = b"", True
        while data := source.recv(1 << 16):
            held += data
            # A hello has its length after its magic, a frame at its beginning.
            at = 8 if is_hello else 0
            while len(held) >= at + 4:
                length = int.from_bytes(held[at : at + 4], "little")
                if len(held) < length:
                    break
                self.lines.append(f"{mark} {held[:length].hex()}")
                target.sendall(held[:length])
                held, is_hello, at = held[length:], False, 0
        target.shutdown(socket.SHUT_WR)


def record():
    """Write down what raft-ctl and the node say to each other."""
    node = start_node()
    recorder = Recorder()
    for line in RECORDED:
        recorder.lines.append(f"$ {line}")
        arguments = [part.replace("\0", " ") for part in line.replace("\\ ", "\0").split()]
        ctl(*arguments, port=recorder.port, may_fail=True)
    (RESULT / "wire.txt").write_text("\n".join(recorder.lines) + "\n")
    shut_down(node)


def main():
    RESULT.mkdir(parents=True, exist_ok=True)
    configure("one.ini", [1])

    node = start_node()
    write_everything()
    write_collections()
    if HAS_GATE:
        use_gate()
    change_members()
    if status()["feature_level"] >= 14:
        revoke_certificates()
        record_archiver()
    # Only a change of the state is followed by a point.
    ctl("put", "members", "changed")
    before = settled()
    kill_during_write(node, before)
    keep("killed", before)

    node = start_node()
    backup = RESULT / "backup.snap"
    ctl("snapshot", "save", "--trigger", backup, "--force")
    verified = ctl("snapshot", "verify", "backup.snap", "--json", cwd=RESULT)
    listing = f"$ snapshot verify backup.snap --json\n{verified}$ export\n{ctl('export')}"
    (RESULT / "backup.txt").write_text(listing)
    ctl("put", "after", "the snapshot")
    after = settled()
    shut_down(node)
    keep("stopped", after)
    record()
    if after["feature_level"] >= 13:
        keep_reused()
    shutil.rmtree(WORK)


main()
