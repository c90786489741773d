"""A node's memory compared with etcd and Redis."""

from collections.abc import Iterator
from functools import partial

from clusters import Cluster, EtcdCluster, RaftCluster, RedisServer
from loads import VALUE, etcd_load, write_keys
from options import Options
from processes import anonymous_bytes
from results import Metrics, Table, comparison_header, measure_rounds

SYSTEMS = ["raft", "etcd", "Redis"]
# etcd needs over a minute per round for the larger count.
KEY_COUNTS = {50_000: SYSTEMS, 500_000: ["raft", "Redis"]}


def largest_node(cluster: Cluster) -> Metrics:
    cluster.settle()
    return {"mib": max(anonymous_bytes(node.pid) for node in cluster.processes[: cluster.nodes]) / 2**20}


def measure_round(options: Options, keys: int, system: str) -> Metrics:
    if system == "etcd":
        generator = options.peer("etcd-load")
        with EtcdCluster(options.directory) as etcd:
            etcd_load(generator, "fill", etcd.ports[etcd.leader()], 64, 8, keys, 0)
            return largest_node(etcd)
    if system == "Redis":
        with RedisServer(options.directory) as redis:
            write_keys(redis.ports[0], keys, VALUE)
            return largest_node(redis)
    with RaftCluster(options.directory, options.build()) as raft:
        raft.start_gate()
        write_keys(raft.redis_port, keys, VALUE)
        return largest_node(raft)


def measure(options: Options) -> Iterator[Table]:
    rows = []
    for keys, systems in KEY_COUNTS.items():
        title = f"{keys:,} keys"
        measure_keys = partial(measure_round, options, round(options.scaled(keys)))
        rows.append([title, *measure_rounds(title, systems, options.rounds, measure_keys).compare(SYSTEMS, "mib")])
    yield Table("memory", ["MiB", *comparison_header(SYSTEMS)], rows)
