#!/usr/bin/env python3
"""Runs real programs against three nodes and two gates, while leaders and gates are killed.

    tools/raft-gate/checks/etcd_programs.py                  all programs
    tools/raft-gate/checks/etcd_programs.py etcdctl vault    only these
    tools/raft-gate/checks/etcd_programs.py --etcd           on three members of etcd, to compare
    tools/raft-gate/checks/etcd_programs.py speed            kube-apiserver's times, without faults

Each scenario gets a new cluster on loopback. The exit code is 1 if one fails; its logs are kept.
The modules in scenarios/ say what each one checks. It needs Python 3.11, and these programs:

    apt install etcd-client etcd-server golang-go golang-etcd-server-dev openssl
    micromamba create -p /tmp/programs -c conda-forge kubernetes-server vault coredns traefik
    export PATH=$PATH:/tmp/programs/bin
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from programs import add_binaries
from scenarios import (
    caches,
    certificates,
    concurrency,
    coredns,
    etcdctl,
    kubernetes,
    speed,
    traefik,
    vault,
)
from scenarios.store import Etcd, Raft, Store

# Where tools/setup/install-test-tools puts kube-apiserver.
INSTALLED = Path(__file__).resolve().parents[3] / "target/kubernetes/bin"
KUBERNETES = "kube-apiserver kube-controller-manager openssl"
UNCACHED = "--watch-cache=false"

Scenario = Callable[[Store], str]

# Each has the programs that it needs beside etcdctl.
SCENARIOS: dict[str, tuple[Scenario, str]] = {
    "etcdctl": (etcdctl.run, ""),
    "concurrency": (concurrency.run, "go"),
    "vault": (vault.run, "vault"),
    "coredns": (coredns.run, "coredns"),
    "traefik": (traefik.run, "traefik"),
    "apiserver": (partial(kubernetes.run, has_controllers=False), "kube-apiserver openssl"),
    "apiserver-caches": (caches.run, "kube-apiserver openssl"),
    "kubernetes": (kubernetes.run, KUBERNETES),
    "kubernetes-uncached": (
        lambda store: kubernetes.run(store, UNCACHED, event_ttl_seconds=30),
        KUBERNETES,
    ),
    "kubernetes-tls": (certificates.run, KUBERNETES),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("names", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)}, or speed")
    add("--etcd", action="store_true", help="use three members of etcd as the store")
    add("--rounds", type=int, default=3, help="kills of the leader and of each gate [default: 3]")
    add("--objects", type=int, default=5000, help="how many `speed` creates [default: 5000]")
    add("--keep", action="store_true", help="keep logs and data even if nothing fails")
    add_binaries(parser)
    arguments = parser.parse_args()
    arguments.scenarios = {}
    needs = ["etcdctl", "etcd" if arguments.etcd else str(arguments.binaries / "raft-gate")]
    usual = [name for name in SCENARIOS if not (arguments.etcd and name == "kubernetes-tls")]
    for name in arguments.names or usual:
        if name == "speed":
            measure = partial(speed.run, objects=arguments.objects)
            arguments.scenarios["speed"] = measure
            arguments.scenarios["speed-uncached"] = lambda it, run=measure: run(it, UNCACHED)
            needs += ["kube-apiserver", "openssl"]
        elif name in SCENARIOS:
            arguments.scenarios[name], programs = SCENARIOS[name]
            needs += programs.split()
        else:
            parser.error(f"there is no scenario {name}")
    if missing := sorted({program for program in needs if not shutil.which(program)}):
        parser.error(f"missing programs: {', '.join(missing)}; see --help")
    return arguments


def passes(name: str, scenario: Scenario, arguments: argparse.Namespace) -> bool:
    directory, start = Path(tempfile.mkdtemp(prefix=f"{name}-")), time.monotonic()
    try:
        with ExitStack() as stack:
            store = (
                Etcd(directory, stack, arguments.rounds)
                if arguments.etcd
                else Raft(directory, stack, arguments.rounds, arguments.binaries.resolve())
            )
            summary = scenario(store)
    except Exception:  # noqa: BLE001 - The other scenarios still run.
        traceback.print_exc()
        print(f"{name}: FAILED, the logs are in {directory}", flush=True)
        return False
    print(f"{name}: ok after {time.monotonic() - start:.0f} s: {summary}", flush=True)
    if arguments.keep:
        print(f"The logs are in {directory}", file=sys.stderr)
    else:
        shutil.rmtree(directory)
    return True


def main() -> int:
    # The user's settings must not lead a program to other servers.
    for variable in list(os.environ):
        if variable.startswith(("ETCD", "VAULT_", "TRAEFIK_", "KUBE", "RAFT_ENDPOINTS")):
            del os.environ[variable]
    os.environ["PATH"] += f":{INSTALLED}"
    # SIGTERM ends the programs, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    arguments = parse_arguments()
    results = [passes(name, it, arguments) for name, it in arguments.scenarios.items()]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
