#!/usr/bin/env python3
"""A client of the node's own protocol, as docs/specs/wire-protocol.md and docs/specs/state-machine.md specify it.

usage: client.py HOST:PORT[,HOST:PORT...] (put KEY VALUE | get KEY | del KEY)

It finds the leader, and retries what is safe to retry. It sends RAFT_TOKEN if that is set, and uses no TLS.
"""

import itertools
import os
import socket
import struct
import sys
import time
import zlib

HELLO_MAGIC, ANSWER_MAGIC = b"\xf7RAFT\r\nH", b"\xf7RAFT\r\nA"
VERSIONS, FEATURE_LEVELS, CLIENT_ROLE = (1, 1), (0, 1), 2
REQUEST, GOODBYE = 0x20, 0x30  # kinds of frames
WRITE, LINEARIZABLE_READ = b"\x01", b"\x02\x00"  # operations
PUT, DELETE, GET, NO_SESSION = b"\x01", b"\x02", b"\x01", b"\x00"  # of the state machine
DONE, ANSWER, REFUSED = 1, 2, 3  # outcomes
FINAL_REFUSALS = {5, 6, 15, 16, 18, 20, 21}
MAX_REPLY_BYTES, TIMEOUT_SECONDS, ATTEMPTS = 8_392_714, 10, 16


def counted(data: bytes, width: int = 4) -> bytes:
    """Encodes bytes(width)."""
    return len(data).to_bytes(width, "little") + data


def split_counted(data: bytes, width: int) -> tuple[bytes, bytes]:
    """Decodes bytes(width), and also returns what follows."""
    end = width + int.from_bytes(data[:width], "little")
    return data[width:end], data[end:]


def sealed(body: bytes, magic: bytes = b"") -> bytes:
    """Adds the total length and the checksum. A hello has its magic before them; a frame has none."""
    head = magic + struct.pack("<I", len(magic) + 8 + len(body))
    return head + struct.pack("<I", zlib.crc32(head + body)) + body


class Connection:
    def __init__(self, address: str, token: bytes) -> None:
        host, _, port = address.rpartition(":")
        with socket.create_connection((host.strip("[]"), int(port)), TIMEOUT_SECONDS) as connected:
            self.stream = connected.makefile("rwb")
        party = struct.pack("<4I100xB10x", *VERSIONS, *FEATURE_LEVELS, CLIENT_ROLE)
        method = b"\x01" if token else b"\x00"
        answer = self.exchange(sealed(party + method + counted(token, 2), HELLO_MAGIC), ANSWER_MAGIC)
        _cluster_name, rest = split_counted(answer[125:], 1)  # after the fields of fixed width
        _address, rest = split_counted(rest, 1)
        if rest[:2] != bytes(2):  # the verdict; its text follows version, level and index
            raise ConnectionError(split_counted(rest[18:], 2)[0].decode())

    def exchange(self, message: bytes, magic: bytes = b"") -> bytes:
        """Sends a message, and returns what follows the checksum of the next one that arrives."""
        self.stream.write(message)
        self.stream.flush()
        head = self.stream.read(len(magic) + 8)
        length = int.from_bytes(head[-8:-4], "little")
        body = self.stream.read(length - len(head)) if len(head) < length <= MAX_REPLY_BYTES else b""
        if head + body != sealed(body, magic):
            raise ConnectionError("the connection has ended, or a message is damaged")
        return body

    def request(self, operation: bytes) -> tuple[int, bytes]:
        """Returns the outcome and its fields. Only one request is in flight, so all can have the same id."""
        request_id, default_timeout = 1, 0
        frame = self.exchange(sealed(struct.pack("<BxQI", REQUEST, request_id, default_timeout) + operation))
        if frame[0] == GOODBYE:
            raise ConnectionError(split_counted(frame[2:], 2)[0].decode())
        return frame[10], frame[11:]  # after the kind, a zero and the id


class Client:
    def __init__(self, addresses: list[str], token: bytes = b"") -> None:
        self.addresses = itertools.cycle(addresses)
        self.token = token
        self.connection: Connection | None = None

    def call(self, operation: bytes) -> bytes:
        """Returns the state machine's answer."""
        leader = b""
        for attempt in range(ATTEMPTS):
            try:
                self.connection = self.connection or Connection(leader.decode() or next(self.addresses), self.token)
                outcome, fields = self.connection.request(operation)
                if outcome == DONE:
                    return fields[16:]  # after the log id
                if outcome == ANSWER:
                    return fields[25:]  # after read index, log time and heard ago
                if outcome != REFUSED:
                    raise ConnectionError(split_counted(fields, 2)[0].decode())
                leader, rest = split_counted(fields[12:], 1)  # after the code, the leader's node and its term
                problem = split_counted(rest, 2)[0].decode()
                if int.from_bytes(fields[:2], "little") in FINAL_REFUSALS:
                    break
            except OSError as error:
                if self.connection and operation.startswith(WRITE):
                    # Without a session, a retry could take effect twice.
                    self.connection = None
                    raise ConnectionError(f"the write may or may not take effect: {error}") from error
                leader, problem = b"", str(error)
            self.connection = None
            time.sleep(min(0.01 * 2**attempt, 1))
        raise RuntimeError(problem)

    def put(self, key: bytes, value: bytes) -> int:
        """Returns the key's new version."""
        return int.from_bytes(self.call(WRITE + PUT + NO_SESSION + counted(key) + counted(value))[1:], "little")

    def delete(self, key: bytes) -> bool:
        """Returns whether the key existed."""
        return self.call(WRITE + DELETE + NO_SESSION + counted(key))[1] == 1

    def get(self, key: bytes) -> bytes | None:
        answer = self.call(LINEARIZABLE_READ + GET + struct.pack("<I", 1) + counted(key))
        is_found = answer[5]  # after the kind and the count; a stamp and the value follow
        return split_counted(answer[22:], 4)[0] if is_found else None


def main(addresses: str = "", *words: str) -> None:
    client = Client(addresses.split(","), os.environb.get(b"RAFT_TOKEN", b""))
    match [os.fsencode(word) for word in words]:
        case [b"put", key, value]:
            print("version", client.put(key, value))
        case [b"get", key]:
            print(repr(client.get(key)))
        case [b"del", key]:
            print("deleted" if client.delete(key) else "no such key")
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except (OSError, RuntimeError, ValueError) as failure:
        sys.exit(f"error: {failure}")
