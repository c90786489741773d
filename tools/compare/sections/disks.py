"""Writes with an emulated disk for each node, on a new cluster and on reused segments. It needs root."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from clusters import (
    NODES,
    Cluster,
    EtcdCluster,
    PeerCluster,
    RaftCluster,
    SecuredCluster,
)
from cycles import MAX_LOAD_S, measure_cycles, measure_disk
from disks import emulated_disks
from loads import KEYS, etcd_load
from options import Options
from processes import run
from results import Metrics, Results, Table, measure_rounds, ratio

from sections.libraries import PEERS, RS_THREAD

MEGABYTES_PER_S = 500
SECONDS = 4
# A node compacts after its second snapshot. After the sixth, it has all the segments that it needs.
SNAPSHOTS_BEFORE_REUSE = 6

NEW = "raft, new"
REUSED = "raft, reused"
AUTO = "raft, reused, `Append = auto`"
BASELINE = "baseline"
ETCD = "etcd"
RAFT_RS = "raft-rs"


@dataclass(frozen=True)
class Load:
    clients: int
    depth: int
    value_bytes: int = 256
    # With sessions, TLS and permissions.
    is_production: bool = False

    @property
    def has_short_cycles(self) -> bool:
        """With fewer writes in flight, a snapshot cycle takes minutes, and its snapshot under a second."""
        return self.clients * self.depth >= 64


UNPIPELINED = "256 B, 64x1"
PIPELINED = "256 B, 64x32"
LOADS = {
    "256 B, 1x1": Load(1, 1),
    "256 B, 2x1": Load(2, 1),
    "256 B, 8x1": Load(8, 1),
    UNPIPELINED: Load(64, 1),
    PIPELINED: Load(64, 32),
    "4 KiB, 64x4": Load(64, 4, 4096),
    "Production, 256 B, 64x32": Load(64, 32, is_production=True),
}
# The loads that can run on the same cluster.
PLAIN_LOADS = [title for title, load in LOADS.items() if not load.is_production]
LOAD_GROUPS = [PLAIN_LOADS, *([title] for title in LOADS if title not in PLAIN_LOADS)]


def create_cluster(options: Options, system: str, titles: list[str]) -> Cluster:
    if system == ETCD:
        return EtcdCluster(options.directory)
    if system == RAFT_RS:
        server, *environment = PEERS[RS_THREAD]
        return PeerCluster(options.directory, options.peer(server), environment, options.peer("write-load"))
    build = options.builds()[BASELINE if system == BASELINE else "raft"]
    overrides = ["Storage.Append=auto"] if system == AUTO else []
    return (SecuredCluster if LOADS[titles[0]].is_production else RaftCluster)(options.directory, build, overrides)


def load_command(options: Options, cluster: Cluster, load: Load) -> list[object]:
    """Returns the command without its last word, the duration."""
    # The data has about the same size with all values.
    keys = round(options.scaled(KEYS * 256 / load.value_bytes))
    if isinstance(cluster, SecuredCluster):
        flags = ["--clients", load.clients, "--depth", load.depth, "--value-size", load.value_bytes, "--keys", keys]
        user = ["--session", "--token-file", cluster.directory / "bench.token"]
        return cluster.control_command("bench", "put", "--json", "--no-limits", "--warm-up", 0, *flags, *user, "--seconds")
    protocol = "store" if isinstance(cluster, RaftCluster) else "plain"
    port = cluster.ports[cluster.leader()]
    return [options.peer("write-load"), protocol, port, keys, load.value_bytes, load.clients, load.depth]


def write_until_reuse(options: Options, cluster: RaftCluster, load: Load) -> None:
    while not options.smoke and min(map(cluster.snapshot_count, range(NODES))) < SNAPSHOTS_BEFORE_REUSE:
        run([*load_command(options, cluster, load), 1], cluster.directory)


def measure_load(options: Options, cluster: Cluster, load: Load) -> Metrics:
    seconds = options.scaled(SECONDS)
    cluster.settle()
    if isinstance(cluster, EtcdCluster):
        port = cluster.ports[cluster.leader()]
        put = partial(etcd_load, options.peer("etcd-load"), "put", port, load.clients, load.depth, KEYS, seconds)
        return measure_disk(cluster, lambda: put()["rate"])
    command = load_command(options, cluster, load)
    if load.has_short_cycles and isinstance(cluster, RaftCluster):
        return measure_cycles(options, cluster, [*command, MAX_LOAD_S], SECONDS)
    field = "ops_per_second" if load.is_production else "rate"
    return measure_disk(cluster, lambda: json.loads(run([*command, seconds], cluster.directory))[field])


def measure_loads(options: Options, system: str, cluster: Cluster, titles: list[str]) -> Metrics:
    """Runs loads on one cluster. The result has each metric as `TITLE.METRIC`."""
    if isinstance(cluster, SecuredCluster):
        cluster.add_user("bench")
    if system != NEW and isinstance(cluster, RaftCluster):
        write_until_reuse(options, cluster, LOADS[PIPELINED if PIPELINED in titles else titles[0]])
    metrics: Metrics = {}
    for title in titles:
        result = measure_load(options, cluster, LOADS[title])
        if cluster.disks:
            result["written"] = result["disk_bytes_per_s"] / result["rate"] / LOADS[title].value_bytes
        metrics |= {f"{title}.{name}": result[name] for name in ("rate", "flushes", "written") if name in result}
    return metrics


def measure_round(options: Options, system: str) -> Metrics:
    groups = {
        NEW: [[title] for title in LOADS],
        RAFT_RS: [[title] for title in PLAIN_LOADS],
        ETCD: [[title for title in PLAIN_LOADS if LOADS[title].value_bytes == 256]],
    }
    metrics: Metrics = {}
    for titles in groups.get(system, LOAD_GROUPS):
        cluster = create_cluster(options, system, titles)
        with emulated_disks(NODES, MEGABYTES_PER_S) as disks, cluster.on(disks):
            metrics |= measure_loads(options, system, cluster, titles)
    return metrics


def cost_cell(results: Results, system: str, title: str) -> str:
    cells = [results.cell(system, f"{title}.flushes", 2), results.cell(system, f"{title}.written", 1)]
    return ", ".join(filter(None, cells))


def measure(options: Options) -> Iterator[Table]:
    systems = [NEW, REUSED, AUTO, *([BASELINE] if options.baseline else []), RAFT_RS, ETCD]
    results = measure_rounds("disks", systems, options.rounds, partial(measure_round, options))
    rows = []
    for title in LOADS:
        rates = {system: results.cell(system, f"{title}.rate") for system in systems}
        rows.append([title, *rates.values(), ratio(rates[REUSED], rates[RAFT_RS])])
    yield Table("disks", ["Writes/s", *systems, f"{REUSED} / {RAFT_RS}"], rows)
    rows = [[title, *(cost_cell(results, system, title) for system in systems)] for title in LOADS]
    yield Table("disk-costs", ["Flushes per sync, bytes per byte", *systems], rows)
