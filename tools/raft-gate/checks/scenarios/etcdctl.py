"""etcdctl: single commands, and `watch`, `lock`, `elect` and `make-mirror` through the faults."""

import json
import signal
from base64 import b64decode
from typing import Any

from programs import Program

from .load import Load, eventually, expect, retry, wait
from .store import Store, output

# More keys than `make-mirror` reads in one page.
MIRRORED_KEYS = 1024
MAX_TXN_OPERATIONS = 128


def run(store: Store) -> str:
    def start(name: str, line: str) -> Program:
        return store.start(name, *store.etcdctl_words(line))

    check_members(store)
    check_transactions(store)
    check_leases(store)
    old, new = (revision(store.etcdctl_json(f"put history {it}")) for it in ("old", "new"))

    for first in range(0, MIRRORED_KEYS, MAX_TXN_OPERATIONS):
        puts = "".join(f"put data/base/{first + n} {n}\n" for n in range(MAX_TXN_OPERATIONS))
        store.etcdctl("txn", f"\n{puts}\n\n")
    copy = store.another("copy")
    start("mirror", f"make-mirror --prefix data/ {copy.urls[0]}")
    watch = start("watch", f"watch -w json --prev-kv --prefix data/live/ --rev {new}")

    holder = start("holder", "lock --ttl 60 lock")
    president = start("president", "elect election first")
    wait("the lock and the election", lambda: has(holder, "lock/") and has(president, "first"))
    waiter = start("waiter", "lock --ttl 60 lock")
    candidate = start("candidate", "elect election second")
    observer = start("observer", "elect --listen election")
    wait("the observer", lambda: has(observer, "first"))
    eventually("contenders", lambda: (count(store, "lock/"), count(store, "election/")), (2, 2))

    acknowledged: dict[int, str] = {}

    def put(number: int) -> None:
        answer = store.etcdctl_json(f"put data/live/{number % 3} {number}")
        acknowledged[revision(answer)] = str(number)

    with Load(store.directory, put) as puts_load:
        store.disturb(puts_load.count, lambda: len(events(watch)))
    put(0)
    check_watch(watch, acknowledged)
    everything = "get --prefix data/"
    eventually("the mirror", lambda: copy.etcdctl(everything) == store.etcdctl(everything), True)

    expect("a second holder", has(waiter, "lock/") or has(candidate, "second"), False)
    for program in (holder, president):
        output(program)
        program.send(signal.SIGINT)
    wait("the next holder of the lock", lambda: has(waiter, "lock/"))
    wait("the next leader", lambda: has(candidate, "second") and has(observer, "second"))

    check_history(store, old, new)
    check_members(store)
    return f"puts {puts_load}, each watched once and mirrored"


def revision(answer: Any) -> int:
    return int(answer["header"]["revision"])


def count(store: Store, prefix: str) -> int:
    return int(store.etcdctl_json(f"get --prefix --limit 1 {prefix}").get("count", 0))


def has(program: Program, start: str) -> bool:
    return any(line.startswith(start) for line in output(program))


def check_members(store: Store) -> None:
    members = store.etcdctl_json("member list")["members"]
    expect("members", sorted(it["clientURLs"][0] for it in members), sorted(store.urls))
    for status in store.etcdctl_json("endpoint status --cluster"):
        is_member = status["Status"]["leader"] in [it["ID"] for it in members]
        expect(f"the leader of {status} is a member", is_member, True)
    health = retry("health", lambda: store.etcdctl_json("endpoint health"))
    expect("health", [it["health"] for it in health], [True] * len(store.urls))
    expect("alarms", store.etcdctl("alarm list"), "")


def check_transactions(store: Store) -> None:
    expect("put", store.etcdctl("put color red"), "OK\n")
    swap = 'value("color") = "red"\n\nput color green\n\nget color\n\n'
    expect("txn", store.etcdctl("txn", swap).split(), ["SUCCESS", "OK"])
    expect("txn again", store.etcdctl("txn", swap).split(), ["FAILURE", "color", "green"])
    expect("del", store.etcdctl("del --prev-kv color").split(), ["1", "color", "green"])


def check_leases(store: Store) -> None:
    lease = store.etcdctl("lease grant 86400").split()[1]
    store.etcdctl(f"put --lease {lease} leased/day x")
    renewed = store.etcdctl(f"lease keep-alive --once {lease}")
    expect("keep-alive", renewed, f"lease {lease} keepalived with TTL(86400)\n")
    keys = store.etcdctl(f"lease timetolive --keys {lease}").split(", ")[-1]
    expect("timetolive", keys, "attached keys([leased/day])\n")
    expect("lease list", store.etcdctl("lease list"), f"found 1 leases\n{lease}\n")
    store.etcdctl(f"lease revoke {lease}")
    expect("keys of a revoked lease", count(store, "leased/"), 0)
    store.expect_error(f"put --lease {lease} leased/day x", "requested lease not found")

    def put_briefly() -> None:
        store.etcdctl(f"put --lease {store.etcdctl('lease grant 2').split()[1]} leased/brief x")

    retry("a put with a short lease", put_briefly)
    eventually("keys of an expired lease", lambda: count(store, "leased/"), 0)


def events(watch: Program) -> list[Any]:
    messages = [json.loads(line) for line in output(watch) if line.startswith('{"Header"')]
    return [event for message in messages for event in message["Events"] or []]


def check_watch(watch: Program, acknowledged: dict[int, str]) -> None:
    def seen() -> dict[int, str]:
        changes = [event["kv"] for event in events(watch)]
        return {it["mod_revision"]: b64decode(it["value"]).decode() for it in changes}

    wait("the last event", lambda: max(acknowledged) in seen())
    expect("puts without an event", acknowledged.items() - seen().items(), set())
    expect("order", [event["kv"]["mod_revision"] for event in events(watch)], sorted(seen()))
    expect("puts that took effect twice", len(seen()) - len(set(seen().values())), 0)
    latest: dict[str, Any] = {}
    for event in events(watch):
        expect("prev_kv", event.get("prev_kv"), latest.get(event["kv"]["key"]))
        latest[event["kv"]["key"]] = event["kv"]


def check_history(store: Store, old: int, new: int) -> None:
    expect("get --rev", store.etcdctl(f"get history --rev {old}"), "history\nold\n")
    expect("compact", store.etcdctl(f"compact {new}"), f"compacted revision {new}\n")
    store.expect_error(f"get history --rev {old}", "required revision has been compacted")
    expect("get --rev", store.etcdctl(f"get history --rev {new}"), "history\nnew\n")
    store.expect_error(f"get history --rev {2**40}", "required revision is a future revision")
