"""Redis clients, compared with a Valkey that has synced each write on a majority. It needs root."""

from collections.abc import Callable, Iterator
from functools import partial

from clusters import NODES, RaftCluster, ValkeyCluster
from disks import emulated_disks
from loads import CLIENTS, HSET, KEYS, LPUSH, SCRIPTS, SET, ZADD, redis_load
from options import Options
from results import Metrics, Table, comparison_header, measure_rounds

from sections.disks import MEGABYTES_PER_S

SECONDS = 2
DEPTHS = (1, 32)
VALKEY = "Valkey"

# For each load, what returns its command, given the server's port.
COMMANDS: dict[str, Callable[[int], tuple[str, ...]]] = {
    "`SET`": lambda _: SET,
    "`HSET`": lambda _: HSET,
    "`ZADD`": lambda _: ZADD,
    "`LPUSH`": lambda _: LPUSH,
    "Script with one call": SCRIPTS["script"].prepare,
    "Job script with 11 calls": SCRIPTS["job"].prepare,
}


def title(name: str, depth: int) -> str:
    return f"{name}, {CLIENTS}x{depth}"


def measure_round(options: Options, system: str) -> Metrics:
    """Each command gets a new cluster, so that none pays for the data of another."""
    metrics: Metrics = {}
    for name, prepare in COMMANDS.items():
        cluster = ValkeyCluster(options.directory) if system == VALKEY else RaftCluster(options.directory, options.builds()[system])
        with emulated_disks(NODES, MEGABYTES_PER_S) as disks, cluster.on(disks):
            if isinstance(cluster, RaftCluster):
                cluster.start_gate()
            port = cluster.redis_port if isinstance(cluster, RaftCluster) else cluster.ports[0]
            words, seconds = prepare(port), options.scaled(SECONDS)
            load = partial(redis_load, options.peer("redis-load"), port, waits_for_majority=system == VALKEY)
            for depth in DEPTHS:
                metrics[f"{title(name, depth)}.rate"] = load(CLIENTS, depth, KEYS, seconds, words)["rate"]
    return metrics


def measure(options: Options) -> Iterator[Table]:
    systems = [*options.builds(), VALKEY]
    options.peer("redis-load")
    results = measure_rounds("replicated", systems, options.rounds, partial(measure_round, options))
    titles = [title(name, depth) for depth in DEPTHS for name in COMMANDS]
    rows = [[title, *results.compare(systems, f"{title}.rate")] for title in titles]
    yield Table("replicated", ["Requests/s", *comparison_header(systems)], rows)
