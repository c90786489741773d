"""Tests that tools/checks/book reports what is wrong with a small manual. It needs mdbook on the PATH."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = r"""#!/bin/sh
case $1 in
  --help) printf 'Usage: x COMMAND\n\nKeys:\n  get  Read\n\nOptions:\n' ;;
  get) printf 'Options:\n  --own\n\nGlobal options:\n  --shared\n\nExamples\n' ;;
esac
"""
FILES = {
    ".gitignore": "/target",
    "README.md": "# Front",
    "src/lib.rs": "fn linked() {}",
    "docs/guide/reference/options.md": "# Options",
    "docs/core.md": "# Core",
    "docs/SUMMARY.md": "# Contents\n- [Front](../README.md)\n- [Options](guide/reference/options.md)\n"
    "# Internals\n- [Core](core.md)\n",
    **{f"bin/raft{name}": PROGRAM for name in ("", "-ctl", "-gate", "-sim")},
}


class Book(unittest.TestCase):
    def build(self, changes: dict[str, str], finding: str = "", has_programs: bool = True) -> Path:
        root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, root)
        real = {name: (ROOT / name).read_text() for name in ("tools/checks/book", "docs/book.toml")}
        for name, text in (FILES | real | changes).items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
            (root / name).chmod(0o755)
        subprocess.run(["git", "init", "--quiet", root], check=True)
        command = [root / "tools/checks/book", *([root / "bin"] if has_programs else [])]
        ran = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(ran.returncode, 1 if finding else 0, ran.stderr)
        self.assertIn(finding, ran.stderr)
        return root / "target/book"

    def test_the_book_has_linked_sources_and_the_help_of_subcommands(self) -> None:
        links = "[a](../src/) [`b`](guide/reference/options.md#raft-ctl-get) [c](../README.md#front) `[d](code)`"
        book = self.build({"docs/core.md": links})
        self.assertIn("fn linked", (book / "files/src/lib.rs.html").read_text())
        self.assertIn("--own\n\nExamples", (book / "guide/reference/options.html").read_text())

    def test_each_mistake_is_reported(self) -> None:
        for file, text, finding in [
            ("README.md", "[a](core.md)", "README.md: no file core"),
            ("README.md", "![a](docs/gone.svg)", "no file docs/gone.svg"),
            ("README.md", "[a]\n\n[a]: gone.txt", "no file gone.txt"),
            ("README.md", "[a](#gone)", "no heading README.md#gone"),
            ("src/notes.md", "[a](../docs/core.md#gone)", "no heading docs/core.md#gone"),
            ("README.md", "a Vec<Entry>", "unclosed"),
            ("docs/new.md", "# New", "doesn't list docs/new.md"),
        ]:
            with self.subTest(finding):
                self.build({file: text}, finding)
                self.build({file: text}, finding, has_programs=False)


if __name__ == "__main__":
    unittest.main()
