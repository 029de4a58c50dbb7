"""Wrong credentials: each client reports the reason before its own timeout of 5 s, and does not hammer the broker
meanwhile.

Only the Java client raises the reason. The others raise a general error. confluent-kafka gives the reason to
`error_cb`, and kcat, kafka-python and aiokafka write it to their logs.
"""

import asyncio
import logging
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aiokafka
import confluent_kafka
import kafka
import pytest

from cluster import SOON_S, reserve_ports
from jvm import JARS
from test_oauth import ForAiokafka, ForKafkaPython
from test_security import Secured, java_settings, kcat_command, python_settings, run_java

TIMEOUT_S = 5
# The broker delays the response to a failed authentication by 100 ms, and a handshake that follows a failed one. So a
# client that has one connection can't try more often than this.
LOGINS_PER_S_MAX = 10
WRONG = "the user or the password is wrong"
# What a client has to report for each mistake: one of these texts, in lower case and with spaces for underscores.
REASONS = {
    "wrong password": [WRONG],
    "wrong password by PLAIN": [WRONG],
    "unknown user": [WRONG],
    "unknown mechanism": ["unsupported sasl mechanism", "unsupportedsaslmechanism"],
    # The broker names the CAs that it trusts. librdkafka and Java then withhold a certificate of another CA.
    "foreign certificate": ["unknown ca", "certificate required"],
    "no certificate": ["certificate required"],
    "foreign authority": ["certificate verify failed", "pkix path building failed"],
}
# aiokafka drops the TLS alert by which a broker rejects a client's certificate. It only says that the connection was
# closed.
HIDDEN = {("aiokafka", "foreign certificate"), ("aiokafka", "no certificate")}


@pytest.fixture(scope="module")
def secured(binary, tmp_path_factory):
    """A server that requires certificates and accepts no tokens.

    No other test uses its ports, so its metrics count only these.
    """
    running = Secured(
        binary, tmp_path_factory.mktemp("wrong-logins"), reserve_ports(), client_certificate_required=True
    )
    names = ["--node", "1@localhost", "--user", "alice"]
    subprocess.run(
        [binary, "certificates", *names, "--dir", running.path("foreign")], check=True, stdout=subprocess.PIPE
    )
    with running.serving():
        yield running


def right_settings(secured):
    return secured.by_certificate("alice") | secured.by_password("SCRAM-SHA-512", encrypted=True)


def wrong_settings(secured):
    """librdkafka's settings for a client with each mistake."""
    login, certificate = right_settings(secured), secured.by_certificate("alice")
    token = {
        "sasl.mechanism": "OAUTHBEARER",
        "enable.sasl.oauthbearer.unsecure.jwt": "true",
        "sasl.oauthbearer.config": "principal=alice",
    }
    foreign = {
        "ssl.certificate.location": secured.path("foreign/user-alice.pem"),
        "ssl.key.location": secured.path("foreign/user-alice.key"),
    }
    return {
        "wrong password": login | {"sasl.password": "wrong"},
        "wrong password by PLAIN": login | {"sasl.password": "wrong", "sasl.mechanism": "PLAIN"},
        "unknown user": login | {"sasl.username": "nobody"},
        "unknown mechanism": login | token,
        "foreign certificate": certificate | foreign,
        "no certificate": {name: value for name, value in certificate.items() if name not in foreign},
        "foreign authority": certificate | {"ssl.ca.location": secured.path("foreign/cluster-ca.pem")},
    }


def connect_by_confluent(config):
    errors = []
    with confluent_kafka.Producer({**config, "error_cb": errors.append}) as client:
        with pytest.raises(confluent_kafka.KafkaException):
            client.list_topics(timeout=TIMEOUT_S)
        client.poll(0)
    return "\n".join(it.str() for it in errors)


def connect_by_kafka_python(config):
    # The client's own thread has the client id in its name.
    own = {"sasl_oauth_token_provider": ForKafkaPython(), "client_id": threading.current_thread().name}
    with pytest.raises(kafka.errors.KafkaError) as failure:
        kafka.KafkaAdminClient(bootstrap_timeout_ms=TIMEOUT_S * 1000, **python_settings(config), **own)
    return str(failure.value)


def connect_by_aiokafka(config):
    async def connect():
        own = {"sasl_oauth_token_provider": ForAiokafka(), "request_timeout_ms": TIMEOUT_S * 1000}
        producer = aiokafka.AIOKafkaProducer(**python_settings(config), **own)
        try:
            await producer.start()
        finally:
            await producer.stop()

    with pytest.raises(aiokafka.errors.KafkaError) as failure:
        asyncio.run(connect())
    return str(failure.value)


def connect_by_kcat(config):
    done = subprocess.run(
        [*kcat_command(config), "-L", "-m", str(TIMEOUT_S)], capture_output=True, text=True, timeout=SOON_S
    )
    assert done.returncode != 0, done
    return done.stderr


CONNECTS = {
    "confluent-kafka": connect_by_confluent,
    "kafka-python": connect_by_kafka_python,
    "aiokafka": connect_by_aiokafka,
    "kcat": connect_by_kcat,
}


def reports_of(connect, secured, caplog):
    """Makes all mistakes at the same time, each with a client of its own. Returns what each client reports and logs."""
    caplog.set_level(logging.WARNING)
    configs = wrong_settings(secured)

    def report(mistake):
        threading.current_thread().name = mistake
        said = connect(configs[mistake])
        return "\n".join([said, *(it.getMessage() for it in list(caplog.records) if it.threadName.endswith(mistake))])

    with ThreadPoolExecutor(len(configs)) as threads:
        return dict(zip(configs, threads.map(report, configs), strict=True))


def reports_of_java(secured, directory):
    configs = wrong_settings(secured)
    # The client needs a further library to create tokens. It has this mechanism from the JDK.
    configs["unknown mechanism"]["sasl.mechanism"] = "DIGEST-MD5"
    files = [java_settings(it, Path(tempfile.mkdtemp(dir=directory))) for it in configs.values()]
    said = run_java(right_settings(secured), "connect", str(TIMEOUT_S * 1000), *files)
    return dict(zip(configs, said.splitlines(), strict=True))


def attempts(secured):
    """The broker's counts of connections, of rejected mechanisms and of rejected passwords."""
    errors = [
        secured.node.metric("highwater_kafka_errors_total", api=it) for it in ("SaslHandshake", "SaslAuthenticate")
    ]
    return secured.node.metric("highwater_connections_accepted_total"), *errors


@pytest.mark.parametrize("name", [*CONNECTS, *(["java"] if JARS else [])])
def test_each_wrong_login_is_told_as_what_it_is_and_no_client_hammers(secured, name, caplog, tmp_path):
    began, before = time.monotonic(), attempts(secured)
    reports = reports_of_java(secured, tmp_path) if name == "java" else reports_of(CONNECTS[name], secured, caplog)
    connections, mechanisms, passwords = (now - then for now, then in zip(attempts(secured), before, strict=True))
    # All limits grow with the time, so a slow machine can't exceed them.
    seconds = time.monotonic() - began

    for mistake, report in reports.items():
        is_told = any(it in report.lower().replace("_", " ") for it in REASONS[mistake])
        assert is_told or (name, mistake) in HIDDEN, f"{mistake}: {report}"
    assert 1 <= mechanisms <= 1 + LOGINS_PER_S_MAX * seconds
    assert 3 <= passwords <= 3 * (1 + LOGINS_PER_S_MAX * seconds)
    # The librdkafka of confluent-kafka does not back off while it reaches no broker, so only the broker's delays slow
    # it down.
    per_second_max = LOGINS_PER_S_MAX if name == "confluent-kafka" else 2
    assert connections <= len(reports) * (2 + per_second_max * seconds)
