"""What sessions, TLS and permissions add to a write, and what `Append = auto` saves."""

import json
import os
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from clusters import RaftCluster, SecuredCluster
from cycles import MAX_LOAD_S, measure_cycles
from loads import CLIENTS, KEYS
from options import Options
from results import Metrics, Table, measure_rounds, ratio

VALUE_BYTES = 100
WARM_UP_S = 1
MIN_SECONDS = 4


@dataclass(frozen=True)
class Configuration:
    has_sessions: bool = False
    is_secured: bool = False
    overrides: tuple[str, ...] = ()
    build: str = "raft"


PLAIN = "Plain puts"
PRODUCTION = "Sessions, TLS and permissions"
CONFIGURATIONS = {
    PLAIN: Configuration(),
    "Sessions": Configuration(has_sessions=True),
    "TLS and permissions": Configuration(is_secured=True),
    PRODUCTION: Configuration(has_sessions=True, is_secured=True),
    "Plain puts, `Append = auto`": Configuration(overrides=("Storage.Append=auto",)),
}
BASELINES = {
    f"{PLAIN}, baseline": Configuration(build="baseline"),
    f"{PRODUCTION}, baseline": Configuration(has_sessions=True, is_secured=True, build="baseline"),
}


def measure_round(options: Options, name: str) -> Metrics:
    configuration = (CONFIGURATIONS | BASELINES)[name]
    create = SecuredCluster if configuration.is_secured else RaftCluster
    with create(options.directory, options.builds()[configuration.build], configuration.overrides) as cluster:
        load: list[object] = ["bench", "put", "--json", "--no-limits", "--warm-up", 0, "--keys", KEYS]
        load += ["--clients", CLIENTS, "--depth", 32, "--value-size", VALUE_BYTES]
        if configuration.has_sessions:
            load.append("--session")
        if isinstance(cluster, SecuredCluster):
            load += ["--token-file", cluster.add_user("bench")]
        os.sync()
        if errors := json.loads(cluster.control(*load, "--seconds", options.scaled(WARM_UP_S)))["errors"]:
            raise SystemExit(f"{errors} puts failed")
        return measure_cycles(options, cluster, cluster.control_command(*load, "--seconds", MAX_LOAD_S), MIN_SECONDS)


def measure(options: Options) -> Iterator[Table]:
    names = [*CONFIGURATIONS, *(BASELINES if options.baseline else ())]
    results = measure_rounds("production", names, options.rounds, partial(measure_round, options))
    cpu = {name: results.cell(name, "cpu_us", 2) for name in names}
    rows = [[name, results.cell(name, "rate"), cpu[name], ratio(cpu[name], cpu[PLAIN])] for name in names]
    yield Table("production", ["Configuration", "Writes/s", "CPU, µs", "CPU / plain puts"], rows)
