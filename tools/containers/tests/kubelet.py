"""A stand-in for the kubelets and the DNS of a Kubernetes cluster.

It restarts no container, since none should fail, and probes more often than the pods ask for.
"""

import base64
import os
import signal
import ssl
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from http.client import HTTPException
from pathlib import Path

from engine import Spec
from scenarios.apiserver import CORE
from scenarios.load import expect, retry, wait

SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
POLL_SECONDS = 0.3
MAX_THREADS = 32
# Ids like those that OpenShift gives a pod without any.
ASSIGNED_IDS = {"runAsUser": 1000730000, "runAsGroup": 1000730000, "fsGroup": 1000730000}
# A kubelet doesn't verify the certificate of a pod.
UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
UNVERIFIED.check_hostname = False
UNVERIFIED.verify_mode = ssl.CERT_NONE


class Pod:
    def __init__(self, api, engine, manifest):
        self.api = api
        self.engine = engine
        self.metadata = manifest["metadata"]
        self.name = self.metadata["name"]
        self.spec = manifest["spec"]
        [self.definition] = self.spec["containers"]
        self.security = ASSIGNED_IDS | self.spec["securityContext"]
        self.deleted = threading.Event()
        self.container = None

    def read_secret(self, source):
        path = f"{CORE}/secrets/{source.get('name') or source['secretName']}"
        data = retry(path, lambda: self.api.call("GET", path))["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def write_secret(self, directory, source, mode):
        data = self.read_secret(source)
        for item in source.get("items") or [{"key": key, "path": key} for key in data]:
            if item["key"] in data or not source.get("optional"):
                file = directory / item["path"]
                file.write_bytes(data[item["key"]])
                file.chmod(mode)

    def claimed_directory(self, claim):
        path = f"{CORE}/persistentvolumeclaims/{claim}"
        # A pod that skips the scheduler can start before its claim is bound.
        name = wait(path, lambda: self.api.call("GET", path)["spec"].get("volumeName"))
        volume = self.api.call("GET", f"/api/v1/persistentvolumes/{name}")
        return Path(volume["spec"]["hostPath"]["path"])

    def make_volume(self, volume):
        directory = self.engine.directory / self.metadata["uid"] / volume["name"]
        if source := volume.get("persistentVolumeClaim"):
            directory = self.claimed_directory(source["claimName"])
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, self.security["fsGroup"])
        directory.chmod(0o2775)
        if secret := volume.get("secret"):
            self.write_secret(directory, secret, secret["defaultMode"])
        if source := volume.get("configMap"):
            data = self.api.call("GET", f"{CORE}/configmaps/{source['name']}")["data"]
            for key, text in data.items():
                (directory / key).write_text(text)
        if projected := volume.get("projected"):
            for source in projected["sources"]:
                self.write_secret(directory, source["secret"], projected["defaultMode"])
        return directory

    def value(self, variable):
        if source := variable.get("valueFrom"):
            return self.metadata[source["fieldRef"]["fieldPath"].removeprefix("metadata.")]
        return variable["value"]

    def start(self):
        spec = Spec(self.definition["command"] + self.definition.get("args", []))
        spec.user_and_group = (self.security["runAsUser"], self.security["runAsGroup"])
        for source in self.definition.get("envFrom", []):
            for name, value in self.read_secret(source["secretRef"]).items():
                spec.environment[name] = value.decode()
        for variable in self.definition["env"]:
            name, value = variable["name"], self.value(variable)
            spec.environment[name] = value
            spec.command = [word.replace(f"$({name})", value) for word in spec.command]
        volumes = {volume["name"]: self.make_volume(volume) for volume in self.spec["volumes"]}
        for mount in self.definition["volumeMounts"]:
            spec.mounts[mount["mountPath"]] = volumes[mount["name"]]
            if mount.get("readOnly"):
                spec.read_only_mounts.add(mount["mountPath"])
        self.container = self.engine.start(self.name, spec)

    def passes(self, kind):
        """Runs a probe. One that the pod doesn't have counts as passed."""
        if not (probe := self.definition.get(kind)):
            return True
        request = probe["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.definition["ports"]}
        address = f"{self.container.address}:{ports[request['port']]}"
        url = f"{request['scheme']}://{address}{request['path']}"
        with (
            suppress(OSError, HTTPException),
            urllib.request.urlopen(url, timeout=probe["timeoutSeconds"], context=UNVERIFIED),
        ):
            return True
        return False

    def report(self, is_ready, phase="Running"):
        now = datetime.now(UTC).isoformat()
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.container.address, "conditions": [ready]}
        self.api.call("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})

    def probe_until_deleted(self):
        has_started = False
        was_ready = None
        while not self.deleted.wait(POLL_SECONDS):
            has_started = has_started or self.passes("startupProbe")
            is_ready = has_started and self.passes("readinessProbe")
            if is_ready != was_ready:
                self.report(is_ready)
            was_ready = is_ready

    def run_job(self):
        while self.container.exit_code() is None and not self.deleted.wait(POLL_SECONDS):
            pass
        code = self.container.stop(signal.SIGKILL)
        self.report(False, "Failed" if code else "Succeeded")
        self.deleted.wait()

    def run(self):
        self.start()
        if self.spec["restartPolicy"] == "Never":
            self.run_job()
        else:
            self.probe_until_deleted()
        if self.container.exit_code() is None:
            if hook := self.definition.get("lifecycle", {}).get("preStop"):
                self.container.execute(*hook["exec"]["command"])
            expect(f"the exit code of {self.name}", self.container.stop(), 0)
        # The API server removes the pod of a finished job without waiting for its kubelet.
        if self.spec["restartPolicy"] != "Never":
            self.api.call("DELETE", f"{CORE}/pods/{self.name}?gracePeriodSeconds=0")


class Kubelet:
    """Runs each pod that has a host on a thread of its own."""

    def __init__(self, api, engine):
        self.api = api
        self.engine = engine
        self.pods_by_uid = {}
        self.stopping = threading.Event()
        self.threads = ThreadPoolExecutor(MAX_THREADS)
        self.tasks = []
        self.tasks.append(self.threads.submit(self.run))

    def run(self):
        try:
            while not self.stopping.wait(POLL_SECONDS):
                self.follow_pods()
                self.engine.publish(dict(self.names()))
        finally:
            for pod in self.pods_by_uid.values():
                pod.deleted.set()

    def follow_pods(self):
        for manifest in self.api.call("GET", f"{CORE}/pods?fieldSelector=spec.nodeName!=")["items"]:
            uid = manifest["metadata"]["uid"]
            if uid not in self.pods_by_uid:
                self.pods_by_uid[uid] = Pod(self.api, self.engine, manifest)
                self.tasks.append(self.threads.submit(self.pods_by_uid[uid].run))
            if "deletionTimestamp" in manifest["metadata"]:
                self.pods_by_uid[uid].deleted.set()

    def ready_endpoints(self):
        """Yields pairs of a Service's name and an endpoint."""
        for part in self.api.call("GET", SLICES)["items"]:
            for endpoint in part["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    yield part["metadata"]["labels"]["kubernetes.io/service-name"], endpoint

    def names(self):
        for service, endpoint in self.ready_endpoints():
            if host := endpoint.get("hostname"):
                yield f"{host}.{service}.default.svc.cluster.local", endpoint["addresses"][0]

    def behind(self, service):
        """Returns the pods to which a Service leads, by name."""
        self.check()
        endpoints = [endpoint for name, endpoint in self.ready_endpoints() if name == service]
        pods = [self.pods_by_uid[endpoint["targetRef"]["uid"]] for endpoint in endpoints]
        return {pod.name: pod for pod in pods if not pod.deleted.is_set()}

    def check(self):
        """Fails if one of the threads has."""
        for task in self.tasks:
            if task.done() and task.exception():
                raise AssertionError("the kubelet has failed") from task.exception()

    def stop(self):
        self.stopping.set()
        self.threads.shutdown()
