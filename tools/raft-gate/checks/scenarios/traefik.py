"""Traefik: its watch brings each change of a route, here a header that the route adds."""

from contextlib import suppress

from programs import free_ports

from .load import Failed, Load, eventually
from .store import Store
from .web import Web

ROUTE = {
    "routers/web/rule": "PathPrefix(`/`)",
    "routers/web/service": "ping@internal",
    "routers/web/middlewares/0": "version",
}
VERSION = "traefik/http/middlewares/version/headers/customResponseHeaders/Version"


def run(store: Store) -> str:
    for key, value in ROUTE.items():
        store.etcdctl(f"put traefik/http/{key} {value}")
    store.etcdctl(f"put {VERSION} 0")
    [port] = free_ports(1)
    store.start(
        "traefik",
        "traefik",
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        f"--entryPoints.web.address=127.0.0.1:{port}",
        "--ping.manualRouting=true",
        "--ping.entryPoint=web",
        "--providers.providersThrottleDuration=100ms",
        f"--providers.etcd.endpoints={store.endpoints.replace('http://', '')}",
    )

    def version() -> int:
        with Web(port).stream("/") as response:
            return int(response.headers["Version"])

    eventually("the first version", version, 0)
    served: list[int] = []

    def count_versions() -> int:
        with suppress(Failed):
            served.append(version())
        return len(set(served))

    with Load(store.directory, lambda number: store.etcdctl(f"put {VERSION} {number}")) as changes:
        store.disturb(count_versions)
    store.etcdctl(f"put {VERSION} 1000000")
    eventually("the last version", version, 1000000)
    return f"changes {changes}, {len(set(served))} seen in responses, the last one too"
