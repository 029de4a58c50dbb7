"""MinIO on loopback, behind a proxy that can stop an upload half way."""

import base64
import contextlib
import hashlib
import os
import re
import socket
import socketserver
import subprocess
import threading
import urllib.parse
import urllib.request
from pathlib import Path
from xml.etree import ElementTree

from cluster import SOON_S, until

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "testkey", "AWS_SECRET_ACCESS_KEY": "testsecret"}
BUCKET = "tier"


@contextlib.contextmanager
def minio(directory, port):
    """Runs MinIO with the bucket BUCKET."""
    program = subprocess.check_output([Path(__file__).parents[1] / "s3/install.sh", "minio"], text=True).strip()
    (directory / "data" / BUCKET).mkdir(parents=True)
    user, password = CREDENTIALS.values()
    variables = {
        "MINIO_ROOT_USER": user,
        "MINIO_ROOT_PASSWORD": password,
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
    }
    command = [
        program,
        "server",
        "--certs-dir",
        directory / "certs",
        "--address",
        f"127.0.0.1:{port}",
        directory / "data",
    ]

    def is_ready():
        assert server.poll() is None, (directory / "log").read_text()
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://127.0.0.1:{port}/minio/health/cluster", timeout=5),
        ):
            return True

    with (
        open(directory / "log", "wb") as log,
        subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log) as server,
    ):
        try:
            until("MinIO is ready", is_ready)
            yield
        finally:
            server.kill()


class LockedBucket:
    """Creates a bucket with versioning, in which Object Lock keeps each version for a day."""

    def __init__(self, port, name):
        self.endpoint, self.name = f"http://127.0.0.1:{port}", name
        self.request("PUT", "", headers=["x-amz-bucket-object-lock-enabled: true"])
        rule = b"<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
        body = (
            b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>%s</ObjectLockConfiguration>"
            % rule
        )
        self.request(
            "PUT", "?object-lock=", body, [f"content-md5: {base64.b64encode(hashlib.md5(body).digest()).decode()}"]
        )

    def request(self, method, path, body=b"", headers=()):
        """Older versions of curl sign a query as it is, so its parameters must be sorted and encoded, and each must
        have a `=`.
        """
        command = [
            "curl",
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            ":".join(CREDENTIALS.values()),
        ]
        command += [f"-H{header}" for header in [*headers, f"x-amz-content-sha256: {hashlib.sha256(body).hexdigest()}"]]
        command += ["-X", method, "--data-binary", body, f"{self.endpoint}/{self.name}{path}"]
        done = subprocess.run(command, capture_output=True, timeout=SOON_S)
        assert done.returncode == 0, done
        return done.stdout

    def versions(self, prefix, kind):
        """Returns the entries of ListObjectVersions whose kind is `Version` or `DeleteMarker`."""
        listing = ElementTree.fromstring(
            self.request("GET", f"?prefix={urllib.parse.quote(prefix, safe='')}&versions=")
        )
        return [{field.tag.split("}")[1]: field.text for field in entry} for entry in listing.findall("{*}" + kind)]

    def tier_objects(self, prefix):
        """Returns the keys of the objects with records that are not deleted."""
        keys = [version["Key"] for version in self.versions(prefix, "Version") if version["IsLatest"] == "true"]
        return {key for key in keys if re.search(r"/\d{20}-.*-[0-9a-f]{16}$", key)}

    def remove_delete_markers(self, prefix):
        for marker in self.versions(prefix, "DeleteMarker"):
            self.request("DELETE", f"/{marker['Key']}?versionId={marker['VersionId']}")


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
        is_held = (
            hold and length > 0 and head[0].startswith(b"PUT") and hold.text in head[0] and not hold.reached.is_set()
        )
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
