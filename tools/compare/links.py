"""Puts each node into a network namespace whose egress is limited. It needs root and iproute2."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from processes import call_libc, run

DEFAULT_MBIT = 100
DEFAULT_QUEUE_MS = 50
CLONE_NEWNET = 0x40000000
SUBNET = "10.0.0"
# The share of a full Ethernet frame that is TCP payload.
PAYLOAD_SHARE = 1448 / 1514


@dataclass(frozen=True)
class Links:
    """Nodes are counted from 0."""

    # The path of each node's namespace.
    namespaces: list[str]

    def host(self, node: int) -> str:
        return f"{SUBNET}.{node + 1}"

    def prefix(self, node: int) -> list[str]:
        """Returns the words to put before a command. The command keeps the process that runs them."""
        return ["nsenter", f"--net={self.namespaces[node]}"]

    def limit(self, node: int, mbit: float, queue_ms: float = DEFAULT_QUEUE_MS) -> None:
        # By default, the bucket holds at least 4 ms, so that a late timer costs no bandwidth. It adds to the queue.
        burst = max(4 << 10, round(max(64 << 10, mbit * 500) * min(1, queue_ms / DEFAULT_QUEUE_MS)))
        bucket = ["rate", f"{mbit}mbit", "burst", burst, "latency", f"{queue_ms}ms"]
        run([*self.prefix(node), "tc", "qdisc", "replace", "dev", "eth0", "root", "tbf", *bucket])


def capacity_per_s(mbit: float, value_bytes: int, nodes: int) -> float:
    """The writes that a leader's link can send to all followers."""
    return mbit * 1e6 / 8 * PAYLOAD_SHARE / (value_bytes * (nodes - 1))


def hold_namespace(stack: ExitStack) -> int:
    """Returns a file descriptor of this thread's namespace."""
    descriptor = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    stack.callback(os.close, descriptor)
    return descriptor


def enter_new_namespace(stack: ExitStack) -> str:
    call_libc("unshare", CLONE_NEWNET)
    run(["ip", "link", "set", "lo", "up"])
    return f"/proc/{os.getpid()}/fd/{hold_namespace(stack)}"


@contextmanager
def limited_links(nodes: int, mbit: float = DEFAULT_MBIT, queue_ms: float = DEFAULT_QUEUE_MS) -> Iterator[Links]:
    """Moves this thread into a further namespace, which has a bridge to the nodes and unlimited egress.

    The threads and processes that it starts meanwhile run there too. The namespaces have no names, so the kernel
    removes them with their last process, and the host's own network is never changed.
    """
    with ExitStack() as stack:
        original = hold_namespace(stack)
        stack.callback(call_libc, "setns", original, CLONE_NEWNET)
        links = Links([enter_new_namespace(stack) for _ in range(nodes)])
        enter_new_namespace(stack)
        run(["ip", "link", "add", "name", "switch", "up", "type", "bridge"])
        run(["ip", "address", "add", f"{SUBNET}.254/24", "dev", "switch"])
        for node, namespace in enumerate(links.namespaces):
            peer = ["peer", "name", "eth0", "netns", namespace]
            run(["ip", "link", "add", "name", f"node{node}", "up", "master", "switch", "type", "veth", *peer])
            run([*links.prefix(node), "ip", "address", "add", f"{links.host(node)}/24", "dev", "eth0"])
            run([*links.prefix(node), "ip", "link", "set", "eth0", "up"])
            links.limit(node, mbit, queue_ms)
        yield links
