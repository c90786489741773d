"""Changes, lists and watches the objects of one Kubernetes resource, and compares the three."""

import json
import random
import time
from typing import Any

from .apiserver import CORE, pages
from .load import Failed, expect, retry, wait
from .web import Refused, Web

OBJECTS = 20
PAGE_OBJECTS = 4
GONE = 410

# The number in the annotation of each object, by the object's name.
State = dict[str, str]


def version(item: Any) -> int:
    return int(item["metadata"]["resourceVersion"])


def state_of(items: list[Any]) -> State:
    return {it["metadata"]["name"]: it["metadata"]["annotations"]["number"] for it in items}


class Objects:
    """`write`, `read` and `watch` are steps of three loads."""

    def __init__(self, api: Web, resource: str) -> None:
        self.api, self.path = api, f"{CORE}/{resource}"
        # Both are by resource version.
        self.written: dict[int, State] = {}
        self.listed: dict[int, State] = {}
        # The state after each event, and the versions that the watch skipped after "410 Gone".
        self.watched: dict[int, State] = {}
        self.gaps: list[range] = []
        self.position = 0
        for number in range(OBJECTS):
            self.put(f"object-{number}", 0)
        self.relist()

    def put(self, name: str, number: int) -> int:
        item = {"metadata": {"name": name, "annotations": {"number": str(number)}}}
        try:
            answer = self.api.call("PATCH", f"{self.path}/{name}", item)
        except Refused as refusal:
            if refusal.status != 404:
                raise
            answer = self.api.call("POST", self.path, item)
        return version(answer)

    def write(self, number: int) -> None:
        name = f"object-{random.randrange(OBJECTS)}"
        self.written[self.put(name, number)] = {name: str(number)}
        if number % 5 == 0:
            self.api.call("DELETE", f"{self.path}/{name}")

    def read(self, _: int) -> None:
        items, versions, acknowledged = [], set(), max(self.written.copy(), default=0)
        for page in pages(self.api, self.path, PAGE_OBJECTS):
            items += page["items"]
            versions.add(version(page))
            time.sleep(0.1)  # Lets writes come between the pages.
        expect("resource versions in one list", len(versions), 1)
        expect(
            f"the list at {versions} has write {acknowledged}", min(versions) >= acknowledged, True
        )
        expect("objects in a list", len(items), len(state_of(items)))
        self.listed[versions.pop()] = state_of(items)

    def relist(self) -> None:
        answer = self.api.call("GET", self.path)
        self.watched[version(answer)] = state_of(answer["items"])
        self.position = version(answer)

    def watch(self, _: int) -> None:
        """Watches as an informer does: from the last event, or from a new list after "Gone"."""
        query = f"watch=true&timeoutSeconds=10&resourceVersion={self.position}"
        with self.api.stream(f"{self.path}?{query}") as response:
            for event in map(json.loads, response):
                if event["type"] != "ERROR":
                    self.apply(event["type"], event["object"])
                    continue
                if event["object"]["code"] == GONE:
                    first = self.position + 1
                    self.relist()
                    self.gaps.append(range(first, self.position + 1))
                raise Failed(f"watch of {self.path}: {event}")

    def apply(self, kind: str, item: Any) -> None:
        expect(f"{item} follows {self.position}", version(item) > self.position, True)
        state = dict(self.watched[self.position])
        [(name, number)] = state_of([item]).items()
        expect(f"{name} exists before {kind} at {version(item)}", name in state, kind != "ADDED")
        if kind == "DELETED":
            expect(f"the last value of {name}", number, state.pop(name))
        else:
            state[name] = number
        self.watched[version(item)] = state
        self.position = version(item)

    def check(self) -> str:
        """Call it after the last write and list, while the watch still runs."""
        last = retry("the last write", lambda: self.put("last", 0))
        wait("the last event", lambda: self.position >= last)

        def outside_gaps(states: dict[int, State]) -> dict[int, State]:
            return {at: it for at, it in states.items() if not any(at in gap for gap in self.gaps)}

        writes, lists = outside_gaps(self.written), outside_gaps(self.listed)
        expect("the watch has covered writes and lists", bool(writes and lists), True)
        for at, change in writes.items():
            is_watched = change.items() <= self.watched.get(at, {}).items()
            expect(f"the watch has reported {change} at {at}", is_watched, True)
        for at, state in lists.items():
            event = max(it for it in self.watched if it <= at)
            expect(f"the list at {at}", state, self.watched[event])
        return f"{len(writes)} writes and {len(lists)} lists agree, {len(self.gaps)} relists"
