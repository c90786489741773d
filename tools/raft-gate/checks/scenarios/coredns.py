"""CoreDNS: a record is served as soon as it is written, and no longer once it is deleted."""

import socket
import struct
from ipaddress import IPv4Address

from programs import free_ports

from .load import Failed, Load, expect, retry
from .store import Store

COREFILE = """test:%d {
    bind 127.0.0.1
    errors
    etcd {
        endpoint %s
    }
}
"""
NO_ERROR, NO_SUCH_NAME = 0, 3


def resolve(port: int, host: str) -> str | None:
    """Asks for the A record of HOST.test."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in (host, "test", ""))
    query = struct.pack(">6H", 1, 0, 1, 0, 0, 0) + name + struct.pack(">2H", 1, 1)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(10)
        try:
            client.connect(("127.0.0.1", port))
            client.send(query)
            answer = client.recv(512)
        except OSError as error:
            raise Failed(f"{host}.test: {error!r}") from error
    code = answer[3] & 15
    if code not in (NO_ERROR, NO_SUCH_NAME):
        raise Failed(f"{host}.test: response code {code}")
    return str(IPv4Address(answer[-4:])) if code == NO_ERROR else None


def run(store: Store) -> str:
    [port] = free_ports(1)
    (store.directory / "Corefile").write_text(COREFILE % (port, " ".join(store.urls)))
    store.start("coredns", "coredns", "-conf", "Corefile")
    retry("CoreDNS", lambda: resolve(port, "none"))

    def change(number: int) -> None:
        host, address = f"host{number}", str(IPv4Address("127.1.0.0") + number)
        store.etcdctl(f'put /skydns/test/{host} {{"host":"{address}"}}')
        expect(host, resolve(port, host), address)
        store.etcdctl(f"del /skydns/test/{host}")
        expect(f"the deleted {host}", resolve(port, host), None)

    with Load(store.directory, change) as changes:
        store.disturb(changes.count)
    return f"records {changes}, each resolved and deleted"
