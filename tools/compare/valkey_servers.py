"""Valkey with two replicas. All three sync every write."""

# systems.py has no annotations.
# mypy: allow-untyped-calls

import re
import shutil
from contextlib import closing

from clients import RedisClient
from contenders import Contender
from systems import NODES, PATIENCE, ROOT, Load, free_ports, listens, run, until

REPLICAS = NODES - 1
# tools/setup/install-test-tools puts it into the first place.
SERVER = shutil.which(ROOT / "target/valkey/bin/valkey-server") or shutil.which("valkey-server")


class Valkey(Contender):
    name = "valkey"
    protocol = "valkey"

    def installed_version(self) -> str:
        if not SERVER:
            raise SystemExit("valkey-server is missing: run tools/setup/install-test-tools")
        return re.sub(r".*v=(\S+).*", r"Valkey \1", run([SERVER, "--version"]).strip())

    def start(self) -> None:
        self.port, *self.replicas = free_ports(NODES)
        self.serve(self.port)
        for port in self.replicas:
            self.serve(port, "--replicaof", "127.0.0.1", self.port)
        self.await_replicas()

    def serve(self, port: int, *flags: object) -> None:
        directory = self.directory / str(port)
        directory.mkdir()
        place = ["--bind", "127.0.0.1", "--port", port, "--dir", directory]
        storage = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
        self.spawn([SERVER, *place, *storage, "--repl-diskless-sync-delay", 0, *flags])
        until(lambda: listens(port), "the start of Valkey")

    def await_replicas(self) -> None:
        """Waits until both replicas have synced a write."""
        with closing(RedisClient(self.port)) as client:
            until(
                lambda: client.call("INFO", "replication").count("state=online") == REPLICAS,
                "the start of Valkey's replicas",
            )
            client.call("SET", "started", 1)
            if client.call("WAITAOF", 1, REPLICAS, PATIENCE * 1000) != [1, REPLICAS]:
                raise SystemExit("Valkey's replicas don't sync")


class PromptedValkey(Valkey):
    """The generator prompts the replicas to report their syncs; socket-load/src/prompts.rs says why."""

    name = "prompted"

    def generator(self, load: Load, seconds: float) -> list[object]:
        return [*super().generator(load, seconds), *self.replicas]
