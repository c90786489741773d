#!/usr/bin/env python3
"""Record a log that depends on a rule of replay, with the responses and hashes of the node that wrote it.

README.md here describes the result. docs/specs/state-machine.md has the rules and the encoding of commands.
"""

import argparse
import shutil
import struct
import sys
import time
import zlib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from recording import (
    REPOSITORY,
    STORAGE,
    WORK,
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

sys.path.append(str(REPOSITORY / "examples"))

import client
from client import counted

SECOND = 10**9
HOUR = 3600 * SECOND
MAX_SESSION_KEYS = MAX_REMOVED_PER_ENTRY = 1024
STEPS_PER_TRANSACTION = 64
LEASE = "etcd-lease-"

# An operation's code and its fields. A command has its session part between them.
Operation = tuple[bytes, bytes]


def field(text: str) -> bytes:
    """Encode a key or a value."""
    return counted(text.encode())


def get(key: str) -> Operation:
    """Read a key in a transaction."""
    return b"\x00", field(key)


def put(key: str, value: str = "1") -> Operation:
    """Write a permanent key."""
    return client.PUT, field(key) + field(value)


def incr(key: str) -> Operation:
    """Add 1 to a key."""
    return client.INCR, field(key) + struct.pack("<q", 1)


def put_for(key: str, ttl: int) -> Operation:
    """Write a key with a TTL in nanoseconds."""
    return b"\x05", field(key) + struct.pack("<BQ", 1, ttl) + field("1")


def attach(key: str) -> Operation:
    """Write a key that ends with the command's session."""
    return b"\x05", field(key) + b"\x02" + field("1")


def delete_range(start: str, end: str, limit: int) -> Operation:
    """Delete the first keys of a range in a transaction."""
    return b"\x0b", field(start) + field(end) + struct.pack("<I", limit)


def transaction(steps: Iterable[Operation]) -> Operation:
    """Run steps without a comparison."""
    return b"\x08", counted(b"") + counted(b"".join(code + fields for code, fields in steps)) + counted(b"")


@dataclass
class Session:
    """A session, whether or not the node has accepted it."""

    name: str
    opened_at: int
    number: int = 0

    def id(self) -> bytes:
        """Encode the name and the opening time."""
        return counted(self.name.encode(), 1) + struct.pack("<Q", self.opened_at)


def encode(operation: Operation, session: Session | None = None) -> bytes:
    """Encode a command."""
    code, fields = operation
    if not session:
        return code + client.NO_SESSION + fields
    session.number += 1
    return code + client.IN_SESSION + session.id() + struct.pack("<QQ", session.number, session.number) + fields


def append_entry(segment: Path, kind: int, payload: bytes) -> None:
    """Add a block with one entry to the log of a stopped node, as docs/specs/file-formats.md describes."""
    data = segment.read_bytes()
    (alignment,) = struct.unpack_from("<I", data, 104)
    offset, magic, last_entry = 4096, data[4096:4104], 0
    while data[offset : offset + 8] == magic:
        entry, end = offset + 64, offset + 64 + struct.unpack_from("<I", data, offset + 48)[0]
        while entry < end:
            last_entry, entry = entry, entry + struct.unpack_from("<I", data, entry)[0]
        offset = end + -end % alignment
    index, term, log_time = struct.unpack_from("<QQQ", data, last_entry + 12)
    body = struct.pack("<BxBxQQQ", 1, kind, index + 1, term, log_time) + payload
    encoded = struct.pack("<II", 8 + len(body), zlib.crc32(body)) + body
    header = struct.pack("<IQQQQI12x", 1, offset, offset, index, term, len(encoded))
    with segment.open("r+b") as file:
        file.seek(offset)
        file.write(magic + struct.pack("<I", zlib.crc32(magic + header)) + header + encoded)


class Node:
    """A cluster of one node, and the lines that say what it has computed."""

    def __init__(self, programs: Path, level: int, options: str) -> None:
        """Start the node. `options` are further lines of the section [Cluster]."""
        (port,) = free_ports(1)
        self.programs, self.level, self.address = programs, level, f"127.0.0.1:{port}"
        text = configuration("versions", {1: port}) + STORAGE
        (WORK / "one.ini").write_text(text.replace("[Nodes]", f"{options}[Nodes]"))
        self.lines: list[str] = []
        self.last_opening = 0
        self.start()

    def start(self) -> None:
        """Start the node, and wait until it leads at the feature level."""
        self.process = launch(self.programs / "raft", "-c", "one.ini", "-n", "1")
        run_ctl(self.programs, self.address, "wait", "--leader")
        wait_for("the level", lambda: node_status(self.programs, self.address)["feature_level"] == self.level)
        # Unlike a `Client`, it never repeats a command.
        self.connection = client.Connection(self.address, b"", None)

    def change_settings(self, sessions: int, timeout: int = HOUR) -> None:
        """Put a settings entry into the log. Every release applies one, but none proposes one."""
        shut_down(self.process)
        segment = max(WORK.glob("data/1/log/*.seg"))
        append_entry(segment, 4, struct.pack("<BQIQ", 1, timeout, sessions, 64 << 20))
        self.start()

    def note_response(self, reply: client.Fields, what: str) -> None:
        """Record the response in the outcome *done*."""
        _term, index = reply.number(), reply.number()
        self.lines.append(f"{index} response {reply.data[reply.offset :].hex()} {what}")

    def note_hash(self, what: str) -> None:
        """Record the state hash at the next checkpoint."""
        status = settled_status(self.programs, self.address)
        self.lines.append(f"{status['state_hash_index']} hash {status['state_hash']} {what}")

    def write(self, what: str, operation: Operation, session: Session | None = None) -> None:
        """Run a command, and record its response."""
        self.note_response(self.connection.request(client.WRITE + encode(operation, session)), what)

    def fill(self, steps: list[Operation], session: Session | None = None) -> None:
        """Run many steps that must succeed."""
        for first in range(0, len(steps), STEPS_PER_TRANSACTION):
            command = encode(transaction(steps[first : first + STEPS_PER_TRANSACTION]), session)
            reply = self.connection.request(client.WRITE + command)
            _log_id, tag = reply.take(16), reply.number(1)
            assert tag != client.COMMAND_REFUSED, reply.data

    def look_up(self, name: str) -> tuple[int, bool]:
        """Return the log time, and whether a session exists."""
        reply = self.connection.request(client.LINEARIZABLE_READ + client.SESSION + counted(name.encode(), 1))
        _read_index, log_time, _heard_ago, _tag = reply.number(), reply.number(), reply.take(9), reply.take(1)
        return log_time, reply.number(1) == 1

    def new_session(self, name: str) -> Session:
        """Choose an opening time that is later than all others, and so above the eviction watermark."""
        wait_for("a later log time", lambda: self.look_up(name)[0] > self.last_opening)
        self.last_opening = self.look_up(name)[0]
        return Session(name, self.last_opening)

    def renew(self, session: Session, timeout: int, verb: str = "renew") -> None:
        """Send *session open*."""
        self.write(f"{verb} {session.name}", (client.OPEN_SESSION, session.id() + struct.pack("<Q", timeout)))

    def open(self, name: str, timeout: int = 0) -> Session:
        """Try to open a session."""
        session = self.new_session(name)
        self.renew(session, timeout, "open")
        return session

    def open_with_key(self, name: str) -> Session:
        """Try to open a session by its first command, which attaches a key to it."""
        session = self.new_session(name)
        self.write(f"open {name} with a key", attach(f"of-{name}"), session)
        return session

    def close(self, session: Session) -> None:
        """Close a session."""
        self.write(f"close {session.name}", (client.CLOSE_SESSION, session.id()))

    def write_after_pause(self, seconds: float, operations: dict[str, Operation]) -> None:
        """Freeze the node, so that it finds the commands before it has dealt with the time that has passed."""
        self.process.pause()
        time.sleep(seconds)
        for number, operation in enumerate(operations.values()):
            header = struct.pack("<BxQI", client.REQUEST, number, client.ATTEMPT_SECONDS * 1000)
            self.connection.stream.write(client.sealed(header + client.WRITE + encode(operation)))
        self.connection.stream.flush()
        self.process.resume()
        for number, what in enumerate(operations):
            reply = self.connection.exchange(b"")
            _kind, request_id, outcome = reply.take(2), reply.number(), reply.number(1)
            assert (request_id, outcome) == (number, client.DONE), reply.data
            self.note_response(reply, what)


def creation_indexes(node: Node) -> None:
    """Overwrite keys. A plain put takes another path than the other commands."""
    for version in "123":
        node.write(f"put version {version}", put("plain", version))
    node.note_hash("after plain puts")
    for version in "123":
        node.write(f"incr to version {version}", incr("counter"))
        node.write(f"put version {version} with a TTL", put_for("expiring", HOUR))
    node.write("put twice in a transaction", transaction([put("twice"), put("twice")]))
    node.note_hash("after other commands")


def leases(node: Node) -> None:
    """Replace a lease, crowd it out, and open too many."""
    node.change_settings(sessions=3)
    node.open_with_key(f"{LEASE}replaced")
    node.open(f"{LEASE}replaced")
    node.note_hash("after an attempt to replace a lease")
    node.open(f"{LEASE}idle")
    for number in range(3):
        node.open(f"idle-{number}")
    node.note_hash("after too many sessions without keys")
    node.open_with_key(f"{LEASE}owner")
    for number in range(3):
        node.open_with_key(f"owner-{number}")
    node.note_hash("after too many sessions with keys")
    for number in range(4):
        node.open(f"{LEASE}{number}")
    node.open_with_key(f"{LEASE}last")
    node.note_hash("after too many leases")


def lease_limits(node: Node) -> None:
    """Exceed the limits for a lease's timeout, its keys, and the number of leases."""
    node.change_settings(sessions=2)
    lease = node.open(f"{LEASE}long", HOUR)
    node.renew(lease, HOUR // 2)
    node.note_hash("after a renewal with a shorter timeout")
    node.fill([attach(f"{number:04}") for number in range(MAX_SESSION_KEYS)], lease)
    node.write("attach one key more than other sessions may have", attach("more"), lease)
    node.note_hash("after many keys")
    for number in range(2 * 16):
        node.open(f"{LEASE}{number}")
    node.open_with_key(f"{LEASE}last")
    node.note_hash("after many leases")
    node.change_settings(sessions=2, timeout=3 * SECOND)
    node.open("idle")
    wait_for("the end of a session", lambda: not node.look_up("idle")[1])
    node.write("use the lease after the cluster's session timeout", put("late"), lease)
    node.note_hash("after the cluster's session timeout")


def hidden_keys(node: Node) -> None:
    """Use keys after more have expired than the next entries delete."""
    ttl_seconds = 15
    keys = [f"{number:04}" for number in range(6 * MAX_REMOVED_PER_ENTRY)]
    started_at = time.monotonic()
    node.fill([put_for(key, ttl_seconds * SECOND) for key in keys])
    node.note_hash("before the keys expire")
    assert time.monotonic() < started_at + ttl_seconds - 1, "the node was too slow"
    operations = {"incr an expired key": incr(keys[-1]), "put an expired key": put(keys[-2])}
    if node.level >= 5:
        operations["delete a range of expired keys"] = transaction([delete_range(keys[-9], keys[-2], 2)])
    # Each entry deletes the keys up to one of these boundaries, or else all are hidden.
    boundaries = range(MAX_REMOVED_PER_ENTRY, len(keys), MAX_REMOVED_PER_ENTRY)
    reads = (get(key) for boundary in boundaries for key in keys[boundary - 1 : boundary + 1])
    operations["see how many keys are left"] = transaction(reads)
    node.write_after_pause(ttl_seconds, operations)
    node.note_hash("after the keys have expired")


def session_budgets(node: Node) -> None:
    """Exceed the session limit with each kind of session."""
    node.change_settings(sessions=3)
    node.open_with_key("oldest-owner")
    renewed = node.open("renewed")
    node.open("abandoned")
    node.renew(renewed, 0)
    node.open("newcomer")
    node.note_hash("after an older session with a key, and three without")
    for number in range(4):
        node.close(node.new_session(f"closed-{number}"))
        node.note_hash(f"after tombstone {number}")
    node.open("after-tombstones")
    node.note_hash("after an open session that follows tombstones")
    for number in range(3):
        node.open_with_key(f"owner-{number}")
    node.note_hash("after four sessions with keys")
    node.open("only-one-without-keys")
    node.note_hash("after a command whose own session is the only one without keys")

    # Below level 13, only an unfinished eviction leaves 16 times as many sessions with keys as the limit.
    node.change_settings(sessions=64)
    node.fill([attach(f"{number:04}") for number in range(MAX_SESSION_KEYS)], node.open("large"))
    owners = [node.open_with_key(f"crowd-{number}") for number in range(16)]
    node.change_settings(sessions=1)
    node.open_with_key("beyond-the-limit")
    node.write("attach a second key", attach("second"), owners[-1])
    node.open_with_key(f"{LEASE}exempt")
    node.note_hash("after the limit was lowered")


RULES = {
    rule.__name__.replace("_", "-"): rule
    for rule in (creation_indexes, leases, lease_limits, hidden_keys, session_budgets)
}


def main() -> None:
    """Record one rule at one level."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the folder with raft and raft-ctl")
    parser.add_argument("rule", choices=RULES)
    parser.add_argument("level", type=int, help="the feature level")
    parser.add_argument("--pin", action="store_true", help="set MaxFeatureLevel, since the programs have a higher level")
    arguments = parser.parse_args()

    rule = RULES[arguments.rule]
    options = f"MaxFeatureLevel = {arguments.level}\n" if arguments.pin else ""
    if rule is hidden_keys:
        # Log time counts at most one election timeout of a pause.
        options += "ElectionTimeout = 30s\n"
    node = Node(arguments.programs.absolute(), arguments.level, options)
    rule(node)
    shut_down(node.process)
    result = Path(__file__).resolve().parent / "rules" / f"{arguments.rule}-{arguments.level}"
    result.parent.mkdir(exist_ok=True)
    # Their zeros would be most of the tarball.
    for spare in WORK.glob("data/1/log/spare-*.tmp"):
        spare.unlink()
    pack(result.with_suffix(".tar.gz"), WORK / "data", "1")
    result.with_suffix(".txt").write_text("".join(f"{line}\n" for line in node.lines))
    shutil.rmtree(WORK)


main()
