"""The time from the loss of the leader to the next acknowledged write."""

import signal
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

from clients import RedisClient, etcd_call, redis_call
from clusters import (
    ELECTION_TIMEOUT_MS,
    HEARTBEAT_MS,
    Cluster,
    EtcdCluster,
    RaftCluster,
    SentinelCluster,
)
from options import Options
from processes import wait_for
from results import Metrics, Table, comparison_header, measure_rounds

SYSTEMS = ["raft", "etcd", "Redis"]
# A stopped process is as silent as a host without power: no connection is closed or refused.
FAULTS = {"Killed (SIGKILL)": signal.SIGKILL, "Silent (SIGSTOP)": signal.SIGSTOP}
ETCD_FLAGS = (f"--election-timeout={ELECTION_TIMEOUT_MS}", f"--heartbeat-interval={HEARTBEAT_MS}")
# etcd and Redis leave retries to the client, which abandons an attempt after this time.
ATTEMPT_S = 0.05
WARM_UP_S = 1


def measure_outage(cluster: Cluster, fault: int, write: Callable[[], object]) -> Metrics:
    leader = cluster.processes[cluster.leader()]
    warm_up_end = time.monotonic() + WARM_UP_S
    while time.monotonic() < warm_up_end:
        time.sleep(0.02)
        wait_for(write, "a write")
    start = time.monotonic()
    leader.send_signal(fault)
    # The signal must reach all threads before the next write does.
    time.sleep(0.005)
    wait_for(write, "the failover", pause_s=0.005)
    return {"ms": (time.monotonic() - start) * 1000}


def measure_round(options: Options, fault: int, system: str) -> Metrics:
    if system == "etcd":
        with EtcdCluster(options.directory, ETCD_FLAGS) as etcd:
            follower = etcd.ports[etcd.leader() - 1]
            return measure_outage(etcd, fault, lambda: etcd_call(follower, "kv/put", ATTEMPT_S, key="k", value="v"))
    if system == "Redis":
        with SentinelCluster(options.directory) as redis:
            return measure_outage(
                redis, fault, lambda: redis_call(redis.ports[redis.leader()], "SET", "k", "v", timeout_s=ATTEMPT_S)
            )
    with RaftCluster(options.directory, options.build()) as raft:
        raft.start_gate()
        with closing(RedisClient(raft.redis_port)) as client:
            return measure_outage(raft, fault, lambda: client.call("SET", "k", "v"))


def measure(options: Options) -> Iterator[Table]:
    rows = []
    for title, fault in FAULTS.items():
        results = measure_rounds(title, SYSTEMS, options.rounds, partial(measure_round, options, fault))
        rows.append([title, *results.compare(SYSTEMS, "ms")])
    yield Table("failover", ["Milliseconds", *comparison_header(SYSTEMS)], rows)
