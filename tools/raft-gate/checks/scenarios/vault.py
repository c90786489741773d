"""Two Vault servers with HA: the standby takes over, and has every secret."""

import json
from functools import partial

from programs import Program, free_ports

from .load import Load, eventually, expect, retry
from .store import Store
from .web import Web


def start(store: Store, name: str) -> tuple[Web, Program]:
    port, cluster_port = free_ports(2)
    address, cluster_address = f"127.0.0.1:{port}", f"127.0.0.1:{cluster_port}"
    listener = {"address": address, "cluster_address": cluster_address, "tls_disable": True}
    config = {
        "storage": {"etcd": {"address": store.endpoints, "etcd_api": "v3", "ha_enabled": "true"}},
        "listener": {"tcp": listener},
        "api_addr": f"http://{address}",
        "cluster_addr": f"https://{cluster_address}",
        "disable_mlock": True,
    }
    (store.directory / f"{name}.json").write_text(json.dumps(config))
    # Libraries in Vault would look for a cloud's metadata service and for the desktop's key ring.
    offline = ["SNOWFLAKE_DISABLE_PLATFORM_DETECTION=true", "AWS_EC2_METADATA_DISABLED=true"]
    offline += ["DBUS_SESSION_BUS_ADDRESS=disabled:", "CHECKPOINT_DISABLE=1"]
    program = store.start(name, "env", *offline, "vault", "server", f"-config={name}.json")
    server = Web(port)
    retry(name, lambda: server.call("GET", "/v1/sys/seal-status"))
    return server, program


def is_active(server: Web) -> bool:
    return bool(server.call("GET", "/v1/sys/leader")["is_self"])


def run(store: Store) -> str:
    servers = dict(start(store, name) for name in ("vault-1", "vault-2"))
    first, second = servers
    keys = first.call("PUT", "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1})
    for server in servers:
        server.headers["X-Vault-Token"] = keys["root_token"]
        server.call("PUT", "/v1/sys/unseal", {"key": keys["keys"][0]})
        retry("an active server", lambda: first.call("GET", "/v1/sys/health"))
    first.call("POST", "/v1/sys/mounts/secret", {"type": "kv"})
    acknowledged: list[int] = []

    def write(number: int) -> None:
        # A standby forwards the request.
        (first, second)[number % 2].call("PUT", f"/v1/secret/{number}", {"number": number})
        acknowledged.append(number)

    with Load(store.directory, write) as writes:
        store.disturb(writes.count)

    eventually("active servers", lambda: sum(map(is_active, servers)), 1)
    active, standby = (first, second) if is_active(first) else (second, first)
    servers[active].kill()
    eventually("the standby is active", lambda: is_active(standby), True)
    for number in acknowledged:
        secret = retry("a secret", partial(standby.call, "GET", f"/v1/secret/{number}"))
        expect("a secret", secret["data"], {"number": number})
    return f"secrets {writes}, all read from the standby after it took over"
