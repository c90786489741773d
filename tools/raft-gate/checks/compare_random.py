#!/usr/bin/env python3
"""Sends random sequences of requests over gRPC to raft-gate and to a real etcd, and compares.

    target/python/bin/python tools/raft-gate/checks/compare_random.py
    FUZZ_SEED=1000 FUZZ_RUNS=100 target/python/bin/python tools/raft-gate/checks/compare_random.py

It needs the packages of requirements.txt, and starts an etcd, three nodes and a gate of its own.
Answers and the events of watches must be equal, but for ids and the numbers of revisions. Some
requests go in JSON. FUZZ_SEED is the first seed, and FUZZ_RUNS the number of sequences. The exit
code is 1 if there is a difference.

The gate claims to be etcd 3.5, and Debian has 3.4.23. Comments say where that matters.
"""

import argparse
import os
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import Any

from compare_etcd import Server
from etcd_cases import (
    ALL,
    Request,
    compare,
    delete,
    encoded,
    get,
    grant,
    put,
    span,
    txn,
)
from etcd_grpc import Client, Difference, Message
from etcd_pair import FUTURE, Pair
from programs import Cluster, add_binaries, etcd_servers, free_ports, wait_for

# At most 12: up to that length etcd's sorting is stable.
KEYS = [b"\0", b"a", b"a/1", b"a/2", b"a/2\0", b"a0", b"b", b"b/1", b"c", b"\xff", b"\xff\xff"]
ENDS = [b"a/2", b"a0", b"b", b"b0", b"d", b"\xff\xff", ALL]
VALUES = [b"", b"1", b"2", b"12", b"\xff\0", b"longer" * 8]
LEASES = [11, 12, 2**63 - 1, -5]
MOST_WATCHES = 8
STEPS = 400


class Sequence(Random):
    """Random requests, mostly valid ones."""

    def __init__(self, seed: int) -> None:
        """Begins without a server."""
        super().__init__(seed)
        self.watch_id = 1000

    def run(self, pair: Pair) -> None:
        """Takes the steps."""
        self.pair, self.revisions = pair, pair.revisions
        # From here on, nothing depends on earlier sequences.
        pair.compact(self.revisions.first)
        weights: dict[Callable[[], object], int] = {
            lambda: self.call(self.put()): 24,
            lambda: self.call(self.range()): 20,
            lambda: self.call(self.delete()): 5,
            lambda: self.call(self.transaction()): 22,
            lambda: pair.call(self.lease()): 10,
            lambda: pair.compact(self.revision()): 2,
            self.pages: 2,
            self.watch: 7,
            self.cancel: 3,
            pair.ask_for_progress: 3,
            pair.compare_events: 2,
        }
        for step in self.choices(list(weights), list(weights.values()), k=STEPS):
            step()
        pair.call(get(ALL, ALL))

    def call(self, request: Request) -> Message:
        """Makes a call, now and then in JSON."""
        return self.pair.call(request, in_json=self.random() < 0.1)

    def some(self, share: float, **options: Any) -> Message:
        """Keeps about this share of the options."""
        return {name: value for name, value in options.items() if self.random() < share}

    def keys(self, ends: list[bytes] = ENDS) -> tuple[bytes, bytes | None]:
        """Chooses a key or a range, which may be empty."""
        if self.random() < 0.4:
            return self.choice(KEYS), None
        return min(self.sample(KEYS, 2)), self.choice(ends)

    def revision(self) -> int:
        """Chooses a revision, mostly a recent one."""
        now, compacted = self.revisions.now, self.revisions.compacted
        edges = [now, now + 1, FUTURE, compacted, compacted - 1, compacted + 1]
        recent = now - int(self.expovariate(0.15))
        return max(self.revisions.first, self.choice(edges) if self.random() < 0.25 else recent)

    def put(self) -> Request:
        """Sets a key."""
        options = self.some(0.4, prev_kv=True) | self.some(0.25, lease=self.choice(LEASES))
        options |= self.some(0.05, ignore_value=True, ignore_lease=True)
        keeps_value = "ignore_value" in options and self.random() < 0.8
        return put(self.choice(KEYS), b"" if keeps_value else self.choice(VALUES), **options)

    def range(self) -> Request:
        """Reads keys."""
        options = self.some(0.4, limit=self.randint(-1, 4), revision=self.revision())
        options |= self.some(0.15, keys_only=True, count_only=True, serializable=True)
        for name in "min_mod", "max_mod", "min_create", "max_create":
            options |= self.some(0.1, **{f"{name}_revision": self.revision()})
        if self.random() < 0.4:
            # With a limit and no order, etcd sorts only the first keys that it finds.
            orders = ["ASCEND", "DESCEND"] + ["NONE"] * ("limit" not in options)
            options["sort_order"] = self.choice(orders)
            options["sort_target"] = self.choice(["KEY", "VERSION", "CREATE", "MOD", "VALUE"])
        return get(*self.keys(), **options)

    def delete(self, ends: list[bytes] = ENDS) -> Request:
        """Deletes keys."""
        keys = self.keys(ends) if self.random() < 0.4 else (self.choice(KEYS), None)
        return delete(*keys, **self.some(0.5, prev_kv=True))

    def condition(self) -> Message:
        """Compares something of a key, or of each key of a range."""
        operands = {
            "VERSION": self.randrange(4),
            "CREATE": self.choice([0, self.revision()]),
            "MOD": self.choice([0, self.revision(), self.revision()]),
            "VALUE": encoded(self.choice(VALUES)),
            "LEASE": self.choice([0, *LEASES]),
        }
        target = self.choice(list(operands))
        result = self.choice(["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])
        return compare("", target, operands[target], result=result) | span(*self.keys(), {})

    def transaction(self, depth: int = 0, *, may_delete: bool = True) -> Request:
        """Makes a transaction, which may contain others."""
        branches = (self.branch(depth, may_delete=may_delete) for _ in range(2))
        return txn([self.condition() for _ in range(self.randrange(3))], *branches)

    def branch(self, depth: int, *, may_delete: bool) -> list[Request]:
        """Makes the operations of a branch.

        No transaction may put and delete one key. etcd overlooks that if the deletion has no end,
        or is in a later nested transaction than the put. So these are left out.
        """
        operations = []
        kinds = ["put", "range", "delete", "txn"]
        for kind in self.choices(kinds, [2, 2, 1, 1], k=self.randrange(4)):
            if kind == "txn" and depth < 2:
                operations.append(self.transaction(depth + 1, may_delete=may_delete))
                may_delete = False
            elif kind == "delete" and may_delete:
                operations.append(self.delete(ENDS[:-1]))
            else:
                operations.append(self.put() if kind == "put" else self.range())
        return operations

    def lease(self) -> Request:
        """Does something with a lease. None expires during a run."""
        lease = {"ID": self.choice(LEASES)}
        seconds = self.choice([600, 3660, 86_400, 9_000_000_000, 9_000_000_001])
        others = [
            Request("lease/revoke", lease),
            Request("lease/keepalive", lease),
            Request("lease/timetolive", lease | self.some(0.8, keys=True)),
            Request("lease/leases", {}),
        ]
        return grant(seconds, **lease) if self.random() < 0.4 else self.choice(others)

    def pages(self) -> None:
        """Lists all keys as Kubernetes does, while they change."""
        page = self.call(get(ALL, ALL, limit=2))
        revision = int(page["header"]["revision"])
        while page.get("more"):
            self.call(self.choice([self.put(), self.delete()]))
            last = next(key for key in KEYS if encoded(key) == page["kvs"][-1]["key"])
            page = self.call(get(last + b"\0", ALL, limit=2, revision=revision))
            self.pair.seen["later pages"] += 1

    def watch(self) -> None:
        """Creates a watch."""
        if len(self.pair.watches) == MOST_WATCHES:
            self.cancel()
        # An id isn't used again: etcd keeps that of a watch that it has cancelled as compacted.
        self.watch_id += 1
        watch_id = self.choice([self.watch_id] * 8 + list(self.pair.watches))
        filters = self.sample(["NOPUT", "NODELETE"], self.choice([1, 1, 1, 2]))
        options = self.some(0.6, prev_kv=True, start_revision=self.revision())
        options |= self.some(0.3, filters=filters, watch_id=watch_id, fragment=True)
        if options.get("start_revision") == self.revisions.compacted:
            # Of the compacted revision itself, etcd has no previous values. Before 3.5.18 it also
            # loses the deletions.
            options |= {"prev_kv": False, "filters": ["NODELETE"]}
        self.pair.watch(span(*self.keys(), options))

    def cancel(self) -> None:
        """Cancels a watch, if there is one."""
        if self.pair.watches:
            self.pair.cancel(self.choice(list(self.pair.watches)))


def wrong_requests(pair: Pair) -> None:
    """Sends what etcd refuses, and what it just takes.

    An unknown sort target is left out: it makes etcd 3.4.23 panic.
    """
    reads, absent = [get("a")], [compare("none", "VERSION", 0)]
    simple = [
        *(get(""), get("", "z"), put("", "1"), delete(""), delete("", ALL)),
        *(put("a", "1", ignore_value=True), put("a", "1", ignore_lease=True, lease=1)),
        *(put("none", "", ignore_value=True), put("none", "", ignore_lease=True)),
        *(put("a", "1", lease=77), put("none", "", ignore_value=True, lease=77)),
        get("a", revision=FUTURE),
    ]
    for request in simple:
        pair.call(request)
        pair.call(txn(absent, [put("b", "1"), request]))
        pair.call(txn(absent, [put("b", "2")], [txn([], [request])]))
    for count in 128, 129:
        pair.call(txn([], reads * count))
        pair.call(txn(absent * count, []))
        pair.call(txn([], [txn([], [], reads * (count - 1))]))
    pair.call(get("a", revision=-1))
    pair.call(txn([compare("", "VERSION", 0)], []))
    pair.call(Request("kv/txn", {"success": [{}]}))
    pair.call(put("a", "x" * 1_600_000))
    for revision in 0, -1, FUTURE:
        pair.compact(pair.revisions.now)
        pair.compact(revision)
    for key, end in ("", None), ("", ALL), ("a", "a"), ("b", "a"):
        pair.watch(span(key, end, {}))
    pair.call(put(ALL, "1"))


def fragments(pair: Pair) -> None:
    """Makes a change whose events are too large for one message of a watch with `fragment`."""
    for key in "abc":
        pair.call(put(key, key * 900_000))
    for fragment in True, False:
        pair.watch(span("a", "z", {"prev_kv": True, "fragment": fragment}))
    pair.call(delete("a", "z"))


def difference(pair: Pair, steps: Callable[[Pair], None]) -> str | None:
    """Takes the steps, and describes the first difference after the last steps before it."""
    with closing(pair):
        try:
            steps(pair)
            pair.finish()
        except Difference as found:
            return "\n".join([*pair.steps[-8:], str(found)])
    return None


def main() -> int:
    """Compares, and prints what differs and what was compared."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--gate", metavar="HOST:PORT", help="use this one; it loses all its keys")
    add_binaries(parser)
    arguments = parser.parse_args()
    runs: dict[str, Callable[[Pair], None]] = {"wrong requests": wrong_requests}
    runs["fragments"] = fragments
    first = int(os.environ.get("FUZZ_SEED", "1"))
    for seed in range(first, first + int(os.environ.get("FUZZ_RUNS", "3"))):
        runs[f"seed {seed}"] = Sequence(seed).run
    seen: Counter[str] = Counter()
    failed = 0
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        addresses = [*etcd_servers(1, directory, stack), arguments.gate]
        if not arguments.gate:
            cluster = Cluster(arguments.binaries.resolve(), directory, stack)
            [port] = free_ports(1)
            cluster.gate("etcd", port)
            addresses[1] = f"127.0.0.1:{port}"
        for address in addresses:
            wait_for(f"{address} to answer", Server(address).is_up)
        etcd, gate = map(Client, addresses)
        for name, steps in runs.items():
            found = difference(Pair(etcd, gate, seen), steps)
            print(f"{name}: " + (f"differs after\n{found}" if found else "same"), flush=True)
            failed += bool(found)
        # The comparison can fail: it must notice a gate that overlooks a field of the requests.
        for name in "revision", "prev_kv", "filters":
            pair = Pair(etcd, gate, Counter(), omitted=name)
            found = difference(pair, Sequence(first).run)
            print(f"a gate without {name}: {'noticed' if found else 'NOT noticed'}")
            failed += not found
    print(*(f"{count:6} {name}" for name, count in sorted((+seen).items())), sep="\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
