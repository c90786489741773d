"""CPU time per Redis command, for leader, follower and gate."""

from collections.abc import Iterator
from functools import partial

from clusters import RaftCluster
from loads import KEYS, LOADS, CostLoad
from options import Options
from results import Metrics, Table, measure_rounds

COMMANDS = ("set", "hset", "script", "job")
ROLES = ("leader", "follower", "gate")


def measure_round(options: Options, load: CostLoad, system: str) -> Metrics:
    # With a new cluster and a fixed number of requests, all rounds include the same snapshots.
    requests = load.whole_pipelines(options.scaled(1))
    with RaftCluster(options.directory, options.builds()[system]) as cluster:
        cluster.start_gate()
        leader = cluster.leader()
        load.send(cluster, requests, KEYS)
        cluster.settle()
        before = cluster.cpu_times_ns(leader)
        load.send(cluster, requests, KEYS)
        cluster.settle()
        spent = cluster.cpu_times_ns(leader) - before
        if cluster.leader() != leader:
            raise SystemExit("the leader changed during a round: the host is too busy")
    return {role: spent[f"{role}.total"] / 1000 / requests for role in ROLES}


def measure(options: Options) -> Iterator[Table]:
    builds = options.builds()
    header = ["Load"]
    for role in ROLES:
        header += [f"{role.capitalize()}, µs", *(["Baseline", "Ratio"] if options.baseline else [])]
    rows = []
    for name in COMMANDS:
        results = measure_rounds(name, builds, options.rounds, partial(measure_round, options, LOADS[name]))
        rows.append([LOADS[name].title, *(cell for role in ROLES for cell in results.compare(builds, role, 2))])
    shares_gate = options.baseline and builds["baseline"].gate == builds["raft"].gate
    yield Table("cpu", header, rows, "The baseline's nodes ran with the current gate." if shares_gate else "")
