#!/usr/bin/env python3
"""Prints the licences of the third-party code in the given packages. Fails if a crate's licence text is unknown."""

import argparse
import json
import re
import subprocess
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# It also matches the files in a directory such as LICENSES.
LICENSE_PATH = re.compile(r"(^|/)(licen[cs]e|copying|copyright|notice)", re.IGNORECASE)
# The licence file of lua-src covers only its Rust code. Lua's own licence is a comment in this header.
LUA_HEADER = "lua-5.1.5/lua.h"


def cargo(*arguments: str) -> str:
    return subprocess.check_output(("cargo", *arguments, "--locked"), cwd=ROOT, text=True)


def third_party_crates(packages: list[str], target: str) -> list[Any]:
    """Includes build dependencies, since they may contribute code, as lua-src does."""
    options = [f"--package={package}" for package in packages]
    tree = cargo("tree", f"--target={target}", "--edges=normal,build", "--prefix=none", *options)
    used = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    crates = json.loads(cargo("metadata", "--format-version=1"))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], crate["version"]) in used]


def mit_license(holders: str) -> str:
    text = (ROOT / "LICENSE-MIT").read_text()
    return f"Copyright (c) {holders}\n\n{text[text.index('Permission is hereby granted') :]}"


def license_texts(crate: Any) -> dict[str, str]:
    """Returns each text by its origin."""
    directory = Path(crate["manifest_path"]).parent
    files = sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())
    texts = {file: (directory / file).read_text(errors="replace") for file in files if LICENSE_PATH.search(file)}
    if crate["name"] == "lua-src":
        header = (directory / LUA_HEADER).read_text()
        texts[LUA_HEADER] = header[header.rindex("* Copyright") : header.rindex("*/")]
    if texts:
        return texts
    declared = crate["license"] or "no licence"
    if " AND " in declared or "MIT" not in re.split(" OR |/", declared):
        raise SystemExit(f"error: {crate['name']} has no licence file, and {__file__} has no text for {declared}")
    holders = ", ".join(crate["authors"]) or f"the {crate['name']} authors"
    return {f"declares {declared} without a licence file; the standard MIT text follows": mit_license(holders)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("architecture", help="x86_64 or aarch64")
    parser.add_argument("packages", nargs="+", metavar="package")
    arguments = parser.parse_args()
    print(f"==== The Rust standard library: MIT OR Apache-2.0\n\n{mit_license('The Rust Project Contributors')}")
    for crate in third_party_crates(arguments.packages, f"{arguments.architecture}-unknown-linux-gnu"):
        for origin, text in license_texts(crate).items():
            print(f"\n==== {crate['name']} v{crate['version']}: {origin}\n\n{text}")


if __name__ == "__main__":
    main()
