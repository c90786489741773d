"""The image with its own command, and the services of the compose file."""

import json
import shutil
import tarfile
from functools import partial
from pathlib import Path

from engine import CONTAINERS, IMAGE, ROOT, WHO_IS_MASTER, EngineTest, Spec, redis, run
from scenarios.load import retry

DATA = "/var/lib/raft"
# Nothing listens there.
PROXY = {"http_proxy": "http://127.0.0.1:3128", "no_proxy": "127.0.0.1"}


def compose_config(*variables):
    words = ["env", *variables, "docker-compose", "config", "--format=json"]
    return json.loads(run(*words, cwd=CONTAINERS))


class Image(EngineTest):
    def test_it_serves_without_root_and_keeps_its_data_in_the_volume(self):
        spec = Spec(mounts={DATA: self.engine.volume("data", DATA)})
        first = self.engine.start("single", spec)
        script = "return redis.call('set', KEYS[1], 6 * 7)"
        retry("a script", lambda: redis(first, "eval", script, "1", "answer"))
        run("etcdctl", f"--endpoints={first.address}:2379", "put", "greeting", "hello")
        status = Path(f"/proc/{first.pid}/status").read_text()
        self.assertIn("Uid:\t10001\t10001\t", status)
        self.assertIn("CapEff:\t0000000000000000", status)
        self.assertEqual(first.stop(), 0)

        second = self.engine.start("single", spec)
        self.assertEqual(retry("a read", lambda: redis(second, "get", "answer")), "42")
        self.assertEqual(redis(second, "get", "greeting"), "hello")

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
        self.services = compose_config()["services"]
        self.containers = {}

    def start(self, name):
        service = self.services[name]
        spec = Spec(service["command"], service["environment"] | PROXY)
        for volume in service["volumes"]:
            spec.mounts[volume["target"]] = self.engine.volume(volume["source"], volume["target"])
        self.containers[name] = self.engine.start(name, spec)

    def up(self, *names):
        for name in names:
            self.start(name)
        self.engine.publish({name: found.address for name, found in self.containers.items()})
        for name, container in self.containers.items():
            _, *check = self.services[name]["healthcheck"]["test"]
            retry(f"the health check of {name}", partial(container.execute, *check))
        retry("a healthy cluster", lambda: self.containers["raft-3"].ctl("health"))

    def test_the_services_form_a_cluster_and_one_returns_without_its_volume(self):
        self.up(*self.services)
        retry("a write", lambda: redis(self.containers["raft-1"], "set", "greeting", "hello"))
        self.assertEqual(self.containers["raft-1"].stop(), 0)
        shutil.rmtree(self.directory / "data-1")
        self.up("raft-1")
        for container in self.containers.values():
            self.assertEqual(retry("a read", partial(redis, container, "get", "greeting")), "hello")
        master = redis(self.containers["raft-1"], "-p", "26379", *WHO_IS_MASTER)
        survivors = [f"{self.containers[name].address}\n6379" for name in ("raft-2", "raft-3")]
        self.assertIn(master, survivors)

    def test_a_name_makes_another_cluster_with_other_volumes(self):
        for name, variables in {"raft": [], "billing": ["RAFT_CLUSTER_NAME=billing"]}.items():
            config = compose_config(*variables)
            self.assertEqual(config["volumes"]["data-1"]["name"], f"{name}_data-1")
            for service in config["services"].values():
                self.assertEqual(service["environment"]["RAFT_CLUSTER_NAME"], name)
