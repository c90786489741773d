"""Counts visitors with Pottery's HyperLogLog, through two gates in turn. rounds.py describes the arguments."""

import warnings

from pottery import HyperLogLog, InefficientAccessWarning
from rounds import OTHER_PORT, PORT, PREFIX, patient_client, rounds

# The first rounds use the sparse encoding, and those from about the 80th on the dense one.
AT_ONCE = 20

warnings.simplefilter("ignore", InefficientAccessWarning)
client, other = patient_client(PORT), patient_client(OTHER_PORT)
here, there = (HyperLogLog(redis=gate, key=f"{PREFIX}visitors") for gate in (client, other))
visitors = []
for number in rounds():
    writer, reader = (here, there) if number % 2 else (there, here)
    new = [f"visitor-{number}-{index}" for index in range(AT_ONCE)]
    writer.update(new + visitors[-AT_ONCE:])
    visitors += new
    assert new[0] in reader, f"{new[0]} is lost"
    count = len(reader)
    assert abs(count - len(visitors)) <= 0.05 * len(visitors), f"{len(visitors)} visitors are counted as {count}"

# The estimate depends only on the set, so this finds losses far below its error.
even, odd = (HyperLogLog(visitors[half::2], redis=client, key=f"{PREFIX}half-{half}") for half in (0, 1))
union = even.union(odd, redis=client, key=f"{PREFIX}union")
counts = [len(here), len(there), len(union), other.pfcount(even.key, odd.key)]
assert len(set(counts)) == 1, f"the same visitors have different counts: {counts}"
print("ok")
