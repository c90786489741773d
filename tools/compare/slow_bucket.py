"""Serves a directory as a read-only bucket of S3, with a delay before each answer."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

PAGE_KEYS = 1000
BUCKET = "bucket"
NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
ATTRIBUTES = "<ETag>0</ETag><LastModified>2026-01-01T00:00:00.000Z</LastModified><Size>0</Size>"


def listing(root: Path, prefix: str, first: int) -> bytes:
    names = sorted(path.name for path in (root / prefix).glob("*"))
    end = first + PAGE_KEYS
    parts = [
        f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"
        if (root / prefix / name).is_dir()
        else f"<Contents><Key>{prefix}{name}</Key>{ATTRIBUTES}</Contents>"
        for name in names[first:end]
    ]
    if end < len(names):
        parts.append("<IsTruncated>true</IsTruncated>")
        parts.append(f"<NextContinuationToken>{end}</NextContinuationToken>")
    return f'<ListBucketResult xmlns="{NAMESPACE}">{"".join(parts)}</ListBucketResult>'.encode()


class Server(ThreadingHTTPServer):
    request_queue_size = 128


@contextmanager
def slow_bucket(root: Path, delay_s: float) -> Iterator[dict[str, str]]:
    """Yields the environment for its clients."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            time.sleep(delay_s)
            url = urlsplit(self.path)
            query = dict(parse_qsl(url.query))
            if "prefix" in query:
                body = listing(root, query["prefix"], int(query.get("continuation-token", 0)))
            else:
                body = (root / url.path.removeprefix(f"/{BUCKET}/")).read_bytes()
            self.send_response_only(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}",
            "AWS_ACCESS_KEY_ID": "any",
            "AWS_SECRET_ACCESS_KEY": "any",
        }
        server.shutdown()
