"""Checks the crates and the tarball that the variable TARBALL names, and publishing to a mock registry."""

import os
import re
import subprocess
import sys
import tarfile
import tempfile
import tomllib
import unittest
from pathlib import Path

from mock_registry import MockRegistry

ROOT = Path(__file__).resolve().parents[3]
PROGRAMS = ("raft-node", "raft-ctl", "raft-gate")
OWN_LICENSES = ("LICENSE-MIT", "LICENSE-APACHE")


def top_level_files(path):
    with tarfile.open(path) as archive:
        members = (member for member in archive if member.isfile() and member.name.count("/") == 1)
        return {Path(member.name).name: archive.extractfile(member).read().decode() for member in members}


class Packages(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        command = ["cargo", "tree", "--locked", "--edges=normal,build", "--prefix=none"]
        tree = subprocess.check_output(command, cwd=ROOT, text=True)
        crates = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
        cls.third_party = {(name, version) for name, version in crates if not name.startswith("raft-")}
        cls.tarball = top_level_files(os.environ["TARBALL"])
        with tempfile.TemporaryDirectory() as target:
            options = ["--quiet", "--no-verify", "--offline", "--target-dir", target]
            subprocess.run([ROOT / "tools/packaging/crates", "package", *options], check=True)
            cls.crates = {
                path.name.rpartition("-")[0]: top_level_files(path) for path in Path(target).glob("package/*.crate")
            }
        cls.manifests = {name: tomllib.loads(files["Cargo.toml"]) for name, files in cls.crates.items()}

    def test_tarball_and_each_crate_have_our_licences(self):
        for name, files in [("the tarball", self.tarball), *self.crates.items()]:
            for file in OWN_LICENSES:
                self.assertEqual(files.get(file), (ROOT / file).read_text(), f"{file} in {name}")

    def test_node_and_its_tool_have_the_readme(self):
        for name in ("raft-node", "raft-ctl"):
            self.assertEqual(self.crates[name].get("README.md"), (ROOT / "README.md").read_text(), name)

    def test_tarball_has_the_licence_of_each_dependency(self):
        text = self.tarball["LICENSE-THIRD-PARTY"]
        self.assertEqual(set(re.findall(r"^==== (\S+) v(\S+): ", text, re.MULTILINE)), self.third_party)
        for holder in ("Lua.org, PUC-Rio", "Microsoft Corporation, Daan Leijen", "The Rust Project Contributors"):
            self.assertTrue(holder in text, holder)

    def test_installed_programs_are_optimized_and_abort_on_overflow(self):
        for name in PROGRAMS:
            profile = self.manifests[name]["profile"]["release"]
            self.assertEqual((profile["overflow-checks"], profile["panic"]), (True, "abort"), name)
            self.assertNotIn("package", profile, name)

    def test_inner_crates_are_renamed_but_their_libraries_are_not(self):
        self.assertIn("raft-node-consensus", self.manifests)
        for name in self.manifests.keys() - PROGRAMS:
            self.assertRegex(name, "^raft-node-")
            self.assertEqual(self.manifests[name]["lib"]["name"], name.replace("-node", "", 1).replace("-", "_"))

    def test_crates_depend_on_exact_versions_of_each_other(self):
        for name, manifest in self.manifests.items():
            for table in (manifest, *manifest.get("target", {}).values()):
                for kind in ("dependencies", "dev-dependencies", "build-dependencies"):
                    for key, dependency in table.get(kind, {}).items():
                        if key.startswith("raft-"):
                            self.assertIn(dependency.get("package", key), self.manifests, name)
                            self.assertEqual(dependency["version"], "=" + manifest["package"]["version"], name)


class Publishing(unittest.TestCase):
    """Uses a small workspace. Cargo gets a home in which the mock replaces crates.io, and no token but the mock's."""

    def setUp(self):
        self.registry = self.enterContext(MockRegistry())
        self.addCleanup(self.registry.shutdown)
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("CARGO", "GIT"))}
        self.environment |= {
            "CARGO_HOME": str(self.root / "home"),
            "CARGO_REGISTRIES_MOCK_INDEX": f"sparse+{self.registry.url}/",
            "CARGO_REGISTRIES_MOCK_TOKEN": "mock",
            "no_proxy": "127.0.0.1",
        }
        files = {
            ".gitignore": "/home\n/target\n",
            "home/config.toml": 'source.crates-io.replace-with = "mock"\n',
            "tools/packaging/crates": (ROOT / "tools/packaging/crates").read_text(),
            "Cargo.toml": '[workspace]\nmembers = ["raft-*"]\nresolver = "3"\n[profile.release]\n',
        }
        chain = ("raft-model", "raft-client", *PROGRAMS)
        for name, dependency in zip(chain, (None, *chain), strict=False):
            manifest = f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2024"\n[dependencies]\n'
            if dependency:
                manifest += f'{dependency} = {{ path = "../{dependency}", version = "1.0.0" }}\n'
            files |= {f"{name}/Cargo.toml": manifest, f"{name}/src/lib.rs": ""}
        self.run_command("git", "init")
        self.commit(files)

    def run_command(self, *command, code=0):
        ran = subprocess.run(command, cwd=self.root, env=self.environment, capture_output=True, text=True, check=False)
        self.assertEqual(ran.returncode, code, ran.stderr)
        return ran.stderr

    def commit(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        self.run_command("cargo", "generate-lockfile", "--offline")
        self.run_command("git", "add", "--all")
        self.run_command("git", "-c", "user.name=a", "-c", "user.email=a", "commit", "--message=a")

    def publish(self, code):
        options = ("--registry=mock", "--no-verify")
        return self.run_command(sys.executable, "tools/packaging/crates", "publish", *options, code=code)

    def test_publishing_resumes_after_a_rate_limit(self):
        self.registry.max_uploads = 2
        self.assertIn("again to resume", self.publish(code=1))
        # A crate that isn't published yet may still be repaired.
        self.commit({"raft-gate/src/lib.rs": "// repaired"})
        self.registry.max_uploads = 99
        self.publish(code=0)
        self.publish(code=0)
        self.assertEqual(self.registry.uploads, ["raft-node-model", "raft-node-client", *PROGRAMS])

    def test_publishing_does_not_resume_from_other_sources(self):
        self.registry.max_uploads = 1
        self.publish(code=1)
        self.registry.max_uploads = 99
        self.commit({"raft-model/src/lib.rs": "// changed"})
        self.assertIn("raft-node-model 1.0.0 with other contents", self.publish(code=1))
        self.assertEqual(self.registry.uploads, ["raft-node-model"])

    def test_publishing_needs_a_clean_checkout(self):
        (self.root / "raft-model/src/lib.rs").write_text("// changed")
        self.assertIn("commit or remove your changes", self.publish(code=1))
        self.assertEqual(self.registry.uploads, [])


if __name__ == "__main__":
    unittest.main()
