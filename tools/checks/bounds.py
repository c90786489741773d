"""What docs/guide/how-to/sizing.md promises for so much data."""

MIB = 1 << 20
GIB = 1 << 30


def memory_bound_bytes(data_bytes: int) -> int:
    return 512 * MIB + data_bytes * 7 // 4


def disk_bound_bytes(data_bytes: int) -> int:
    """Includes what a node borrows under load from a volume with ample space."""
    usual_interval = max(64 * MIB, data_bytes // 2)
    stretched_interval = min(16 * data_bytes, 256 * MIB + 2 * data_bytes, GIB)
    return 512 * MIB + 5 * data_bytes + 2 * max(0, stretched_interval - usual_interval)


def restart_bound_s(data_bytes: int) -> float:
    return 5 + 10 * data_bytes / GIB
