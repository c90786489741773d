"""Kubernetes with the set-up of docs/guide/reference/etcd.md: TLS everywhere, and a user with a role."""

from . import kubernetes
from .store import Raft, Store

NEW = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
CERTIFICATES = f"""
{NEW} -days 3650 -subj /CN=etcd-clients -keyout clients-ca.key -out clients-ca.pem
{NEW} -days 365 -subj /CN=kube-apiserver -keyout client.key -out client.pem \
  -CA clients-ca.pem -CAkey clients-ca.key \
  -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth
"""
USERS = """\
role set root --admin
user add admin --role root
role set kubernetes --read /registry/ --write /registry/ \
  --read compact_rev_key --write compact_rev_key
user add kube-apiserver --role kubernetes
user enable admin
"""


def require_certificates(store: Raft) -> None:
    nodes = store.cluster.nodes.values()
    for program in (*store.gates, *nodes):
        program.kill()
    with (store.directory / "raft.ini").open("a") as config:
        config.write("[Tls]\nMode = require\n")
    store.ctl("tls init")
    store.ctl("tls issue gate-127.0.0.1")
    store.run("sh", "-ec", CERTIFICATES)
    for node in nodes:
        node.start()
    for line in USERS.splitlines():
        store.ctl(line)
    store.etcdctl_options = ["--cacert=tls/ca.pem", "--cert=client.pem", "--key=client.key"]
    options = "--server-cert tls/gate-127.0.0.1.pem --client-ca clients-ca.pem --require-login"
    store.start_gates("https", *options.split())


def run(store: Store) -> str:
    assert isinstance(store, Raft), "this scenario sets up its users with raft-ctl"
    require_certificates(store)
    store.expect_error("put other x", "permission denied")
    files = ["--etcd-cafile=tls/ca.pem", "--etcd-certfile=client.pem", "--etcd-keyfile=client.key"]
    return kubernetes.run(store, *files)
