"""Changes keys through redis-py, whose retries are left as they are, until standard input ends.

Each line on standard output is the number of successes so far. The last one has all counts as JSON.
"""

import json
import sys
import threading
from functools import partial

import redis
from redis.exceptions import BusyLoadingError, ResponseError

client = redis.Redis(port=int(sys.argv[2]), host=sys.argv[1], decode_responses=True)
counts = {"incr": 0, "exec": 0, "set": 0, "incr_unknown": 0, "exec_unknown": 0, "doubled": 0}
stop = threading.Event()


def attempt(kind, change):
    """Counts a change that succeeds, and one whose outcome the gate doesn't know."""
    try:
        result = change()
    except BusyLoadingError:
        return None  # Certainly not done, and repeated several times by redis-py itself.
    except ResponseError as error:
        if not str(error).startswith("UNKNOWN"):
            raise
        counts[kind + "_unknown"] = counts.get(kind + "_unknown", 0) + 1
        return None
    counts[kind] += 1
    return result


def both():
    """Increments two counters together."""
    pipeline = client.pipeline(transaction=True)
    return pipeline.incr("python:exec:1").incr("python:exec:2").execute()


def set_new(name, value):
    """Sets a key that nobody else sets. "taken" says that it has a value already."""
    return client.set(name, value, nx=True) or "taken"


def work():
    number = 0
    while not stop.is_set():
        number += 1
        attempt("incr", lambda: client.incr("python:incr"))
        attempt("exec", both)
        # If the key has a value already, this very command has taken effect twice.
        if attempt("set", partial(set_new, f"python:set:{number}", number)) == "taken":
            counts["doubled"] += 1
        print(counts["incr"] + counts["exec"] + counts["set"], flush=True)


thread = threading.Thread(target=work)
thread.start()
sys.stdin.read()
stop.set()
thread.join()
print(json.dumps(counts), flush=True)
