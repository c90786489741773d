"""A stand-in for a container engine: the image under bubblewrap, a bridge, and a DNS server."""

import itertools
import json
import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

from programs import Program, is_served
from scenarios.load import PATIENCE_SECONDS, Failed, wait

CONTAINERS = Path(__file__).resolve().parents[1]
IMAGE = CONTAINERS.parents[1] / "target/packages/image"
DNS_PORT = 53
SUBNET = "10.77.0"
BRIDGE_ADDRESS = f"{SUBNET}.1"
# No address is used twice.
HOST_NUMBERS = itertools.count(2)
BUNDLE = Path("/run/bundle")
ROOT = BUNDLE / "rootfs"
WHO_IS_MASTER = ("sentinel", "get-master-addr-by-name", "mymaster")


def run(*words: str | Path, **options: Any) -> str:
    """Runs a program to its end, and returns its output."""
    ran = subprocess.run(
        words, text=True, capture_output=True, check=False, timeout=PATIENCE_SECONDS, **options
    )
    if ran.returncode:
        raise Failed(f"{words}: exit {ran.returncode}: {ran.stdout}{ran.stderr}")
    return ran.stdout


def ip(line: str) -> None:
    run("ip", *line.split())


@cache
def prepare():
    """Makes the bridge and unpacks the image. Returns the process that the image describes."""
    assert os.getppid() == 1, "run this through tools/containers/test"
    assert not run("ip", "route"), "run this through tools/containers/test"
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    ip("link set lo up")
    # Otherwise the bridge's MAC address would change with its ports.
    ip("link add containers address 02:00:00:00:00:01 up type bridge")
    ip(f"address add {BRIDGE_ADDRESS}/24 dev containers")
    run("skopeo", "copy", f"oci:{IMAGE}:latest", "oci:/run/pulled:latest")
    run("umoci", "unpack", "--image", "/run/pulled:latest", BUNDLE)
    (ROOT / "etc/resolv.conf").write_text(f"nameserver {BRIDGE_ADDRESS}\n")
    return json.loads((BUNDLE / "config.json").read_text())["process"]


@dataclass
class Spec:
    """What a container overrides of the image."""

    command: list[str] | None = None
    environment: dict[str, str] = field(default_factory=dict)
    # The host's directory for each path in the container.
    mounts: dict[str, Path] = field(default_factory=dict)
    read_only_mounts: set[str] = field(default_factory=set)
    user_and_group: tuple[int, int] | None = None


class Container:
    """A process with the id 1, a read-only root, no capabilities, and a new address."""

    def __init__(self, name, spec, directory):
        image = prepare()
        user, group = spec.user_and_group or (image["user"]["uid"], image["user"]["gid"])
        self.as_user = [f"--setuid={user}", f"--setgid={group}"]
        variables = [f"{key}={value}" for key, value in spec.environment.items()]
        self.with_environment = ["env", "--ignore-environment", *image["env"], *variables]
        namespace = self.connect()

        words = ["nsenter", f"--net=/run/netns/{namespace}"]
        words += ["bwrap", "--unshare-pid", "--as-pid-1", "--ro-bind", "/", "/"]
        words += ["--proc", ROOT / "proc", "--dev", ROOT / "dev"]
        for path, source in spec.mounts.items():
            os.makedirs(f"{ROOT}{path}", exist_ok=True)
            option = "--ro-bind" if path in spec.read_only_mounts else "--bind"
            words += [option, source, f"{ROOT}{path}"]
        # bwrap changes the user only in a user namespace, where no Secret would belong to root.
        words += [*self.with_environment, shutil.which("unshare"), *self.as_user]
        words += [f"--root={ROOT}", f"--wd={image['cwd']}", *(spec.command or image["args"])]
        self.program = Program(name, words, directory)
        self.program.start()
        self.pid = wait(f"the process of {name}", self.find_process)

    def connect(self):
        """Makes a network namespace at the bridge, and returns its name."""
        number = next(HOST_NUMBERS)
        self.address = f"{SUBNET}.{number}"
        self.link = f"host{number}"
        ip(f"netns add {self.link}")
        ip(f"link add {self.link} up master containers type veth peer eth0 netns {self.link}")
        ip(f"-n {self.link} address add {self.address}/24 dev eth0")
        ip(f"-n {self.link} link set eth0 up")
        ip(f"-n {self.link} link set lo up")
        return self.link

    def find_process(self):
        """Returns the child of bwrap, once that has changed its root and its user."""
        parent = self.program.process.pid
        # A job may be done already.
        if self.exit_code() == 0:
            return parent
        assert self.exit_code() is None, f"{self.program.name} has failed at once"
        with suppress(FileNotFoundError, ProcessLookupError):
            for child in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
                if "\nUid:\t0\t" not in Path(f"/proc/{child}/status").read_text():
                    return int(child)
        return None

    def execute(self, *command):
        """Runs a command as `docker exec` or `kubectl exec` would."""
        enter = [f"--target={self.pid}", "--mount", "--net", "--pid", "--root", "--wd"]
        return run(*self.with_environment, shutil.which("nsenter"), *enter, *self.as_user, *command)

    def ctl(self, line):
        return self.execute("raft-ctl", "--timeout=30s", *line.split())

    def log(self):
        return (self.program.directory / f"{self.program.name}.log").read_text()

    def exit_code(self):
        return self.program.process.poll()

    def stop(self, number=signal.SIGTERM):
        """Returns the exit code. Afterwards, packets to the address are lost."""
        if self.exit_code() is None:
            os.kill(self.pid, number)
        code = self.program.process.wait(PATIENCE_SECONDS)
        ip(f"link set {self.link} down")
        return code


class Engine:
    """Runs containers until the stack ends."""

    def __init__(self, directory, stack):
        prepare()
        self.directory = directory
        self.stack = stack
        self.hosts = directory / "hosts"
        self.hosts.touch()
        options = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/"
        words = ["dnsmasq", *options.split(), f"--addn-hosts={self.hosts}"]
        self.dns = Program("dnsmasq", words, directory)
        stack.callback(self.dns.kill)
        self.dns.start()
        wait("the DNS server", lambda: is_served(DNS_PORT))

    def publish(self, addresses):
        """Replaces all names in DNS."""
        text = "".join(f"{address} {name}\n" for name, address in sorted(addresses.items()))
        if text != self.hosts.read_text():
            self.hosts.write_text(text)
            self.dns.send(signal.SIGHUP)

    def volume(self, name, path):
        """Returns a named volume. As with Docker, a new one is a copy of the image's directory."""
        volume = self.directory / name
        if not volume.exists():
            run("cp", "--archive", f"{ROOT}{path}", volume)
        return volume

    def start(self, name, spec):
        container = Container(name, spec, self.directory)
        self.stack.callback(container.stop, signal.SIGKILL)
        return container


def redis(container, *words):
    """Runs redis-cli outside of the container."""
    return run("redis-cli", "-e", "-h", container.address, *words).strip()


def login(token):
    """The options of redis-cli."""
    return ["--no-auth-warning", "--pass", token]


def wait_until_all_ask_for_bootstrap(nodes):
    """Waits until each node has met an empty peer, and has refused to form a cluster with it."""
    for node in nodes:
        wait("a refusal", lambda node=node: "both nodes are empty" in node.log())


class EngineTest(unittest.TestCase):
    """Has an engine, and keeps its directory after a failure."""

    def run(self, result):
        self.directory = Path(tempfile.mkdtemp(prefix="containers-"))
        earlier_problems = result.errors + result.failures
        with ExitStack() as stack:
            self.engine = Engine(self.directory, stack)
            super().run(result)
        if result.errors + result.failures == earlier_problems:
            shutil.rmtree(self.directory)
        else:
            print(f"The logs are in {self.directory}", flush=True)
