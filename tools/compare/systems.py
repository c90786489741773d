"""The systems that are compared: each is started on loopback, put under load, and stopped."""

import csv
import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
import urllib.request
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
BUILT = TARGET / "release"
ETCD_LOAD = TARGET / "compare" / "release" / "etcd-load"

NODES = 3

# These would have the programs use another cluster.
for name in [name for name in os.environ if name.startswith("RAFT_")]:
    del os.environ[name]

# How long a system may take until it serves, in seconds.
PATIENCE = 60

# Below the ephemeral ports, so that no connection takes the port of a node that is restarted.
PORTS = itertools.cycle(range(23000, 24000))


@dataclass(frozen=True)
class Load:
    """What clients do."""

    op: str
    clients: int
    depth: int
    value_size: int = 256
    keys: int = 100_000
    # Whether raft-ctl also measures the disk and the network, which takes seconds.
    limits: bool = False


def run(command, **options):
    """Runs a command to its end and gives what it prints."""
    done = subprocess.run(
        [str(word) for word in command], stdout=subprocess.PIPE, text=True, check=False, **options
    )
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(map(str, command))} ended with {done.returncode}")
    return done.stdout


def free_ports(count):
    """Ports on which nobody listens."""
    return list(itertools.islice(filter(is_free, PORTS), count))


def is_free(port):
    with suppress(OSError), socket.socket() as probe:
        probe.bind(("127.0.0.1", port))
        return True
    return False


def until(is_so, what, pause_s=0.05):
    """Waits for a condition, and returns its value."""
    end = time.monotonic() + PATIENCE
    while not (value := is_so()):
        if time.monotonic() > end:
            raise SystemExit(f"{what} took more than {PATIENCE} s")
        time.sleep(pause_s)
    return value


def processor_seconds(process):
    """How long all threads of a process have been running."""
    threads = Path(f"/proc/{process.pid}/task").iterdir()
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


class System:
    """Processes with their data in a directory, from `with` until its end."""

    name = ""

    def __init__(self, directory):
        self.directory = Path(directory) / self.name
        self.processes = []

    def __enter__(self):
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        self.processes = []
        shutil.rmtree(self.directory, ignore_errors=True)

    def spawn(self, command):
        """Starts a process, which writes into a file beside its data."""
        self.processes.append(self.launch(command, len(self.processes)))

    def launch(self, command, number):
        with open(self.directory / f"{number}.log", "ab") as log:
            return subprocess.Popen(
                [str(word) for word in command],
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )

    def restart(self, process):
        """Kills a process, and starts it again on its data."""
        process.kill()
        process.wait()
        number = self.processes.index(process)
        self.processes[number] = self.launch(process.args, number)

    def anonymous_bytes(self):
        """The anonymous resident memory of each node."""
        texts = [Path(f"/proc/{it.pid}/status").read_text() for it in self.processes[:NODES]]
        return [int(re.search(r"RssAnon:\s*(\d+)", text)[1]) * 1024 for text in texts]

    def processor_seconds(self):
        """How long all threads of all processes have been running."""
        return sum(map(processor_seconds, self.processes))

    def with_cost(self, leader, requests):
        """The figures of `requests()`, with the leader's processor time for each request."""
        before = processor_seconds(leader)
        found = requests()
        return found | {"leader_us": (processor_seconds(leader) - before) * 1e6 / found["ops"]}


def bench(load, seconds):
    """The words by which raft-ctl does this."""
    return (
        *("bench", load.op, "--json", "--clients", load.clients, "--depth", load.depth),
        *("--value-size", load.value_size, "--keys", load.keys, "--seconds", seconds),
    )


class Raft(System):
    """Three nodes of this project with their defaults."""

    name = "raft"

    # More lines for raft.ini, in sections of their own.
    settings = ""
    nodes = NODES

    def start(self):
        text = "[Cluster]\nName = compare\nDataDirectory = data\n[Nodes]\n"
        text += "".join(f"Node{number} = N{number}\n" for number in range(1, self.nodes + 1))
        for number, port in enumerate(free_ports(self.nodes), 1):
            text += f"[Node.N{number}]\nHost = 127.0.0.1\nPort = {port}\n"
        (self.directory / "raft.ini").write_text(text + self.settings)
        for number in range(1, self.nodes + 1):
            self.spawn([self.program("raft"), "-c", "raft.ini", "-n", number])
        self.control("-t", f"{PATIENCE}s", "wait", "--leader")

    def program(self, name):
        return BUILT / name

    def control(self, *words):
        """Runs raft-ctl with these words."""
        return run([self.program("raft-ctl"), "-c", "raft.ini", *words], cwd=self.directory)

    def load(self, load, seconds):
        # A warm-up would take processor time for requests that aren't counted.
        words = [*bench(load, seconds), "--warm-up", 0, *([] if load.limits else ["--no-limits"])]
        leader = self.processes[self.leader() - 1]
        return self.with_cost(leader, lambda: json.loads(self.control(*words)))

    def start_load(self, load, seconds):
        """The same in the background, for whoever looks at the nodes meanwhile."""
        command = [self.program("raft-ctl"), "-c", "raft.ini", *bench(load, seconds), "--no-limits"]
        words = [str(word) for word in command]
        return subprocess.Popen(words, cwd=self.directory, stdout=subprocess.DEVNULL)

    def fill(self, keys):
        """Writes each key once."""
        # Reads are preceded by that.
        self.control("bench", "get", "--no-limits", "--keys", keys, "--seconds", 1, "--json")

    def leader(self):
        """The number of the node that leads."""
        return json.loads(self.control("status", "--json"))["leader"]

    def entries(self):
        """How many entries the log has had."""
        nodes = json.loads(self.control("status", "--json"))["nodes"]
        return max(node["last"] for node in nodes if node["up"])

    @staticmethod
    def version():
        return run([BUILT / "raft", "--version"]).strip()


class OverGrpc:
    """Load by etcd's API, at the port that `endpoint` tells."""

    # How many keys were written, all of them.
    filled = 0

    def load(self, load, seconds):
        if load.op == "get" and self.filled < load.keys:
            self.fill(load.keys)
        found = json.loads(
            run(
                [ETCD_LOAD, load.op, "--endpoint", f"127.0.0.1:{self.endpoint()}"]
                + ["--clients", load.clients, "--depth", load.depth, "--keys", load.keys]
                + ["--value-size", load.value_size, "--seconds", seconds, "--warm-up", 0]
            )
        )
        if found["errors"]:
            print(f"{self.name}: {found['errors']} requests of {load.op} have failed", file=sys.stderr)
        return found

    def fill(self, keys, value_size=256):
        self.load(Load("fill", 64, 32, value_size, keys), 0)
        self.filled = keys


class Etcd(OverGrpc, System):
    """Three members with etcd's defaults, but for a larger quota."""

    name = "etcd"

    # More flags for each member.
    flags: tuple[str, ...] = ()

    def start(self):
        ports = free_ports(2 * NODES)
        self.clients, peers = ports[:NODES], ports[NODES:]
        members = ",".join(f"n{at}=http://127.0.0.1:{port}" for at, port in enumerate(peers))
        for at, (client, peer) in enumerate(zip(self.clients, peers)):
            client, peer = f"http://127.0.0.1:{client}", f"http://127.0.0.1:{peer}"
            self.spawn(
                ["etcd", "--name", f"n{at}", "--data-dir", f"n{at}"]
                + ["--listen-client-urls", client, "--advertise-client-urls", client]
                + ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
                + ["--initial-cluster", members, "--quota-backend-bytes", "8000000000", *self.flags]
            )
        until(self.leader, "the election of etcd")

    def leader(self):
        """The port of the member that leads."""
        for port in self.clients:
            url = f"http://127.0.0.1:{port}/v3/maintenance/status"
            with suppress(OSError, KeyError):
                with urllib.request.urlopen(url, b"{}", timeout=1) as answer:
                    status = json.load(answer)
                if status["leader"] == status["header"]["member_id"]:
                    return port
        return None

    def endpoint(self):
        return self.leader()

    @staticmethod
    def version():
        return run(["etcd", "--version"]).splitlines()[0].replace("Version: ", "")


def redis_benchmark(port, load, seconds):
    """Puts a load on whatever speaks the protocol of Redis."""
    # It counts requests, not seconds: the first ones tell how many those are.
    warm_up = redis_requests(port, load, 50 * load.clients * load.depth)
    found = redis_requests(port, load, int(warm_up["ops_per_second"] * seconds) + 1)
    return found | {"ops": warm_up["ops"] + found["ops"]}


def redis_requests(port, load, requests):
    """Sends so many requests."""
    if load.op == "eval":
        what = ["eval", "return redis.call('incr', KEYS[1])", 1, "counter:__rand_int__"]
    else:
        what = ["-t", {"put": "set"}.get(load.op, load.op)]
    lines = run(
        ["redis-benchmark", "-p", port, "--csv", "-n", requests, "-c", load.clients]
        + ["-P", load.depth, "-d", load.value_size, "-r", load.keys]
        + what
    ).splitlines()
    names, figures = csv.reader(lines[-2:])
    found = dict(zip(names, figures))
    return {
        "ops": requests,
        "ops_per_second": float(found["rps"]),
        "p50_us": float(found["p50_latency_ms"]) * 1000,
        "p99_us": float(found["p99_latency_ms"]) * 1000,
    }


class Gate(Raft):
    """Three nodes of this project and a gate, which Redis clients use."""

    name = "gate"

    def start(self):
        super().start()
        self.port, self.etcd_port = free_ports(2)
        flags = ["--redis", f"127.0.0.1:{self.port}", "--etcd", f"127.0.0.1:{self.etcd_port}"]
        self.spawn([self.program("raft-gate"), "-c", "raft.ini", *flags])
        until(lambda: listens(self.port) and listens(self.etcd_port), "the start of the gate")

    def load(self, load, seconds):
        return redis_benchmark(self.port, load, seconds)


class GrpcGate(OverGrpc, Gate):
    """The same for clients of etcd."""

    name = "grpc"

    def endpoint(self):
        return self.etcd_port


def listens(port):
    """Whether somebody accepts connections there."""
    with suppress(OSError):
        socket.create_connection(("127.0.0.1", port), 1).close()
        return True
    return False


class Redis(System):
    """One server without replicas that syncs every write before it answers."""

    name = "redis"

    def start(self):
        [self.port] = free_ports(1)
        self.spawn(
            ["redis-server", "--bind", "127.0.0.1", "--port", self.port, "--save", ""]
            + ["--appendonly", "yes", "--appendfsync", "always"]
        )
        until(lambda: listens(self.port), "the start of Redis")

    def load(self, load, seconds):
        return self.with_cost(self.processes[0], lambda: redis_benchmark(self.port, load, seconds))

    @staticmethod
    def version():
        return re.sub(r".*v=(\S+).*", r"Redis \1", run(["redis-server", "--version"]).strip())
