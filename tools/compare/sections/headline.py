"""The README's table, which quotes cells of the other tables."""

from results import Table, ratio

from sections.disks import PIPELINED, RAFT_RS, REUSED, UNPIPELINED
from sections.libraries import RS_BTREE, RS_THREAD, STORE
from sections.production import PLAIN, PRODUCTION

# The title, the quoted table and row, and the other system.
ROWS = [
    ("etcd puts/s, 256 in flight", "etcd-clients", "Puts/s, 256x1", "etcd"),
    ("Redis `SET`s/s, 2,048 in flight", "redis-clients", "`SET`/s, 64x32", "Redis"),
    ("Failover, leader silent, ms", "failover", "Silent (SIGSTOP)", "etcd"),
    ("A node's memory for 500,000 keys, MiB", "memory", "500,000 keys", "Redis"),
]
LOWER_IS_BETTER = ("failover", "memory")


def summarize(tables: dict[str, Table]) -> Table:
    """Omits the rows whose tables weren't measured."""
    rows = []
    if "disks" in tables:
        for row, in_flight in ((UNPIPELINED, "64"), (PIPELINED, "2,048")):
            cells = [tables["disks"].cell(row, system) for system in (REUSED, RAFT_RS)]
            title = f"Native puts/s, 256 bytes, {in_flight} in flight, an emulated disk each"
            rows.append([title, RS_THREAD, *cells, ratio(*cells)])
    if "replicated" in tables:
        cells = [tables["replicated"].cell("`SET`, 64x1", system) for system in ("raft", "Valkey")]
        title = "Redis `SET`s/s, 64 in flight, an emulated disk each"
        rows.append([title, "Valkey, synced on a majority", *cells, ratio(*cells)])
    if "production" in tables:
        cells = [tables["production"].cell(row, "Writes/s") for row in (PRODUCTION, PLAIN)]
        rows.append(["Native puts/s with sessions, TLS and permissions", "raft without them", *cells, ratio(*cells)])
    if "libraries" in tables:
        for size in (16, 256):
            cells = [tables["libraries"].cell(system, f"{size} B: writes/s") for system in (STORE, RS_BTREE)]
            rows.append([f"Native puts/s, {size} bytes, 2,048 in flight", RS_BTREE, *cells, ratio(*cells)])
    for title, name, row, other in ROWS:
        if name in tables:
            cells = [tables[name].cell(row, system) for system in ("raft", other)]
            rows.append([title, other, *cells, ratio(*(cells[::-1] if name in LOWER_IS_BETTER else cells))])
    return Table("headline", ["", "Other system", "raft", "Other", "Ratio, above 1 if raft is better"], rows, text_columns=2)
