"""A cargo registry on localhost, with a sparse index and the call that publishes a crate."""

import hashlib
import json
import math
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class MockRegistry(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        config = {"api": self.url, "dl": self.url + "/{crate}-{version}.crate"}
        self.files = {"config.json": json.dumps(config).encode()}
        self.uploads = []
        # Further uploads are rejected, as by a rate limit.
        self.max_uploads = math.inf
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def add(self, metadata, crate):
        name, version = metadata["name"], metadata["vers"]
        for dependency in metadata["deps"]:
            dependency["req"] = dependency["version_req"]
            if key := dependency.get("explicit_name_in_toml"):
                dependency.update(name=key, package=dependency["name"])
        entry = {"name": name, "vers": version, "deps": metadata["deps"], "features": metadata["features"]}
        entry["cksum"] = hashlib.sha256(crate).hexdigest()
        path = f"{name[:2]}/{name[2:4]}/{name}"
        self.files[path] = self.files.get(path, b"") + json.dumps(entry).encode() + b"\n"
        self.files[f"{name}-{version}.crate"] = crate
        self.uploads.append(name)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        file = self.server.files.get(self.path[1:], b"")
        self.respond(200 if file else 404, file)

    def do_PUT(self):
        metadata, crate = (self.rfile.read(int.from_bytes(self.rfile.read(4), "little")) for _ in range(2))
        if len(self.server.uploads) >= self.server.max_uploads:
            self.respond(429, b'{"errors": [{"detail": "too many new crates"}]}')
        else:
            self.server.add(json.loads(metadata), crate)
            self.respond(200, b"{}")

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
