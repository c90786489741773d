"""Checks the contents of the crates, and of the tarball that the variable TARBALL names."""

import os
import re
import subprocess
import tarfile
import tempfile
import tomllib
import unittest
from pathlib import Path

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
                name: top_level_files(f"{target}/package/{name}-{version}.crate")
                for name, version in crates - cls.third_party
                if name != "raft-tests"
            }

    def test_tarball_and_each_crate_have_our_licences(self):
        for name, files in [("the tarball", self.tarball), *self.crates.items()]:
            for file in OWN_LICENSES:
                self.assertEqual(files.get(file), (ROOT / file).read_text(), f"{file} in {name}")

    def test_tarball_has_the_licence_of_each_dependency(self):
        text = self.tarball["LICENSE-THIRD-PARTY"]
        self.assertEqual(set(re.findall(r"^==== (\S+) v(\S+): ", text, re.MULTILINE)), self.third_party)
        for holder in ("Lua.org, PUC-Rio", "Microsoft Corporation, Daan Leijen", "The Rust Project Contributors"):
            self.assertTrue(holder in text, holder)

    def test_installed_programs_are_optimized_and_abort_on_overflow(self):
        for name in PROGRAMS:
            profile = tomllib.loads(self.crates[name]["Cargo.toml"])["profile"]["release"]
            self.assertEqual((profile["overflow-checks"], profile["panic"]), (True, "abort"), name)
            self.assertNotIn("package", profile, name)


if __name__ == "__main__":
    unittest.main()
