"""Sends each request to etcd and to the gate, and compares the answers.

Requests are written with etcd's revisions, which count the changes. Those of the gate also rise
without a change, so each of etcd's corresponds to a range of them.
"""

from base64 import b64decode
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from compare_etcd import shown
from etcd_cases import ALL, Request, delete, put, span
from etcd_grpc import Client, Difference, Message, Stream

# No run gets so far.
FUTURE = 10**9


def mapped(value: Any, change: Callable[[str, Any], Any], name: str = "") -> Any:
    """Changes each field that has a plain value."""
    if isinstance(value, dict):
        return {key: mapped(inner, change, key) for key, inner in value.items()}
    if isinstance(value, list):
        return [mapped(inner, change, name) for inner in value]
    return change(name, value)


def revision_of(answer: Message) -> int:
    """Finds the revision of an answer; 0 if it has none."""
    return int(answer.get("header", {}).get("revision", 0))


class Revisions:
    """Translates revisions from the first change on."""

    def __init__(self, at_etcd: int, at_gate: int) -> None:
        """Takes the revisions of the first change."""
        self.first = self.now = at_etcd
        self.compacted = 0
        # The gate's revision of each change, and the highest one that it has told.
        self.changes = [at_gate]
        self.latest = at_gate
        self.dice = Random(0)

    def note(self, at_etcd: int, at_gate: int) -> None:
        """Takes the revisions of the answers to a request."""
        is_change = at_etcd > self.now
        if at_gate < self.latest + is_change:
            raise Difference(f"the gate has told revision {self.latest} before {at_gate}")
        self.latest = at_gate
        if is_change:
            self.now = at_etcd
            self.changes.append(at_gate)

    def of_change(self, revision: int) -> int:
        """Finds the gate's revision of a change; of the next one, the earliest it can have."""
        return [*self.changes, self.latest + 1][revision - self.first]

    def for_gate(self, name: str, revision: int) -> int:
        """Translates a field of a request, to either end of the range that means the same."""
        if revision <= 0:
            return revision
        # A lower bound may name the next change, which a transaction itself may make.
        if revision > self.now + name.startswith(("start_", "min_")):
            return FUTURE
        same = [self.of_change(revision)]
        if name == "revision":
            same.append(self.of_change(revision + 1) - 1)
        elif name == "start_revision" and revision not in (self.first, self.compacted):
            same.append(self.of_change(revision - 1) + 1)
        return self.dice.choice(same)

    def for_etcd(self, name: str, value: Any) -> Any:
        """Translates a field of an answer. Only a header may name a revision without a change."""
        if not name.endswith("revision"):
            return value
        at = bisect_right(self.changes, int(value)) - 1
        is_known = at >= 0 and (name == "revision" or self.changes[at] == int(value))
        return str(self.first + at) if is_known else f"{value} of the gate"


def comparable(message: Message) -> Message:
    """Leaves out what belongs to one server, and orders what has no order."""
    own = ("cluster_id", "member_id", "raft_term")
    answer: Message = mapped(message, lambda name, value: "any" if name in own else value)
    for name in answer.keys() & {"keys", "leases"}:
        answer[name].sort(key=str)
    if "grantedTTL" in answer:
        answer["TTL"] = -300 < int(answer["TTL"]) - int(answer["grantedTTL"]) <= 0
    if "compact_revision" in answer:
        del answer["header"]  # It has no revision in etcd.
    return answer


def is_watched(event: Message, watch: Message) -> bool:
    """Says whether a watch reports an event."""
    key, first = b64decode(event["kv"]["key"]), b64decode(watch["key"]) or ALL
    end = b64decode(watch.get("range_end", "")) or first + b"\0"
    return (
        first <= key
        and (end == ALL or key < end)
        and int(event["kv"]["mod_revision"]) >= watch["start_revision"]
        and f"NO{event.get('type', 'PUT')}" not in watch.get("filters", [])
    )


class Pair:
    """Both servers, from a state with one key on. Its methods raise the first Difference."""

    def __init__(self, etcd: Client, gate: Client, seen: Counter[str], omitted: str = "") -> None:
        """Counts in `seen` what was compared. The gate doesn't get the field `omitted`."""
        self.etcd, self.gate, self.seen, self.omitted = etcd, gate, seen, omitted
        self.revisions = Revisions(self.clear(etcd), self.clear(gate))
        self.steps: list[str] = []
        self.streams = Stream(etcd), Stream(gate)
        # The open watches, and how many of their events were compared.
        self.watches: dict[int, Message] = {}
        self.compared: Counter[int] = Counter()
        self.from_past: set[int] = set()
        # All events of etcd, which tell for how many a watch must wait.
        self.log = Stream(etcd)
        self.log.send({"create_request": span(ALL, ALL, {"start_revision": self.revisions.first})})
        self.log.answer()

    @staticmethod
    def clear(server: Client) -> int:
        """Leaves one key and no lease, and returns the revision of that key."""
        for lease in server.call("lease/leases", {}).get("leases", []):
            server.call("lease/revoke", lease)
        server.call(*delete(ALL, ALL)[:2])
        answer = server.call(*put("a", "first")[:2])
        if "error" in answer:
            raise Difference(f"the first put failed: {answer}")
        return revision_of(answer)

    def close(self) -> None:
        """Ends the streams."""
        for stream in *self.streams, self.log:
            stream.close()

    def for_gate(self, body: Message) -> Any:
        """Translates a request."""

        def change(name: str, value: Any) -> Any:
            return self.revisions.for_gate(name, int(value)) if name.endswith("revision") else value

        return mapped({name: body[name] for name in body.keys() - {self.omitted}}, change)

    def compare(self, expected: Message, found: Message) -> None:
        """Compares two answers."""
        expected = comparable(expected)
        found = comparable(mapped(found, self.revisions.for_etcd))
        if expected != found:
            names = [name for name in expected | found if expected.get(name) != found.get(name)]
            etcd, gate = ({name: it.get(name) for name in names} for it in (expected, found))
            raise Difference(f"etcd: {shown(etcd)}\ngate: {shown(gate)}")
        if reason := expected.get("error", expected.get("cancel_reason")):
            self.seen[reason] += 1

    def call(self, request: Request, *, in_json: bool = False) -> Message:
        """Makes a call, and returns etcd's answer."""
        path, body = request.path, request.body
        self.steps.append(f"{path}{' in JSON' if in_json else ''} {shown(body)}")
        send = Client.post if in_json else Client.call
        expected = send(self.etcd, path, body)
        found = send(self.gate, path, self.for_gate(body))
        if "header" in expected and "header" in found:
            self.revisions.note(revision_of(expected), revision_of(found))
        self.compare(expected, found)
        self.seen[path] += 1
        return expected

    def compact(self, revision: int) -> None:
        """Compacts. That cancels watches that lag, so only those stay that have caught up."""
        self.compare_events()
        for watch_id in self.from_past & self.watches.keys():
            if not self.compared[watch_id]:
                self.cancel(watch_id)
        self.steps.append(f"kv/compaction {revision}")
        at_gate = self.revisions.for_gate("mod_revision", revision)
        expected = self.etcd.call("kv/compaction", {"revision": revision})
        self.compare(expected, self.gate.call("kv/compaction", {"revision": at_gate}))
        if "error" not in expected:
            self.revisions.compacted = revision
            self.seen["kv/compaction"] += 1

    def ask_streams(self, name: str, body: Message) -> Message:
        """Sends a request about a watch, and returns etcd's answer."""
        self.steps.append(f"watch {name} {shown(body)}")
        self.streams[0].send({name: body})
        self.streams[1].send({name: self.for_gate(body)})
        self.seen[name] += 1
        return self.next_answer()

    def next_answer(self) -> Message:
        """Compares the next answers of the streams, and returns that of etcd."""
        expected, found = (stream.answer() for stream in self.streams)
        self.compare(expected, found)
        return expected

    def watch(self, body: Message) -> None:
        """Creates a watch."""
        answer = self.ask_streams("create_request", body)
        start = body.get("start_revision") or self.revisions.now + 1
        if answer.get("canceled"):
            return
        if start < self.revisions.compacted:
            self.next_answer()
            self.seen["compacted watches"] += 1
            return
        watch_id = int(answer.get("watch_id", 0))
        self.watches[watch_id] = body | {"start_revision": start}
        if start <= self.revisions.now:
            self.from_past.add(watch_id)

    def cancel(self, watch_id: int) -> None:
        """Cancels a watch, which must have got no more events than at etcd."""
        self.compare_events()
        watched = [stream.watches[watch_id] for stream in self.streams]
        self.ask_streams("cancel_request", {"watch_id": watch_id})
        count = self.compared.pop(watch_id, 0)
        self.compare(*({"more": it.events[count:], "split": it.has_fragments} for it in watched))
        self.seen["fragmented watches"] += watched[0].has_fragments
        del self.watches[watch_id]

    def ask_for_progress(self) -> None:
        """Asks only the gate, whose stream checks that no event is overtaken.

        etcd 3.4.23 answers at once, ahead of events. 3.5.13 and later don't.
        """
        self.steps.append("watch progress_request")
        self.streams[1].send({"progress_request": {}})

    def compare_events(self) -> None:
        """Waits for the events of all changes so far, and compares them."""
        log = self.log.events(0, 1)
        while int(log[-1]["kv"]["mod_revision"]) < self.revisions.now:
            self.log.events(0, len(log) + 1)
        for watch_id, watch in self.watches.items():
            self.steps.append(f"events of watch {watch_id} {shown(watch)}")
            count = sum(is_watched(event, watch) for event in log)
            for at in range(self.compared[watch_id], count):
                self.compare(*(stream.events(watch_id, at + 1)[at] for stream in self.streams))
                self.seen["events"] += 1
            self.compared[watch_id] = count
            self.steps.pop()

    def finish(self) -> None:
        """Compares what is left."""
        for watch_id in list(self.watches):
            self.cancel(watch_id)
        self.seen["progress answers"] += self.streams[1].progress_answers
