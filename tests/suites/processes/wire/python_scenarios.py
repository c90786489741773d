"""Scenarios that use examples/client.py as a library. python.rs runs them.

usage: python_scenarios.py ADDRESSES SCENARIO
"""

import sys
import unittest
from collections.abc import Callable
from pathlib import Path

from client import (
    CLOSE_SESSION,
    NO_SESSION,
    WRITE,
    Client,
    RequestError,
    UnknownOutcomeError,
    client_from_environment,
)

raises = unittest.TestCase().assertRaisesRegex


def outlive_leader(client: Client) -> None:
    """Increments a counter in the middle of a scan, until well after the test has killed the leader."""
    # A page holds two of these.
    items = [(b"item:%d" % number, bytes([number]) * 400_000) for number in range(5)]
    for key, value in items:
        assert client.put(key, value) == 1
    scan = client.scan(b"item:")
    scanned = [next(scan)]
    session, count, count_after_kill = client.session, 0, 0
    while count_after_kill < 20:
        count_after_kill += Path("killed").exists()
        count += 1
        assert client.incr(b"n") == count
        if count == 20:
            print("writing", flush=True)
    assert client.get(b"n") == b"%d" % count
    assert client.session == session
    assert scanned + list(scan) == items


def lose_next_reply(client: Client, then: Callable[[], object]) -> None:
    """Lets the node carry out the next request, and then breaks the connection."""
    assert client.connection
    request = client.connection.request

    def request_and_fail(operation: bytes) -> None:
        request(operation)
        then()
        raise ConnectionResetError

    vars(client.connection)["request"] = request_and_fail


def lose_session(client: Client) -> None:
    def close_session() -> None:
        # To its client, a closed session looks like an expired one.
        client_from_environment(sys.argv[1]).call(WRITE + CLOSE_SESSION + NO_SESSION + client.session)

    assert client.incr(b"n") == 1
    close_session()
    assert client.incr(b"n") == 2
    lose_next_reply(client, then=close_session)
    with raises(UnknownOutcomeError, "session_forgotten"):
        client.incr(b"n")
    assert client.get(b"n") == b"3"
    assert client.incr(b"n", -5) == -2


def fail_writes(client: Client) -> None:
    assert client.incr(b"n") == 1
    for size in (2 << 20, 20 << 20):
        with raises(RequestError, "too large|the limit is"):
            client.put(b"n", bytes(size))
    # The session caches an error like any other response.
    lose_next_reply(client, then=lambda: None)
    with raises(RequestError, "overflow"):
        client.incr(b"n", 2**63 - 1)
    # No time is left for a retry.
    client.timeout = 0
    lose_next_reply(client, then=lambda: None)
    with raises(UnknownOutcomeError, "may or may not"):
        client.incr(b"n")
    client.timeout = 30
    assert client.incr(b"n") == 3


if __name__ == "__main__":
    globals()[sys.argv[2]](client_from_environment(sys.argv[1]))
