"""The calls of S3 that a broker makes, with a fixed delay. It saves CPU by checking no signatures or hashes."""

import collections
import itertools
import re
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit


class SlowStore(ThreadingHTTPServer):
    """Serves one bucket. An object is a list of parts, and a part is a file with its size."""

    request_queue_size = 128

    def __init__(self, directory, delay_s):
        super().__init__(("127.0.0.1", 0), Call)
        directory.mkdir()
        self.directory, self.delay_s = directory, delay_s
        self.objects, self.uploads, self.numbers = {}, collections.defaultdict(list), itertools.count()
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Call(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        try:
            super().handle()
        except ConnectionError:
            pass  # The broker has stopped.

    def target(self):
        url = urlsplit(self.path)
        return unquote(url.path)[1:].partition("/")[2], dict(parse_qsl(url.query, keep_blank_values=True))

    def respond(self, status, text="", headers=()):
        time.sleep(self.server.delay_s)
        self.send_response(status)
        usual = {"ETag": '"0"', "Last-Modified": self.date_time_string(), "Content-Length": len(text)}
        for name, value in (usual | dict(headers)).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_PUT(self):
        key, query = self.target()
        path, size = self.server.directory / str(next(self.server.numbers)), int(self.headers.get("Content-Length", 0))
        buffer = memoryview(bytearray(256 << 10))
        with open(path, "wb") as file:
            for at in range(0, size, len(buffer)):
                file.write(buffer[: self.rfile.readinto(buffer[: size - at])])
        if "uploadId" in query:
            self.server.uploads[key].append((int(query["partNumber"]), (path, size)))
        else:
            self.server.objects[key] = [(path, size)]
        self.respond(200)

    def do_POST(self):
        key, query = self.target()
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "uploadId" in query:
            self.server.objects[key] = [part for _, part in sorted(dict(self.server.uploads.pop(key)).items())]
        self.respond(200, "<Result><UploadId>0</UploadId><ETag>0</ETag></Result>")

    def do_DELETE(self):
        key, query = self.target()
        parts = (
            dict(self.server.uploads.pop(key, [])).values() if "uploadId" in query else self.server.objects.pop(key, [])
        )
        for path, _ in parts:
            path.unlink()
        self.respond(204)

    def do_GET(self):
        key, query = self.target()
        if "list-type" in query:
            return self.list(query.get("prefix", ""))
        if not (parts := self.server.objects.get(key)):
            return self.respond(404)
        first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
        total, at = sum(size for _, size in parts), 0
        self.respond(
            206, headers={"Content-Length": last + 1 - first, "Content-Range": f"bytes {first}-{last}/{total}"}
        )
        for path, size in parts:
            start, end = max(first, at), min(last + 1, at + size)
            if start < end:
                with open(path, "rb") as file:
                    self.connection.sendfile(file, start - at, end - start)
            at += size

    def list(self, prefix):
        entry = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        objects = sorted(self.server.objects.items())
        entries = (
            entry.format(key, sum(size for _, size in parts)) for key, parts in objects if key.startswith(prefix)
        )
        self.respond(200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>")
