"""Throughput and latency compared with etcd and Redis: own protocols, etcd clients, Redis clients."""

import math
from collections.abc import Iterator

from clusters import EtcdCluster, RaftCluster, RedisServer
from loads import (
    HSET,
    KEYS,
    LPUSH,
    RANDOM,
    SCRIPTS,
    SET,
    ZADD,
    bench_puts,
    etcd_load,
    redis_benchmark,
)
from options import Options
from results import Metrics, Table, comparison_header, measure_rounds

# The requests to raft and Redis at 64x1. The section `libraries` has the native protocol at 64x32 and 1x1.
UNPIPELINED_PUTS = 25_600
SINGLE_CLIENT_SETS = 1000
# etcd would take too long to write all `KEYS` before each round.
READ_KEYS = 5000
COMMANDS = [
    (SET, 307_200),
    (("GET", f"key:{RANDOM}"), 307_200),
    (HSET, 102_400),
    (("INCR", f"counter:{RANDOM}"), 102_400),
    (ZADD, 51_200),
    (LPUSH, 51_200),
]

# The systems of each table, and the metric of each row.
TABLES = {
    "own-protocols": (["raft", "etcd", "Redis"], {"Puts/s, 64x1": "unpipelined"}),
    "etcd-clients": (
        ["raft", "etcd"],
        {
            "Puts/s, 256x1": "grpc.puts",
            "Linearizable reads/s, 256x1": "grpc.reads",
            "One client's put, median µs": "grpc.put_us",
            "A put reaches 1,000 watch streams, median µs": "grpc.watch_us",
        },
    ),
    "redis-clients": (
        ["raft", "Redis"],
        {f"`{name}`/s, 64x32": name for (name, *_), _ in COMMANDS}
        | {"Scripts/s with one call, 64x32": "script", "Job scripts/s with 11 calls, 64x1": "job"}
        | {"One client's `SET`, median µs": "set_us"},
    ),
}


def measure_etcd_clients(options: Options, port: int) -> Metrics:
    def load(operation: str, clients: int, seconds: float, keys: int = KEYS) -> Metrics:
        keys = math.ceil(options.scaled(keys))
        return etcd_load(options.peer("etcd-load"), operation, port, clients, 1, keys, options.scaled(seconds))

    load("fill", 256, 0, READ_KEYS)
    return {
        "grpc.reads": load("get", 256, 1, READ_KEYS)["rate"],
        "grpc.puts": load("put", 256, 1.5)["rate"],
        "grpc.put_us": load("put", 1, 0.5)["p50_us"],
        "grpc.watch_us": load("watch", 1000, 0.5)["p50_us"],
    }


def measure_redis_clients(options: Options, port: int) -> Metrics:
    latency = redis_benchmark(port, 1, 1, round(options.scaled(SINGLE_CLIENT_SETS)), KEYS, SET)["p50_us"]
    metrics = {"set_us": latency}
    for command, requests in COMMANDS:
        metrics[command[0]] = redis_benchmark(port, 64, 32, round(options.scaled(requests)), KEYS, command)["rate"]
    for name, script in SCRIPTS.items():
        requests = script.whole_pipelines(options.scaled(1))
        metrics[name] = redis_benchmark(port, 64, script.depth, requests, KEYS, script.prepare(port))["rate"]
    return metrics


def measure_raft(options: Options) -> Metrics:
    metrics: Metrics = {}
    with RaftCluster(options.directory, options.build()) as cluster:
        report = bench_puts(cluster, 64, 1, "--requests", round(options.scaled(UNPIPELINED_PUTS)))
        metrics["unpipelined"] = report["ops_per_second"]
    # Like the other systems, the store is empty when their clients start.
    with RaftCluster(options.directory, options.build()) as cluster:
        cluster.start_gate()
        metrics |= measure_etcd_clients(options, cluster.etcd_port)
    with RaftCluster(options.directory, options.build()) as cluster:
        cluster.start_gate()
        return metrics | measure_redis_clients(options, cluster.redis_port)


def measure_etcd(options: Options) -> Metrics:
    with EtcdCluster(options.directory) as cluster:
        metrics = measure_etcd_clients(options, cluster.ports[cluster.leader()])
    with EtcdCluster(options.directory) as cluster:
        port = cluster.ports[cluster.leader()]
        report = etcd_load(options.peer("etcd-load"), "put", port, 64, 1, KEYS, options.scaled(1))
    return metrics | {"unpipelined": report["rate"]}


def measure_redis(options: Options) -> Metrics:
    with RedisServer(options.directory) as server:
        metrics = measure_redis_clients(options, server.ports[0])
        server.settle()
        report = redis_benchmark(server.ports[0], 64, 1, round(options.scaled(UNPIPELINED_PUTS)), KEYS, SET)
    return metrics | {"unpipelined": report["rate"]}


def measure(options: Options) -> Iterator[Table]:
    systems = {"raft": measure_raft, "etcd": measure_etcd, "Redis": measure_redis}
    options.peer("etcd-load")
    results = measure_rounds("protocols", systems, options.rounds, lambda system: systems[system](options))
    for name, (columns, metrics) in TABLES.items():
        rows = [[title, *results.compare(columns, metric)] for title, metric in metrics.items()]
        yield Table(name, ["Load", *comparison_header(columns)], rows)
