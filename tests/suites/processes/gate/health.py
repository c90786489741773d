"""Prints what `grpc.health.v1` at an address says: the answer to a check, then each status of a watch."""

import sys

import grpc  # type: ignore[import-untyped]

STATUSES = {b"\x08\x01": "serving", b"\x08\x02": "not_serving"}

with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    checked = channel.unary_unary("/grpc.health.v1.Health/Check")(b"")
    print(f"check={STATUSES[checked]}", flush=True)
    for number, status in enumerate(channel.unary_stream("/grpc.health.v1.Health/Watch")(b"")):
        print(f"watch{number}={STATUSES[status]}", flush=True)
