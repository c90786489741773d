"""The image with its own command, and the services of the compose file."""

import json
import re
import shutil
import tarfile
from functools import partial
from pathlib import Path

from engine import (
    CONTAINERS,
    IMAGE,
    ROOT,
    WHO_IS_MASTER,
    EngineTest,
    Spec,
    login,
    redis,
    run,
    wait_until_all_ask_for_bootstrap,
)
from scenarios.load import Failed, retry
from workstation import NODE_PORT, USER, Workstation

DATA = "/var/lib/raft"
# Nothing listens there.
PROXY = {"http_proxy": "http://127.0.0.1:3128", "no_proxy": "127.0.0.1"}


class Image(EngineTest):
    def test_it_serves_without_root_and_keeps_its_data_in_the_volume(self):
        spec = Spec(mounts={DATA: self.engine.volume("data", DATA)})
        first = self.engine.start("single", spec)
        retry("a user", lambda: first.ctl("-e 127.0.0.1:3111 user add app"))
        token = first.ctl("-e 127.0.0.1:3111 user token app").strip()
        app = login(token)
        script = "return redis.call('set', KEYS[1], 6 * 7)"
        retry("a script", lambda: redis(first, *app, "eval", script, "1", "answer"))
        etcd = ["etcdctl", f"--endpoints={first.address}:2379", f"--user=app:{token}"]
        run(*etcd, "put", "greeting", "hello")
        with self.assertRaisesRegex(Failed, "NOAUTH"):
            redis(first, "get", "greeting")
        status = Path(f"/proc/{first.pid}/status").read_text()
        self.assertIn("Uid:\t10001\t10001\t", status)
        self.assertIn("CapEff:\t0000000000000000", status)
        self.assertEqual(first.stop(), 0)

        second = self.engine.start("single", spec)
        self.assertEqual(retry("a read", lambda: redis(second, *app, "get", "answer")), "42")
        self.assertEqual(redis(second, *app, "get", "greeting"), "hello")

    def test_it_has_the_licences_of_the_programs_and_of_each_debian_package(self):
        documents = ROOT / "usr/share/doc"
        for name, text in [("MIT", "MIT License"), ("APACHE", "Apache License"), ("THIRD-PARTY", "PUC-Rio")]:
            self.assertIn(text, (documents / f"raft/LICENSE-{name}").read_text())
        for package in (ROOT / "var/lib/dpkg/status.d").iterdir():
            self.assertTrue((documents / package.name / "copyright").is_file(), package.name)

    def test_it_becomes_a_tarball_for_docker_load(self):
        path = self.directory / "raft.tar"
        run("skopeo", "copy", f"oci:{IMAGE}:latest", f"docker-archive:{path}:localhost/raft:latest")
        with tarfile.open(path) as tarball:
            [manifest] = json.load(tarball.extractfile("manifest.json"))
        self.assertEqual(manifest["RepoTags"], ["localhost/raft:latest"])


class Compose(EngineTest):
    def setUp(self):
        self.workstation = Workstation(self.engine)
        self.project = self.workstation.directory
        shutil.copy(CONTAINERS / "compose.yaml", self.project)
        self.containers = {}

    def configure(self, *variables):
        (self.project / ".env").write_text("\n".join(variables))
        config = json.loads(run("docker-compose", "config", "--format=json", cwd=self.project))
        self.services = config["services"]
        return config

    def start(self, name):
        service = self.services[name]
        variables = {key: value for key, value in service["environment"].items() if value}
        spec = Spec(service["command"], variables | PROXY)
        spec.user_and_group = tuple(map(int, service["user"].split(":")))
        for volume in service["volumes"]:
            source, target = volume["source"], volume["target"]
            is_bind = volume["type"] == "bind"
            spec.mounts[target] = Path(source) if is_bind else self.engine.volume(source, target)
            if volume.get("read_only"):
                spec.read_only_mounts.add(target)
        self.containers[name] = self.engine.start(name, spec)

    def up(self, *names):
        for name in names:
            self.start(name)
        self.engine.publish({name: found.address for name, found in self.containers.items()})

    def check_health(self, name):
        _, *check = self.services[name]["healthcheck"]["test"]
        self.containers[name].execute(*check)

    def settle(self):
        for name in self.containers:
            retry(f"the health check of {name}", partial(self.check_health, name))
        retry("a healthy cluster", lambda: self.containers["raft-3"].ctl("health"))

    def down(self):
        for container in self.containers.values():
            self.assertEqual(container.stop(), 0)

    def set_up_cluster(self):
        """Follows docs/guide/how-to/containers.md. Returns the options with which Redis logs in."""
        self.workstation.init("--name billing")
        self.configure(f"NODE_UID={USER}")
        for name, service in self.services.items():
            [port] = [port["published"] for port in service["ports"] if port["target"] == NODE_PORT]
            self.workstation.forward(int(port), partial(self.containers.__getitem__, name))
        self.up(*self.services)
        self.workstation.ctl("bootstrap")
        self.settle()
        return login(self.workstation.add_user("app", "--read-all --write-all"))

    def test_the_cluster_is_closed_and_a_service_returns_without_its_volume(self):
        app = self.set_up_cluster()
        first = self.containers["raft-1"]
        retry("a write", lambda: redis(first, *app, "set", "greeting", "hello"))
        self.assertEqual(self.workstation.ctl("get greeting").strip(), "hello")
        retry("the admin's check", lambda: self.workstation.ctl("health"))
        with self.assertRaisesRegex(Failed, "NOAUTH"):
            redis(first, "get", "greeting")
        with self.assertRaisesRegex(Failed, "permission denied"):
            first.ctl("get greeting")
        self.assertEqual(self.workstation.keys_in(first), {"node-1", "client-1"})

        self.assertEqual(first.stop(), 0)
        shutil.rmtree(self.directory / "data-1")
        self.up("raft-1")
        self.settle()
        for container in self.containers.values():
            read = partial(redis, container, *app, "get", "greeting")
            self.assertEqual(retry("a read", read), "hello")
        master = redis(self.containers["raft-1"], "-p", "26379", *WHO_IS_MASTER)
        survivors = [f"{self.containers[name].address}\n6379" for name in ("raft-2", "raft-3")]
        self.assertIn(master, survivors)

    def test_without_their_volumes_the_nodes_wait(self):
        self.set_up_cluster()
        self.down()
        for volume in self.directory.glob("data-*"):
            shutil.rmtree(volume)
        self.up(*self.services)
        wait_until_all_ask_for_bootstrap(self.containers.values())
        with self.assertRaisesRegex(Failed, "503"):
            self.check_health("raft-1")

    def test_an_open_installation_is_told_what_to_set_and_then_works(self):
        with self.assertRaises(Failed) as refusal:
            self.configure("RAFT_CLUSTER_NAME=billing")
        variables = set(re.findall(r"\b[A-Z_]+=\w+", str(refusal.exception)))
        self.configure("RAFT_CLUSTER_NAME=billing", *variables)
        for number in (1, 2, 3):
            (self.project / f"node-{number}").mkdir()
        self.up(*self.services)
        self.containers["raft-1"].ctl("bootstrap")
        self.settle()
        retry("a write", lambda: redis(self.containers["raft-1"], "set", "greeting", "hello"))

    def test_a_name_makes_another_cluster_with_other_volumes(self):
        for name, variables in {None: [], "billing": ["RAFT_CLUSTER_NAME=billing"]}.items():
            config = self.configure(f"NODE_UID={USER}", *variables)
            self.assertEqual(config["volumes"]["data-1"]["name"], f"{name or 'raft'}_data-1")
            for service in config["services"].values():
                self.assertEqual(service["environment"]["RAFT_CLUSTER_NAME"], name)
