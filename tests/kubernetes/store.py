"""MinIO with TLS beside the control plane of cluster.sh. It ends with the cluster."""

import os
import subprocess
from pathlib import Path

from release import HERE, kubectl, wait_for

HOST, PORT = "10.99.0.1", 9000
KEY, SECRET = "testkey", "testsecret"
# The chart's values for this store.
TIER = {
    "bucket": "s3://records/test",
    "endpoint": f"https://{HOST}:{PORT}",
    "credentialsSecret": "s3",
    "caSecret": "s3-ca",
}


def create_certificate(name, certificate, key, *options):
    request = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}"]
    subprocess.run(
        ["openssl", *request, "-out", certificate, "-keyout", key, *options], check=True, capture_output=True
    )


def start_store():
    """Starts the store, and creates the Secrets that TIER names."""
    Path("s3/data/records").mkdir(parents=True)
    create_certificate("ca", "s3/ca.crt", "s3/ca.key")
    extensions = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:FALSE"]
    create_certificate("s3", "s3/public.crt", "s3/private.key", "-CA", "s3/ca.crt", "-CAkey", "s3/ca.key", *extensions)
    program = subprocess.check_output([HERE.parent / "s3/install.sh", "minio"], text=True).strip()
    command = [
        HERE / "cluster.sh",
        "run",
        program,
        "server",
        "--certs-dir",
        "s3",
        "--address",
        f"{HOST}:{PORT}",
        "s3/data",
    ]
    variables = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    with open("s3/log", "wb") as log:
        subprocess.Popen(command, env=os.environ | variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    wait_for("MinIO", lambda: TIER["endpoint"] in Path("s3/log").read_text())
    credentials = [f"--from-literal=AWS_ACCESS_KEY_ID={KEY}", f"--from-literal=AWS_SECRET_ACCESS_KEY={SECRET}"]
    kubectl("create", "secret", "generic", TIER["credentialsSecret"], *credentials)
    kubectl("create", "secret", "generic", TIER["caSecret"], "--from-file=s3/ca.crt")
