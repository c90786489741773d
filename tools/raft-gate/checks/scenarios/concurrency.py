"""The Go client's package `concurrency`: builds and runs concurrency.go, which has the checks."""

import os
import signal
from functools import partial
from pathlib import Path

from .load import PATIENCE_SECONDS, expect
from .store import Store, output

# Where Debian's golang-etcd-server-dev has the client. With these settings Go downloads nothing.
GO = ["GO111MODULE=off", "GOFLAGS=", f"GOPATH={os.environ.get('GOPATH', '')}:/usr/share/gocode"]
KINDS = ("mutex", "election", "transfer", "audit")


def run(store: Store) -> str:
    source = Path(__file__).with_suffix(".go")
    store.run("env", *GO, "go", "build", "-o", "concurrency", str(source))
    program = store.start("concurrency", "./concurrency", *store.urls)

    def count(kind: str) -> int:
        return output(program).count(kind)

    store.disturb(*(partial(count, kind) for kind in KINDS))
    summary = ", ".join(f"{kind} {count(kind)}" for kind in KINDS)
    program.send(signal.SIGINT)
    assert program.process
    expect("the exit code of concurrency", program.process.wait(PATIENCE_SECONDS), 0)
    return summary
