#!/usr/bin/env python3
"""Compares the leader's instructions for a request with those of the last release, for five loads.

Without options, it builds both with the checkout's release profile. If the checkout is a commit
without further changes, it records the result, which tools/packaging/release asks for. The exit
code is 1 after a regression. It needs a C compiler, and Debian's qemu-user and redis-tools.
"""

import argparse
import json
import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "compare"))

from instruction_counts import count, find_emulator
from processes import ROOT, TARGET, absolute, interrupt_on_sigterm, run

# The highest ratio for each load. Batches depend on timing, so equal builds differ by up to 1.3 %.
# Unlike 0.13, the leader checks direct writes for comparisons with a collection and for reused
# sequence numbers, and copies large appends itself instead of in the kernel.
MAX_RATIOS = {"put": 1.06, "set": 1.06, "hset": 1.03, "script": 1.03, "job": 1.03}

DIRECTORY = TARGET / "instructions"
# It has the commit of each release, the newest last.
RELEASES = ROOT / "tests/helpers/cluster/harness/releases.rs"
BUILD = ["cargo", "build", "--release", "--locked"]

# The instructions in each round, by load and by build.
Counts = dict[str, dict[str, list[int]]]


def parse_loads(text: str) -> list[str]:
    names = text.split(",")
    if not set(names) <= set(MAX_RATIOS):
        raise argparse.ArgumentTypeError(f"choose from {', '.join(MAX_RATIOS)}")
    return names


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--check", action="store_true", help="only print the recorded result of this commit")
    add("--programs", type=absolute, metavar="DIR", help="take this build for the checkout")
    add("--baseline", type=absolute, metavar="DIR", help="take this build for the last release")
    add("--only", type=parse_loads, metavar="NAME,...",
        help=f"count only these of {', '.join(MAX_RATIOS)}")
    return parser.parse_args()


def git(*words: object) -> str:
    return run(["git", *words]).strip()


def record_path() -> Path | None:
    """None if the checkout differs from its commit."""
    if git("status", "--porcelain"):
        return None
    return DIRECTORY / f"{git('rev-parse', 'HEAD')}.json"


def build_checkout() -> Path:
    run(BUILD, cwd=ROOT)
    return TARGET / "release"


def split_manifest(directory: Path) -> tuple[str, str]:
    """Returns the release profile of a Cargo.toml, and the rest."""
    tables = re.split(r"(?m)^(?=\[)", (directory / "Cargo.toml").read_text())
    profile = [table for table in tables if table.startswith("[profile.release")]
    return "".join(profile), "".join(table for table in tables if table not in profile)


def build_last_release() -> Path:
    commit: str = re.findall(r'"([0-9a-f]{40})"', RELEASES.read_text())[-1]
    sources = DIRECTORY / commit
    if not sources.exists():
        partial = sources.with_suffix(".partial")
        partial.mkdir(parents=True, exist_ok=True)
        git("archive", "--output", partial / "sources.tar", commit)
        run(["tar", "-xf", "sources.tar"], cwd=partial)
        partial.rename(sources)
    (profile, _), (_, rest) = split_manifest(ROOT), split_manifest(sources)
    (sources / "Cargo.toml").write_text(rest + profile)
    programs = ["--bin", "raft", "--bin", "raft-gate"]
    run([*BUILD, *programs, "--target-dir", "target"], cwd=sources)
    return sources / "target/release"


def measure(args: argparse.Namespace) -> Counts:
    find_emulator()
    programs = args.programs or build_checkout()
    baseline = args.baseline or build_last_release()
    counts: Counts = {}
    for load in args.only or MAX_RATIOS:
        counts[load] = count(load, programs, baseline)
        print(f"{load}: {counts[load]}", file=sys.stderr)
    return counts


def report(counts: Counts) -> int:
    """Prints a table, and returns the exit code."""
    print("| Load | Instructions | Baseline | Ratio | Limit |\n|---|---:|---:|---:|---:|")
    regressions = []
    for load, rounds in counts.items():
        # A busy machine only adds instructions, since it makes batches smaller.
        new = min(rounds["programs"])
        old = min(rounds["baseline"])
        print(f"| {load} | {new:,} | {old:,} | {new / old:.3f} | {MAX_RATIOS[load]} |")
        if new / old > MAX_RATIOS[load]:
            regressions.append(load)
    if regressions:
        print(f"error: a regression in {', '.join(regressions)}", file=sys.stderr)
    return int(bool(regressions))


def main() -> int:
    args = arguments()
    interrupt_on_sigterm()
    record = record_path()
    if args.check:
        if not record or not record.exists():
            raise SystemExit("the instructions of this checkout haven't been recorded")
        return report(json.loads(record.read_text()))
    counts = measure(args)
    has_options = args.programs or args.baseline or args.only
    # The checkout may have changed during the build.
    if record and record == record_path() and not has_options:
        record.write_text(json.dumps(counts))
    else:
        print("not recorded: that needs a commit without changes, and no options", file=sys.stderr)
    return report(counts)


if __name__ == "__main__":
    sys.exit(main())
