"""Kubernetes' own API server, controllers and scheduler, with hosts and volumes for the pods."""

import base64
import json
import os
from pathlib import Path

from scenarios.apiserver import CORE, start_apiserver, start_controllers
from scenarios.load import retry
from scenarios.store import Etcd

HOSTS = 5
VOLUMES = 8
MORE_CONTROLLERS = "statefulset,job,disruption,endpointslice,persistentvolume-binder,pvc-protection"
CUSTOM_KINDS = {"Certificate": "cert-manager.io", "ServiceMonitor": "monitoring.coreos.com"}
NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
EXTENDED_USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


def custom_path(kind):
    return f"/apis/{CUSTOM_KINDS[kind]}/v1/namespaces/default/{kind.lower()}s"


def definition(kind):
    """Defines a kind with any fields, unless the directory $CRDS has the real one as KIND.json."""
    if directory := os.environ.get("CRDS"):
        return json.loads(Path(directory, f"{kind}.json").read_text())
    group, plural = CUSTOM_KINDS[kind], f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    return {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}


class ControlPlane:
    def __init__(self, directory, stack):
        self.directory = directory
        self.store = Etcd(directory, stack, rounds=0)
        self.api = start_apiserver(self.store, "--disable-admission-plugins=TaintNodesByCondition")
        restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("PATCH", CORE, {"metadata": {"labels": restricted}})
        for number in range(HOSTS):
            self.add_host(f"host-{number}")
        for number in range(VOLUMES):
            self.add_volume(f"volume-{number}")
        for kind in CUSTOM_KINDS:
            self.define(kind)
        # On a loaded machine, the controllers would lose their lease, and exit.
        options = ["--leader-elect=false", f"--controllers={MORE_CONTROLLERS}"]
        start_controllers(self.store, self.api, *options)
        options = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false"]
        self.store.start("scheduler", "kube-scheduler", *options)
        retry("the controllers", lambda: self.api.read("GET", f"{CORE}/serviceaccounts/default"))

    def add_host(self, name):
        metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
        status = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "100"}}
        self.api.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})

    def add_volume(self, name):
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "10Gi"},
            "hostPath": {"path": str(self.directory / name)},
        }
        volume = {"metadata": {"name": name}, "spec": spec}
        self.api.call("POST", "/api/v1/persistentvolumes", volume)

    def define(self, kind):
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        self.api.call("POST", path, definition(kind))
        retry(kind, lambda: self.objects(kind))

    def objects(self, kind):
        return self.api.call("GET", custom_path(kind))["items"]

    def add_secret(self, name, files):
        """`files` has the path for each key."""
        contents = {key: (self.directory / path).read_bytes() for key, path in files.items()}
        data = {key: base64.b64encode(content).decode() for key, content in contents.items()}
        self.api.call("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "data": data})

    def issue_certificates(self):
        """Does what cert-manager would with a new CA, which it leaves in ca.crt."""
        self.store.run(*f"{NEW_CERTIFICATE} -subj /CN=CA -keyout ca.key -out ca.crt".split())
        for certificate in self.objects("Certificate"):
            spec = certificate["spec"]
            names = ",".join(f"DNS:{name}" for name in spec["dnsNames"])
            usages = ",".join(filter(None, map(EXTENDED_USAGES.get, spec["usages"])))
            line = (
                f"{NEW_CERTIFICATE} -subj / -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt"
            )
            line += f" -addext basicConstraints=CA:FALSE -addext subjectAltName=critical,{names}"
            line += f" -addext extendedKeyUsage={usages}"
            self.store.run(*line.split())
            files = {name: name for name in ["ca.crt", "tls.crt", "tls.key"]}
            self.add_secret(spec["secretName"], files)

    def run(self, program, *words):
        home = f"HOME={self.directory}"
        return self.store.run("env", home, program, "--kubeconfig=kubeconfig", *words)

    def helm(self, *words):
        return self.run("helm", *words)
