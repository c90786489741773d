"""Acknowledged writes against offered load, on links of 100 Mbit/s. It needs root."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

from clusters import NODES, Cluster, EtcdCluster, RaftCluster
from links import DEFAULT_MBIT, capacity_per_s, limited_links
from options import Options
from results import Metrics, Table, measure_rounds
from writers import (
    MEASURED_S,
    VALUE_BYTES,
    WARM_UP_S,
    EtcdWriter,
    RedisWriter,
    Writer,
    repeat_writes,
)

# From half the capacity to ten times what drains within a deadline.
CLIENTS = [12, 40, 120, 400, 1200]
INTERVAL_S = 1
REDIS_PORT = "Redis clients"
PORTS = [REDIS_PORT, "etcd clients"]
# The decimals of each.
METRICS = {"per_second": 1, "rejected": 0, "unknown": 0}


def start_raft(stack: ExitStack, cluster: RaftCluster, port: str) -> Callable[[], Writer]:
    stack.enter_context(cluster).start_gate()
    if port == REDIS_PORT:
        return partial(RedisWriter, cluster.redis_port, VALUE_BYTES)
    return partial(EtcdWriter, "127.0.0.1", cluster.etcd_port, VALUE_BYTES)


def start_etcd(stack: ExitStack, cluster: EtcdCluster) -> Callable[[], Writer]:
    leader = stack.enter_context(cluster).leader()
    return partial(EtcdWriter, cluster.host(leader), cluster.ports[leader], VALUE_BYTES)


def measure(options: Options) -> Iterator[Table]:
    # Building needs the host's network, so it comes first.
    gates = {f"{name}, {port}": (build, port) for name, build in options.builds().items() for port in PORTS}
    systems = [*gates, "etcd"]

    def measure_round(clients: int, system: str) -> Metrics:
        with limited_links(NODES) as links, ExitStack() as stack:
            cluster: Cluster
            if system in gates:
                build, port = gates[system]
                cluster = RaftCluster(options.directory, build).behind(links)
                new_writer = start_raft(stack, cluster, port)
            else:
                cluster = EtcdCluster(options.directory).behind(links)
                new_writer = start_etcd(stack, cluster)
            seconds = options.scaled(WARM_UP_S), options.scaled(MEASURED_S)
            outcomes = repeat_writes(new_writer, clients, INTERVAL_S, *seconds)
            cluster.check_processes()
        failures = {"rejected": outcomes.rejected.total(), "unknown": outcomes.unknown.total()}
        return {"per_second": outcomes.per_second, **failures}

    rows = []
    for clients in CLIENTS[:1] if options.smoke else CLIENTS:
        results = measure_rounds(f"{clients} clients", systems, options.rounds, partial(measure_round, clients))
        load = clients / INTERVAL_S / capacity_per_s(DEFAULT_MBIT, VALUE_BYTES, NODES)
        cells = [" / ".join(results.cell(system, *metric) for metric in METRICS.items()) for system in systems]
        rows.append([f"{clients:,}", f"{load:.1f}", *cells])
    note = "Each cell shows acknowledged writes per second / rejected writes / unknown outcomes."
    yield Table("overload", ["Clients", "Offered load / capacity", *systems], rows, note, text_columns=0)
