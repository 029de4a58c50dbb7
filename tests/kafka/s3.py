"""MinIO on loopback, behind a proxy that can stop an upload half way."""

import contextlib
import os
import socket
import socketserver
import subprocess
import threading
import urllib.request
from pathlib import Path

from cluster import until

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "testkey", "AWS_SECRET_ACCESS_KEY": "testsecret"}
BUCKET = "tier"


@contextlib.contextmanager
def minio(directory, port):
    """Runs MinIO with the bucket BUCKET."""
    program = subprocess.check_output([Path(__file__).parents[1] / "s3/install.sh", "minio"], text=True).strip()
    (directory / "data" / BUCKET).mkdir(parents=True)
    user, password = CREDENTIALS.values()
    variables = {"MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    command = [program, "server", "--certs-dir", directory / "certs", "--address", f"127.0.0.1:{port}", directory / "data"]

    def is_ready():
        assert server.poll() is None, (directory / "log").read_text()
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/minio/health/cluster", timeout=5):
            return True

    with open(directory / "log", "wb") as log, subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log) as server:
        try:
            until("MinIO is ready", is_ready)
            yield
        finally:
            server.kill()


class Hold:
    """Stops the next PUT whose path contains `text`: in the middle of its body, or once the store has the object."""

    def __init__(self, text, is_stored):
        self.text, self.is_stored = text.encode(), is_stored
        self.reached = threading.Event()


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64

    def __init__(self, store_port):
        super().__init__(("127.0.0.1", 0), Connection)
        self.store_port = store_port
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        self.hold = None
        # True: each request ends its connection, and gets no response.
        self.is_down = False
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Connection(socketserver.StreamRequestHandler):
    """Passes on one request, and asks both sides to close the connection after it."""

    def handle(self):
        head = []
        while (line := self.rfile.readline()).strip():
            head.append(line)
        if not head or self.server.is_down:
            return
        length = sum(int(line.split(b":")[1]) for line in head if line.lower().startswith(b"content-length:"))
        hold = self.server.hold
        is_held = hold and length > 0 and head[0].startswith(b"PUT") and hold.text in head[0] and not hold.reached.is_set()
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server.store_port)) as store:
            store.sendall(b"".join(head) + b"connection: close\r\n\r\n" + self.rfile.read(length // 2))
            if not is_held or hold.is_stored:
                store.sendall(self.rfile.read(length - length // 2))
                response = store.makefile("rb").read()
            if is_held:
                hold.reached.set()
                # The read ends when the broker dies.
                self.rfile.read()
            else:
                self.wfile.write(response)
