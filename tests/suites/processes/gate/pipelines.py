"""Sends pipelines with redis-py and its defaults: it sends everything before it reads, and retries.

The third argument names the case. A line on standard output is a number of steps that are done.
"""

import sys
import threading

import redis
from redis.exceptions import ResponseError


def connect():
    return redis.Redis(host=sys.argv[1], port=int(sys.argv[2]))


def send(client, commands):
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command.split())
    return pipeline.execute(raise_on_error=False)


def without_leader():
    """Sends pipelines after a line on standard input, and checks that each counter is as its replies say."""
    pipelines = [
        ["INCR N"],
        ["GET x", "INCR N"],
        ["INCR N", "GET x"],
        ["GET x", "INCR N", "GET x"],
        ["SCAN 0", "APPEND N 1"],
        ["GET x", "MULTI", "INCR N", "EXEC"],
        # redis-py would send WATCH in capitals by itself.
        ["watch x", "MULTI", "INCR N", "EXEC"],
        ["GET x"] * 5000 + ["INCR N"],
    ]
    results = {}

    def work(key, client, commands):
        results[key] = send(client, [command.replace(" N", f" {key}") for command in commands])

    threads = []
    for number, commands in enumerate(pipelines):
        client = connect()
        client.ping()
        threads.append(threading.Thread(target=work, args=(f"n{number}", client, commands)))
    print(1, flush=True)
    sys.stdin.readline()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(results) == len(pipelines), "a pipeline has failed"
    for number, commands in enumerate(pipelines):
        key = f"n{number}"
        change = max(at for at, command in enumerate(commands) if command.endswith((" N", " N 1", "EXEC")))
        reply = results[key][change]
        allowed = [b"1"]
        if isinstance(reply, ResponseError):
            allowed = [None, b"1"] if str(reply).startswith("UNKNOWN") else [None]
        value = connect().get(key)
        assert value in allowed, f"{key} is {value} after {reply!r}"


def long():
    client = connect()
    value = b"v" * 1000
    key = "k" * 100
    client.set(key, value)
    replies = send(client, ["INCR n"] + [f"GET {key}"] * 100_000)
    assert replies[0] == 1, replies[0]
    assert replies[1:] == [value] * 100_000
    assert client.get("n") == b"1"


def too_long():
    client = connect()
    value = b"v" * (1 << 20)
    client.set("k", value)
    echo = "ECHO " + "e" * (1 << 20)
    replies = send(client, ["INCR n"] + ["GET k"] * 60 + [echo] * 100 + ["INCR n"])
    assert replies[:61] == [1] + [value] * 60, f"INCR has returned {replies[0]}"
    assert "the pipeline is too long" in str(replies[-1]), replies[-1]
    assert len(replies) == 162
    assert client.incr("n") == 2


{"without_leader": without_leader, "long": long, "too_long": too_long}[sys.argv[3]]()
