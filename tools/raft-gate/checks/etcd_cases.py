"""What compare_etcd.py asks etcd and the gate in JSON: a table of cases.

A case is a list of requests, after which all keys are deleted. To add one, write it into CASES. Its
requests may use earlier answers, by `revision`, `lease` and `field`.
"""

from base64 import b64encode
from collections.abc import Callable
from typing import Any, NamedTuple

Answers = list[Any]
# A value of a request that is taken from earlier answers of the same server.
Reference = Callable[[Answers], Any]


class Request(NamedTuple):
    """A request. Text as its body is sent as it is."""

    path: str
    body: Any
    method: str = "POST"


class Watch(NamedTuple):
    """Opens a watch, whose first message is the answer."""

    body: dict[str, Any]


class Events(NamedTuple):
    """Waits for events of the latest watch, or until it is cancelled."""

    number: int


class Raw(NamedTuple):
    """Bytes on a connection that the last request closes. Only statuses are compared."""

    data: bytes


class Own(NamedTuple):
    """A request to which the gate has an answer of its own, as docs/guide/reference/etcd.md says."""

    request: Request
    status: int
    message: str | None


Step = Request | Watch | Events | Raw | Own


def field(back: int, *path: str | int, default: Any = "0") -> Reference:
    """Refers to a field of an earlier answer; 1 is the latest one."""

    def find(answers: Answers) -> Any:
        found = answers[-back]
        for part in path:
            try:
                found = found[part]
            except (KeyError, IndexError, TypeError):
                return default
        return found

    return find


def revision(back: int = 1, plus: int = 0) -> Reference:
    """Refers to the revision of an earlier write."""
    find = field(back, "header", "revision")
    return lambda answers: str(int(find(answers)) + plus)


def lease(back: int = 1) -> Reference:
    """Refers to the lease that an earlier answer has granted."""
    return field(back, "ID")


def encoded(text: str | bytes) -> str:
    """Encodes a key or value."""
    return b64encode(text if isinstance(text, bytes) else text.encode()).decode()


def span(key: str | bytes, end: str | bytes | None, options: dict[str, Any]) -> dict[str, Any]:
    """Names a key, or the keys from one to another."""
    return {"key": encoded(key), **({} if end is None else {"range_end": encoded(end)}), **options}


def put(key: str | bytes, value: str | bytes, **options: Any) -> Request:
    """Sets a key."""
    return Request("kv/put", {"key": encoded(key), "value": encoded(value), **options})


def get(key: str | bytes, end: str | bytes | None = None, **options: Any) -> Request:
    """Reads keys."""
    return Request("kv/range", span(key, end, options))


def delete(key: str | bytes, end: str | bytes | None = None, **options: Any) -> Request:
    """Deletes keys."""
    return Request("kv/deleterange", span(key, end, options))


def watch(key: str | bytes, end: str | bytes | None = None, **options: Any) -> Watch:
    """Watches keys."""
    return Watch({"create_request": span(key, end, options)})


def grant(seconds: int | str, **options: Any) -> Request:
    """Grants a lease."""
    return Request("lease/grant", {"TTL": seconds, **options})


STEPS = {
    "kv/put": "request_put",
    "kv/range": "request_range",
    "kv/deleterange": "request_delete_range",
    "kv/txn": "request_txn",
}


def txn(
    compare: list[dict[str, Any]], success: list[Request], failure: list[Request] | None = None
) -> Request:
    """Makes a transaction of other requests."""
    body: dict[str, Any] = {"compare": compare}
    for name, requests in ("success", success), ("failure", failure or []):
        if requests:
            body[name] = [{STEPS[request.path]: request.body} for request in requests]
    return Request("kv/txn", body)


def compare(key: str, target: str, value: Any = None, **options: Any) -> dict[str, Any]:
    """Makes a condition of a transaction."""
    names = {"CREATE": "create_revision", "MOD": "mod_revision"}
    operand = {} if value is None else {names.get(target, target.lower()): value}
    return {"key": encoded(key), "target": target, **operand, **options}


ALL = b"\0"
KEYS = [put(key, key * 2) for key in "adbc"]
ORDERS = [
    {"sort_order": order, "sort_target": target}
    for order in ("NONE", "ASCEND", "DESCEND", 2)
    for target in ("KEY", "VERSION", "CREATE", "MOD", "VALUE", 3)
]


def patroni(name: str) -> Request:
    """Takes a leader key with a new lease, as Patroni does when it may have had the key before."""
    take = put("leader", name, lease=lease())
    inner = txn([compare("leader", "CREATE", "0")], [take])
    return txn([compare("leader", "VALUE", encoded(name))], [take], [inner])


def http(head: str, body: str = "", **headers: str | int) -> Raw:
    """Writes a request of HTTP word for word."""
    lines = [head, "Host: localhost", "Connection: close"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    return Raw("\r\n".join([*lines, "", body]).encode())


PUT = '{"key":"aA==","value":"MQ=="}'

CASES: dict[str, list[Step]] = {
    # Before other cases leave leases, whose order is up to the server.
    "list of leases": [
        Request("lease/leases", {}),
        grant(60),
        Request("lease/leases", {}),
        Request("kv/lease/leases", {}),
    ],
    "put": [
        get("a"),
        put("a", "1"),
        put("a", "2", prev_kv=True),
        put("b", "", prev_kv=True),
        Request("kv/put", {"key": encoded("b")}),
        get("b"),
        put(b"\xff\0\1", bytes(range(256))),
        get(b"\xff\0\1"),
        put("", "x"),
        Request("kv/put", {}),
    ],
    "put without value or lease": [
        grant(60),
        put("a", "1", lease=lease()),
        Request("kv/put", {"key": encoded("a"), "ignore_value": True}),
        get("a"),
        put("a", "2", lease=lease(4)),
        put("a", "3", ignore_lease=True),
        get("a"),
        put("a", "4", ignore_value=True),
        put("a", "4", ignore_lease=True, lease="7"),
        Request("kv/put", {"key": encoded("none"), "ignore_value": True}),
        put("none", "4", ignore_lease=True),
    ],
    "range": [
        *KEYS,
        put("b", "bb"),
        get("a", "c"),
        get("b", ALL),
        get(ALL, ALL),
        get("a", "a"),
        get("z", "a"),
        get("", ALL),
        *(get("a", "z", limit=limit) for limit in (0, 1, "2", 4, 5, -1)),
        get("a", "z", count_only=True),
        get("a", "z", count_only=True, limit=1),
        get("a", "z", keys_only=True, serializable=True),
        get("a", keys_only=True),
        Request("kv/range", {}),
        Request("kv/range", {"range_end": encoded("z")}),
    ],
    "range in another order": [
        *KEYS,
        put("b", "zz"),
        put("a", "x"),
        put("b", "c"),
        *(get("a", "z", **order) for order in ORDERS),
        # Without an order, etcd sorts the keys that it has found first.
        *(get("a", "z", limit=2, **order) for order in ORDERS if order["sort_order"] != "NONE"),
        get("a", "z", sort_order="UP"),
        get("a", "z", sort_target="SIZE"),
    ],
    "range by revision": [
        *KEYS,
        put("a", "x"),
        get("a", "z", min_mod_revision=revision(2)),
        get("a", "z", max_mod_revision=revision(3)),
        get("a", "z", min_create_revision=revision(5)),
        get("a", "z", max_create_revision=revision(7), limit=1),
        get("a", revision="0"),
        get("a", revision="-1"),
        get("a", "z", revision=revision(10)),
        get("a", revision="999999999"),
    ],
    "compaction": [
        put("a", "1"),
        put("a", "2"),
        Request("kv/compaction", {"revision": revision(), "physical": True}),
        Request("kv/compaction", {"revision": revision(2)}),
        Request("kv/compaction", {"revision": "999999999"}),
        get("a", revision=revision(4)),
        get("a", revision=revision(6)),
        watch("a", start_revision=revision(7)),
        Events(1),
    ],
    "deleterange": [
        *KEYS,
        delete("none"),
        delete("none", prev_kv=True),
        delete("a"),
        get("a"),
        put("a", "again"),
        get("a"),
        delete("a", prev_kv=True),
        delete("b", "d", prev_kv=True),
        delete("z", "a"),
        delete(ALL, ALL),
        get(ALL, ALL),
        Request("kv/deleterange", {}),
        Request("kv/deleterange", {"range_end": encoded("z")}),
    ],
    "names and types of fields": [
        Request("kv/put", {"key": encoded("a"), "value": encoded("1"), "prevKv": True}),
        Request("kv/put", {"key": encoded("a"), "value": encoded("1"), "prevKv": True}),
        Request("kv/range", {"key": encoded("a"), "rangeEnd": encoded("z"), "keysOnly": True}),
        *(
            Request("kv/range", text)
            for text in (
                '{"key":"YQ==","limit":"1"}',
                '{"key":"YQ==","limit":null}',
                '{"key":"YQ==","colour":[1]}',
                '{"key":"YQ\\u003d="}',
                '{"key":"YR=="}',
                '{"Key":"YQ=="}',
                '{"key":"YQ=="} junk',
                '{"key":"***"}',
                '{"key":"YQ"}',
                '{"key":5}',
                '{"key":null}',
                '{"key":["YQ=="]}',
                '{"key":"YQ==","limit":"x"}',
                '{"key":"YQ==","limit":""}',
                '{"key":"YQ==","limit":1.5}',
                '{"key":"YQ==","limit":true}',
                '{"key":"YQ==","limit":"99999999999999999999"}',
                '{"key":"YQ==","keys_only":"true"}',
                '{"key":"YQ==","keys_only":1}',
                '{"key":"YQ==",}',
                '{"key":"YQ=="',
                '{"key":' + "[" * 200 + "]" * 200 + "}",
                "hello",
                "[]",
                "5",
                "null",
                "",
                " ",
            )
        ),
    ],
    "conditions": [
        put("k", "1"),
        put("k", "2"),
        *(
            txn([condition], [get("k")], [get("none")])
            for condition in (
                *(
                    compare("k", target, value, result=result)
                    for target, value in (("VERSION", 1), ("VERSION", "2"), ("VALUE", "Mg=="))
                    for result in ("EQUAL", "GREATER", "LESS", "NOT_EQUAL", 1)
                ),
                compare("k", "VERSION"),
                compare("k", "VALUE"),
                compare("k", "LEASE", "0"),
                compare("k", "LEASE", "5"),
                compare("k", "MOD", version="2"),
                compare("k", "SIZE"),
                compare("k", "VERSION", result="SAME"),
                *(compare("none", target, 0) for target in ("VERSION", "CREATE", "MOD", "LEASE")),
                compare("none", "VALUE", ""),
                compare("none", "VALUE", "eA==", result="NOT_EQUAL"),
                {"key": encoded("none")},
                {"target": "VERSION"},
            )
        ),
    ],
    "conditions on revisions": [
        put("k", "1"),
        txn([compare("k", "CREATE", revision())], [put("k", "2", prev_kv=True)]),
        txn([compare("k", "MOD", revision())], [put("k", "3")]),
        txn([compare("k", "MOD", revision(2))], [put("k", "4")]),
        txn([compare("k", "MOD", revision(3), result="GREATER")], [delete("k", prev_kv=True)]),
        txn([compare("k", "CREATE", 0)], [put("k", "5"), get("k")]),
    ],
    "conditions on ranges": [
        *KEYS,
        put("a", "x"),
        *(
            txn([compare(key, "VERSION", version, result=result, range_end=encoded("z"))], [])
            for key in "abx"
            for version in (0, 1, 2)
            for result in ("EQUAL", "GREATER")
        ),
    ],
    "steps of a transaction": [
        txn([], []),
        txn([], [put("a", "1"), get("a"), put("b", "1", prev_kv=True), delete("c")]),
        txn([], [get("a"), delete("a", "c", prev_kv=True), get("a", "c")]),
        txn([], [delete("a"), delete("a")]),
        txn([], [put("a", "1"), put("a", "2")]),
        txn([], [put("a", "1"), delete("a")]),
        txn([], [delete("a", "z"), put("b", "1")]),
        txn([compare("a", "VERSION", 0)], [put("a", "1")], [put("a", "2")]),
        txn([], [put("", "1")]),
        txn([], [get("a"), put("b", "1", lease="4242")]),
        txn([], [put("b", "1"), put("c", "1", lease="4242")]),
        txn([compare("a", "VERSION", 0)], [put("c", "1", lease="4242")]),
        get(ALL, ALL),
        txn([], [put(f"m{number}", "1") for number in range(128)]),
        txn([], [put(f"m{number}", "1") for number in range(129)]),
        txn([compare("a", "VERSION", 0)] * 129, []),
        Request("kv/txn", {"success": [{"request_put": 5}]}),
        Request("kv/txn", {"success": {"request_put": {}}}),
        Request("kv/txn", {"success": [{}]}),
        Request("kv/txn", {"success": [{"requestPut": {"key": encoded("a")}}]}),
    ],
    "Patroni takes the leader key": [
        grant(60),
        patroni("one"),
        get("leader"),
        grant(60),
        patroni("two"),
        grant(60),
        patroni("one"),
        get("leader"),
        txn([compare("leader", "VALUE", encoded("two"))], [delete("leader")]),
        txn([compare("leader", "VALUE", encoded("one"))], [delete("leader")]),
        grant(60),
        patroni("two"),
    ],
    "leases": [
        grant(60),
        put("a", "1", lease=lease()),
        put("b", "1", lease=lease(2)),
        get("a", "z"),
        Request("lease/timetolive", {"ID": lease(4), "keys": True}),
        Request("lease/keepalive", {"ID": lease(5)}),
        put("b", "2", prev_kv=True),
        Request("lease/timetolive", {"ID": lease(7), "keys": True}),
        txn([compare("a", "LEASE", lease(8))], [get("a")]),
        Request("lease/revoke", {"ID": lease(9)}),
        get("a", "z"),
        Request("lease/revoke", {"ID": lease(11)}),
        Request("lease/keepalive", {"ID": lease(12)}),
        Request("lease/timetolive", {"ID": lease(13), "keys": True}),
        put("a", "1", lease=lease(14)),
        put("a", "1", lease=77),
    ],
    "lease requests": [
        grant(60, ID=0),
        grant("60", ID="777001"),
        grant(60, ID=777001),
        Request("lease/revoke", {"ID": "777001"}),
        grant("9000000001"),
        grant(86_400),
        Request("lease/revoke", {"ID": lease()}),
        Request("lease/keepalive", {}),
        Request("lease/keepalive", {"ID": "x"}),
        Request("lease/timetolive", {}),
        Request("lease/revoke", {}),
        Request("kv/lease/timetolive", {"ID": "7"}),
        Request("kv/lease/revoke", {"ID": "7"}),
    ],
    "lock": [
        grant(60, ID=777003),
        Request("lock/lock", {"name": encoded("l"), "lease": "777003"}),
        get("l/", "l0"),
        Request("lock/unlock", {"key": field(2, "key")}),
        get("l/", "l0"),
        Request("lease/revoke", {"ID": "777003"}),
        # etcd has the same text with code 2, unknown.
        Own(
            Request("lock/lock", {"name": encoded("l"), "lease": "777003"}),
            404,
            "etcdserver: requested lease not found",
        ),
    ],
    "election": [
        grant(60, ID=777004),
        Request("election/leader", {"name": encoded("e")}),
        Request("election/campaign", {"name": encoded("e"), "lease": "777004", "value": "MQ=="}),
        Request("election/leader", {"name": encoded("e")}),
        Request("election/proclaim", {"leader": field(2, "leader"), "value": "Mg=="}),
        Request("election/leader", {"name": encoded("e")}),
        Request("election/resign", {"leader": field(4, "leader")}),
        Request("election/proclaim", {"leader": field(5, "leader"), "value": "Mw=="}),
        Request("election/proclaim", {}),
        Request("election/resign", {}),
        Request("lease/revoke", {"ID": "777004"}),
    ],
    "watch": [
        watch("a", "c"),
        put("a", "1"),
        put("a", "2"),
        put("c", "not watched"),
        txn([], [put("a", "3"), put("b", "1"), delete("none")]),
        delete("a", "c"),
        delete("a", "c"),
        put("b", "last"),
        Events(7),
    ],
    "watch from a revision": [
        put("a", "1"),
        delete("a"),
        put("a", "2"),
        watch("a", start_revision=revision(3)),
        Events(3),
        watch("a", start_revision=revision(3)),
        Events(1),
        watch("a", start_revision=revision(5, plus=1)),
        put("a", "3"),
        Events(1),
        watch("a", ALL),
        put("b", "1"),
        Events(1),
    ],
    "watch a large transaction": [
        watch("a", "b"),
        txn([], [put(f"a{number:03}", "x" * 5000) for number in range(100)]),
        Events(100),
    ],
    "watch with options": [
        watch("a", filters=["NOPUT"]),
        put("a", "1"),
        delete("a"),
        Events(1),
        watch("a", filters=["NODELETE"], watch_id="7"),
        delete("a"),
        put("a", "2"),
        Events(1),
        watch("a", prev_kv=True),
        put("a", "3"),
        delete("a"),
        Events(2),
        watch("a", filters=["ALL"]),
        Watch({"createRequest": {"key": "***"}}),
        Own(
            Request("watch", {"create_request": span("k" * 4097, None, {})}),
            400,
            "a key has at most 4096 bytes",
        ),
    ],
    "watch a lease": [
        grant(60),
        watch("a"),
        put("a", "1", lease=lease(2)),
        Events(1),
        Request("lease/revoke", {"ID": lease(4)}),
        Events(1),
        grant(1),
        put("a", "2", lease=lease()),
        Events(2),
    ],
    "the server": [
        put("a", "1"),
        Request("/version", "", "GET"),
        Request("/health", "", "GET"),
        Request("/version", "", "POST"),
        Request("/", "", "GET"),
        Request("kv/nothing", {}),
        Request("kv/range", "", "GET"),
        Request("cluster/member/list", {}),
        Request("cluster/member/list", ""),
        Request("maintenance/status", {}),
        # etcd 3.4 leaves out the header.
        Own(Request("maintenance/alarm", {}), 200, None),
        Request("/v3beta/kv/range", {"key": encoded("a")}),
        Request("auth/authenticate", {"name": "root", "password": "secret"}),
    ],
    "HTTP": [
        http("POST /v3/kv/put HTTP/1.1", PUT, Content_Length=len(PUT)),
        http("POST /v3/kv/put HTTP/1.0", PUT, Content_Length=len(PUT)),
        http("POST /v3/kv/put HTTP/1.1", PUT, Content_Length=len(PUT), Expect="100-continue"),
        http(
            "POST /v3/kv/put HTTP/1.1",
            f"5\r\n{PUT[:5]}\r\n{len(PUT) - 5:X}\r\n{PUT[5:]}\r\n0\r\n\r\n",
            Transfer_Encoding="chunked",
        ),
        http("POST /v3/kv/put HTTP/1.1", PUT, Content_Length="x"),
        http("POST /v3/kv/put HTTP/1.1", PUT),
        http("POST /v3/kv/put HTTP/1.1", PUT, Content_Length=len(PUT), Content_Type="text/plain"),
        Raw(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n" * 2 + b"GET /health HTTP/1.0\r\n\r\n"),
        Raw(b"GET /version HTTP/1.1\r\nHost: a\r\nConnection: TE, close\r\n\r\n"),
        Raw(b"GET /version HTTP/1.0\r\nConnection: TE, keep-alive\r\n\r\nGET /health HTTP/1.0\r\n\r\n"),
        http("POST /v3/kv/put HTTP/1.0", PUT, Content_Length=len(PUT), Expect="100-continue"),
        http("POST http://localhost/v3/kv/put?a HTTP/1.1", PUT, Content_Length=len(PUT)),
        http("HEAD /nope HTTP/1.1"),
        put("a", "x" * 1_000_000),
        put("a", "x" * 1_600_000),
        get("a", keys_only=True),
    ],
    "arrays in place of objects": [
        Request("kv/put", ["YXJy", "Yg=="]),
        Request("kv/range", ["YXJy"]),
        Request("kv/deleterange", ["YXJy"]),
        Request("kv/txn", []),
        Request("kv/txn", {"compare": [["YXJy"]]}),
        Request("kv/txn", {"success": [[None, {"key": "YXJy"}]]}),
        Request("kv/txn", {"success": [{"request_put": ["YXJy", "Yg=="]}]}),
        Request("kv/txn", {"success": [{"request_txn": {"failure": [{"request_range": ["YXJy"]}]}}]}),
        Request("lease/grant", [60]),
        Request("lease/keepalive", [1]),
        Request("lease/timetolive", [1]),
        Request("cluster/member/list", []),
        Request("maintenance/status", []),
        Watch({"create_request": ["YXJy"]}),
        get(ALL, ALL),
    ],
}
