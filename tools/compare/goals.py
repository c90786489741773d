"""What replicated.py measures, and the ratios that raft should reach."""

from dataclasses import dataclass

from systems import Load


@dataclass(frozen=True)
class Work:
    name: str
    title: str
    load: Load
    # The least ratio of the rates, or the highest of the latencies.
    goal: float
    is_latency: bool = False


@dataclass(frozen=True)
class Row:
    """Works that share their servers."""

    name: str
    # The systems beside raft.
    others: list[str]
    works: list[Work]
    sync_delay_ms: float = 0
    has_own_protocol: bool = False
    # Whether the keys are written before the first measurement.
    needs_keys: bool = True


# The goals hold beside these systems. One Redis only shows the limit.
RIVALS = {"valkey", "prompted", "zookeeper"}

WRITES = [
    Work("set", "`SET`/s, 64 x 1", Load("put", 64, 1), goal=1.5),
    Work("lpush", "`LPUSH`/s, 64 x 1", Load("lpush", 64, 1), goal=1.0),
    Work("hset", "`HSET`/s, 64 x 1", Load("hset", 64, 1), goal=1.0),
    Work("script", "scripts/s, 64 x 1", Load("script", 64, 1), goal=1.0),
]
QUEUES = [
    Work("bullmq", "BullMQ, jobs/s, 32 at a time", Load("bullmq", 32, 1), goal=0.7),
    Work("sidekiq", "Sidekiq, jobs/s, 10 at a time", Load("sidekiq", 10, 1), goal=0.7),
]
TAIL_TITLE = "`GET` among 10 % writes, slower syncs, 99 %, us"
TAIL = [Work("mixed", TAIL_TITLE, Load("mixed", 64, 1), goal=0.5, is_latency=True)]
# ZooKeeper answers `getData` from one server's memory, so it may be stale. raft's reads never are.
OWN_PROTOCOLS = [
    Work("putx1", "puts/s, 64 x 1", Load("put", 64, 1), goal=3),
    Work("putx32", "puts/s, 64 x 32", Load("put", 64, 32), goal=3),
    Work("readx1", "reads/s (there `getData`), 64 x 1", Load("get", 64, 1), goal=3),
    Work("readx32", "reads/s (there `getData`), 64 x 32", Load("get", 64, 32), goal=3),
    Work("syncx1", "reads/s (there `sync`, `getData`), 64 x 1", Load("sync-get", 64, 1), goal=3),
]
ROWS = [
    Row("writes", ["prompted", "valkey", "redis"], WRITES),
    Row("queues", ["valkey", "redis"], QUEUES, needs_keys=False),
    Row("tail", ["prompted", "valkey", "redis"], TAIL, sync_delay_ms=2),
    Row("zookeeper", ["zookeeper"], OWN_PROTOCOLS, has_own_protocol=True),
]
