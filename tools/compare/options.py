"""The options of a run, and the programs that they select. Programs are built on first use."""

from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from clusters import Build, require_installed, require_program
from processes import ROOT, TARGET, run
from results import Rounds

PEERS_TARGET = TARGET / "compare"
PEERS_PACKAGE = ("--manifest-path", ROOT / "tools/compare/peers/Cargo.toml", "--target-dir", PEERS_TARGET)
# Each program is built separately, so that none changes the features of another's dependencies.
PEER_FEATURES = {
    "write-load": "",
    "redis-load": "",
    "etcd-load": "etcd",
    "raft-rs-server": "raft-rs",
    "openraft-server": "openraft",
}
SMOKE_SCALE = 0.02


@cache
def cargo(subcommand: str, *arguments: object) -> None:
    run([require_installed("cargo", "rustup"), subcommand, "--release", "--locked", *arguments])


def lint_peers() -> None:
    for program, feature in PEER_FEATURES.items():
        cargo("clippy", *PEERS_PACKAGE, f"--features={feature}", "--bin", program, "--", "-Dwarnings")


@dataclass(frozen=True)
class Options:
    programs: Path | None
    peers: Path | None
    baseline: Path | None
    directory: Path
    rounds: Rounds
    smoke: bool

    def scaled(self, amount: float) -> float:
        """Shrinks a duration or a count in a smoke run."""
        return amount * SMOKE_SCALE if self.smoke else amount

    def build(self) -> Build:
        if not self.programs:
            cargo("build", "--target-dir", TARGET)
        return Build.in_directory(self.programs or TARGET / "release")

    def builds(self) -> dict[str, Build]:
        """Returns the measured build, and the baseline if there is one."""
        build = self.build()
        if not self.baseline:
            return {"raft": build}
        baseline = Build.in_directory(self.baseline)
        gate = baseline.gate if baseline.gate.exists() else build.gate
        return {"raft": build, "baseline": replace(baseline, gate=gate, ctl=build.ctl)}

    def example(self, name: str) -> Path:
        if not self.programs:
            cargo("build", "--target-dir", TARGET, "--package", "raft-node", "--example", name)
        return require_program((self.programs or TARGET / "release") / "examples" / name)

    def peer(self, name: str) -> Path:
        if not self.peers:
            cargo("build", *PEERS_PACKAGE, f"--features={PEER_FEATURES[name]}", "--bin", name)
        return require_program((self.peers or PEERS_TARGET / "release") / name)
