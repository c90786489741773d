"""A client of etcd's API over gRPC, whose requests and answers look like those of the JSON API.

Its messages are those of the package aetcd, which generates them from etcd's own definitions.
"""

import json
from dataclasses import dataclass, field
from http.client import HTTPConnection
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any

import grpc  # type: ignore[import-untyped]
from aetcd.rpc import rpc_pb2  # type: ignore[import-untyped]
from google.protobuf.json_format import MessageToDict, ParseDict  # type: ignore[import-untyped]

Message = dict[str, Any]

PATIENCE_SECONDS = 30

# The service and the method of each path of the JSON API.
METHODS = {
    "kv/range": ("KV", "Range"),
    "kv/put": ("KV", "Put"),
    "kv/deleterange": ("KV", "DeleteRange"),
    "kv/txn": ("KV", "Txn"),
    "kv/compaction": ("KV", "Compact"),
    "lease/grant": ("Lease", "LeaseGrant"),
    "lease/revoke": ("Lease", "LeaseRevoke"),
    "lease/keepalive": ("Lease", "LeaseKeepAlive"),
    "lease/timetolive": ("Lease", "LeaseTimeToLive"),
    "lease/leases": ("Lease", "LeaseLeases"),
}


class Difference(Exception):
    """A server has answered as etcd doesn't."""


def plain(message: Any) -> Message:
    """Converts a message of protobuf."""
    return dict(MessageToDict(message, preserving_proto_field_name=True))


def refusal(error: Any) -> Message:
    """Converts an error of gRPC."""
    return {"code": error.code().value[0], "error": error.details()}


class Client:
    """Connections to a server, one for each protocol."""

    def __init__(self, address: str) -> None:
        """Takes HOST:PORT."""
        options = {"grpc.max_receive_message_length": -1, "grpc.enable_http_proxy": 0}
        self.channel = grpc.insecure_channel(address, list(options.items()))
        self.connection = HTTPConnection(address, timeout=PATIENCE_SECONDS)

    def call(self, path: str, body: Message) -> Message:
        """Calls the method for a path of the JSON API."""
        service, name = METHODS[path]
        method = rpc_pb2.DESCRIPTOR.services_by_name[service].methods_by_name[name]
        request = ParseDict(body, getattr(rpc_pb2, method.input_type.name)())
        decode = getattr(rpc_pb2, method.output_type.name).FromString
        how = f"/etcdserverpb.{service}/{name}", type(request).SerializeToString, decode
        try:
            if method.client_streaming:
                [answer] = self.channel.stream_stream(*how)(iter([request]), PATIENCE_SECONDS)
            else:
                answer = self.channel.unary_unary(*how)(request, PATIENCE_SECONDS)
        except grpc.RpcError as error:
            return refusal(error)
        return plain(answer)

    def post(self, path: str, body: Message) -> Message:
        """Makes the same call in JSON."""
        self.connection.request("POST", f"/v3/{path}", json.dumps(body).encode())
        return dict(json.load(self.connection.getresponse()))


@dataclass
class Watched:
    """What a watch has got."""

    events: list[Message] = field(default_factory=list)
    # The fragments of a message that isn't complete.
    pending: list[Message] = field(default_factory=list)
    has_fragments: bool = False
    # The server has said that no further event has this revision or an earlier one.
    through: int = 0


class Stream:
    """A stream of watches. It checks their order; how events are spread over messages may vary."""

    def __init__(self, client: Client) -> None:
        """Opens the stream."""
        self.requests: SimpleQueue[Any] = SimpleQueue()
        self.messages: SimpleQueue[Message] = SimpleQueue()
        self.watches: dict[int, Watched] = {}
        self.progress_answers = 0
        how = rpc_pb2.WatchRequest.SerializeToString, rpc_pb2.WatchResponse.FromString
        method = client.channel.stream_stream("/etcdserverpb.Watch/Watch", *how)
        self.call = method(iter(self.requests.get, None))
        Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        """Queues the server's messages, so that waiting for one can time out."""
        try:
            for message in self.call:
                self.messages.put(plain(message))
        except grpc.RpcError as error:
            self.messages.put(refusal(error))

    def close(self) -> None:
        """Ends the stream."""
        self.call.cancel()
        self.requests.put(None)

    def send(self, request: Message) -> None:
        """Sends a request."""
        self.requests.put(ParseDict(request, rpc_pb2.WatchRequest()))

    def answer(self) -> Message:
        """Waits for a message that has neither events nor progress."""
        while not (message := self.receive("an answer")):
            pass
        return message

    def events(self, watch_id: int, count: int) -> list[Message]:
        """Waits until a watch has got at least so many events in all."""
        events = self.watches[watch_id].events
        while len(events) < count:
            if message := self.receive(f"event {len(events) + 1} of {count} of watch {watch_id}"):
                raise Difference(f"{message} came in place of an event of watch {watch_id}")
        return events

    def receive(self, what: str) -> Message | None:
        """Takes a message. Returns it unless it has events or progress."""
        try:
            message = self.messages.get(timeout=PATIENCE_SECONDS)
        except Empty:
            raise Difference(f"{what} didn't come") from None
        watch_id = int(message.get("watch_id", 0))
        if "events" in message:
            self.add(watch_id, message)
            return None
        if message.get("canceled"):
            self.watches.pop(watch_id, None)
        elif message.get("created"):
            self.watches[watch_id] = Watched()
        elif watch_id == -1:
            self.progress_answers += 1
            for watch in self.watches.values():
                watch.through = max(watch.through, int(message["header"]["revision"]))
            return None
        return message

    def add(self, watch_id: int, message: Message) -> None:
        """Adds the events of a message to their watch."""
        watch = self.watches.get(watch_id)
        if not watch:
            raise Difference(f"watch {watch_id} isn't open, but got events")
        watch.pending += message["events"]
        if message.get("fragment"):
            watch.has_fragments = True
            return
        first, last = (int(watch.pending[at]["kv"]["mod_revision"]) for at in (0, -1))
        if first <= watch.through:
            raise Difference(f"watch {watch_id} got revision {first} after all of {watch.through}")
        if int(message["header"]["revision"]) < last:
            raise Difference(f"watch {watch_id} got a header that is older than its event {last}")
        watch.events += watch.pending
        watch.pending, watch.through = [], last
