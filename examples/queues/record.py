"""The record of what happened to each job. It is a file, so it doesn't depend on the store."""

import os
from collections import Counter
from pathlib import Path


def write(event: str, job: int) -> None:
    """Appends a line. With O_APPEND, the lines of several processes don't mix."""
    with open("record", "a") as file:
        file.write(f"{event} {job} {os.environ['PROGRAM']}\n")


def work(job: int) -> int:
    """The job itself."""
    write("ran", job)
    return job * job


class Record:
    """What the producers and workers have written so far."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "record"
        self.path.touch()
        self.offset = 0
        self.jobs = {
            event: Counter[int]() for event in ("acknowledged", "error", "ran", "no-result")
        }
        # The highest job that has run or got an error, and the last one of each worker.
        self.front = -1
        self.last_of: dict[str, int] = {}

    def read(self) -> bool:
        """Reads the new lines, and says whether there were any."""
        with self.path.open("rb") as file:
            file.seek(self.offset)
            lines = [line for line in file.read().splitlines(True) if line.endswith(b"\n")]
        for line in lines:
            self.offset += len(line)
            event, job, program = line.decode().split()
            self.jobs[event][int(job)] += 1
            if event in ("ran", "error"):
                self.front = max(self.front, int(job))
            if event == "ran":
                self.last_of[program] = int(job)
        return bool(lines)
