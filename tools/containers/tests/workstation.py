"""The operator's machine. It has the files of `raft-ctl init`, and reaches only forwarded ports."""

import ctypes
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from engine import HOST_NUMBERS, ROOT, Container, Engine, ip, run
from scenarios.load import retry

NODE_PORT = 3111
# Not root, and not the user of the image.
USER = 1000
CLONE_NEWNET = 0x40000000

FindContainer = Callable[[], Container]


def address(number: int) -> str:
    """Where the workstation reaches a node, as docs/guide/how-to/containers.md says."""
    return f"127.0.0.1:311{number}"


def copy_stream(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


class Workstation:
    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.directory = engine.directory / "workstation"
        self.directory.mkdir()
        engine.directory.chmod(0o711)
        os.chown(self.directory, USER, USER)
        self.namespace = f"workstation{next(HOST_NUMBERS)}"
        ip(f"netns add {self.namespace}")
        ip(f"-n {self.namespace} link set lo up")
        # Only root may enter the directory of the unpacked image.
        run("install", ROOT / "usr/bin/raft-ctl", "/run")
        self.options = ["--timeout=30s"]

    def add_file(self, name: str, content: bytes) -> None:
        file = self.directory / name
        file.write_bytes(content)
        file.chmod(0o600)
        os.chown(file, USER, USER)

    def ctl(self, line: str) -> str:
        words = ["nsenter", f"--net=/run/netns/{self.namespace}", f"-S{USER}", f"-G{USER}"]
        return run(*words, "/run/raft-ctl", *self.options, *line.split(), cwd=self.directory)

    def init(self, options: str = "") -> None:
        self.ctl(f"init {options} {address(1)} {address(2)} {address(3)}")

    def add_user(self, name: str, rights: str) -> str:
        """Returns a token."""
        retry("a role", lambda: self.ctl(f"role set {name} {rights}"))
        retry("a user", lambda: self.ctl(f"user add {name} --role {name}"))
        return retry("a token", lambda: self.ctl(f"user token {name}")).strip()

    def keys_in(self, container: Container) -> set[str]:
        """The names of the workstation's private keys that a container has in /etc/raft."""
        files = Path(f"/proc/{container.pid}/root/etc/raft").rglob("*")
        contents = {file.read_bytes() for file in files if file.is_file()}
        keys = self.directory.glob("tls/*.key")
        return {key.stem for key in keys if key.read_bytes() in contents}

    def forward(self, port: int, find_container: FindContainer) -> None:
        """Does what a published port or `kubectl port-forward` does, but follows restarts."""
        with ThreadPoolExecutor(1) as thread:
            listener = thread.submit(self.listen, port).result()
        self.engine.stack.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=self.accept, args=(listener, find_container), daemon=True).start()

    def listen(self, port: int) -> socket.socket:
        """Moves the calling thread to the workstation."""
        with open(f"/run/netns/{self.namespace}") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
        return socket.create_server(("127.0.0.1", port))

    def accept(self, listener: socket.socket, find_container: FindContainer) -> None:
        with suppress(OSError), listener:
            while True:
                client, _ = listener.accept()
                arguments = (client, find_container)
                threading.Thread(target=self.relay, args=arguments, daemon=True).start()

    def relay(self, client: socket.socket, find_container: FindContainer) -> None:
        with suppress(OSError, KeyError), client:
            target = (find_container().address, NODE_PORT)
            with socket.create_connection(target) as node:
                threading.Thread(target=copy_stream, args=(client, node), daemon=True).start()
                copy_stream(node, client)
