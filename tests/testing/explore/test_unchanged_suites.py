"""One flag explores a suite that was written for a RabbitMQ on localhost."""

from __future__ import annotations

import json
import re
import shlex

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

LIBRARY = """
import threading, pika

def connect():
    return pika.BlockingConnection(pika.ConnectionParameters("localhost"))

class Publisher:
    def __init__(self, confirms=False):
        self.channel = connect().channel()
        if confirms:
            self.channel.confirm_delivery()

    def send(self, queue, body):
        self.channel.queue_declare(queue, durable=True)
        self.channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2))
        self.channel.queue_declare(queue, passive=True)

    def close(self):
        self.channel.connection.close()

def send(queue, body, confirms=False):
    publisher = Publisher(confirms)
    publisher.send(queue, body)
    publisher.close()

class Consumer(threading.Thread):
    def __init__(self, queue):
        super().__init__()
        self.received, self.is_stopped, self.channel = threading.Event(), False, connect().channel()
        self.channel.queue_declare(queue, durable=True)
        self.messages = self.channel.consume(queue, inactivity_timeout=0.01)
        self.start()

    def run(self):
        for method, _, _ in self.messages:
            if self.is_stopped:
                return self.channel.connection.close()
            if method:
                self.channel.basic_ack(method.delivery_tag)
                self.received.set()
"""
HELPERS = """
    def take(queue):
        with pika.BlockingConnection(pika.ConnectionParameters("localhost")) as connection:
            return connection.channel().basic_get(queue, auto_ack=True)[2]
"""


@pytest.fixture
def explore_suite(project, pytester):
    pytester.makepyfile(library=LIBRARY)
    project.configure("minibroker_explore_options = restart_downtime=0.01")

    def run(tests, *arguments):
        imports = "\n    import itertools, os, pika, pytest, library\n"
        options = arguments or ["--minibroker-explore"]
        return project.run_in_subprocess(imports + HELPERS + tests, "-Wignore", *options)

    return run


@pytest.mark.sample(1)
@pytest.mark.parametrize("extra", [[], ["--minibroker-localhost"]])
def test_generated_names_are_matched_by_their_order(explore_suite, extra):
    tests = """
    names = map("name{}".format, itertools.count())

    @pytest.mark.parametrize("repeat", range(2))
    def test_it(repeat):
        first, second = next(names), next(names)
        library.send(first, b"7", confirms=True), library.send(second, b"8")
        assert (take(first), take(second)) == (b"7", b"8")
    """
    result = explore_suite(tests, "--minibroker-explore", *extra)
    result.stdout.fnmatch_lines(
        ["1. no confirms (generated queue name in library.connect)", "*1 problem found*"]
    )
    result.stdout.no_fnmatch_line("*did not occur*")
    _, *arguments = shlex.split(re.search("Rerun: (.*)", result.stdout.str())[1])
    assert arguments[1:] == [*extra, "--minibroker-case=lose-publish:#2:1"]
    explore_suite(tests, *arguments).stdout.fnmatch_lines(["*found 1 problem: no confirms"])


def test_later_tests_find_the_broker_as_the_first_run_left_it(explore_suite, project):
    project.add_conftest("import library\nlibrary.connect().close()")
    tests = """
    def test_first():
        library.connect().channel().queue_declare("amq.rabbitmq.reply-to", passive=True)
        library.send("orders", b"7")

    def test_second():
        assert take("orders") == b"7"
        library.send("orders", b"8")

    def test_third():
        assert [take("orders"), take("orders")] == [b"8", None]
    """
    result = explore_suite(tests)
    result.assert_outcomes(passed=3)
    result.stdout.fnmatch_lines(["6 points explored in 2 tests*"])


SPARED = "*skipped: the connection outlives the test*shared_connections=True"
OWN_CHANNEL = "AT_IMPORT.channel = OWN.channel(); yield AT_IMPORT"


@pytest.mark.sample("fixture", "the test's own")
@pytest.mark.parametrize(
    ("publisher", "options", "summary"),
    [
        ("yield library.Publisher()", "", "*explored in 2 tests*1 problem found*"),
        ("yield AT_IMPORT", "shared_connections=False", SPARED),
        (OWN_CHANNEL, "", SPARED),
    ],
    ids=["fixture", "spared", "the test's own"],
)
def test_connection_that_outlives_a_test_does_not_break_a_later_one(
    explore_suite, publisher, options, summary
):
    tests = f"""
    AT_IMPORT, set_ups = library.Publisher(), []
    OWN = pika.BlockingConnection(pika.ConnectionParameters("localhost"))
    pytestmark = pytest.mark.broker_explore(always=False, {options})

    @pytest.fixture(scope="session")
    def database():
        set_ups.append(1)

    @pytest.fixture(scope="session")
    def publisher(database):
        {publisher}

    @pytest.mark.parametrize("repeat", range(2))
    def test_it(publisher, repeat):
        publisher.send("orders", b"7")
        assert take("orders") == b"7"

    def test_last(publisher):
        assert publisher.channel.queue_declare("orders", passive=True) and set_ups == [1]
        assert AT_IMPORT.channel.queue_declare("orders", passive=True)
    """
    result = explore_suite(tests, "--minibroker-explore", "-v")
    result.stdout.fnmatch_lines(["*test_last PASSED*", summary])


POOL = """
import library, pika
idle = [library.Publisher({confirms})]

def send(queue, body):
    try:
        idle[:] = idle or [library.Publisher({confirms})]
        idle[0].send(queue, body)
    except pika.exceptions.AMQPError:
        {on_error}
"""
RETRY = "idle.clear(), send(queue, body)"


@pytest.mark.sample("recovers at its next use", "never recovers")
@pytest.mark.parametrize(
    ("confirms", "on_error", "problems"),
    [
        pytest.param(True, RETRY, [], id="retries"),
        pytest.param(True, "idle.clear(); raise", [], id="recovers at its next use"),
        pytest.param(False, RETRY, ["no confirms"], id="no confirms"),
        pytest.param(True, "raise", ["no recovery", "unproven"], id="never recovers"),
    ],
)
def test_pooled_connection_gets_faults(explore_suite, pytester, confirms, on_error, problems):
    pytester.makepyfile(pool=POOL.format(confirms=confirms, on_error=on_error))
    tests = """
    import pool

    @pytest.mark.parametrize("repeat", range(2))
    def test_it(repeat):
        pool.send("orders", b"7")
        assert take("orders") == b"7"
    """
    result = explore_suite(tests)
    found = re.findall(r"(?m)^\d\. (.*) \(orders\)", result.stdout.str())
    assert (result.ret, found) == (bool(problems), problems)
    assert "no recovery" in problems or re.search("in 2 tests .*, 0 skipped", result.stdout.str())


@pytest.mark.sample(1)
@pytest.mark.parametrize("options", [[], ["-pxdist", "-n2"]], ids=["one process", "xdist"])
def test_update_of_the_baseline_covers_a_connection_that_never_recovers(
    explore_suite, pytester, options
):
    def accepted():
        findings = json.loads((pytester.path / "minibroker-baseline.json").read_bytes())["findings"]
        return [(each["cause"], each["subject"]) for each in findings]

    pytester.makepyfile(pool=POOL.format(confirms=True, on_error="raise"))
    tests = """
    import pool

    @pytest.mark.parametrize("repeat", range(2))
    def test_pooled(repeat):
        pool.send("orders", b"7")
        assert take("orders") == b"7"

    def test_later_bug():
        pool.send("orders", b"7"), library.send("mail", b"8")
        assert (take("orders"), take("mail")) == (b"7", b"8")
    """
    assert explore_suite(tests, "--minibroker-update-baseline", *options).ret == 0
    assert accepted() == [("no confirms", "mail"), ("no recovery", "orders")]
    result = explore_suite(tests, "--minibroker-explore", *options)
    assert result.ret == 0
    result.stdout.fnmatch_lines(["*skipped: the baseline accepts 'no recovery'*"])
    result.stdout.no_fnmatch_line("fixed;*")
    pytester.makepyfile(pool=POOL.format(confirms=True, on_error=RETRY))
    assert explore_suite(tests, "--minibroker-update-baseline", *options).ret == 0
    assert accepted() == [("no confirms", "mail")]


def test_consumer_thread_that_dies_is_found_and_cannot_disturb_later_runs(explore_suite):
    tests = """
    def test_it():
        consumer = library.Consumer("orders")
        library.send("orders", b"7", confirms=True)
        while consumer.is_alive() and not consumer.received.wait(0.01):
            pass
        assert consumer.received.is_set()
        consumer.is_stopped = True
        consumer.join()

    def test_later():
        library.send("orders", b"8")
        assert take("orders") == b"8"
    """
    result = explore_suite(tests, "--minibroker-case=restart-before-delivery:orders:1")
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(["*found 1 problem: no reconnect"])


def test_suite_that_uses_the_kit_is_not_redirected(explore):
    tests = """
        import socket

        def test_it(broker):
            send(broker, 7)
            assert socket.getaddrinfo("localhost", 5672)[0][4][1] == 5672
    """
    explore(tests).assert_outcomes(passed=1)
