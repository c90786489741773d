"""Installs the chart with Helm, and runs the pods that Kubernetes makes of it."""

import base64
import json
import signal
import socket
import ssl
from functools import partial

from control_plane import HOSTS, ControlPlane
from engine import (
    CONTAINERS,
    ROOT,
    WHO_IS_MASTER,
    EngineTest,
    login,
    redis,
    run,
    wait_until_all_ask_for_bootstrap,
)
from kubelet import ASSIGNED_IDS, Kubelet, Pod
from scenarios.apiserver import CORE
from scenarios.load import Failed, Load, eventually, retry, wait
from scenarios.web import Refused
from workstation import NODE_PORT, Workstation, address

APPS = "/apis/apps/v1/namespaces/default"
BATCH = "/apis/batch/v1/namespaces/default"
VALUES = "image.repository=localhost/raft,gate.drainSeconds=1"
FROM_INIT = "tls.secretPrefix=raft-node"
NO_LOGIN = "settings.Gate.RequireLogin=false"
NO_TLS = "settings.Tls.Mode=off"
EXIT_REMOVED = 6
WRITES = 20
RESTORE = [
    "node.extraArgs={--restore=/backup/backup.snap}",
    "node.extraVolumes[0].name=backup",
    "node.extraVolumes[0].secret.secretName=backup",
    "node.extraVolumeMounts[0].name=backup",
    "node.extraVolumeMounts[0].mountPath=/backup",
]


class Chart(EngineTest):
    def setUp(self):
        self.plane = ControlPlane(self.directory, self.engine.stack)
        self.api = self.plane.api
        self.kubelet = Kubelet(self.api, self.engine)
        self.addCleanup(self.kubelet.stop)
        self.workstation = Workstation(self.engine)
        # The options with which redis-cli logs in.
        self.app = []

    def init(self, options=""):
        """Makes the Secrets and forwards the ports, as docs/guide/how-to/containers.md says."""
        self.workstation.init(options)
        for number in (1, 2, 3):
            self.add_host(number)

    def add_host(self, number):
        directory = self.workstation.directory / f"node-{number}"
        words = f"create secret generic raft-node-{number} --from-file={directory},{directory}/tls"
        self.plane.run("kubectl", *words.split())
        self.forward(number)

    def forward(self, number):
        port = NODE_PORT + number - 1
        self.workstation.forward(port, lambda: self.nodes()[f"raft-{number}"].container)

    def add_app(self):
        self.app = login(self.workstation.add_user("app", "--read-all --write-all"))

    def redis(self, *words):
        return redis(self.gate(), *self.app, *words)

    def apply(self, *values, options=()):
        options = [*options, "--install", "--reuse-values", "--set", ",".join([VALUES, *values])]
        self.plane.helm("upgrade", "raft", str(CONTAINERS / "chart"), *options)

    def nodes(self):
        return self.kubelet.behind("raft-nodes")

    def gate(self):
        """Returns a container to which the Service would send a client."""
        return wait("a gate", lambda: list(self.kubelet.behind("raft").values()))[0].container

    def ctl(self, line):
        return wait("node 1", lambda: self.nodes().get("raft-1")).container.ctl(line)

    def is_rolled_out(self, path):
        self.kubelet.check()
        found = self.api.call("GET", f"{APPS}/{path}")
        status = found["status"]
        counts = {status.get(key) for key in ["replicas", "updatedReplicas", "readyReplicas"]}
        is_current = status.get("observedGeneration") == found["metadata"]["generation"]
        return is_current and counts == {found["spec"]["replicas"]}

    def roles(self):
        return [member["standing"] for member in json.loads(self.ctl("--json members ls"))["members"]]

    def settle(self, voters):
        for path in ["statefulsets/raft", "deployments/raft-gate"]:
            wait(path, partial(self.is_rolled_out, path))
        eventually("the members", self.roles, ["voter"] * voters)
        retry("a healthy cluster", lambda: self.ctl("health"))

    def replace_pods(self, *names):
        old_pods = self.nodes()
        for name in names:
            self.api.call("DELETE", f"{CORE}/pods/{name}")
        gone = {old_pods[name] for name in names}
        wait("new pods", lambda: len(set(self.nodes().values()) - gone) == len(old_pods))

    def may_evict(self, name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        try:
            self.api.call("POST", f"{CORE}/pods/{name}/eviction?dryRun=All", eviction)
        except Refused as refusal:
            self.assertIn("disruption budget", str(refusal))
            return False
        return True

    def add_tls_secret(self):
        """Makes one Secret with all certificates."""
        nodes = ",".join(f"raft-{number}:3111" for number in range(1, HOSTS + 1))
        variables = {"RAFT_NODES": nodes}
        run(ROOT / "usr/bin/raft-ctl", "tls", "init", env=variables, cwd=self.directory)
        files = {path.name: path for path in self.directory.glob("tls/*.*")}
        del files["ca.key"]
        self.plane.add_secret("raft-tls", files)

    def test_probes_and_budget_follow_the_majority_and_all_pods_return_with_new_addresses(self):
        self.apply(NO_TLS, NO_LOGIN)
        self.settle(voters=3)
        retry("a write", lambda: redis(self.gate(), "set", "greeting", "hello"))
        self.assertRegex(self.gate().execute("raft", "--check-config"), "MaxMemory += 1638MiB")
        for port in ("6379", "26379"):
            master = partial(redis, self.gate(), "-p", port, *WHO_IS_MASTER)
            eventually("the master", master, "raft.default.svc\n6379")
        nodes = self.nodes()
        survivors = [nodes["raft-1"], *self.kubelet.behind("raft").values()]

        wait("room in the budget", lambda: self.may_evict("raft-1"))
        nodes["raft-2"].container.stop(signal.SIGKILL)
        wait("an exhausted budget", lambda: not self.may_evict("raft-1"))
        nodes["raft-3"].container.stop(signal.SIGKILL)
        wait("no ready pod", lambda: not any(pod.passes("readinessProbe") for pod in survivors))
        for pod in survivors:
            self.assertTrue(pod.passes("livenessProbe"), pod.name)

        self.replace_pods(*nodes)
        self.settle(voters=3)
        self.assertEqual(retry("a read", lambda: redis(self.gate(), "get", "greeting")), "hello")

    def assert_closed(self, *options):
        with self.assertRaisesRegex(Failed, "NOAUTH"):
            redis(self.gate(), *options, "get", "greeting")
        for container in (self.gate(), self.nodes()["raft-1"].container):
            with self.assertRaisesRegex(Failed, "permission denied"):
                container.ctl("get greeting")

    def test_only_the_installation_bootstraps_and_a_backup_replaces_lost_volumes(self):
        self.init("--name billing")
        self.apply(FROM_INIT, options=["--wait", "--wait-for-jobs"])
        self.add_app()
        self.assert_closed()
        keys = {"client-1", "node-1", "node-2", "node-3"}
        self.assertEqual(self.workstation.keys_in(self.nodes()["raft-2"].container), keys)
        self.assertEqual(self.workstation.keys_in(self.gate()), {"client-1"})
        self.write_keys()
        retry("a backup", lambda: self.workstation.ctl("snapshot save backup.snap"))

        for name, pod in self.nodes().items():
            pod.container.stop(signal.SIGKILL)
            self.api.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{name}")
        self.replace_all(self.nodes())
        self.apply("gate.replicas=1")
        wait("no job", lambda: not self.api.call("GET", f"{BATCH}/jobs")["items"])
        self.plane.helm("rollback", "raft", "1")
        job = f"{BATCH}/jobs/raft-bootstrap"
        wait("the job", lambda: self.api.call("GET", job)["status"].get("succeeded"))
        # Without the hook, only the deadline stops the job.
        [container] = self.api.call("GET", job)["spec"]["template"]["spec"]["containers"]
        *command, deadline = container["command"]
        late = self.nodes()["raft-1"].container.execute(*command, str(int(deadline) - 3600))
        self.assertIn("nothing was done", late)
        wait_until_all_ask_for_bootstrap(pod.container for pod in self.nodes().values())
        self.assertIn("would", self.ctl("--dry-run bootstrap"))

        self.plane.helm("uninstall", "raft")
        wait("the end of all pods", lambda: not self.api.call("GET", f"{CORE}/pods")["items"])
        self.plane.add_secret("backup", {"backup.snap": "workstation/backup.snap"})
        self.apply(FROM_INIT, *RESTORE, options=["--wait", "--wait-for-jobs"])
        self.assert_keys_are_kept()

    def test_no_write_is_lost_with_a_volume_or_by_scaling(self):
        self.init()
        self.apply(FROM_INIT)
        self.settle(voters=3)
        self.add_app()
        acknowledged = set()

        def write(number):
            self.redis("sadd", "numbers", str(number))
            acknowledged.add(str(number))

        with Load(self.directory, write):
            wait("a write", lambda: acknowledged)
            self.api.call("DELETE", f"{CORE}/persistentvolumeclaims/data-raft-1")
            self.replace_pods("raft-1")
            self.settle(voters=3)
            self.assertEqual(len(list(self.directory.glob("volume-*/1/identity"))), 2)
            self.grow_and_shrink()
        stored = retry("a read", lambda: self.redis("smembers", "numbers"))
        self.assertEqual(acknowledged - set(stored.split()), set())

    def grow_and_shrink(self):
        for number in (4, 5):
            self.workstation.ctl(f"host add {address(number)}")
            self.add_host(number)
        self.apply("node.replicas=5")
        self.settle(voters=5)
        nodes = self.nodes()
        self.assertEqual(len({pod.spec["nodeName"] for pod in nodes.values()}), 5)
        retry("the removal", lambda: self.workstation.ctl("--yes members rm 4 5"))
        for name in ["raft-4", "raft-5"]:
            eventually(f"the end of {name}", nodes[name].container.exit_code, EXIT_REMOVED)
        self.apply("node.replicas=3")
        self.settle(voters=3)

    def write_keys(self):
        for number in range(WRITES):
            retry("a write", partial(self.redis, "set", f"key-{number}", "value"))

    def assert_keys_are_kept(self):
        self.settle(voters=3)
        self.assertEqual(retry("a read", lambda: self.redis("dbsize")), str(WRITES))

    def test_a_lost_majority_is_recovered_in_maintenance(self):
        self.init()
        self.apply(FROM_INIT)
        self.settle(voters=3)
        self.add_app()
        retry("the transfer", lambda: self.workstation.ctl("transfer-leader 1"))
        self.write_keys()
        nodes = self.nodes()
        for name in ["raft-2", "raft-3"]:
            nodes[name].container.stop(signal.SIGKILL)
        wait("an exhausted budget", lambda: not self.may_evict("raft-1"))

        self.apply("node.maintenance=true")
        for name in ["raft-2", "raft-3"]:
            self.api.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{name}")
        self.replace_all(nodes)
        nodes = self.nodes()
        plan = json.loads(self.ctl("--json recover plan /var/lib/raft/1"))
        self.ctl(f"recover apply --plan {plan['hash']} /var/lib/raft/1")
        self.apply("node.maintenance=false")
        self.replace_all(nodes)
        self.assert_keys_are_kept()

    def replace_all(self, old_pods):
        """Unlike replace_pods, this works while an update replaces some of them."""
        self.api.call("DELETE", f"{CORE}/pods?labelSelector=app.kubernetes.io/component=node")
        gone = set(old_pods.values())
        wait("new pods", lambda: len(set(self.nodes().values()) - gone) == len(gone))

    def test_with_assigned_ids_the_data_outlives_a_new_size_and_a_new_installation(self):
        self.add_tls_secret()
        no_ids = [f"podSecurityContext.{key}=null" for key in ASSIGNED_IDS]
        values = ["tls.secretName=raft-tls", NO_LOGIN, *no_ids]
        self.apply(*values, "node.storage.size=5Gi")
        self.settle(voters=3)
        self.write_keys()
        files = self.gate().execute("ls", "/etc/raft/tls").split()
        self.assertEqual(files, ["ca.pem", "client.key", "client.pem", "revoked.pem"])
        nodes = self.nodes()
        self.assertEqual(nodes["raft-1"].security["runAsUser"], ASSIGNED_IDS["runAsUser"])

        self.api.call("DELETE", f"{APPS}/statefulsets/raft?propagationPolicy=Orphan")
        wait("its end", lambda: not self.api.call("GET", f"{APPS}/statefulsets")["items"])
        self.apply("node.storage.size=10Gi")
        self.settle(voters=3)
        self.assertEqual(self.nodes(), nodes)

        self.plane.helm("uninstall", "raft")
        wait("the end of all pods", lambda: not self.api.call("GET", f"{CORE}/pods")["items"])
        self.apply(*values)
        self.assert_keys_are_kept()

    def test_with_issued_certificates_clients_and_monitors_reach_the_pods(self):
        closed = ["tls.issuerRef.name=ca", "settings.Cluster.RequirePermissions=true"]
        self.apply(*closed, "gate.tls.enabled=true", "serviceMonitor.enabled=true")
        self.plane.issue_certificates()
        self.settle(voters=3)
        self.fetch_admin_credentials()
        self.add_app()
        tls = ["--tls", "--cacert", self.directory / "ca.crt"]
        self.assertEqual(retry("a write", lambda: self.redis(*tls, "set", "a", "b")), "OK")
        self.assert_closed(*tls)
        with self.assertRaisesRegex(Failed, "accepts only TLS"):
            self.gate().execute("sh", "-c", "RAFT_TLS_MODE=off raft-ctl get a")
        of_gates, of_nodes = self.plane.objects("ServiceMonitor")
        self.assertIn(b"\nraft_gate_writable", self.scrape(of_gates["spec"]))
        self.assertIn(b"\nraft_is_leader", self.scrape(of_nodes["spec"]))

    def fetch_admin_credentials(self):
        data = self.api.call("GET", f"{CORE}/secrets/raft-client-tls")["data"]
        for key, content in data.items():
            self.workstation.add_file(key, base64.b64decode(content))
        nodes = ",".join(map(address, (1, 2, 3)))
        self.workstation.options += ["-e", nodes, "--ca=ca.crt", "--cert=tls.crt"]
        for number in (1, 2, 3):
            self.forward(number)

    def scrape(self, monitor):
        """Reads the page of one pod that a ServiceMonitor selects."""
        selector = ",".join(map("=".join, monitor["selector"]["matchLabels"].items()))
        [service] = self.api.call("GET", f"{CORE}/services?labelSelector={selector}")["items"]
        [endpoint] = monitor["endpoints"]
        ports = {port["name"]: port["port"] for port in service["spec"]["ports"]}
        _, pod = wait("a pod", lambda: self.kubelet.behind(service["metadata"]["name"])).popitem()
        connection = socket.create_connection((pod.container.address, ports[endpoint["port"]]))
        if tls := endpoint.get("tlsConfig"):
            context = ssl.create_default_context(cafile=self.directory / tls["ca"]["secret"]["key"])
            connection = context.wrap_socket(connection, server_hostname=tls["serverName"])
        with connection, connection.makefile("rb") as answer:
            connection.sendall(f"GET {endpoint['path']} HTTP/1.0\r\n\r\n".encode())
            return answer.read()

    def test_the_archiver_fills_a_volume_that_only_the_nightly_job_can_read(self):
        self.init("--name billing")
        self.apply(FROM_INIT)
        self.settle(voters=3)
        self.add_app()
        self.apply(*self.prepare_archive())
        self.settle(voters=3)
        node = self.nodes()["raft-1"].container
        self.assertRegex(node.execute("raft", "--check-config", "-n1"), "MaxArchiveAge += 1m")
        retry("a write", lambda: self.redis("set", "greeting", "hello"))

        job, verify = self.start_idle_job("raft-verify")
        export = [word.replace("verify", "export") for word in verify]
        retry("a base", lambda: job.execute(*verify))
        wait("the write", lambda: "hello" in job.execute(*export))
        with self.assertRaisesRegex(Failed, "is encrypted"):
            job.ctl("backup verify /archive")
        self.assertEqual(job.execute("ls", "/etc/raft/tls"), "")
        self.assertEqual(job.execute("ls", "/etc/raft/archive"), "")
        self.assertEqual(job.execute("sh", "-c", "echo $AWS_REGION"), "here\n")
        self.assertIn("BEGIN CERTIFICATE", job.execute("cat", "/etc/ssl/certs/ca-certificates.crt"))

    def prepare_archive(self):
        """Makes a claim and three Secrets, and returns the values that use them."""
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"metadata": {"name": "backups"}, "spec": spec}
        self.api.call("POST", f"{CORE}/persistentvolumeclaims", claim)
        key = self.directory / "archive.key"
        run("age-keygen", "-o", key)
        self.plane.add_secret("identity", {key.name: key})
        (self.directory / "region").write_text("here")
        self.plane.add_secret("bucket", {"AWS_REGION": "region"})
        (self.directory / "token").write_text(self.workstation.add_user("archiver", "--backup"))
        self.plane.add_secret("archiver", {"token": "token"})
        return [
            "archive.target=/archive",
            "archive.tokenSecret=archiver",
            "archive.envSecret=bucket",
            f"archive.recipients[0]={run('age-keygen', '-y', key).strip()}",
            "archive.verify.identitySecret=identity",
            "archive.extraVolumes[0].name=backups",
            "archive.extraVolumes[0].persistentVolumeClaim.claimName=backups",
            "archive.extraVolumeMounts[0].name=backups",
            "archive.extraVolumeMounts[0].mountPath=/archive",
        ]

    def start_idle_job(self, name):
        """Returns the container of a CronJob, which only sleeps, and the command that it has."""
        job = self.api.call("GET", f"{BATCH}/cronjobs/{name}")["spec"]["jobTemplate"]
        manifest = job["spec"]["template"] | {"metadata": {"name": name}}
        admitted = self.api.call("POST", f"{CORE}/pods?dryRun=All", manifest)
        pod = Pod(self.api, self.engine, admitted)
        command = pod.definition["command"]
        pod.definition["command"] = ["sleep", "1h"]
        pod.start()
        return pod.container, command
