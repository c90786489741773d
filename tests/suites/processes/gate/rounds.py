"""Helpers for the scripts of libraries.rs, which take the arguments HOST PORT OTHER_PORT.

The ports are those of two gates of one cluster, or twice that of one Redis. A script works until its standard input
ends, and prints the number of finished rounds after each. Its last line is "ok". To run one by hand:

    sleep 5 | target/python/bin/python tests/suites/processes/gate/visitors.py 127.0.0.1 6379 6380
"""

import itertools
import os
import select
import sys
import time

import redis

HOST, PORT, OTHER_PORT = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
# Keeps the keys of several runs apart.
PREFIX = f"run-{os.getpid()}:"
# Less than the Rust test waits, so that the script's message is shown.
PATIENCE = 50


def patient_client(port):
    """Returns a client that doesn't repeat a command only because the machine is busy."""
    return redis.Redis(HOST, port, socket_timeout=PATIENCE)


def rounds():
    """Yields the numbers of the rounds, from 0."""
    for number in itertools.count():
        yield number
        print(number + 1, flush=True)
        if select.select([sys.stdin], [], [], 0)[0]:
            return


def wait_until(what, condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"waited {PATIENCE} s for {what}"
        time.sleep(0.002)  # polls
