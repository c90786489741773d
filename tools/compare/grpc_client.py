"""Just enough of gRPC and protobuf to send prebuilt requests to etcd's API, with little CPU time and no package."""

import socket
import struct
import time
from collections.abc import Iterator
from urllib.parse import unquote

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
HEADER_TABLE_SIZE, INITIAL_WINDOW_SIZE = 1, 4
CANCEL = 8
DEFAULT_WINDOW, MAX_WINDOW, MAX_FRAME_BYTES = 65_535, 2**31 - 1, 16_384
# HPACK's Huffman code is canonical, so the symbols of each length define it. The longer codes are rare.
HUFFMAN_SYMBOLS = {
    5: "012aceiost",
    6: " %-./3456789=A_bdfghlmnpru",
    7: ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: "&*,;XZ",
    10: '!"()?',
    11: "'+|",
    12: "#>",
    13: "\0$@[]~",
    14: "^}",
    15: "<`{",
}


class GrpcError(OSError):
    def __init__(self, code: int, message: str) -> None:
        super().__init__(f"code {code}: {message}")
        self.code = code
        self.message = message


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(data: Iterator[int]) -> int:
    byte = next(data)
    return byte if byte < 128 else byte & 127 | read_varint(data) << 7


def field(number: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def integer_field(message: bytes, number: int) -> int:
    """The message may contain only varints and fields with a length."""
    data = iter(message)
    for tag in data:
        value = read_varint(data)
        if tag == number << 3:
            return value
        for _ in range(value if tag & 7 == 2 else 0):
            next(data)
    return 0


def decode_huffman(data: bytes) -> str:
    text = ""
    # The bits of the current symbol, and their distance from the first code of that length.
    length = offset = 0
    for bit in "".join(f"{byte:08b}" for byte in data):
        length, offset = length + 1, offset * 2 + int(bit)
        symbols = HUFFMAN_SYMBOLS.get(length, "")
        if offset < len(symbols):
            text += symbols[offset]
            length = offset = 0
        else:
            offset -= len(symbols)
    return text


def decode_headers(block: bytes) -> dict[str, str]:
    """Omits the names of HPACK's static table. The dynamic table must be turned off."""
    data = iter(block)

    def integer(first: int, mask: int) -> int:
        return first & mask if first & mask < mask else mask + read_varint(data)

    def string() -> str:
        first = next(data)
        raw = bytes(next(data) for _ in range(integer(first, 127)))
        return decode_huffman(raw) if first & 128 else raw.decode()

    headers = {}
    for first in data:
        if first & 128:  # an indexed field
            integer(first, 127)
        elif first >> 5 == 1:  # the size of the dynamic table
            integer(first, 31)
        elif integer(first, 63 if first & 64 else 15):  # a value with an indexed name
            string()
        else:
            name = string()
            headers[name] = string()
    return headers


def frame(kind: int, flags: int, stream: int, payload: bytes | memoryview = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def framed(message: bytes) -> bytes:
    """The body of a request, which many clients can share."""
    return struct.pack(">xI", len(message)) + message


class GrpcClient:
    """One connection, with one call at a time. After any error but a GrpcError, it is unusable."""

    def __init__(self, host: str, port: int, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.socket = socket.create_connection((host, port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")
        self.stream = -1
        self.window = self.stream_window = self.initial_window = DEFAULT_WINDOW
        settings = frame(SETTINGS, 0, 0, struct.pack(">HIHI", HEADER_TABLE_SIZE, 0, INITIAL_WINDOW_SIZE, MAX_WINDOW))
        credit = frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", MAX_WINDOW - DEFAULT_WINDOW))
        self.socket.sendall(PREFACE + settings + credit)

    def close(self) -> None:
        self.file.close()
        self.socket.close()

    def call(self, method: str, body: bytes) -> bytes:
        """Returns the response's message. Those of a connection may have 2 GiB in all."""
        deadline = time.monotonic() + self.timeout_s
        self.open_stream(method)
        unsent, response = memoryview(body), b""
        while True:
            if (remaining_s := deadline - time.monotonic()) <= 0:
                raise TimeoutError("timed out")
            self.socket.settimeout(remaining_s)
            unsent = self.send_data(unsent)
            kind, flags, payload = self.receive()
            if kind == DATA:
                response += payload
            elif kind == RST_STREAM:
                raise ConnectionError(f"the server reset the stream with code {int.from_bytes(payload)}")
            elif kind == HEADERS and flags & END_STREAM:
                if unsent:
                    self.socket.sendall(frame(RST_STREAM, 0, self.stream, struct.pack(">I", CANCEL)))
                trailers = decode_headers(payload)
                if code := int(trailers["grpc-status"]):
                    raise GrpcError(code, unquote(trailers.get("grpc-message", "")))
                return response[5:]

    def open_stream(self, method: str) -> None:
        self.stream += 2
        self.stream_window = self.initial_window
        headers = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}", ":authority": "localhost"}
        headers |= {"content-type": "application/grpc", "te": "trailers"}
        headers["grpc-timeout"] = f"{round(self.timeout_s * 1000)}m"
        block = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items())
        self.socket.sendall(frame(HEADERS, END_HEADERS, self.stream, block.encode()))

    def send_data(self, unsent: memoryview) -> memoryview:
        """Sends what the windows allow, and returns the rest."""
        frames = []
        while (size := min(len(unsent), self.window, self.stream_window, MAX_FRAME_BYTES)) > 0:
            frames.append(frame(DATA, END_STREAM if size == len(unsent) else 0, self.stream, unsent[:size]))
            unsent = unsent[size:]
            self.window -= size
            self.stream_window -= size
        if frames:
            self.socket.sendall(b"".join(frames))
        return unsent

    def read(self, size: int) -> bytes:
        if len(data := self.file.read(size)) < size:
            raise ConnectionError("the connection has ended")
        return data

    def receive(self) -> tuple[int | None, int, bytes]:
        """Handles one frame. The kind is None unless the frame belongs to the current call."""
        head, flags, stream = struct.unpack(">IBI", self.read(9))
        kind, payload = head & 255, self.read(head >> 8)
        if kind == SETTINGS and not flags & ACK:
            initial_window = dict(struct.iter_unpack(">HI", payload)).get(INITIAL_WINDOW_SIZE, self.initial_window)
            self.stream_window += initial_window - self.initial_window
            self.initial_window = initial_window
            self.socket.sendall(frame(SETTINGS, ACK, 0))
        elif kind == PING and not flags & ACK:
            self.socket.sendall(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE and stream == 0:
            self.window += int.from_bytes(payload)
        elif kind == WINDOW_UPDATE and stream == self.stream:
            self.stream_window += int.from_bytes(payload)
        elif kind == GOAWAY:
            raise ConnectionError("the server sent GOAWAY")
        return kind if stream == self.stream else None, flags, payload
