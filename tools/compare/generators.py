"""The load generators of replicated.py: socket-load, and the workers of two job queues."""

import os
import shutil
import subprocess
from pathlib import Path

from systems import ROOT, TARGET, Load

HERE = Path(__file__).resolve().parent
BUILD_DIRECTORY = TARGET / "compare"
SOCKET_LOAD = BUILD_DIRECTORY / "release" / "socket-load"
NODE_MODULES = os.environ.get("NODE_PATH", ROOT / "examples/queues/node_modules")
NODE = ["env", f"NODE_PATH={NODE_MODULES}", "node"]

WORKERS = {
    "bullmq": [*NODE, HERE / "workers/bullmq.js"],
    "sidekiq": ["ruby", HERE / "workers/sidekiq.rb"],
}
# Node.js compiles hot code while it runs. A fixed time would leave a slower system a colder worker.
WARM_UP_JOBS = {"bullmq": 4000, "sidekiq": 500}
# Producers wait while there are this many unfinished jobs for each that can run at a time.
BACKLOG_FACTOR = 4

VERSION_COMMANDS = {
    "bullmq": [*NODE, "-p", "'BullMQ ' + require('bullmq/package.json').version"],
    "sidekiq": ["ruby", "-rsidekiq", "-e", "puts 'Sidekiq ' + Sidekiq::VERSION"],
}
REMEDIES = {
    "bullmq": "run `npm install --prefix examples/queues`",
    "sidekiq": "install Debian's ruby-sidekiq",
}


def build() -> None:
    manifest = HERE / "socket-load/Cargo.toml"
    paths = [f"--manifest-path={manifest}", f"--target-dir={BUILD_DIRECTORY}"]
    subprocess.run(["cargo", "build", "--quiet", "--locked", "--release", *paths], check=True)


def library_version(name: str) -> str:
    words = VERSION_COMMANDS[name]
    if shutil.which(words[0]):
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return done.stdout.strip()
    raise SystemExit(f"{name} is missing: {REMEDIES[name]}")


def command(protocol: str, port: int, load: Load, seconds: float) -> list[object]:
    if load.op in WORKERS:
        backlog = BACKLOG_FACTOR * load.clients
        return [*WORKERS[load.op], port, load.clients, backlog, WARM_UP_JOBS[load.op], seconds]
    return [SOCKET_LOAD, protocol, port, load.op, load.clients, load.depth, load.keys, seconds]
