#!/usr/bin/env python3
"""Overloads three nodes whose links are limited, while other clients hold a lock and a lease and make small requests.

It prints one line for each measurement, with MISSED if it misses its goal. The exit code is then 1. It needs root.
"""

import argparse
import json
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "compare"))

import processes
from bystanders import Experience, bystanders, small_writers
from clusters import NODES, Build, RaftCluster
from grpc_client import field, framed, integer_field
from links import DEFAULT_MBIT, Links, capacity_per_s, limited_links
from writers import (
    DEADLINE_S,
    MEASURED_S,
    VALUE_BYTES,
    WARM_UP_S,
    EtcdReader,
    EtcdWriter,
    Outcomes,
    RedisReader,
    RedisWriter,
    ScriptWriter,
    repeat_writes,
    run_clients,
)

MIN_SHARE_OF_CAPACITY = 0.8
MAX_UNKNOWN_SHARE = 0.01
MAX_BYSTANDER_S = 1
RECOVERY_S = 2
MAX_RECOVERED_S = 0.2
# A reason of `health` reports overload if its code contains this.
OVERLOAD_CODE = "overload"
LINK_ADVICE, CPU_ADVICE, READ_ADVICE = "transfer-leader", "state machine", "large replies"

BURST_CLIENTS, BURST_BYTES, LONG_DEADLINE_S = 20, 1_000_000, 60
MAX_BURST_COPIES = 1.1
DEGRADED_CLIENTS, DEGRADED_BYTES, DEGRADED_MBIT = 2, 900_000, 10
# The entry of a put of 100 bytes, and half of its reply.
SMALL_PUT_BYTES = 184
FAST_MBIT = 25_000
TRANSFERS = 6
SCRIPT_STEPS = 20_000_000
PREFIX_KEYS, KEYS_PER_TXN, FILLERS = 1_000_000, 125, 16
# The other errors of `raft-ctl bench` are rejections.
BENCH_UNKNOWN_CODES = ("unknown", "cut", "unanswered")
# Compaction would hide how much a burst appends.
OVERRIDES = {"burst": ["Snapshot.MinLogSize=16GiB"]}


def describe_errors(errors: Counter[str]) -> str:
    """Merges texts that differ only in a duration."""
    merged: Counter[str] = Counter()
    for text, count in errors.items():
        merged[re.sub(r"[\d.]+ m?s\b", "TIME", text)] += count
    return "".join(f" [{count} x {text}]" for text, count in merged.most_common())


@dataclass
class Trial:
    """One scenario on its own cluster."""

    name: str
    args: argparse.Namespace
    cluster: RaftCluster
    links: Links
    missed: int = 0

    def report(self, subject: str, text: str, is_met: bool | None = None) -> None:
        verdict = {None: "", True: "ok", False: "MISSED"}[is_met]
        self.missed += is_met is False
        print(f"{self.name:14} {verdict:6} {subject:13} {text}", flush=True)

    def query(self, *words: object) -> Any:
        """Returns the JSON of raft-ctl, whose exit code isn't 0 if the cluster is unwell."""
        command = [str(self.cluster.build.ctl), "-c", "raft.ini", "--json", *map(str, words)]
        environment = processes.clean_environment()
        result = subprocess.run(command, cwd=self.cluster.directory, env=environment, capture_output=True, check=False)
        if not result.stdout:
            raise SystemExit(f"{' '.join(command)} exited with {result.returncode}: {result.stderr.decode()}")
        return json.loads(result.stdout.splitlines()[0])

    def leader_status(self) -> Any:
        def find() -> Any:
            self.cluster.check_processes()
            leaders = [node for node in self.query("status").get("nodes", []) if node.get("role") == "leader"]
            return max(leaders, key=lambda node: node["term"], default=None)

        return processes.wait_for(find, "finding the leader")

    def report_outcomes(self, outcomes: Outcomes, has_goal: bool = True) -> None:
        rejected, unknown = outcomes.rejected.total(), outcomes.unknown.total()
        # Rejections are cheap and can be countless, so they must not dilute the share.
        share = unknown / max(1, unknown + outcomes.acknowledged)
        self.report("rejected", f"{rejected}{describe_errors(outcomes.rejected)}")
        text = f"{unknown}, {share:.1%} of those not rejected{describe_errors(outcomes.unknown)}"
        self.report("unknown", text, share < MAX_UNKNOWN_SHARE if has_goal else None)

    def report_rate(self, outcomes: Outcomes, capacity: float, has_goal: bool = True) -> None:
        share = outcomes.per_second / capacity
        text = f"{outcomes.per_second:.1f}/s, {share:.0%} of the capacity of {capacity:.1f}/s; total {outcomes.acknowledged}"
        self.report("acknowledged", text, share > MIN_SHARE_OF_CAPACITY if has_goal else None)
        self.report_outcomes(outcomes, has_goal)

    def report_bystanders(self, experience: Experience, has_goal: bool) -> None:
        def report(subject: str, text: str, is_met: bool) -> None:
            self.report(subject, text, is_met if has_goal else None)

        def describe(outcomes: Outcomes) -> str:
            errors = outcomes.rejected + outcomes.unknown
            counts = f"{outcomes.acknowledged} succeeded, {errors.total()} failed"
            return f"longest {outcomes.longest_s * 1000:.0f} ms, {counts}{describe_errors(errors)}"

        report("lock", experience.lock_error or "kept", not experience.lock_error)
        lease = "kept" if experience.has_lease else "expired, or unconfirmed for longer than its TTL"
        report("lease", f"{lease}; {describe(experience.renewals)}", experience.has_lease)
        for port, outcomes in experience.writes.items():
            is_met = outcomes.longest_s <= MAX_BYSTANDER_S and not outcomes.rejected and not outcomes.unknown
            report(f"small {port}", describe(outcomes), is_met)

    def probe_recovery(self) -> dict[str, Outcomes]:
        """Sends one small write through each port at the same time."""
        writers = small_writers(self.cluster)

        def probe(port: str) -> Outcomes:
            outcomes = Outcomes()
            with closing(writers[port]) as writer:
                outcomes.attempt(writer.write)
            return outcomes

        with ThreadPoolExecutor(len(writers)) as pool:
            return dict(zip(writers, pool.map(probe, writers), strict=True))

    def report_recovery(self, probes: dict[str, Outcomes], has_goal: bool) -> None:
        times = (
            f"{port} {probe.longest_s * 1000:.0f} ms{'' if probe.acknowledged else ' (failed)'}"
            for port, probe in probes.items()
        )
        is_met = all(probe.acknowledged and probe.longest_s <= MAX_RECOVERED_S for probe in probes.values())
        self.report(f"{RECOVERY_S} s later", ", ".join(times), is_met if has_goal else None)

    @contextmanager
    def observed(
        self, health_after_s: float, *, is_overload: bool = False, is_degraded: bool = False, advice: str = LINK_ADVICE
    ) -> Iterator[None]:
        """Surrounds a load. A degraded leader needs over 200 ms for an entry, and only has to say so or hand over."""

        def query_health() -> Any:
            time.sleep(health_after_s)
            return self.query("health")

        before = self.leader_status()
        with bystanders(self.cluster) as experience, ThreadPoolExecutor(1) as pool:
            health = pool.submit(query_health)
            yield
            time.sleep(RECOVERY_S)
            probes = self.probe_recovery()
        after = self.leader_status()
        self.report_bystanders(experience, not is_degraded)
        self.report_recovery(probes, not is_degraded)
        terms = f"{before['term']} -> {after['term']}, leader {before['id']} -> {after['id']}"
        self.report("term", terms, None if is_degraded else before["term"] == after["term"])
        reasons = health.result().get("reasons", [{"code": "error", "message": health.result()}])
        text = "; ".join(f"{reason['code']}: {reason['message']}" for reason in reasons) or "healthy"
        is_met = any(OVERLOAD_CODE in reason["code"] for reason in reasons)
        is_met &= advice in text
        is_met |= is_degraded and before["id"] != after["id"]
        self.report("health", text, is_met if is_overload or is_degraded else None)

    def bench_puts(self, *flags: object, measured_s: int = MEASURED_S, verb: str = "put") -> Outcomes | None:
        """The failures are attempts, because the benchmark retries. It has no result if the cluster stalls."""
        duration = ["--warm-up", 0, "--seconds", WARM_UP_S + measured_s, "--per-second"]
        report = self.query("bench", verb, "--no-limits", *duration, *flags)
        if "ops" not in report:
            error = report["error"]
            self.report("acknowledged", "; ".join([error["message"], *error.get("details", [])]), False)
            return None
        measured = sum(second["ops"] for second in report["per_second"][WARM_UP_S : WARM_UP_S + measured_s])
        outcomes = Outcomes(report["ops"], per_second=measured / measured_s)
        for code, count in report["errors_by_code"].items():
            (outcomes.unknown if code in BENCH_UNKNOWN_CODES else outcomes.rejected)[code] = count
        return outcomes

    def sustain(self, load: Callable[[], Outcomes | None]) -> None:
        capacity = capacity_per_s(self.args.rate, self.args.size, NODES)
        with self.observed((WARM_UP_S + MEASURED_S) / 2, is_overload=self.args.clients > capacity * DEADLINE_S):
            if outcomes := load():
                self.report_rate(outcomes, capacity)

    def sustain_reads(self, load: Callable[[], Outcomes | None]) -> None:
        # The leader sends each value once, as if it had one follower.
        capacity = capacity_per_s(self.args.rate, self.args.size, 2)
        with self.observed((WARM_UP_S + MEASURED_S) / 2, is_overload=True, advice=READ_ADVICE):
            if outcomes := load():
                self.report_rate(outcomes, capacity)


def burst(trial: Trial) -> None:
    """Twenty etcd clients each put 1 MB once, with a deadline of 60 s."""

    def put(_: int) -> Outcomes:
        outcomes = Outcomes()
        with closing(EtcdWriter("127.0.0.1", trial.cluster.etcd_port, BURST_BYTES, LONG_DEADLINE_S)) as writer:
            outcomes.attempt(writer.write)
        return outcomes

    needed_s = BURST_CLIENTS / capacity_per_s(trial.args.rate, BURST_BYTES, NODES)
    before = trial.leader_status()
    with trial.observed(needed_s / 2):
        outcomes = run_clients(BURST_CLIENTS, put)
        text = f"{outcomes.acknowledged} of {BURST_CLIENTS} in {outcomes.longest_s:.1f} s"
        text += f"; the link needs {needed_s:.1f} s"
        trial.report("acknowledged", text, outcomes.acknowledged == BURST_CLIENTS)
        trial.report_outcomes(outcomes)
    after = trial.leader_status()
    entries, size = (after[key] - before[key] for key in ("last", "log_bytes"))
    copies = size / (BURST_CLIENTS * BURST_BYTES)
    text = f"{size / 1e6:.1f} MB, {copies:.1f} times the data; {entries} entries, including the bystanders'"
    trial.report("appended", text, copies <= MAX_BURST_COPIES)


def redis(trial: Trial) -> None:
    """Redis clients repeat a large SET."""
    writer = partial(RedisWriter, trial.cluster.redis_port, trial.args.size)
    trial.sustain(partial(repeat_writes, writer, trial.args.clients))


def etcd(trial: Trial) -> None:
    """etcd clients repeat a large put, with a deadline of 5 s."""
    writer = partial(EtcdWriter, "127.0.0.1", trial.cluster.etcd_port, trial.args.size)
    trial.sustain(partial(repeat_writes, writer, trial.args.clients))


def large_puts(clients: int, value_bytes: int) -> list[object]:
    return ["--clients", clients, "--depth", 1, "--keys", 1, "--value-size", value_bytes]


def native(trial: Trial) -> None:
    """The clients of `raft-ctl bench put` repeat a large put."""
    trial.sustain(partial(trial.bench_puts, *large_puts(trial.args.clients, trial.args.size)))


def native_session(trial: Trial) -> None:
    """Like native, with --session."""
    trial.sustain(partial(trial.bench_puts, *large_puts(trial.args.clients, trial.args.size), "--session"))


def redis_reads(trial: Trial) -> None:
    """Redis clients repeat a large GET."""
    connect = partial(RedisReader, trial.cluster.redis_port, trial.args.size)
    connect().close()
    trial.sustain_reads(partial(repeat_writes, partial(connect, stores=False), trial.args.readers))


def etcd_reads(trial: Trial) -> None:
    """etcd clients repeat the read of a large value."""
    connect = partial(EtcdReader, "127.0.0.1", trial.cluster.etcd_port, trial.args.size)
    connect().close()
    trial.sustain_reads(partial(repeat_writes, partial(connect, stores=False), trial.args.readers))


def native_reads(trial: Trial) -> None:
    """The clients of `raft-ctl bench get` repeat a large get."""
    trial.sustain_reads(partial(trial.bench_puts, *large_puts(trial.args.readers, trial.args.size), verb="get"))


def transfers(trial: Trial) -> None:
    """Like native, while `raft-ctl transfer-leader` runs repeatedly, with and without a target."""
    with ThreadPoolExecutor(1) as pool:
        load = large_puts(trial.args.clients, trial.args.size)
        running = pool.submit(trial.bench_puts, *load, measured_s=TRANSFERS * WARM_UP_S)
        for number in range(TRANSFERS):
            time.sleep(WARM_UP_S * 0.8)
            target = [trial.leader_status()["id"] % NODES + 1] * (number % 2)
            start, error = time.monotonic(), trial.query("transfer-leader", *target).get("error")
            text = f"to {target or 'any'} in {time.monotonic() - start:.1f} s {error or ''}"
            trial.report("transfer", text, not error)
        running.result()


def bench(trial: Trial) -> None:
    """`raft-ctl bench put` runs with its default load, and must get no error."""
    with trial.observed(WARM_UP_S):
        if outcomes := trial.bench_puts():
            errors = outcomes.rejected + outcomes.unknown
            text = f"{outcomes.per_second:.0f}/s, {errors.total()} errors{describe_errors(errors)}"
            trial.report("acknowledged", text, outcomes.per_second > 0 and not errors)


def scripts(trial: Trial) -> None:
    """Redis clients repeat a short script that computes for about 100 ms."""
    writer = partial(ScriptWriter, trial.cluster.redis_port, SCRIPT_STEPS)
    capacity = repeat_writes(writer, 2, warm_up_s=1, measured_s=3).per_second
    with trial.observed((WARM_UP_S + MEASURED_S) / 2, is_overload=True, advice=CPU_ADVICE):
        trial.report_rate(repeat_writes(writer, trial.args.clients), capacity)


def pipelines(trial: Trial) -> None:
    """With fast links, 200 clients each keep 4,096 small puts in flight, instead of 64 clients 32."""
    for node in range(NODES):
        trial.links.limit(node, FAST_MBIT)
    usual = trial.bench_puts("--value-size", 100, "--clients", 64, "--depth", 32)
    # It depends on the host whether the CPU or the shared disk is slower.
    with trial.observed((WARM_UP_S + MEASURED_S) / 2, is_overload=True, advice="any faster"):
        if usual and (outcomes := trial.bench_puts("--value-size", 100, "--clients", 200, "--depth", 4096)):
            trial.report_rate(outcomes, usual.per_second)


def small_puts(trial: Trial) -> None:
    """The same load on the limited links, where rejecting all pipelines once takes over 2 s."""
    with trial.observed((WARM_UP_S + MEASURED_S) / 2, is_overload=True):
        load = ["--value-size", 100, "--clients", 200, "--depth", 4096]
        if outcomes := trial.bench_puts(*load, measured_s=3 * MEASURED_S):
            trial.report_rate(outcomes, capacity_per_s(trial.args.rate, SMALL_PUT_BYTES, NODES))


def degraded(trial: Trial) -> None:
    """The leader's link drops to 10 Mbit/s, and two native clients repeat a put of 900 KB."""
    trial.links.limit(trial.cluster.leader(), DEGRADED_MBIT)
    with trial.observed((WARM_UP_S + MEASURED_S) / 2, is_degraded=True):
        if outcomes := trial.bench_puts(*large_puts(DEGRADED_CLIENTS, DEGRADED_BYTES)):
            trial.report_rate(outcomes, capacity_per_s(DEGRADED_MBIT, DEGRADED_BYTES, NODES), has_goal=False)


def delete_prefix(trial: Trial) -> None:
    """An etcd client deletes a prefix of a million keys."""
    connect = partial(EtcdWriter, "127.0.0.1", trial.cluster.etcd_port, 0, LONG_DEADLINE_S)
    put = field(2, field(2, field(1, b"p/0000000") + field(2, b"v"))).replace(b"0000000", b"%07d")

    def fill(filler: int) -> Outcomes:
        outcomes = Outcomes()
        with closing(connect()) as client:
            for first in range(filler * KEYS_PER_TXN, PREFIX_KEYS, FILLERS * KEYS_PER_TXN):
                txn = b"".join(put % number for number in range(first, first + KEYS_PER_TXN))
                outcomes.attempt(partial(client.call, "KV/Txn", framed(txn)))
        return outcomes

    filled = run_clients(FILLERS, fill)
    if errors := filled.rejected + filled.unknown:
        raise SystemExit(f"writing the keys failed:{describe_errors(errors)}")
    trial.cluster.settle()
    with trial.observed(0.5), closing(connect()) as client:
        start = time.monotonic()
        try:
            count = integer_field(client.call("KV/DeleteRange", framed(field(1, b"p/") + field(2, b"p0"))), 2)
            trial.report("deleted", f"{count} keys in {time.monotonic() - start:.1f} s", count == PREFIX_KEYS)
        except OSError as error:
            trial.report("deleted", f"{error} after {time.monotonic() - start:.1f} s", False)


SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (burst, redis, etcd, native, native_session, redis_reads, etcd_reads, native_reads, transfers, bench)
    + (scripts, pipelines, small_puts, degraded, delete_prefix)
}


def parse_arguments() -> argparse.Namespace:
    scenarios = "".join(f"\n  {name:16}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"scenarios:{scenarios}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, path = parser.add_argument, processes.absolute
    add("scenarios", nargs="*", metavar="SCENARIO", help="run only these scenarios")
    add("--programs", type=path, required=True, metavar="DIR", help="prebuilt raft, raft-ctl and raft-gate")
    add("--gate-programs", type=path, metavar="DIR", help="take raft-gate from here instead")
    add("--directory", type=path, default=processes.TARGET, metavar="DIR", help="keep the data here (default: target)")
    add("--rate", type=float, default=DEFAULT_MBIT, metavar="MBIT", help="each node's egress (default: %(default)s)")
    add("--clients", type=int, default=400, metavar="N", help="for redis, etcd and native (default: %(default)s)")
    add("--readers", type=int, default=100, metavar="N", help="for the scenarios with reads (default: %(default)s)")
    add("--size", type=int, default=VALUE_BYTES, metavar="BYTES", help="of their values (default: %(default)s)")
    args = parser.parse_intermixed_args()
    if unknown := [name for name in args.scenarios if name not in SCENARIOS]:
        parser.error(f"unknown scenario {unknown[0]}: choose from {', '.join(SCENARIOS)}")
    if min(args.rate, args.clients, args.readers, args.size) <= 0:
        parser.error("--rate, --clients, --readers and --size must be positive")
    return args


def passes(name: str, args: argparse.Namespace) -> bool:
    gate = Build.in_directory(args.gate_programs or args.programs).gate
    build = replace(Build.in_directory(args.programs), gate=gate)
    cluster = RaftCluster(args.directory, build, OVERRIDES.get(name, []))
    with limited_links(NODES, args.rate) as links, cluster.behind(links):
        cluster.start_gate()
        trial = Trial(name, args, cluster, links)
        try:
            SCENARIOS[name](trial)
            cluster.check_processes()
        except (SystemExit, OSError, subprocess.TimeoutExpired) as error:
            trial.report("aborted", str(error), False)
        return not trial.missed


def main() -> None:
    args = parse_arguments()
    if failed := [name for name in args.scenarios or SCENARIOS if not passes(name, args)]:
        sys.exit(f"missed a goal: {', '.join(failed)}")


if __name__ == "__main__":
    processes.interrupt_on_sigterm()
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("interrupted")
