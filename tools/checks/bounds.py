"""What docs/guide/how-to/sizing.md promises for so much data."""

MIB = 1 << 20
GIB = 1 << 30


def memory_bound_bytes(data_bytes: int) -> int:
    return 512 * MIB + data_bytes * 7 // 4


def disk_bound_bytes(data_bytes: int) -> int:
    return 512 * MIB + 5 * data_bytes


def restart_bound_s(data_bytes: int) -> float:
    return 5 + 10 * data_bytes / GIB
