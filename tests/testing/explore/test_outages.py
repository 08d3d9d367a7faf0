"""Exploration finds a publisher that drops messages while the broker is unreachable."""

from __future__ import annotations

import re
import sys

import pytest

from ...support.platforms import needs_socket_owners
from ...support.ports import free_ports

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

SHOP = """
import threading, pika
from contextlib import suppress
from pika.exceptions import AMQPError

def connect(url):
    channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
    channel.confirm_delivery()
    channel.queue_declare("orders", durable=True)
    return channel

class Shop:
    def __init__(self, url):
        self.url, self.channel = url, connect(url)
        self.spool, self.stop = threading.Thread(target=self.blocks), threading.Event()

    def is_up(self):
        with suppress(AMQPError, ValueError):
            self.channel.connection.process_data_events(0)
        with suppress(AMQPError):
            self.channel = self.channel if self.channel.is_open else connect(self.url)
            return True

    def send(self):
        with suppress(AMQPError):
            self.channel.basic_publish("", "orders", b"7", pika.BasicProperties(delivery_mode=2))
            return True

    def attempt(self):
        return self.is_up() and self.send()

    def retries_once(self):
        return self.send() or self.attempt() or True

    def skips_while_down(self):
        return not self.is_up() or self.send()

    def reports(self):
        return self.attempt() or self.attempt()

    def blocks(self):
        while not (self.attempt() or self.stop.wait(0.01)):
            pass
        return True

    def spools(self):
        self.spool.start()
        return True
"""
TEST = """
    import app_shop as shop

    @pytest.fixture
    def created(broker):
        yield (it := shop.Shop(broker.url))
        it.stop.set()
        it.spool.is_alive() and it.spool.join()

    @pytest.mark.broker_explore(restart_downtime={downtime}, exclude_faults=["restart"])
    def test_it(broker, {fixture}):
        assert {shop}.{method}()
        broker.assert_queue("orders", ready=1{within})
"""
BOTH = ["outage", "outage-in-publish"]


def downtime_for(method):
    """Return an outage's length. That of `reports` must cover two attempts on a busy machine."""
    return 2 if method == "reports" else 0.2


@pytest.fixture
def explore_shop(explore, pytester, monkeypatch):
    pytester.makepyfile(app_shop=SHOP)
    monkeypatch.setattr("minibroker.testing.explore.ending.EXIT_TIMEOUT", 0)

    def run(method, *arguments, in_test=False, within="", **options):
        fixture, shop = ("", "shop.Shop(broker.url)") if in_test else ("created", "created")
        tests = TEST.format(
            method=method, fixture=fixture, shop=shop, within=within, downtime=downtime_for(method)
        )
        return explore(tests, "-Wignore", *arguments, **options)

    return run


def dropped_in(result):
    """Return the faults at which a message was reported as dropped."""
    report = re.search(r"(?ms)^\d\. dropped in an outage \(orders\).*?Affects", result.stdout.str())
    return re.findall(r"([\w-]+):orders:1", report[0]) if report else []


@pytest.mark.parametrize(
    ("method", "arguments", "faults"),
    [
        ("retries_once", {}, BOTH),
        ("retries_once", {"in_test": True}, ["outage-in-publish"]),
        ("skips_while_down", {}, ["outage"]),
        ("reports", {}, []),
        ("blocks", {}, []),
        ("spools", {"within": ", within=30"}, []),
    ],
)
def test_only_a_silent_drop_is_a_problem(explore_shop, method, arguments, faults):
    result = explore_shop(method, **arguments)
    assert (result.ret, dropped_in(result)) == (bool(faults), faults)
    result.stdout.fnmatch_lines(["5 points explored*"])
    assert ("Note: error when connecting" in result.stdout.str()) == ("in_test" in arguments)


@pytest.mark.parametrize(
    ("option", "remedy"),
    [("outages=True", "exclude_faults"), ("allow_undecided=False", "baseline")],
)
def test_removed_option_names_what_to_write_instead(explore, option, remedy):
    text = f"*the option {option.partition('=')[0]} no longer exists*remove it*{remedy}*"
    explore(f"@pytest.mark.broker_explore({option})\ndef test_it(): pass").stdout.fnmatch_lines(
        [text]
    )
    explore("", f"-ominibroker_explore_options={option}").stderr.fnmatch_lines([text])


RESILIENT = """
import threading, time
from contextlib import suppress
from minibroker_client import Connection
from minibroker_client.exceptions import MiniBrokerClientError

spool, failures = [], []

def attempt(target):
    options = {"confirm_publish": True, "max_retries": 0}
    with suppress(MiniBrokerClientError), Connection(target, transport_options=options) as it:
        it.SimpleQueue("orders").put(7)
        return True

def stores(target):
    attempt(target) or spool.append(7)
    return 201

def flush(target):
    while spool and attempt(target):
        spool.pop()

def retries(target):
    def again():
        while not attempt(target):
            time.sleep(0.01)

    attempt(target) or threading.Timer(0.6, again).start()
    return 201

def reports(target):
    return 201 if attempt(target) else 503

def has_breaker(target):
    if failures or not attempt(target):
        failures.append(1)
        return 503
    return 201
"""
CORRECT = """
    import app_shop as shop

    @pytest.fixture(autouse=True)
    def state():
        shop.spool.clear(), {reset}

    @pytest.mark.broker_explore(restart_downtime=0.1, exclude_faults=["lose", "nack"])
    def test_it(broker):
        status = shop.{function}(broker)
        {line}
        broker.assert_queue("orders", ready=1)
"""
STATUS, WAIT = "assert status == 201", "broker.assert_published(routing_key='orders', within=10)"
FLUSH, RESET = "while shop.spool: shop.flush(broker)", "shop.failures.clear()"


@pytest.mark.sample("spool")
@pytest.mark.parametrize(
    ("function", "before", "advice", "change"),
    [
        ("reports", "", "assert that result first", {"line": STATUS}),
        ("retries", "", f"call {WAIT}", {"line": WAIT}),
        ("stores", "", "run that job in a loop", {"line": FLUSH}),
        ("has_breaker", STATUS, "since outage:orders:1, which has left state", {"reset": RESET}),
    ],
    ids=["status", "retry", "spool", "breaker"],
)
def test_correct_publisher_passes_after_the_change_that_the_report_names(
    explore, pytester, function, before, advice, change
):
    pytester.makepyfile(app_shop=RESILIENT)
    fields = {"function": function, "line": before, "reset": ""}
    result = explore(CORRECT.format(**fields))
    assert result.ret == 1
    assert advice in " ".join(result.stdout.str().split())
    assert explore(CORRECT.format(**fields | change)).ret == 0


def test_wait_for_a_spool_that_is_never_sent_is_no_reported_error(explore, pytester, monkeypatch):
    pytester.makepyfile(app_shop=RESILIENT)
    monkeypatch.setattr("minibroker.testing.explore.evidence.REPORT_TIMEOUT", -10)
    tests = CORRECT.format(function="stores", line="assert not shop.spool", reset="")
    assert dropped_in(explore(tests, "--minibroker-case=outage:orders:1")) == ["outage"]


def test_later_failure_names_the_fault_that_left_state_behind(explore, pytester):
    pytester.makepyfile(app_shop=RESILIENT)
    later = "\n    def test_later(broker):\n        assert shop.has_breaker(broker) == 201\n"
    result = explore(CORRECT.format(function="has_breaker", line=STATUS, reset="") + later)
    result.stdout.fnmatch_lines(["The fault outage:orders:1 in *test_it has left state behind*"])
    result.stdout.no_fnmatch_line("*dropped in an outage*")


def test_pooled_connection_that_earlier_faults_have_replaced_is_cut_off(explore, pytester):
    pytester.makepyfile(
        app_shop=SHOP + "\npool = []\nget = lambda url: pool or pool.append(Shop(url))"
    )
    tests = """
        import app_shop as shop

        @pytest.mark.broker_explore(exclude_faults=["restart", "outage-in-*"])
        def test_it(broker_server):
            shop.get(broker_server.url)
            assert shop.pool[0].skips_while_down()
            broker_server.assert_queue("orders", ready=1)
    """
    assert dropped_in(explore(tests, "-Wignore")) == ["outage"]


@pytest.mark.parametrize(
    ("start", "faults"),
    [
        ("start(lambda order: send(broker, order, 'mail'))\n            put(7)", 1),
        ("start(print)\n            send(broker, 7, 'mail')", 2),
        ("unsupervised()\n            send(broker, 7, 'mail')", 1),
    ],
    ids=["the consumer publishes", "other code publishes", "one party does both"],
)
def test_outage_does_not_prevent_the_start_of_a_consumer(explore, start, faults):
    tests = f"""
        @pytest.mark.broker_explore(exclude_faults=["lose", "nack", "re*", "crash"])
        def test_it(broker, start, put, request):
            def unsupervised():
                request.addfinalizer((stop := threading.Event()).set)
                threading.Thread(target=keep_consuming, args=[broker, id, "orders", stop]).start()
                broker.settle(consumed=["orders"])

            {start}
            broker.settle()
            broker.assert_queue("mail", bodies=[7])
    """
    result = explore(tests)
    assert result.ret == 0
    result.stdout.fnmatch_lines([f"{faults} point* explored*no problem found*"])
    assert ("start it in a fixture" in result.stdout.str()) == ("unsupervised" in start)


SERVER = """
import os, socket, sys
from app_shop import Shop
shop, server = Shop(os.environ["AMQP_URL"]), socket.create_server(("127.0.0.1", int(sys.argv[2])))
while client := server.accept()[0]:
    client.send(b"201" if getattr(shop, sys.argv[1])() else b"503")
"""


@needs_socket_owners
@pytest.mark.parametrize(
    ("method", "faults"),
    [
        ("skips_while_down", ["outage"]),
        pytest.param("retries_once", BOTH, marks=pytest.mark.full),
        pytest.param("reports", [], marks=pytest.mark.full),
        pytest.param("blocks", [], marks=pytest.mark.full),
    ],
)
def test_process_is_cut_off_once_it_is_ready(explore, explore_shop, pytester, method, faults):
    (port,) = free_ports(1)
    downtime = downtime_for(method)
    command = [
        sys.executable,
        "-Wignore",
        str(pytester.makepyfile(server=SERVER)),
        method,
        f"{port}",
    ]
    tests = f"""
        import socket

        @pytest.mark.broker_explore(restart_downtime={downtime}, exclude_faults=["[lnr]*"])
        def test_it(broker, broker_process):
            broker_process({command}, port={port})
            with socket.create_connection(("127.0.0.1", {port})) as client:
                assert client.recv(3) == b"201"
            broker.assert_queue("orders", ready=1)
    """
    result = explore(tests)
    assert (result.ret, dropped_in(result)) == (bool(faults), faults)
    result.stdout.fnmatch_lines(["2 points explored*"])
