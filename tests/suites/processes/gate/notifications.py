"""Follows sessions with redis-py's KeyspaceNotifications. rounds.py describes the arguments.

The subscriber turns notifications on at the first gate, and the writer uses the other one.
"""

from collections import Counter
from itertools import zip_longest

import redis
from redis.keyspace_notifications import KeyspaceNotifications
from rounds import HOST, OTHER_PORT, PORT, PREFIX, patient_client, rounds, wait_until

subscriber, writer = redis.Redis(HOST, PORT), patient_client(OTHER_PORT)
subscriber.config_set("notify-keyspace-events", "KEA")
notifications = KeyspaceNotifications(subscriber)
notifications.subscribe_keyevent("expired")
notifications.subscribe_keyspace(f"{PREFIX}*")
wait_until(
    "both subscriptions",
    lambda: subscriber.pubsub_numpat() and subscriber.pubsub_numsub("__keyevent@0__:expired")[0][1],
)

# The events of commands have a fixed order. Expiries are only counted, for each kind of channel.
expected, received = [], []
expected_expiries, expiries = Counter(), Counter()


def receive():
    while event := notifications.get_message():
        if event.event_type != "expired":
            received.append((event.key, event.event_type))
        elif event.key.startswith(PREFIX):
            expiries[event.key, "keyspace" if event.is_keyspace else "keyevent"] += 1


def catch_up(marker):
    """Receives the events of all writes so far, and compares them."""

    def has_marker():
        receive()
        return (marker, "set") in received

    writer.set(marker, "")
    expected.append((marker, "set"))
    wait_until(f"the event of {marker}", has_marker)
    for index, (wanted, found) in enumerate(zip_longest(expected, received)):
        assert wanted == found, f"event {index} is {found} instead of {wanted}"


def have_all_expired():
    receive()
    return expiries >= expected_expiries


for number in rounds():
    session, cart, visits = (f"{PREFIX}{name}:{number}" for name in ("session", "cart", "visits"))
    # Nothing reads the sessions. Their times differ, so that some expire at every stage of an election.
    writer.set(session, "", px=20 + number * 37 % 500)
    expected += [(session, "set"), (session, "expire")]
    expected_expiries.update([(session, "keyspace"), (session, "keyevent")])
    writer.pipeline().hset(cart, "apples", 1).incr(visits).execute()
    expected += [(cart, "hset"), (visits, "incrby")]
    writer.eval("return redis.call('hdel', KEYS[1], 'apples')", 1, cart)
    expected += [(cart, "hdel"), (cart, "del")]
    # The cart is gone already, so it has no second event.
    writer.delete(cart, visits)
    expected += [(visits, "del")]
    receive()

catch_up(f"{PREFIX}written")
wait_until("both events of each expired session", have_all_expired)
catch_up(f"{PREFIX}expired")
assert expiries == expected_expiries, f"too many expiries: {expiries - expected_expiries}"
print("ok")
