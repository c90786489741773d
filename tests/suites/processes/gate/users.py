"""Two users work with their own keys through redis-py, and try those of the other, until standard input ends.

Each line on standard output is how many ways were tried so far.
"""

import sys
import threading

import redis
from redis.exceptions import BusyLoadingError, NoPermissionError, ResponseError

INCREMENT = "return redis.call('incr', KEYS[1])"
stop = threading.Event()
tried = []
ended = []


def connect(name, token, protocol):
    """One of them sends `AUTH`, and the other one `HELLO ... AUTH`."""
    return redis.Redis(
        host=sys.argv[1],
        port=int(sys.argv[2]),
        username=name,
        password=token,
        protocol=protocol,
        decode_responses=True,
    )


def ways(client, key):
    """All ways in which a client reads or changes a key."""
    return [
        lambda: client.get(key),
        lambda: client.incr(key),
        lambda: client.set(key, 1, nx=True),
        lambda: client.eval(INCREMENT, 1, key),
        lambda: client.getex(key, persist=True),
        lambda: client.pipeline(transaction=True).incr(key).get(key).execute(),
        lambda: client.pipeline(transaction=False).incr(key).get(key).execute(),
        lambda: client.delete(key),
    ]


def attempt(way):
    """Returns whether it was permitted, or None if a leader is missing."""
    try:
        way()
    except NoPermissionError:
        return False
    except BusyLoadingError:
        return None
    except ResponseError as error:
        # In a pipeline, redis-py puts the number of the command before the text.
        text = str(error).rsplit(" caused error: ", 1)[-1]
        if not text.startswith(("UNKNOWN", "NOTREADY")):
            raise
        return None
    return True


def work(client, own, other):
    while not stop.is_set():
        both = zip(ways(client, f"{own}/n"), ways(client, f"{other}/secret"), strict=True)
        for permitted, forbidden in both:
            assert attempt(permitted) is not False, f"{own} may use its own keys"
            assert attempt(forbidden) is not True, f"{own} may not use the keys of {other}"
            tried.append(own)
            print(len(tried), flush=True)
    ended.append(own)


bot, cat = connect("bot", sys.argv[3], 2), connect("cat", sys.argv[4], 3)
assert (bot.acl_whoami(), cat.acl_whoami()) == ("bot", "cat")
for name, client in (("bot", bot), ("cat", cat)):
    client.set(f"{name}/secret", name)
threads = [
    threading.Thread(target=work, args=arguments)
    for arguments in ((bot, "bot", "cat"), (cat, "cat", "bot"))
]
for thread in threads:
    thread.start()
sys.stdin.read()
stop.set()
for thread in threads:
    thread.join()
assert len(ended) == len(threads), "one of them has failed"
assert (bot.get("bot/secret"), cat.get("cat/secret")) == ("bot", "cat")
