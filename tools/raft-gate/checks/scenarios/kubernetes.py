"""kube-apiserver and kube-controller-manager. There is no kubelet, so pods stay pending."""

from contextlib import ExitStack
from functools import partial

from .apiserver import CORE, pages, start_apiserver, start_controllers
from .load import Load, eventually, expect, retry, wait
from .objects import GONE, Objects, version
from .store import Store
from .web import Refused, Web

DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
DEFAULT_EVENT_TTL_SECONDS = 3600


def run(
    store: Store,
    *options: str,
    has_controllers: bool = True,
    event_ttl_seconds: int = DEFAULT_EVENT_TTL_SECONDS,
) -> str:
    api = start_apiserver(
        store,
        "--etcd-compaction-interval=10s",
        f"--event-ttl={event_ttl_seconds}s",
        # Even with the watch cache, the lists and watches of this resource reach the store.
        "--watch-cache-sizes=secrets#0",
        *options,
    )
    check_large_object(api)
    create_event(store, api, event_ttl_seconds)
    resources = {name: Objects(api, name) for name in ("configmaps", "secrets")}
    first_pages = {it.path: next(pages(api, it.path, 1)) for it in resources.values()}
    steps = [step for it in resources.values() for step in (it.write, it.read)]
    if has_controllers:
        start_controllers(store, api)
        create_deployment(api)
        steps.append(partial(scale, api))

    with ExitStack() as watching:
        watches = [
            watching.enter_context(Load(store.directory, it.watch)) for it in resources.values()
        ]

        def count_events(watch: Load, objects: Objects) -> int:
            watch.count()
            return len(objects.watched)

        with ExitStack() as working:
            loads = [working.enter_context(Load(store.directory, step)) for step in steps]
            events = [partial(count_events, *it) for it in zip(watches, resources.values())]
            store.disturb(*(load.count for load in loads), *events)
        summary = [f"{name}: {objects.check()}" for name, objects in resources.items()]

    if has_controllers:
        summary.append(f"scaled {loads[-1]}")
        api.call("DELETE", f"{DEPLOYMENTS}/web")
        eventually("pods of a deleted deployment", lambda: count_pods(api), 0)
    for path, page in first_pages.items():
        token = page["metadata"]["continue"]
        wait(
            "a continue token to expire", partial(has_status, api, f"{path}?continue={token}", GONE)
        )
        compacted = int(store.etcdctl("get --print-value-only compact_rev_key"))
        expect("a compaction has made the token expire", compacted > version(page), True)
    if event_ttl_seconds < DEFAULT_EVENT_TTL_SECONDS:
        wait("the event to expire", lambda: has_status(api, f"{CORE}/events/test", 404))
    else:
        api.call("GET", f"{CORE}/events/test")
    return "; ".join(summary)


def has_status(api: Web, path: str, status: int) -> bool:
    try:
        api.read("GET", path)
    except Refused as refusal:
        return refusal.status == status
    return False


def check_large_object(api: Web) -> None:
    """With its metadata, the largest ConfigMap exceeds the default of MaxValueSize."""
    data = {"a": "x" * ((1 << 20) - 1)}
    path = "/api/v1/namespaces/kube-system/configmaps"
    api.call("POST", path, {"metadata": {"name": "large"}, "data": data})
    expect("a large object is intact", api.call("GET", f"{path}/large")["data"] == data, True)


def create_event(store: Store, api: Web, ttl_seconds: int) -> None:
    event = {"metadata": {"name": "test"}, "involvedObject": {"namespace": "default"}}
    api.call("POST", f"{CORE}/events", event)
    [key] = store.etcdctl_json("get /registry/events/default/test")["kvs"]
    granted = store.etcdctl_json(f"lease timetolive {key['lease']:x}")["granted-ttl"]
    expect(f"a lease of {granted} s is long enough", granted >= ttl_seconds, True)


def create_deployment(api: Web) -> None:
    labels = {"app": "web"}
    pod = {
        "metadata": {"labels": labels},
        "spec": {"containers": [{"name": "web", "image": "web"}]},
    }
    spec = {"selector": {"matchLabels": labels}, "template": pod}
    api.call("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec})
    eventually("the first pod", lambda: count_pods(api), 1)


def count_pods(api: Web) -> int:
    """A deletion takes two writes. If a fault stops the second, no kubelet is there to finish."""
    pods = api.call("GET", f"{CORE}/pods")["items"]
    return sum("deletionTimestamp" not in pod["metadata"] for pod in pods)


def scale(api: Web, number: int) -> None:
    path, replicas = f"{DEPLOYMENTS}/web", (2, 6, 1, 4)[number % 4]
    retry("scaling", lambda: api.call("PATCH", f"{path}/scale", {"spec": {"replicas": replicas}}))

    def observe() -> tuple[int, int]:
        return count_pods(api), api.call("GET", path)["status"].get("replicas")

    eventually("pods, and replicas in the status", observe, (replicas, replicas))
