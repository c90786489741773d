#!/usr/bin/env python3
"""A client of the node's own protocol. docs/guide/how-to/write-a-client.md explains its steps.

usage: client.py HOST:PORT[,HOST:PORT...] (put KEY VALUE | get KEY | del KEY | incr KEY | scan PREFIX)

It finds the leader, and numbers its writes in a session, so that each takes effect once even if the leader fails.

  RAFT_TOKEN                the user's token
  RAFT_CA                   the file with the cluster's CA certificates; turns TLS on, without revocation lists
  RAFT_CERT, RAFT_CERT_KEY  the user's certificate, and its key (default: NAME.key next to the certificate)
  RAFT_CLUSTER_NAME         the cluster that a node's certificate must name (default: any)
"""

import contextlib
import itertools
import os
import re
import secrets
import socket
import ssl
import struct
import sys
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# From docs/specs/wire-protocol.md.
HELLO_MAGIC, RESPONSE_MAGIC = b"\xf7RAFT\r\nH", b"\xf7RAFT\r\nA"
VERSIONS, FEATURE_LEVELS, CLIENT_ROLE = (1, 1), (0, 1), 2
NOT_ADMITTED = (4, 26)  # the verdicts `authentication` and `stranger`
REQUEST, GOODBYE = 0x20, 0x30  # kinds of frames
WRITE, LINEARIZABLE_READ = b"\x01", b"\x02\x00"  # operations
DONE, ANSWER, REFUSED = 1, 2, 3  # outcomes
FINAL_REJECTIONS = {5, 6, 15, 16, 18, 20, 21}
MAX_FRAME_BYTES, REQUEST_HEADER_BYTES = 8_392_714, 22

# From docs/specs/state-machine.md.
PUT, DELETE, INCR, OPEN_SESSION, CLOSE_SESSION = b"\x01", b"\x02", b"\x04", b"\x10", b"\x11"  # commands
NO_SESSION, IN_SESSION = b"\x00", b"\x01"
GET, SCAN, SESSION = b"\x01", b"\x02", b"\x03"  # queries
KEY_AND_VALUE, LAST_PAGE = 2, 0  # tags in a scan's page
COMMAND_REFUSED = 0  # a response
COMMAND_ERRORS = {1: "not_a_number", 2: "overflow", 3: "session_forgotten", 4: "number_forgotten"}

ATTEMPT_SECONDS = 5


class RequestError(Exception):
    """A request has failed, and has no effect."""

    def __init__(self, text: str, is_final: bool = True, leader: str = "") -> None:
        super().__init__(text)
        self.is_final, self.leader = is_final, leader


class UnknownOutcomeError(Exception):
    """A write may have taken effect, or may still do so."""


def counted(data: bytes, width: int = 4) -> bytes:
    """Encodes bytes(width)."""
    return len(data).to_bytes(width, "little") + data


def sealed(body: bytes, magic: bytes = b"") -> bytes:
    """Adds the total length and the checksum. A hello has its magic before them; a frame has none."""
    head = magic + struct.pack("<I", len(magic) + 8 + len(body))
    return head + struct.pack("<I", zlib.crc32(head + body)) + body


class Fields:
    """Decodes the fields of a message, one after another."""

    def __init__(self, data: bytes) -> None:
        self.data, self.offset = data, 0

    def take(self, length: int) -> bytes:
        self.offset += length
        if self.offset > len(self.data):
            raise ConnectionError("a message is too short")
        return self.data[self.offset - length : self.offset]

    def number(self, width: int = 8, signed: bool = False) -> int:
        return int.from_bytes(self.take(width), "little", signed=signed)

    def counted(self, width: int = 4) -> bytes:
        return self.take(self.number(width))

    def text(self, width: int) -> str:
        return self.counted(width).decode(errors="replace")


@dataclass
class Tls:
    ca: str
    certificate: str | None = None
    key: str | None = None
    cluster_name: str | None = None

    def __post_init__(self) -> None:
        self.context = ssl.create_default_context(cafile=self.ca)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_3
        # A certificate names a node, not its host, so `wrap` checks the name. The chain is still verified.
        self.context.check_hostname = False
        if self.certificate:
            self.context.load_cert_chain(self.certificate, self.key or Path(self.certificate).with_suffix(".key"))

    def wrap(self, plain: socket.socket) -> ssl.SSLSocket:
        """Starts TLS, and makes sure that the other side is a node before it gets the token."""
        try:
            secure = self.context.wrap_socket(plain)
        except ssl.SSLCertVerificationError as error:
            raise RequestError(f"the node's certificate isn't trusted: {error.verify_message}") from error
        alternative_names = (secure.getpeercert() or {}).get("subjectAltName", ())
        names = [str(entry[1]).lower() for entry in alternative_names if entry[0] == "DNS"]
        cluster = re.escape(self.cluster_name.lower()) if self.cluster_name else ".+"
        if not any(re.fullmatch(rf"node-[1-9][0-9]*\.{cluster}\.raft\.internal", name) for name in names):
            secure.close()
            raise RequestError(f"the certificate names {names}, not a node of {self.cluster_name or 'a cluster'}")
        return secure


class Connection:
    """A connection to one node, with one request in flight at a time."""

    def __init__(self, address: str, token: bytes, tls: Tls | None) -> None:
        host, _, port = address.rpartition(":")
        # The node gets a second to report its own timeout.
        plain = socket.create_connection((host.strip("[]"), int(port)), ATTEMPT_SECONDS + 1)
        with tls.wrap(plain) if tls else plain as connected:
            self.stream = connected.makefile("rwb")  # keeps the socket open until it is dropped
        hello = struct.pack("<4I100xB10x", *VERSIONS, *FEATURE_LEVELS, CLIENT_ROLE)
        hello += (b"\x01" if token else b"\x00") + counted(token, 2)
        response = self.exchange(sealed(hello, HELLO_MAGIC), RESPONSE_MAGIC)
        response.take(125)  # the fields of fixed width
        _cluster_name, _address, verdict = response.text(1), response.text(1), response.number(2)
        if verdict:
            response.take(16)  # version, feature level and index
            raise RequestError(response.text(2), is_final=verdict in NOT_ADMITTED)

    def exchange(self, message: bytes, magic: bytes = b"") -> Fields:
        """Sends a message, and returns what follows the checksum of the next one that arrives."""
        self.stream.write(message)
        self.stream.flush()
        head = self.stream.read(len(magic) + 8)
        length = int.from_bytes(head[-8:-4], "little")
        body = self.stream.read(length - len(head)) if len(head) < length <= MAX_FRAME_BYTES else b""
        if head + body != sealed(body, magic):
            raise ConnectionError("the connection has ended, or a message is damaged")
        return Fields(body)

    def request(self, operation: bytes) -> Fields:
        """Returns the fields of the outcome *done* or *answer*. After an OSError, the outcome is unknown."""
        request_id = 1  # needn't differ, because no other request is in flight
        reply = self.exchange(sealed(struct.pack("<BxQI", REQUEST, request_id, ATTEMPT_SECONDS * 1000) + operation))
        kind, _zero = reply.take(2)
        if kind == GOODBYE:
            raise ConnectionError(reply.text(2))
        _id, outcome = reply.number(), reply.number(1)
        if outcome == REFUSED:
            code, _node, _term, leader = reply.number(2), reply.number(2), reply.number(), reply.text(1)
            raise RequestError(reply.text(2), code in FINAL_REJECTIONS, leader)
        if outcome not in (DONE, ANSWER):
            raise ConnectionError(reply.text(2))
        return reply


class Client:
    """A client of a cluster, for one thread. It retries a request for `timeout` seconds."""

    def __init__(self, addresses: list[str], token: bytes = b"", tls: Tls | None = None, timeout: float = 30) -> None:
        self.addresses = itertools.cycle(addresses)
        self.token, self.tls, self.timeout = token, tls, timeout
        self.connection: Connection | None = None
        self.session = b""  # its encoded name and opening time, or empty if none is open
        self.sequence_number = 0
        self.is_in_doubt = False  # whether an attempt of the latest request has an unknown outcome

    def call(self, operation: bytes) -> Fields:
        """Sends a request that is safe to repeat, until a node carries it out."""
        deadline, pause, leader = time.monotonic() + self.timeout, 0.01, ""
        self.is_in_doubt = False
        if REQUEST_HEADER_BYTES + len(operation) > MAX_FRAME_BYTES:
            raise RequestError("the request is too large")
        while True:
            try:
                self.connection = self.connection or Connection(leader or next(self.addresses), self.token, self.tls)
                return self.connection.request(operation)
            except RequestError as error:
                if error.is_final:
                    raise
                problem, leader = str(error), error.leader
            except OSError as error:
                # Without a connection, the request wasn't sent.
                self.is_in_doubt |= self.connection is not None
                problem, leader = str(error), ""
            self.connection = None
            if time.monotonic() > deadline:
                raise RequestError(problem)
            time.sleep(pause)
            pause = min(2 * pause, 1)

    def read(self, query: bytes) -> tuple[int, Fields]:
        """Returns the log time, and the fields of the state machine's response."""
        reply = self.call(LINEARIZABLE_READ + query)
        _read_index, log_time, _heard_ago, _tag = reply.number(), reply.number(), reply.take(9), reply.take(1)
        return log_time, reply

    def submit(self, command: bytes) -> tuple[str, Fields]:
        """Returns the state machine's error, if any, and the fields of its response."""
        reply = self.call(WRITE + command)
        _log_id, tag = reply.take(16), reply.number(1)
        if tag != COMMAND_REFUSED:
            return "", reply
        code = reply.number(1)
        return COMMAND_ERRORS.get(code, f"error {code} of the state machine"), reply

    def open_session(self) -> None:
        # No other client has this name, so the session needs no nonce.
        name = counted(f"python-{secrets.token_hex(16)}".encode(), 1)
        # The opening time can be rejected if the leader changes, or a session is evicted, just after the read.
        for _ in range(3):
            log_time, _state = self.read(SESSION + name)
            session, default_timeout = name + struct.pack("<Q", log_time), bytes(8)
            error, _response = self.submit(OPEN_SESSION + NO_SESSION + session + default_timeout)
            if not error:
                self.session, self.sequence_number = session, 0
                return
        raise RequestError(f"can't open a session: {error}")

    def write(self, code: bytes, fields: bytes) -> Fields:
        """Runs a command at most once, and returns the fields of its response."""
        while True:
            if not self.session:
                self.open_session()
            self.sequence_number += 1
            # No earlier response is awaited, so this is also the lowest number.
            numbers = struct.pack("<QQ", self.sequence_number, self.sequence_number)
            try:
                error, response = self.submit(code + IN_SESSION + self.session + numbers + fields)
            except RequestError as failure:
                if self.is_in_doubt:
                    raise UnknownOutcomeError(f"the write may or may not take effect: {failure}") from failure
                raise
            if not error:
                return response
            if error not in ("session_forgotten", "number_forgotten"):
                raise RequestError(error)
            # A new session wouldn't recognize an earlier attempt, so continue only if none can have run.
            self.session = b""
            if self.is_in_doubt:
                raise UnknownOutcomeError(f"the write may or may not have taken effect: {error}")

    def close(self) -> None:
        """Tries once to close the session, which otherwise expires."""
        if self.connection and self.session:
            with contextlib.suppress(OSError, RequestError):
                self.connection.request(WRITE + CLOSE_SESSION + NO_SESSION + self.session)
        self.connection, self.session = None, b""

    def put(self, key: bytes, value: bytes) -> int:
        """Returns the key's new version."""
        return self.write(PUT, counted(key) + counted(value)).number()

    def delete(self, key: bytes) -> bool:
        """Returns whether the key existed."""
        return self.write(DELETE, counted(key)).number(1) == 1

    def incr(self, key: bytes, amount: int = 1) -> int:
        """Returns the key's new value."""
        response = self.write(INCR, counted(key) + struct.pack("<q", amount))
        _version = response.number()
        return response.number(signed=True)

    def get(self, key: bytes) -> bytes | None:
        _, response = self.read(GET + struct.pack("<I", 1) + counted(key))
        _count, is_found = response.number(4), response.number(1)
        if not is_found:
            return None
        _stamp = response.take(16)
        return response.counted()

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the keys with this prefix in order, with their values. Each page shows the store when it is read."""
        flags, cursor, to, page_limits = b"\x00", b"", b"", struct.pack("<II", 1000, 1 << 20)
        while True:
            _, page = self.read(SCAN + flags + counted(prefix) + counted(cursor) + counted(to) + page_limits)
            while (tag := page.number(1)) == KEY_AND_VALUE:
                key, _stamp, value = page.counted(), page.take(16), page.counted()
                yield key, value
            if tag == LAST_PAGE:
                return
            cursor = page.counted()


def client_from_environment(addresses: str) -> Client:
    ca, certificate, key, cluster = (os.getenv(f"RAFT_{name}") for name in ("CA", "CERT", "CERT_KEY", "CLUSTER_NAME"))
    if certificate and not ca:
        raise ValueError("RAFT_CERT needs RAFT_CA, the file with the cluster's CA certificates")
    tls = Tls(ca, certificate, key, cluster) if ca else None
    return Client(addresses.split(","), os.environb.get(b"RAFT_TOKEN", b""), tls)


def main(addresses: str = "", *words: str) -> None:
    with contextlib.closing(client_from_environment(addresses)) as client:
        match [os.fsencode(word) for word in words]:
            case [b"put", key, value]:
                print("version", client.put(key, value))
            case [b"get", key]:
                print(repr(client.get(key)))
            case [b"del", key]:
                print("deleted" if client.delete(key) else "no such key")
            case [b"incr", key]:
                print(client.incr(key))
            case [b"scan", prefix]:
                for key, value in client.scan(prefix):
                    print(repr(key), repr(value))
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except (OSError, RequestError, UnknownOutcomeError, ValueError) as failure:
        sys.exit(f"error: {failure}")
