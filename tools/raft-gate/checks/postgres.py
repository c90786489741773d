"""PostgreSQL servers with Patroni on loopback, and clients that write to them all the time."""

import json
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from programs import Program, free_ports

# Patroni's own defaults, in seconds.
TTL, LOOP_WAIT, RETRY_TIMEOUT = 30, 10, 10


class Server(Program):
    """A PostgreSQL server and the Patroni that looks after it, as on a host of their own."""

    def __init__(self, name: str, directory: Path, user: str | None, etcd: list[str]) -> None:
        """Writes Patroni's configuration. `etcd` has the addresses of the etcd servers."""
        self.port, self.control_port = free_ports(2)
        self.data = directory / name
        self.configuration = directory / f"{name}.json"
        self.configuration.write_text(json.dumps(self.settings(name, etcd), indent=1))
        super().__init__(name, ["patroni", str(self.configuration)], directory, user)

    def settings(self, name: str, etcd: list[str]) -> dict[str, Any]:
        """Returns what docs/guide/reference/etcd.md configures, for loopback."""
        binaries = subprocess.run(["pg_config", "--bindir"], check=True, capture_output=True)
        local = "127.0.0.1/32 trust"
        control = f"127.0.0.1:{self.control_port}"
        times = {"ttl": TTL, "loop_wait": LOOP_WAIT, "retry_timeout": RETRY_TIMEOUT}
        return {
            "scope": "test",
            "name": name,
            "restapi": {"listen": control, "connect_address": control},
            "etcd3": {"hosts": etcd},
            "bootstrap": {
                "dcs": {**times, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}},
                "initdb": ["data-checksums", {"encoding": "UTF8"}],
            },
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "data_dir": str(self.data),
                "bin_dir": binaries.stdout.decode().strip(),
                "pgpass": f"{self.data}.pgpass",
                "remove_data_directory_on_rewind_failure": True,
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "pg_hba": [f"host all all {local}", f"host replication replicator {local}"],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
            },
        }

    def processes(self) -> list[int]:
        """Lists PostgreSQL's processes, then Patroni: PostgreSQL outlives a Patroni that ends."""
        try:
            first = int((self.data / "postmaster.pid").read_text().split()[0])
            if Path(f"/proc/{first}/cwd").resolve() != self.data:
                raise ProcessLookupError  # The file is old, and the number another program's.
            children = Path(f"/proc/{first}/task/{first}/children").read_text()
            own = [first, *map(int, children.split())]
        except (OSError, IndexError):
            own = []
        return own + super().processes()

    def members(self) -> list[dict[str, Any]]:
        """Asks Patroni for the members of the cluster."""
        url = f"http://127.0.0.1:{self.control_port}/cluster"
        try:
            with urllib.request.urlopen(url, timeout=5) as answer:
                members: list[dict[str, Any]] = json.load(answer)["members"]
                return members
        except (OSError, ValueError, KeyError):
            return []

    def psql(self) -> list[str]:
        """Returns the command that connects to this server."""
        address = f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres"
        return ["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", f"{address} connect_timeout=5"]


class Row(NamedTuple):
    """A row that a server has acknowledged, and the timeline at which it wrote then."""

    number: int
    server: str
    timeline: int
    sent: float
    acknowledged: float


class Writer(threading.Thread):
    """A client that writes to one server whenever that accepts it, and never waits for another."""

    TABLE = "create table rows (number bigint primary key, server text)"
    INSERT = (
        "insert into rows values ({}, '{}')"
        " returning ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int;\n"
    )

    def __init__(self, server: Server, numbers: Iterator[int]) -> None:
        """Takes the numbers that the rows get."""
        super().__init__(daemon=True)
        self.server = server
        self.numbers = numbers
        self.rows: list[Row] = []
        self.is_stopped = False

    def run(self) -> None:
        """Connects again after each failure."""
        while not self.is_stopped:
            with subprocess.Popen(
                self.server.psql(),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                text=True,
            ) as psql:
                try:
                    self.write(psql)
                except BrokenPipeError:
                    pass  # It has noticed by itself that the server is gone.
                psql.kill()
            time.sleep(0.2)

    def write(self, psql: "subprocess.Popen[str]") -> None:
        """Writes rows until one fails."""
        assert psql.stdin and psql.stdout
        while not self.is_stopped:
            number, sent = next(self.numbers), time.monotonic()
            psql.stdin.write(self.INSERT.format(number, self.server.name))
            psql.stdin.flush()
            timeline = psql.stdout.readline()
            if not timeline:
                return
            row = Row(number, self.server.name, int(timeline), sent, time.monotonic())
            self.rows.append(row)
            time.sleep(0.02)
