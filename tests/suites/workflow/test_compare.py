"""Tests that tools/compare repeats disturbed rounds. The host and the measured systems are mocks."""

import io
import os
import runpy
import sys
import tempfile
import unittest
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from types import SimpleNamespace

COMPARE = Path(__file__).resolve().parents[3] / "tools/compare"
sys.path.insert(0, str(COMPARE))

from disturbance import PF_KTHREAD, HostUsage, read_host_usage
from results import Metrics, Results, Rounds, Table, measure_rounds

QUIET = (0, 0, 0)
STEAL = (5, 0, 0)


class MockHost:
    """Each measurement takes 10 s, and yields the next value, seconds of steal, of other CPU time, and disk bytes."""

    def __init__(self, *script: tuple[int, int, int, int], metric: str = "rate") -> None:
        self.script, self.metric = list(script), metric
        self.totals = [0, 0, 0, 0]

    def measure(self, _system: str) -> Metrics:
        value, *usage = self.script.pop(0)
        self.totals = [total + amount for total, amount in zip(self.totals, [10, *usage])]
        return {self.metric: value}

    def run(self, count: int, systems: str = "a", max_repeats: int = 2) -> Results:
        self.rounds = Rounds(count, max_repeats, lambda: HostUsage(*self.totals))
        with redirect_stderr(io.StringIO()):
            results = measure_rounds("load", systems, self.rounds, self.measure)
        assert not self.script, "too few measurements"
        return results


class RoundTests(unittest.TestCase):
    def test_ordinary_noise_is_not_repeated(self) -> None:
        host = MockHost((100, 0, 0, 1 << 20), (75, *QUIET), (90, *QUIET))
        self.assertEqual(host.run(3).median("a", "rate"), 90)
        self.assertEqual(host.rounds.disturbed, [])

    def test_each_kind_of_competition_repeats_the_measurement(self) -> None:
        for usage, reason in [(STEAL, "stole 0.50"), ((0, 8, 0), "used 0.80"), ((0, 0, 500 << 20), "50 MiB/s")]:
            host = MockHost((100, *QUIET), (12, *usage), (22, *QUIET))
            self.assertEqual(host.run(1, "ab").rounds, {"a": [{"rate": 100}], "b": [{"rate": 22}]})
            [[_, system, _, found, outcome]] = host.rounds.disturbed
            self.assertEqual((system, outcome), ("b", "repeated"))
            self.assertIn(reason, found)

    def test_slow_rounds_are_repeated_even_if_they_are_the_majority(self) -> None:
        host = MockHost(*((rate, *QUIET) for rate in (12, 22, 12, 21, 23)), metric="64x1.rate")
        self.assertEqual(host.run(3).median("a", "64x1.rate"), 22)

    def test_spread_of_other_metrics_is_kept(self) -> None:
        self.assertEqual(MockHost((100, *QUIET), (900, *QUIET), metric="ms").run(2).median("a", "ms"), 500)

    def test_repeats_are_bounded(self) -> None:
        for max_repeats in (0, 2):
            host = MockHost(*[(1, *STEAL)] * (max_repeats + 1))
            host.run(1, max_repeats=max_repeats)
            self.assertEqual([row[-1] for row in host.rounds.disturbed], ["repeated"] * max_repeats + ["**kept**"])

    def test_output_lists_disturbed_rounds_with_their_section(self) -> None:
        host = MockHost((12, *STEAL), (22, *QUIET), (22, *QUIET))
        options = SimpleNamespace(rounds=Rounds(1, 2, lambda: HostUsage(*host.totals)))

        def measure(_options: object) -> Iterator[Table]:
            results = measure_rounds("load", "a", options.rounds, host.measure)
            yield Table("mock", ["Rate"], [[results.cell("a", "rate")]])

        program = runpy.run_path(str(COMPARE / "run"))
        program["SECTIONS"]["mock"] = SimpleNamespace(measure=measure)
        with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()):
            program["run_sections"](["mock", "mock"], options)
        self.assertEqual(output.getvalue().count("| 22 |"), 2)
        self.assertEqual(output.getvalue().count("| load | a | 1 | the hypervisor stole 0.50 cores | repeated |"), 1)


class HostTests(unittest.TestCase):
    def test_only_other_user_processes_count(self) -> None:
        own, ticks = os.getpid(), os.sysconf("SC_CLK_TCK")
        # The parent and the flags of this process, its child and grandchild, a kernel thread, and another process.
        processes = [(1, 0), (own, 0), (own + 1, 0), (0, PF_KTHREAD), (1, 0)]
        with tempfile.TemporaryDirectory() as directory:
            proc = Path(directory)
            (proc / "stat").write_text(f"cpu 1 1 1 1 1 1 1 {7 * ticks} 0 0\n")
            for pid, (parent, flags) in enumerate(processes, own):
                (process := proc / str(pid)).mkdir()
                (process / "stat").write_text(f"{pid} (a) b) S {parent} 0 0 0 0 {flags} 9 9 9 9" + f" {ticks}" * 6)
                (process / "io").write_text("rchar: 900\nread_bytes: 10\nwrite_bytes: 20\n")
            # This process has just exited.
            (proc / str(own + 9)).mkdir()
            usage = read_host_usage(proc)
        self.assertEqual((usage.steal_s, usage.other_cpu_s, usage.other_disk_bytes), (7, 4, 30))


if __name__ == "__main__":
    unittest.main()
