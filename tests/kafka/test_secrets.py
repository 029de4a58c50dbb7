"""Known passwords, tokens and keys are searched for in everything that a server shows, with its log at the
level trace.
"""

import base64
import os
import ssl
import subprocess
import tarfile
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from confluent_kafka.admin import AclOperation, ConfigResource, ResourceType

from cluster import SOON_S
from test_oauth import accepting_tokens, make_token, with_tokens
from test_security import PASSWORD, copy_by_confluent, kcat_command

WRONG_PASSWORD, NEW_PASSWORD = "incorrect-donkey", "battery-staple"
TOKEN, REJECTED_TOKEN = make_token(lasts_s=7200), make_token(aud="billing")
METRICS_TOKEN, WRONG_METRICS_TOKEN = "the-token-of-the-scraper", "the-token-of-a-stranger"


@pytest.fixture
def secured(binary, tmp_path):
    running = accepting_tokens(binary, tmp_path)
    Path(running.path("metrics.token")).write_text(METRICS_TOKEN)
    running.node.configure("node", metrics_tls=True, metrics_token_file=running.path("metrics.token"))
    running.node.configure("log", level="trace")
    with running.serving():
        running.allow(ResourceType.TOPIC, running.create_topic("orders"), AclOperation.READ, AclOperation.WRITE)
        running.allow(ResourceType.GROUP, "*", AclOperation.READ)
        yield running


def secrets(secured):
    """Each secret in the forms in which it is sent or stored."""
    found = [PASSWORD, WRONG_PASSWORD, NEW_PASSWORD, METRICS_TOKEN, WRONG_METRICS_TOKEN]
    found += [base64.b64encode(f"alice:{it}".encode()).decode().rstrip("=") for it in (PASSWORD, WRONG_PASSWORD)]
    # Only the signature of a token is secret.
    found += [it.split(".")[2][:40] for it in (TOKEN, REJECTED_TOKEN)]
    # The first characters of a key in PEM are the same for all keys of its kind.
    found += [it.read_text().splitlines()[2] for it in secured.certificates.glob("*.key")]
    return [it.encode() for it in found]


def use_by_kafka_protocol(secured):
    """Authenticates with each secret, right and wrong. Returns what the rejected clients were told."""
    logins = [secured.by_password(it, encrypted=True) for it in ("PLAIN", "SCRAM-SHA-512")]
    for number, config in enumerate([*logins, with_tokens(secured, lambda: TOKEN)]):
        assert copy_by_confluent(config, "orders", f"group-{number}") == b"value"
    rejected = [[*kcat_command(it | {"sasl.password": WRONG_PASSWORD}), "-L", "-m", "1"] for it in logins]
    return b"".join(subprocess.run(it, capture_output=True, timeout=SOON_S).stderr for it in rejected)


class CommandLine:
    """Runs `highwater`, which authenticates by gRPC, and keeps all that it prints."""

    def __init__(self, secured):
        self.secured, self.printed = secured, b""

    def start(self, login, *arguments):
        environment = {
            "HIGHWATER_BOOTSTRAP": f"localhost:{self.secured.port}",
            "HIGHWATER_TLS_CA": self.secured.path("cluster-ca.pem"),
        }
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen([self.secured.binary, *arguments], env=os.environ | environment | login, **pipes)

    def run(self, login, *arguments, stdin=b"", fails=False):
        process = self.start(login, *arguments)
        self.printed += process.communicate(stdin, timeout=SOON_S)[0]
        assert (process.returncode != 0) == fails, (arguments, self.printed[-1000:])


def command_line_of(process):
    """The arguments of a process, as `ps` shows them to every user of the machine."""
    arguments = Path(f"/proc/{process.pid}/cmdline").read_bytes()
    assert b"highwater" in arguments
    return arguments


def use_by_command_line(secured, directory):
    """Authenticates with each secret, right and wrong.

    Returns what the commands show, by the place where they show it.
    """
    cli = CommandLine(secured)
    admin = {
        "HIGHWATER_TLS_CERTIFICATE": secured.path("user-admin.pem"),
        "HIGHWATER_TLS_KEY": secured.path("user-admin.key"),
    }
    alice = {"HIGHWATER_USER": "alice", "HIGHWATER_PASSWORD": PASSWORD}
    cli.run(admin, "user", "create", "bob", stdin=NEW_PASSWORD.encode())
    cli.run(admin, "user", "list")
    cli.run(alice, "topic", "list", "--help")
    cli.run(alice | {"HIGHWATER_PASSWORD": WRONG_PASSWORD}, "topic", "list", fails=True)
    for token in TOKEN, REJECTED_TOKEN:
        (directory / "token").write_text(token)
        cli.run({}, "topic", "list", "--token-file", directory / "token", fails=token is REJECTED_TOKEN)
    cli.run({}, "config", "check", "--config", secured.directory / "highwater.toml")
    metrics = [
        "--metrics",
        secured.node.config["node"]["metrics_listen"],
        "--metrics-token-file",
        secured.path("metrics.token"),
    ]
    cli.run(admin, "debug", "bundle", "--output", directory / "bundle", *metrics)
    with tarfile.open(directory / "bundle") as bundle:
        bundled = b"".join(bundle.extractfile(it).read() for it in bundle if it.isfile())
    assert b"highwater_build_info" in bundled
    with cli.start(alice, "consume", "orders") as consumer:
        try:
            cli.printed += consumer.stdout.readline()
            arguments = command_line_of(consumer)
        finally:
            consumer.terminate()
    return {"the output of commands": cli.printed, "the debug bundle": bundled, "the arguments of a client": arguments}


def described_configs(secured):
    resources = [ConfigResource(ResourceType.BROKER, "1"), ConfigResource(ResourceType.TOPIC, "orders")]
    entries = [
        entry for it in secured.admin.describe_configs(resources).values() for entry in it.result(SOON_S).values()
    ]
    return "\n".join(f"{it.name}={it.value}" for it in entries).encode()


def scrape(secured, token):
    url = f"https://{secured.node.config['node']['metrics_listen']}/metrics"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(
        request, timeout=SOON_S, context=ssl.create_default_context(cafile=secured.path("cluster-ca.pem"))
    ) as page:
        return page.read()


def test_no_secret_is_shown_anywhere(secured, tmp_path_factory):
    shown = {"errors of Kafka clients": use_by_kafka_protocol(secured)}
    shown |= use_by_command_line(secured, tmp_path_factory.mktemp("client"))
    shown |= {
        "DescribeConfigs": described_configs(secured),
        "the arguments of the server": command_line_of(secured.node.process),
    }
    with pytest.raises(urllib.error.HTTPError, match="401") as rejection:
        scrape(secured, WRONG_METRICS_TOKEN)
    shown |= {"the rejection of a scraper": rejection.value.read(), "the metrics": scrape(secured, METRICS_TOKEN)}
    assert all(shown.values()), "each place has something to search"
    # The server writes the rest of its log when it ends.
    secured.end()
    shown |= {
        str(it): it.read_bytes()
        for it in secured.directory.rglob("*")
        if it.is_file() and it.parent != secured.certificates
    }
    assert b" TRACE " in shown[str(secured.directory / "node.log")]
    assert [(place, secret) for place, text in shown.items() for secret in secrets(secured) if secret in text] == []
