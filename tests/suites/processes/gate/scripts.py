"""Several clients send many scripts at once that change one key, until standard input ends.

Each line on standard output is the number of successes so far. The last one also has the number of scripts
whose outcome the gate doesn't know.
"""

import sys
import threading

import redis
from redis.exceptions import ResponseError

INCREMENT = "return redis.call('incr', KEYS[1])"
AT_ONCE = 20
stop = threading.Event()
seen = []
unknown = []


def work():
    client = redis.Redis(host=sys.argv[1], port=int(sys.argv[2]))
    while not stop.is_set():
        pipeline = client.pipeline(transaction=False)
        for _ in range(AT_ONCE):
            pipeline.eval(INCREMENT, 1, "scripts")
        for reply in pipeline.execute(raise_on_error=False):
            if isinstance(reply, int):
                seen.append(reply)
            elif isinstance(reply, ResponseError) and str(reply).startswith(("UNKNOWN", "NOTREADY")):
                unknown.extend([reply] * str(reply).startswith("UNKNOWN"))
            else:
                raise AssertionError(f"the gate hides what happens to the cluster: {reply!r}")
        print(len(seen), flush=True)


threads = [threading.Thread(target=work) for _ in range(4)]
for thread in threads:
    thread.start()
sys.stdin.read()
stop.set()
for thread in threads:
    thread.join()
assert len(set(seen)) == len(seen), "two scripts have seen the same value"
print(len(seen), len(unknown), flush=True)
