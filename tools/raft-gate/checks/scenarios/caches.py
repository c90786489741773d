"""Counts the watch caches that kube-apiserver rebuilds when its store restarts.

It has a cache for each resource, and keeps it if the cache's watch can resume. Most resources never
change, so their watches resume from the last progress notification.
"""

import re
from collections.abc import Callable
from functools import partial

from programs import Program

from .apiserver import CORE, start_apiserver
from .load import expect, retry, wait
from .store import Store
from .web import Web

# With their old values, they are more than the 64 MiB of history that a node keeps by default.
LARGE_UPDATES = 40
LARGE_VALUE_BYTES = 1_000_000

# A line of /metrics: how often the cache of a resource was built.
BUILDS = re.compile(
    r'^apiserver_watch_cache_initializations_total\{group="(.*)",resource="(.*)"\} (\d+)$',
    re.MULTILINE,
)

# The group and the name of a resource.
Resource = tuple[str, str]


def run(store: Store) -> str:
    api = start_apiserver(store)
    api.call("POST", f"{CORE}/configmaps", {"metadata": {"name": "large"}})
    paths = list_paths(api)

    def restart_after_backup() -> None:
        store.back_up()
        restart(store, store.gates + store.data_servers, Program.stop)

    def restart_gates_after_updates(end: Callable[[Program], None]) -> None:
        update_large_value(api)
        restart(store, store.gates, end)

    disturbances: dict[str, Callable[[], None]] = {
        "a backup and a restart": restart_after_backup,
        "large updates and a stop of the gates": partial(restart_gates_after_updates, Program.stop),
        "large updates and a kill of the gates": partial(restart_gates_after_updates, Program.kill),
    }
    summary = []
    all_rebuilt: list[Resource] = []
    before = count_builds(api, paths)
    for name, disturb in disturbances.items():
        disturb()
        after = count_builds(api, paths)
        rebuilt = [resource for resource in before if after[resource] > before[resource]]
        summary.append(f"{len(rebuilt)} of {len(before)} after {name}")
        all_rebuilt += rebuilt
        before = after
    expect(f"rebuilt caches ({', '.join(summary)})", all_rebuilt, [])
    return f"rebuilt caches: {', '.join(summary)}"


def restart(store: Store, servers: list[Program], end: Callable[[Program], None]) -> None:
    for server in servers:
        end(server)
    for server in reversed(servers):
        server.start()
    store.leader()


def update_large_value(api: Web) -> None:
    for number in range(LARGE_UPDATES):
        patch = {"data": {"a": str(number).ljust(LARGE_VALUE_BYTES, "x")}}
        retry("an update", partial(api.read, "PATCH", f"{CORE}/configmaps/large", patch))


def list_paths(api: Web) -> dict[Resource, str]:
    """The path that lists each resource."""
    prefixes = {"": "/api/v1"}
    for group in api.call("GET", "/apis")["groups"]:
        prefixes[group["name"]] = f"/apis/{group['preferredVersion']['groupVersion']}"
    return {
        (group, resource["name"]): f"{prefix}/{resource['name']}"
        for group, prefix in prefixes.items()
        for resource in api.call("GET", prefix)["resources"]
        if "watch" in resource["verbs"]
    }


def count_builds(api: Web, paths: dict[Resource, str]) -> dict[Resource, int]:
    """How often each cache was built, once all of them follow the store again."""

    def read_metric() -> dict[Resource, int]:
        metrics = api.read("GET", "/metrics").decode()
        return {(group, name): int(count) for group, name, count in BUILDS.findall(metrics)}

    cached = wait("the metric of the caches", read_metric)
    # This write gives a resource version that no cache has reached before the disturbance.
    marker = {"metadata": {"generateName": "marker-"}}
    written = retry("a write", lambda: api.call("POST", f"{CORE}/configmaps", marker))
    version = written["metadata"]["resourceVersion"]
    for resource in cached.keys() & paths.keys():
        # The cache answers this list, and only when it has reached that version.
        query = f"resourceVersion={version}&resourceVersionMatch=NotOlderThan"
        retry(f"the cache of {resource}", partial(api.read, "GET", f"{paths[resource]}?{query}"))
    return read_metric()
