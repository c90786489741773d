"""redis-py finds its master through a gate that requires a login, in both protocols."""

import sys

import redis

host, port, token = sys.argv[1:]
for protocol in (2, 3):
    options = {"password": token, "protocol": protocol, "socket_timeout": 60}
    sentinel = redis.Sentinel([(host, int(port))], 2, sentinel_kwargs=options, **options)
    assert sentinel.master_for("mymaster").set("bot/protocol", protocol)
    assert int(sentinel.slave_for("mymaster").get("bot/protocol")) == protocol
    # The user has no right to this channel.
    events = sentinel.sentinels[0].pubsub()
    events.subscribe("+switch-master")
    assert events.get_message(timeout=60)["type"] == "subscribe"
