"""The results of replicated.py as Markdown."""

from collections import defaultdict
from collections.abc import Iterator
from statistics import median

from goals import RIVALS, Work
from measurement import Figures
from pairs import ratio_text

# The figures of each round, by work and by system.
Results = dict[Work, dict[str, list[Figures]]]

TITLES = {
    "raft": "raft",
    "baseline": "raft's baseline",
    "valkey": "Valkey",
    "prompted": "Valkey, replicas prompted",
    "redis": "one Redis",
    "zookeeper": "ZooKeeper",
}

# A thread is named if it has at least this share of its process's time.
LEAST_THREAD_SHARE = 0.05


def line(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def values(work: Work, rounds: list[Figures]) -> list[float]:
    return [it.p99_us if work.is_latency else it.ops_per_second for it in rounds]


def verdict(work: Work, ratio: float) -> str:
    bound = "at most" if work.is_latency else "at least"
    is_met = ratio <= work.goal if work.is_latency else ratio >= work.goal
    return f"{bound} {work.goal:g}: {'met' if is_met else 'missed'}"


def ratios(results: Results) -> Iterator[str]:
    """raft beside each other system: the median of the rounds' ratios, and their range."""
    yield line("Work", "raft", "Compared with", "", "Ratio", "Goal")
    yield "|---|---:|---|---:|---|---|"
    for work, systems in results.items():
        own = values(work, systems.get("raft", []))
        for name, rounds in systems.items():
            other = values(work, rounds)
            each = [first / second for first, second in zip(own, other)]
            if name == "raft" or not each:
                continue
            yield line(
                work.title,
                f"{median(own):,.0f}",
                TITLES[name],
                f"{median(other):,.0f}",
                ratio_text(own, other),
                verdict(work, median(each)) if name in RIVALS else "",
            )


def costs(results: Results) -> Iterator[str]:
    """The processor time of each process and of its busy threads, as the mean of the rounds."""
    yield line("Work", "System", "Process", "us for each", "Threads and children")
    yield "|---|---|---|---:|---|"
    for work, systems in results.items():
        for name, rounds in systems.items():
            for role in rounds[0].costs_us:
                threads = mean_costs_us(rounds, role)
                total = sum(threads.values())
                least = LEAST_THREAD_SHARE * total
                busy = [f"{thread} {us:.1f}" for thread, us in threads.items() if us >= least]
                yield line(work.name, TITLES[name], role, f"{total:.1f}", ", ".join(busy))


def mean_costs_us(rounds: list[Figures], role: str) -> dict[str, float]:
    means: dict[str, float] = defaultdict(float)
    for figures in rounds:
        for thread, time_us in figures.costs_us.get(role, {}).items():
            means[thread] += time_us / len(rounds)
    return means
