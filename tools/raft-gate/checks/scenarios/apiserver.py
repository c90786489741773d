"""Starts kube-apiserver and kube-controller-manager. Neither has a cloud provider."""

import json
import secrets
import ssl
from collections.abc import Iterator
from typing import Any

from programs import free_ports

from .load import retry
from .store import Store, output
from .web import Web

CORE = "/api/v1/namespaces/default"


def start_apiserver(store: Store, *options: str) -> Web:
    """Returns a client that may do everything."""
    token = secrets.token_hex()
    (store.directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    certificate = "req -x509 -newkey rsa:2048 -nodes -keyout apiserver.key -out apiserver.pem"
    certificate += " -subj /CN=apiserver -addext subjectAltName=IP:127.0.0.1"
    store.run("openssl", *certificate.split())
    [port] = free_ports(1)
    program = store.start(
        "kube-apiserver",
        "kube-apiserver",
        f"--etcd-servers={store.endpoints}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        f"--secure-port={port}",
        "--endpoint-reconciler-type=none",
        "--tls-cert-file=apiserver.pem",
        "--tls-private-key-file=apiserver.key",
        "--token-auth-file=tokens.csv",
        "--authorization-mode=RBAC",
        "--service-cluster-ip-range=10.0.0.0/24",
        f"--service-account-issuer=https://127.0.0.1:{port}",
        "--service-account-key-file=apiserver.key",
        "--service-account-signing-key-file=apiserver.key",
        *options,
    )
    api = Web(port, ssl.create_default_context(cafile=store.directory / "apiserver.pem"))
    api.headers["Authorization"] = f"Bearer {token}"

    def check_ready() -> None:
        output(program)
        api.read("GET", "/readyz")
        api.read("GET", CORE)

    retry("kube-apiserver", check_ready)
    return api


def start_controllers(store: Store, api: Web, *options: str) -> None:
    cluster = {"server": f"https://127.0.0.1:{api.port}", "certificate-authority": "apiserver.pem"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": api.headers["Authorization"].split()[1]}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (store.directory / "kubeconfig").write_text(json.dumps(config))
    store.start(
        "kube-controller-manager",
        "kube-controller-manager",
        "--kubeconfig=kubeconfig",
        "--secure-port=0",
        "--controllers=deployment,replicaset,serviceaccount,garbagecollector",
        *options,
    )


def pages(api: Web, path: str, limit: int) -> Iterator[Any]:
    """Lists objects. A limit of 0 gives one page."""
    token = ""
    while True:
        page = api.call("GET", f"{path}?limit={limit}&continue={token}")
        yield page
        if not (token := page["metadata"].get("continue")):
            return
