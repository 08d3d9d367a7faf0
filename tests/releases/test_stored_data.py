"""Each release's own code stores data, and today's code finds all of it.

`tests/storage/journal/test_older_versions.py` adds the log formats, and a server's definitions.
"""

import json
import re
import secrets
import socket
import subprocess
import sys

import pytest

from minibroker import Broker
from minibroker_client import Connection, Worker

from ..client.backends.namespaces import KINDS, url_of
from ..support.releases import LATEST, RELEASES
from ..support.servers.serve import environment
from ..support.servers.shared import shared_server
from ..support.waiting import TIMEOUT, wait_until
from . import writer

STORES = ["file", *(each for each in KINDS if each not in {"valkey", "ministack"})]
INTRODUCED = {"postgresql": "0.5.0"}
"""The first release with a store, if that is not the first of all."""
KOMBU_NAMESPACES = {
    "redis": ["global_keyprefix"],
    "moto": [],
    "mongodb": ["messages_collection", "routing_collection"],
    "azureservicebus": [],
}
"""The backends with Kombu's envelope, and the options that isolate a test besides `prefix`."""
INHERITED_SETTINGS = "PYTEST_", "COMPOSE_", "RABBITMQ_"


def is_since(first, release):
    order = list(RELEASES)
    return order.index(release) >= order.index(first)


def each_release(since, stores=(None,)):
    """Parametrize a test with the releases from `since`, and with stores if it has several."""
    cases, order = [], list(RELEASES)
    for store in stores:
        releases = order[max(map(order.index, [since, INTRODUCED.get(store, since)])) :]
        # Each change runs the oldest and the newest form of a store, and the oldest of a variant.
        always = {releases[0]} if store and "+" in store else {releases[0], LATEST}
        for release in releases:
            values = [release, store] if store else [release]
            cases.append(pytest.param(*values, marks=() if release in always else pytest.mark.full))
    return pytest.mark.parametrize(["release", "store"][: len(values)], cases)


@pytest.fixture
def python(installed, tmp_path):
    """Return a function that runs Python on a release's code, or on today's for `None`."""
    (folder := tmp_path / "shop").mkdir()
    variables = {
        **{key: it for key, it in environment().items() if not key.startswith(INHERITED_SETTINGS)},
        **dict.fromkeys(["XDG_DATA_HOME", "LOCALAPPDATA"], str(tmp_path)),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }

    def run(release, *arguments, status=0):
        done = subprocess.run(
            [sys.executable, "-P", *arguments], cwd=folder, stdin=subprocess.DEVNULL,
            env=variables | (installed(release) if release else {}),
            capture_output=True, text=True, timeout=TIMEOUT, check=False,
        )  # fmt: skip
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    return run


@pytest.fixture
def write(python, release):
    """Return a function that calls a function of `writer` on the release's code."""
    return lambda function, *arguments: python(
        release, writer.__file__, function.__name__, json.dumps(arguments)
    )


@pytest.fixture
def namespace(store, tmp_path):
    """Return a URL and the transport options at which nothing is stored yet."""
    kind, _, variant = store.partition("+")
    if kind == "file":
        return (tmp_path / "data").as_uri(), {}
    prefix = f"t{secrets.token_hex(6)}"
    options = {"prefix": prefix}
    if variant == "kombu":
        options |= {name: f"{prefix}{name}" for name in KOMBU_NAMESPACES[kind]}
        options["envelope"] = "kombu"
    if kind == "azureservicebus":  # early releases take an empty drain for an empty queue
        shared_server(kind).set_latency(prefix, 0)
    return url_of(shared_server(kind)), options


def take(channel, queue):
    message = wait_until(lambda: channel.basic_get(queue), f"a message in {queue}")
    message.ack()
    return message


def assert_is_intact(message):
    assert (message.body, message.headers) == (writer.BODY, writer.HEADERS)
    assert {name: message.properties[name] for name in writer.PROPERTIES} == writer.PROPERTIES


@each_release("0.1.0", [*STORES, *(f"{it}+kombu" for it in KOMBU_NAMESPACES if it in STORES)])
def test_messages_and_topology(release, store, namespace, write):
    # These backends dead-letter an expired message only from a queue that has a TTL.
    requires_ttl = store.startswith(("moto", "azureservicebus")) and is_since("0.7.0", release)
    queues = writer.QUEUES_WITH_TTL if requires_ttl else writer.QUEUES
    write(writer.messages, *namespace, queues)
    url, options = namespace
    with Connection(url, transport_options={"confirm_publish": True, **options}) as connection:
        producer = connection.Producer()
        channel = producer.channel
        priorities = [take(channel, "urgent").properties["priority"] for _ in range(3)]
        assert priorities == ([0, 0, 3] if store == "redis+kombu" else [3, 0, 0])  # as in Kombu
        requeued = take(channel, "counted")
        assert requeued.delivery_info["redelivered"]
        assert requeued.headers == {"x-delivery-count": 1}

        for region in ("us", "eu"):
            producer.publish(
                region.encode(), "order.paid", exchange="tagged", headers={"region": region}
            )
        orders = {each.body: each for each in (take(channel, "orders") for _ in range(3))}
        assert orders.keys() == {writer.BODY, b"due", b"eu"}
        assert channel.basic_get("orders") is None
        assert_is_intact(order := orders[writer.BODY])
        assert order.properties["expiration"] == str(writer.HOUR)
        route = {"exchange": "events", "routing_key": "order.new", "redelivered": False}
        assert route.items() <= order.delivery_info.items()

        for letter in (take(channel, "dead") for _ in range(2)):
            [death] = letter.headers["x-death"]
            assert (death["queue"], death["count"]) == ("orders", 1)
            assert death["reason"] == letter.body.decode()
        writer.declare(channel, queues)  # the stored declarations are equivalent


@each_release(
    "0.2.0", [*STORES, *(f"{it}+provisioned" for it in ("moto", "azureservicebus") if it in STORES)]
)
def test_jobs_retries_and_dead_letters(release, store, namespace, write):
    write(writer.jobs, *namespace)
    url, options = namespace
    provisioned = {"create": False} if store.endswith("+provisioned") else {}
    expected = {"ready": None, "retry": 1} | ({} if release == "0.2.0" else {"delayed": None})
    worker, retry_counts = Worker(url, transport_options=options | provisioned), {}

    @worker.handler("jobs", retries=1, backoff=writer.DELAY, pass_message=True)
    def handle(message):
        retry_counts[message.payload] = message.headers.get("x-retry-count")

    with worker, Connection(url, transport_options=options) as connection:
        letter = take(connection.channel(), "mail.dead")
        wait_until(lambda: len(retry_counts) >= len(expected), lambda: f"more than {retry_counts}")
    assert retry_counts == expected
    assert (letter.payload, letter.headers["x-exception-type"]) == ("dead", "ValueError")


@pytest.mark.parametrize("program", [writer.outbox, writer.outbox_before_a_crash])
@each_release("0.1.0")
def test_outbox(program, write, tmp_path):
    options = {"buffer": {"directory": str(tmp_path / "outbox")}}
    with socket.socket() as unreachable:
        unreachable.bind(("127.0.0.1", 0))
        write(program, f"amqp://127.0.0.1:{unreachable.getsockname()[1]}/", options)
    with (
        Broker() as broker,
        broker.listen(port=0) as server,
        Connection(server.url, transport_options=options) as connection,
    ):
        connection.wait_for_confirms(timeout=TIMEOUT)
        channel = connection.channel()  # the queue's declaration is in the outbox, too
        assert_is_intact(take(channel, "orders"))
        assert take(channel, "orders").payload == {"order": 2}
        assert channel.basic_get("orders") is None


COMPOSE = """
name: store
services:
  mq:
    image: rabbitmq:4.2
    environment: {RABBITMQ_DEFAULT_USER: shop, RABBITMQ_DEFAULT_PASS: secret,
                  RABBITMQ_DEFAULT_VHOST: eu}
"""
UP = "up -d --port 0 --management 0 --metrics none"


@each_release("0.5.0")
def test_project_state(release, python, tmp_path):
    def minibroker(release, command):
        return python(release, "-m", "minibroker", *command.split())

    def start(release, command):
        ready = re.search(r"^ready \S+:(\d+)", minibroker(release, command), re.MULTILINE)
        return Connection(f"amqp://shop:secret@127.0.0.1:{ready[1]}/eu")

    (tmp_path / "shop/compose.yaml").write_text(COMPOSE)
    try:
        with start(release, UP) as connection:
            for queue in "orders", "invoices":
                connection.SimpleQueue(queue).put("stored")
        assert "running" in minibroker(None, "ps")
        if release == "0.5.0":  # it did not store its command
            minibroker(None, "down")
        with start(None, UP if release == "0.5.0" else "restart") as connection:
            assert take(connection.channel(), "orders").payload == "stored"
        minibroker(None, "down")
        with start(None, UP) as connection:
            assert take(connection.channel(), "invoices").payload == "stored"
        assert list(tmp_path.rglob("*.segment"))
    finally:
        minibroker(None, "down -v")
    assert not list(tmp_path.rglob("*.segment"))


APPLICATION = """
from minibroker_client import Connection, Queue

def send(broker, queue):
    with Connection(broker, transport_options={"confirm_publish": True}) as connection:
        connection.Producer().publish(7, queue, declare=[Queue(queue)])
"""
FAULTY_TESTS = """
import threading
from contextlib import suppress
import pytest
from minibroker_client.exceptions import MiniBrokerClientError
from shop import send

def explored(fault, **options):
    faults = "lose-publish", "lose-confirm", "nack", "restart"
    others = [each for each in faults if each != fault]
    return pytest.mark.broker_explore(exclude_faults=others, **options)

@explored("nack")
def test_that_ignores_a_nack(broker):
    with suppress(MiniBrokerClientError):
        send(broker, "orders")
    broker.assert_queue("orders", bodies=[7])

@explored("lose-publish", allow_publish_errors=False)
def test_that_does_not_retry(broker):
    send(broker, "invoices")

@explored("nack", rerun_timeout=0.5)
def test_that_hangs(broker):
    try:
        send(broker, "mail")
    except MiniBrokerClientError:
        threading.Event().wait()
"""
"""Releases up to 0.5.0 store another cause than today's for the last finding."""


@each_release("0.4.0")
def test_exploration_baseline(release, python, tmp_path):
    (tmp_path / "shop/shop.py").write_text(APPLICATION)
    (tmp_path / "shop/test_shop.py").write_text(FAULTY_TESTS)
    run_tests = "-m", "pytest", "-pminibroker.testing.plugin", "-pno:cacheprovider"
    python(release, *run_tests, "--minibroker-update-baseline")
    baseline = json.loads((tmp_path / "shop/minibroker-baseline.json").read_bytes())
    assert {each["subject"] for each in baseline["findings"]} == {"orders", "invoices", "mail"}
    # Releases before 0.7.0 explored no outages.
    (tmp_path / "shop/test_shop.py").write_text(
        FAULTY_TESTS.replace('"restart"', '"restart", "outage"')
    )
    if release in {"0.4.0", "0.5.0"}:  # they listed the hang as an ignored nack
        output = python(None, *run_tests, "--minibroker-explore", status=1)
        assert "1 problem found, 2 accepted" in output
        assert "run again with --minibroker-update-baseline" in output
        python(None, *run_tests, "--minibroker-update-baseline")
    assert "3 accepted" in python(None, *run_tests, "--minibroker-explore")
