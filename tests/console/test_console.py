"""Opens each page of the console of a real cluster in a browser, and checks what it shows.

The tests share one cluster and one browser, and later ones rely on the changes of earlier ones.
"""

import contextlib
import json
import os
import shlex
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import confluent_kafka
import pytest

from browser import Browser
from cluster import SOON_S, SupervisedCluster
from registry import start_registry

RECORDS = 300
CLUSTER_NAME = "staging"
HOSTILE = "<script>document.title='broken in'</script><img src=x onerror=\"document.title='broken in'\">"
LOOKS = [("light", 1400), ("dark", 1400), ("light", 390), ("dark", 390)]
# The name of a screenshot, the address, and a text that the page has.
EMPTY_PAGES = [
    ("overview", "/", "No findings."),
    ("topics", "/topics", "No topics found"),
    ("groups", "/groups", "Consumer groups (0)"),
    ("brokers", "/brokers", "Brokers (3)"),
    ("events", "/events", "Recent cluster events"),
    ("mirrors", "/mirrors", "No mirrors."),
    ("users", "/users", "No users."),
    ("quotas", "/quotas", "No quotas."),
]
PAGES = [
    ("overview", "/", "orders"),
    ("topics", "/topics", "payments"),
    (
        "topic",
        "/topics/orders",
        f"Partitions\n6\nReplication factor\n3\nCleanup policy\ndelete\nRecords\n{RECORDS + 3}\n",
    ),
    ("records", "/topics/orders/records", "newest first"),
    ("search", "/topics/orders/records?search=order%3D7+customer-7", f"1 record ({RECORDS + 3} scanned)"),
    ("fields", "/topics/orders/records?fields=order,lines", "A-1"),
    ("record", "/topics/orders/records/0/0", "Partition 0, offset 0"),
    ("groups", "/groups", "billing"),
    ("group", "/group?id=billing", "Reset offsets"),
    ("queues", "/queues", "mail"),
    ("queue", "/queue?id=mail", "after a redrive"),
    ("redrive", "/queue/redrive?id=mail", "highwater queue redrive mail --max 1"),
    ("release", "/queue/release?id=mail&record=letters/0@0", "highwater queue release mail letters/0@0"),
    ("brokers", "/brokers", "Broker 3"),
    ("broker", "/brokers/1", "Largest topics"),
    ("events", "/events", "orders"),
    ("schemas", "/topics/invoices/records?search=total%3E100&key-format=number", 'total: "250.00"'),
    ("new-record", "/topics/invoices/produce", "invoices-value"),
    ("resend", "/record/resend?topic=invoices&partition=0&offset=0&to=invoices", "Avro with schema 1"),
    ("new-topic", "/topic/new", "Create topic"),
    ("alter-topic", "/topic/alter?topic=orders&config=retention.ms&value=1h", "3600000"),
    ("delete-topic", "/topic/delete?topic=orders", "billing"),
    ("clients", "/clients", "Grouped by client ID"),
    ("transactions", "/transactions", "Transactions (0 open)"),
    ("users", "/users", "alice"),
    ("acls", "/acls", "Authorization is disabled"),
    ("quotas", "/quotas", "10.0 MiB/s"),
]


def fill(cluster, registry):
    """Writes records, and has a group read some of them."""
    cluster.command("topic", "create", "orders", "--partitions", "6")
    cluster.command("topic", "create", "payments", "--partitions", "3")
    lines = []
    for number in range(RECORDS):
        value = json.dumps(
            {
                "order": number,
                "customer": f"customer-{number % 50}",
                "total": number * 1.5,
                "lines": [{"article": "A-1", "count": 2}],
            }
        )
        lines.append(
            {"key": f"customer-{number % 50}", "value": value, "headers": [{"name": "source", "value": "web"}]}
        )
    lines.append({"key": HOSTILE, "value": HOSTILE, "headers": [{"name": HOSTILE, "value": HOSTILE}]})
    lines.append({"key": "deleted", "value": None})
    lines.append({"key": "binary", "value": {"hex": "00ff" * 40}})
    cluster.command("produce", "orders", "--format", "json", stdin="".join(json.dumps(line) + "\n" for line in lines))
    cluster.command("produce", "payments", "--key", "customer-7", "--value", "{}")
    cluster.command("consume", "orders", "--group", "billing", "--max", "120")
    fill_queue(cluster)
    cluster.command("user", "create", "alice", stdin="correct-horse\n")
    cluster.command("quota", "set", "--for-user", "alice", "producer_byte_rate=10MiB")
    # Avro with 8-byte keys, Protobuf, and a record whose schema the registry does not have.
    cluster.command("topic", "create", "invoices", "--partitions", "1")
    invoices = [
        {"key": {"hex": f"{number:016x}"}, "value": json.dumps({"number": number, "customer": "Al", "total": total})}
        for number, total in [(1, 99.5), (2, 250)]
    ]
    produce = ["produce", "invoices", "--schema-registry", registry]
    cluster.command(
        *produce,
        "--value-schema",
        "invoices-value",
        "--format",
        "json",
        stdin="".join(json.dumps(line) + "\n" for line in invoices),
    )
    cluster.command(*produce, "--value-schema", "id:2", "--value", '{"carrier":"Post","parcels":3}')
    cluster.command(*produce, "--format", "json", stdin='{"value":{"hex":"00000000630e"}}\n')


def fill_queue(cluster):
    """Creates a queue with one dead letter and one delayed record."""
    cluster.command("topic", "create", "letters", "--partitions", "1")
    cluster.command("queue", "create", "mail", "--topic", "letters", "--ordered", "--dead-letters", "dlq.mail")
    cluster.command("produce", "letters", "--key", "later", "--value", "remind", "--deliver-in", "1h")
    cluster.command("produce", "letters", "--key", HOSTILE, "--value", "poison")
    cluster.command("queue", "work", "mail", "--max", "1", "--", "sh", "-c", "exit 65")


@pytest.fixture(scope="module")
def registry():
    return start_registry()


@pytest.fixture(scope="module")
def empty_cluster(binary, registry, tmp_path_factory):
    settings = [f"console.cluster_name={CLUSTER_NAME}", f"console.schema_registry={registry}"]
    with SupervisedCluster(binary, tmp_path_factory.mktemp("cluster"), settings=settings) as running:
        yield running


@pytest.fixture(scope="module")
def cluster(empty_cluster, registry):
    fill(empty_cluster, registry)
    return empty_cluster


@pytest.fixture(scope="module")
def browser():
    with contextlib.closing(Browser()) as opened:
        yield opened


@pytest.fixture
def screenshots():
    """The directory for screenshots, or None."""
    return Path(os.environ["SCREENSHOTS"]) if os.environ.get("SCREENSHOTS") else None


def check_page(browser, url, expected):
    """Opens a page. Its console must stay silent, and it must fit into the window."""
    browser.open(url)
    browser.wait_for(f"the text {expected!r}", lambda text: expected.lower() in text.lower())
    assert browser.driver.title.endswith(f"{CLUSTER_NAME} · Highwater"), f"{url}: {browser.driver.title}"
    errors = browser.take_errors()
    assert not errors, f"{url}: {errors}"
    assert browser.width_of_page() <= browser.width, (
        f"{url} is {browser.width_of_page()} wide, and the window {browser.width}"
    )


def check_all(browser, cluster, pages, state, screenshots):
    for scheme, width in LOOKS:
        browser.set_look(scheme, width)
        for name, path, expected in pages:
            check_page(browser, cluster.url + path, expected)
            if screenshots:
                browser.save_screenshot(screenshots / f"{state}-{name}-{width}-{scheme}.png")


def confirm(browser, state, notice):
    """Sends the form of the preview that is being opened. The cluster's `state` must change then, and not before."""
    browser.wait_for("the preview", lambda text: "Preview: no changes applied yet." in text)
    before = state()
    browser.find("form[method=post] button").click()
    browser.wait_for(f"the notice {notice!r}", lambda text: notice in text)
    assert state() != before, before


def test_pages_of_an_empty_cluster(browser, empty_cluster, screenshots):
    check_all(browser, empty_cluster, EMPTY_PAGES, "empty", screenshots)


def test_pages(browser, cluster, screenshots):
    check_all(browser, cluster, PAGES, "full", screenshots)


def test_without_scripts(browser, cluster, request):
    browser.set_look("light", 1400)
    browser.allow_scripts(False)
    request.addfinalizer(lambda: browser.allow_scripts(True))
    for _, path, expected in PAGES:
        check_page(browser, cluster.url + path, expected)
    browser.open(cluster.url + "/topics")
    browser.find("input[name=filter]").send_keys("pay\n")
    browser.wait_for("the filter without a script", lambda text: "payments" in text and "orders" not in text)


def test_updates(browser, cluster):
    """Open pages change by themselves."""
    browser.open(cluster.url + "/topics/payments/records?follow=1")
    browser.wait_for("the page with the newest records", lambda text: "Stop live tail" in text)
    cluster.command("produce", "payments", "--key", "live", "--value", "written while the page is open")
    browser.wait_for("the new record", lambda text: "written while the page is open" in text)
    browser.open(cluster.url + "/topics")
    browser.find("input[name=filter]").send_keys("pay")
    browser.wait_for(
        "the list that is filtered while one types", lambda text: "payments" in text and "orders" not in text
    )
    assert not browser.take_errors()


def test_queue(browser, cluster):
    """The pages of groups and topics lead to a queue, and its page leads to its unfinished records."""
    for path in ["/groups", "/topics/letters"]:
        browser.open(cluster.url + path)
        assert browser.find("#queue-mail a").get_attribute("href") == cluster.url + "/queue?id=mail", path
    browser.open(cluster.url + "/group?id=mail")
    browser.wait_for("the delayed record", lambda text: "due in 5" in text)
    browser.find("a[href='/topics/letters/records/0/0']").click()
    browser.wait_for("its value", lambda text: "remind" in text)


def test_queue_changes(browser, cluster):
    """A worker gets a dead letter after a redrive, and a delayed record after a release."""

    def ready():
        return [
            row["ready"]
            for row in json.loads(cluster.command("queue", "describe", "mail", "--output", "json"))["partitions"]
        ]

    for control, notice, value in [
        ("#redrive button", "Dead letters redriven.", "poison"),
        ("td.links a", "Record released.", "remind"),
    ]:
        browser.open(cluster.url + "/queue?id=mail")
        browser.find(control).click()
        confirm(browser, ready, notice)
        assert value in cluster.command("queue", "work", "mail", "--max", "1", "--", "cat")
    for path, reason in [
        ("redrive?id=mail", "has no dead letters"),
        ("release?id=mail&record=letters/0@0", "it is finished"),
    ]:
        browser.open(f"{cluster.url}/queue/{path}")
        assert reason in browser.text(), browser.text()
    assert all("409" in error for error in browser.take_errors())


def test_members(browser, cluster):
    """The page of a group shows how it is assigned."""
    command = [cluster.binary, "consume", "payments", "--group", "ledger", "--bootstrap", cluster.bootstrap]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as consumer:
        try:
            browser.open(cluster.url + "/groups")
            browser.wait_for("the group", lambda text: "ledger\tStable\t1\t" in text)
            browser.open(cluster.url + "/group?id=ledger")
            facts = "State\nStable\nProtocol\nconsumer\nAssignor\nuniform\nMembers\n1\n"
            browser.wait_for("its member", lambda text: facts in text and "payments 0, 1, 2" in text)
        finally:
            consumer.terminate()


def test_columns(browser, cluster):
    """The chosen columns outlast a search, and a row expands to the whole record."""
    browser.open(cluster.url + "/topics/orders/records")
    browser.find("#column-headers").click()
    browser.wait_for("the headers", lambda text: "source=web" in text)
    browser.find("#column-value").click()
    browser.wait_for("rows without values", lambda text: "source=web" in text and "article" not in text)
    browser.find("input[name=search]").send_keys("order=7\n")
    browser.wait_for("the search", lambda text: "order: 7" in text and "source=web" in text and "article" not in text)
    browser.find(".record .key").click()
    browser.wait_for("the expanded row", lambda text: "article" in text)


def test_settings(browser, cluster):
    """The console of broker 1 shows the settings of broker 2."""
    browser.open(cluster.url + "/brokers/2")
    browser.wait_for(
        "the settings of another broker",
        lambda text: "broker.data_dirs" in text and "broker-2" in text.split("broker.data_dirs")[1],
    )


def test_search_command(browser, cluster):
    """The command below a search prints the records of the page."""
    browser.open(cluster.url + "/topics/orders/records?search=order%3D7+customer-7")
    command = next(line for line in browser.text().splitlines() if line.startswith("highwater consume"))
    printed = cluster.command(*shlex.split(command.removesuffix("Copy"))[1:]).splitlines()
    assert [json.loads(json.loads(line)["value"])["order"] for line in printed] == [7], printed


def test_download(cluster):
    """The downloaded file is one that `highwater produce` takes."""
    with urllib.request.urlopen(cluster.url + "/topics/orders/records.jsonl") as response:
        lines = response.read().decode()
    assert lines.count("\n") == RECORDS + 3, lines.count("\n")
    cluster.command("topic", "create", "copy", "--partitions", "6")
    cluster.command("produce", "copy", "--format", "json", stdin=lines)
    copied = cluster.command("consume", "copy", "--until-end", "--format", "json").splitlines()
    contents = [
        sorted((record["key"], str(record["value"])) for record in map(json.loads, text))
        for text in (copied, lines.splitlines())
    ]
    assert contents[0] == contents[1]


def test_long_download(cluster):
    """A download has all records, and those of a partition in their order."""
    values = [str(number) for number in range(10_500)]
    cluster.command("topic", "create", "long", "--partitions", "2")
    cluster.command("produce", "long", "--partition", "1", stdin="\n".join(values))
    with urllib.request.urlopen(cluster.url + "/topics/long/records.jsonl") as response:
        downloaded = [json.loads(line)["value"] for line in response]
    assert downloaded == values, len(downloaded)
    cluster.command("topic", "delete", "long", "--yes")


def test_transactions(cluster):
    """A page has neither aborted records nor those of an open transaction, and says that records are held back."""
    cluster.command("topic", "create", "ledger", "--partitions", "1")
    cluster.command("produce", "ledger", "--value", "plain-value")
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.kafka, "transactional.id": "ledger"})
    producer.init_transactions(SOON_S)

    def begin(value):
        producer.begin_transaction()
        producer.produce("ledger", value)
        assert producer.flush(SOON_S) == 0

    begin("aborted-value")
    producer.abort_transaction(SOON_S)
    begin("open-value")
    with urllib.request.urlopen(cluster.url + "/topics/ledger/records") as response:
        page = response.read().decode()
    assert "plain-value" in page and "Its records from offset 3 on appear" in page, page
    assert "aborted-value" not in page and "open-value" not in page, page
    producer.abort_transaction(SOON_S)
    cluster.command("topic", "delete", "ledger", "--yes")


def test_reset(browser, cluster):
    """The offsets of a group change after a preview, and not before."""

    def committed():
        partitions = json.loads(cluster.command("group", "describe", "billing", "--output", "json"))["partitions"]
        return {row["partition"]: row["committed"] for row in partitions}

    browser.open(cluster.url + "/group?id=billing")
    browser.find("input[name=to]").send_keys("beginning")
    cluster.command("group", "reset-offsets", "billing", "orders", "--partition", "0", "--to", "offset:3")
    browser.wait_for("an update, which must keep what was typed", lambda text: "orders 0\t3\t" in text)
    before = committed()
    browser.find("input[name=to]").send_keys("\n")
    browser.wait_for("the preview", lambda text: "Preview: no changes applied yet." in text and "replays" in text)
    assert committed() == before
    browser.find("form[method=post] button").click()
    browser.wait_for("the reset", lambda text: "Offsets reset." in text)
    assert set(committed().values()) == {0}, committed()


def test_rejections(cluster):
    """Other sites can't use the console through a browser."""

    def status(path, headers, data=None):
        try:
            return urllib.request.urlopen(urllib.request.Request(cluster.url + path, data, headers)).status
        except urllib.error.HTTPError as error:
            return error.code

    own = {"Origin": cluster.url}
    topic_id = json.loads(cluster.command("topic", "describe", "orders", "--output", "json"))["topic_id"]
    form = urllib.parse.urlencode({"id": "billing", "topic": "orders", "topic_id": topic_id, "offsets": "0:1"}).encode()
    assert status("/", {}) == 200
    assert status("/", {"Host": "evil.example"}) == 403
    assert status("/group/reset", {}, form) == 403
    assert status("/group/reset", {"Origin": "http://evil.example"}, form) == 403
    assert status("/group/reset", own | {"Sec-Fetch-Site": "cross-site"}, form) == 403
    deletion = urllib.parse.urlencode({"id": "billing", "confirmed": "1"})
    assert status("/group/delete", {"Origin": "http://evil.example"}, deletion.encode()) == 403
    assert status("/group/delete?" + deletion, {}) == 200 and "billing" in cluster.command("group", "list"), (
        "a link shows only the preview"
    )
    assert status("/group/reset", own, form) == 200, "this is the same request from a page of the console"


def test_schemas(browser, cluster):
    """A search finds decoded fields, and says what it could not read or understand."""
    browser.open(cluster.url + "/topics/invoices/records?search=parcels%3E2")
    browser.wait_for(
        "the Protobuf record",
        lambda text: '"carrier":"Post"' in text and "parcels: 3" in text and '"number"' not in text,
    )
    assert "1 record could not be decoded" in browser.text() and "has no schema 99" in browser.text(), browser.text()
    browser.open(cluster.url + "/topics/invoices/records?search=parcels%3D%3E2")
    browser.wait_for("the note", lambda text: "as plain text" in text and "No records found" not in text)


def test_changes(browser, cluster):
    """Each change is made by its form, and the page after it shows the result."""

    def output_of(*arguments):
        return lambda: cluster.command(*arguments)

    def topics():
        return [
            (topic["name"], topic["configs"])
            for topic in json.loads(cluster.command("topic", "list", "--output", "json"))
        ]

    browser.open(cluster.url + "/topic/new")
    browser.find("input[name=topic]").send_keys("retries\n")
    confirm(browser, topics, "Topic created.")
    assert "Partitions\n1\nReplication factor\n3\n" in browser.text(), browser.text()
    browser.find("select[name=config]").send_keys("retention.ms")
    browser.find("input[name=value]").send_keys("2h\n")
    confirm(browser, topics, "Topic updated.")
    assert "7200000" in browser.text(), browser.text()

    browser.open(cluster.url + "/topics/invoices/produce")
    browser.find("textarea[name=value]").send_keys('{"number": 3,\n"total": "1.25"}')
    browser.find("textarea[name=headers]").send_keys("source=console")
    browser.find("input[name=encode_value]").click()
    browser.find("input[name=key]").send_keys("k\n")
    invoices = output_of("consume", "invoices", "--until-end", "--format", "json")
    confirm(browser, invoices, "Record produced.")
    assert "Avro with schema 1" in browser.text(), browser.text()
    browser.find("input[name=to]").clear()
    browser.find("input[name=to]").send_keys("retries\n")
    retries = output_of("consume", "retries", "--until-end", "--format", "json")
    confirm(browser, retries, "Record produced.")
    for record in (json.loads(printed().splitlines()[-1]) for printed in (invoices, retries)):
        assert (record["key"], record["value"], record["headers"]) == (
            "k",
            "\0\0\0\0\1\6\0\2\x7d",
            [{"name": "source", "value": "console"}],
        ), record

    browser.open(cluster.url + "/topic/delete?topic=retries")
    confirm(browser, topics, "Topic deleted.")
    assert "retries" not in browser.text(), browser.text()
    browser.open(cluster.url + "/group/delete?id=billing")
    confirm(browser, lambda: "billing" in cluster.command("group", "list"), "Group deleted.")
    browser.open(cluster.url + "/quotas")
    browser.find("td.links a").click()
    confirm(browser, output_of("quota", "list"), "Quota updated.")
    browser.open(cluster.url + "/users")
    browser.find("input[name=user]").send_keys("bob\n")
    browser.wait_for("the preview", lambda text: "Create user bob?" in text)
    browser.find("input[name=password]").send_keys("correct-horse")
    confirm(browser, output_of("user", "list"), "Password set.")
    assert not browser.take_errors()


def test_trouble(browser, cluster, screenshots):
    """The first page says by itself that a broker is gone, and that all is well again."""
    # Users without access control are a finding.
    for user in ["alice", "bob"]:
        cluster.command("user", "delete", user, "--yes")
    browser.open(cluster.url + "/")
    browser.wait_for(
        "a healthy cluster",
        lambda text: "Health\nHealthy\n0 findings\nBrokers\n3 / 3\nonline\nUnder-replicated\n0\n" in text,
    )
    cluster.command("cluster", "kill", "broker-3", "--data-dir", cluster.directory)
    browser.wait_for(
        "the lost broker", lambda text: "Healthy" not in text and "2 / 3" in text and "unreachable" in text
    )
    assert "Under-replicated\n0\n" not in browser.text(), browser.text()
    browser.find(".findings a[href='/brokers/3']")
    for scheme, width in LOOKS if screenshots else []:
        browser.set_look(scheme, width)
        browser.save_screenshot(screenshots / f"trouble-overview-{width}-{scheme}.png")
    cluster.command("cluster", "start", "broker-3", "--data-dir", cluster.directory)
    browser.wait_for("the broker's return", lambda text: "unreachable" not in text)
