"""Writes compared with raft-rs and openraft, and their CPU time by thread."""

import json
import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial

from clusters import Cluster, PeerCluster, RaftCluster
from cycles import MAX_LOAD_S, cpu_metrics, measure_cycles
from loads import KEYS
from options import Options
from processes import run
from results import Metrics, Results, Table, measure_rounds, ratio

STORE = "raft's store"
MAP = "raft, hash map"
BASELINE = "baseline's store"
NO_SNAPSHOTS = "raft's store, no snapshots"
IN_MEMORY = "raft's store, `InMemoryStorage`"
RS_BTREE = "raft-rs, B-tree"
RS_THREAD = "raft-rs, B-tree, log thread"
RS_HASH = "raft-rs, hash map"
RS_PACKED = "raft-rs, hash map, packed"
OPENRAFT = "openraft, hash map"

# The program and its environment.
PEERS = {
    RS_BTREE: ["raft-rs-server", "ORDERED=1"],
    RS_THREAD: ["raft-rs-server", "ORDERED=1", "INLINE=0"],
    RS_HASH: ["raft-rs-server"],
    RS_PACKED: ["raft-rs-server", "PACK=1"],
    OPENRAFT: ["openraft-server"],
}
OVERRIDES = {NO_SNAPSHOTS: ["Snapshot.MinLogSize=16GiB"], IN_MEMORY: ["Cluster.StorageClass=InMemoryStorage"]}
RATIOS = [(STORE, RS_BTREE), (STORE, RS_THREAD), (MAP, RS_HASH), (STORE, BASELINE)]
ROLES = ("leader", "follower")
THREADS = {
    "main": "Event loop",
    "raft-log": "Log thread",
    "raft-files": "File thread",
    "raft-executor": "Executor",
    "raft-snapshot": "Snapshot thread",
    "total": "All threads",
}

# The title, the results, the metric and its decimals.
Column = tuple[str, Results, str, int]


@dataclass(frozen=True)
class WriteLoad:
    value_bytes: int
    clients: int = 64
    depth: int = 32
    keys: int = KEYS
    warm_up_s: float = 1
    seconds: float = 4
    # Whether a system that takes snapshots continues until it completes one. That yields no latencies.
    covers_cycles: bool = True
    # The writes per second of an open loop.
    rate: int | None = None


def create_cluster(options: Options, system: str) -> Cluster:
    if system in PEERS:
        server, *environment = PEERS[system]
        return PeerCluster(options.directory, options.peer(server), environment, options.peer("write-load"))
    build = options.builds()["baseline" if system == BASELINE else "raft"]
    if system == MAP:
        build = replace(build, node=options.example("hash_map_machine"))
    return RaftCluster(options.directory, build, OVERRIDES.get(system, ()))


def measure_round(options: Options, load: WriteLoad, system: str) -> Metrics:
    generator = [options.peer("write-load"), "plain" if system in PEERS else "map" if system == MAP else "store"]
    with create_cluster(options, system) as cluster:
        leader = cluster.leader()
        data = [*generator, cluster.ports[leader], round(options.scaled(load.keys)), load.value_bytes]
        command = [*data, load.clients, load.depth]
        run([*data, 64, 32, "fill"])
        # Keeps preallocation, and the deletion of the previous cluster, out of the measured time.
        os.sync()
        run([*command, options.scaled(load.warm_up_s)])
        cluster.settle()
        if load.covers_cycles and isinstance(cluster, RaftCluster) and system != NO_SNAPSHOTS:
            return measure_cycles(options, cluster, [*command, MAX_LOAD_S], load.seconds)
        before = cluster.cpu_times_ns(leader)
        metrics: Metrics = json.loads(run([*command, options.scaled(load.seconds), *filter(None, [load.rate])]))
        # Counts the work that followers still have to do.
        cluster.settle()
        return metrics | cpu_metrics(cluster, before, cluster.cpu_times_ns(leader), metrics["writes"])


def comparison_table(name: str, systems: list[str], columns: list[Column], note: str = "") -> Table:
    cells = {
        system: [results.cell(system, metric, decimals) for _, results, metric, decimals in columns]
        for system in systems
    }
    for first, second in RATIOS:
        if first in cells and second in cells:
            cells[f"*{first} / {second}*"] = list(map(ratio, cells[first], cells[second]))
    rows = [[title, *row] for title, row in cells.items()]
    return Table(name, ["System", *(title for title, *_ in columns)], rows, note)


def budget_table(by_size: dict[int, Results]) -> Table:
    rows = []
    for size, results in by_size.items():
        for system in (STORE, NO_SNAPSHOTS, IN_MEMORY, MAP, RS_BTREE):
            pairs = ([results.cell(system, f"{role}.{thread}", 2) for role in ROLES] for thread in THREADS)
            times = [", ".join(filter(None, pair)) for pair in pairs]
            throughput = ratio(results.cell(system, "rate"), results.cell(STORE, "rate"))
            rows.append([f"{size} B", system, *times, throughput, results.cell(system, "snapshots")])
    return Table("budget", ["Values", "System", *THREADS.values(), "Throughput", "Snapshots"], rows, text_columns=2)


def measure(options: Options) -> Iterator[Table]:
    def compare(title: str, systems: list[str], load: WriteLoad) -> Results:
        return measure_rounds(title, systems, options.rounds, partial(measure_round, options, load))

    stores = [BASELINE, STORE] if options.baseline else [STORE]
    systems = [RS_PACKED, RS_HASH, RS_BTREE, OPENRAFT, *stores, MAP]
    # Builds or finds all programs before the first measurement.
    for system in systems:
        create_cluster(options, system)
    by_size = {size: compare(f"{size} B", [*systems, *OVERRIDES], WriteLoad(size)) for size in (16, 256)}
    columns: list[Column] = []
    for size, results in by_size.items():
        columns += [(f"{size} B: writes/s", results, "rate", 0), ("CPU, µs", results, "cpu_us", 2)]
    yield comparison_table("libraries", systems, columns)
    yield budget_table(by_size)

    systems = [RS_BTREE, RS_THREAD, OPENRAFT, *stores]
    single = compare("one in flight", systems, WriteLoad(16, clients=1, depth=1, seconds=1, covers_cycles=False))
    rate = round(by_size[256].median(stores[0], "rate") / 2)
    open_loop = compare("open loop", [RS_BTREE, *stores], WriteLoad(256, seconds=6, covers_cycles=False, rate=rate))
    columns = [
        ("One in flight: median, µs", single, "p50_us", 0),
        ("CPU, µs", single, "cpu_us", 0),
        ("Open loop: p99, µs", open_loop, "p99_us", 0),
    ]
    yield comparison_table("latency", systems, columns, f"The open loop scheduled {rate:,} writes a second.")
