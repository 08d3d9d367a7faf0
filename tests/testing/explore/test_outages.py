"""`outages=True` finds a publisher that drops messages while the broker is unreachable."""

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

    @pytest.mark.broker_explore(outages={outages}, restart_downtime=0.2, exclude_faults=["restart"])
    def test_it(broker, {fixture}):
        assert {shop}.{method}()
        broker.assert_queue("orders", ready=1{within})
"""
BOTH = ["outage", "outage-in-publish"]


@pytest.fixture
def explore_shop(explore, pytester, monkeypatch):
    pytester.makepyfile(app_shop=SHOP)
    monkeypatch.setattr("minibroker.testing.explore.ending.EXIT_TIMEOUT", 0)

    def run(method, *arguments, outages=True, in_test=False, within="", **options):
        fixture, shop = ("", "shop.Shop(broker.url)") if in_test else ("created", "created")
        tests = TEST.format(
            method=method, outages=outages, fixture=fixture, shop=shop, within=within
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
    result.stdout.no_fnmatch_line("no outage was explored*")
    assert ("Note: error when connecting" in result.stdout.str()) == ("in_test" in arguments)


def test_outages_are_omitted_by_default_but_their_findings_stay_accepted(explore_shop):
    assert explore_shop("retries_once", option="--minibroker-update-baseline").ret == 0
    result = explore_shop("retries_once", outages=False)
    result.stdout.fnmatch_lines(["3 points explored*", "no outage was explored*outages=True*"])
    result.stdout.no_fnmatch_line("fixed;*")
    selected = explore_shop("retries_once", "--minibroker-case=outage:orders:1", outages=False)
    selected.assert_outcomes(failed=1)


def test_pooled_connection_that_earlier_faults_have_replaced_is_cut_off(explore, pytester):
    pytester.makepyfile(
        app_shop=SHOP + "\npool = []\nget = lambda url: pool or pool.append(Shop(url))"
    )
    tests = """
        import app_shop as shop

        @pytest.mark.broker_explore(outages=True, exclude_faults=["restart", "outage-in-*"])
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
        @pytest.mark.broker_explore(outages=True, exclude_faults=["lose", "nack", "re*", "crash"])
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
    command = [
        sys.executable,
        "-Wignore",
        str(pytester.makepyfile(server=SERVER)),
        method,
        f"{port}",
    ]
    tests = f"""
        import socket

        @pytest.mark.broker_explore(outages=True, restart_downtime=0.2, exclude_faults=["[lnr]*"])
        def test_it(broker, broker_process):
            broker_process({command}, port={port})
            with socket.create_connection(("127.0.0.1", {port})) as client:
                assert client.recv(3) == b"201"
            broker.assert_queue("orders", ready=1)
    """
    result = explore(tests)
    assert (result.ret, dropped_in(result)) == (bool(faults), faults)
    result.stdout.fnmatch_lines(["2 points explored*"])
