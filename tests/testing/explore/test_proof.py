"""A queue is unproven unless a test of the run fails without its messages."""

from __future__ import annotations

import json
import re
import shlex
from xml.etree import ElementTree as ET

import pytest

pytest_plugins = ["pytester"]
integration = pytest.mark.integration

HEAD = """
import uuid
from minibroker import Properties
pytestmark = pytest.mark.broker_explore(exclude_faults=["crash", "restart"], always={always})
kept = set()
"""
TEST = """
def test_{name}(broker, start, put):
    orders, queue = {orders}, {queue}
    start(lambda order: order and orders.add(order), queue)
    {act}
    broker.settle()
    {check}
"""
DEAD_LETTER = """channel = broker.connect().channel()
    back = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue, "x-message-ttl": 0}
    channel.declare_queue("later", durable=True, arguments=back)
    put(7, "later")"""
SIGHTED = {"name": "order"}
NO_EFFECT = {"name": "empty_order", "act": "put(0, queue)", "check": "assert not orders"}
UNREPEATABLE = {"name": "once", "check": "assert not kept; kept.add(7)"}
GENERATED = {"queue": "uuid.uuid4().hex"}


def suite(*tests, always=False):
    usual = {"orders": "set()", "queue": "'orders'", "act": "put(7, queue)"}
    usual["check"] = "assert orders == {7}"
    return HEAD.format(always=always) + "".join(TEST.format(**usual | each) for each in tests)


def counts_in(result):
    found = re.search(r"found, .*?(\d+) unproven queues?, (\d+) blind", result.stdout.str())
    return result.ret, int(found[1]), int(found[2])


def test_unproven_queue_fails_the_run_with_a_command_that_repeats_the_control(explore):
    blind = suite(SIGHTED | {"orders": "kept"})
    result = explore(blind)
    assert counts_in(result) == (1, 1, 1)
    result.stdout.fnmatch_lines(
        ["1. unproven (orders)", "*The test cannot decide this*", "*1 passed, 1 unproven in*"]
    )
    _, *arguments = shlex.split(re.search("Rerun: (.*)", result.stdout.str())[1])
    assert counts_in(explore(blind, *arguments, option=None)) == (1, 1, 1)
    assert counts_in(explore(suite(SIGHTED), *arguments, option=None)) == (0, 0, 0)


SUITES = {
    "only no effect": ([NO_EFFECT], 1, 1),
    "no effect first": ([NO_EFFECT, SIGHTED], 0, 1),
    "no effect last": ([SIGHTED, NO_EFFECT], 0, 1),
    "another queue": ([NO_EFFECT, SIGHTED | {"queue": "'mail'"}], 1, 1),
    "generated names": ([NO_EFFECT | GENERATED, SIGHTED | GENERATED], 0, 1),
    "empty queue": ([SIGHTED | {"check": "broker.assert_queue(queue, ready=0, unacked=0)"}], 1, 1),
    "dead letter": ([SIGHTED | {"act": DEAD_LETTER}], 0, 0),
    "unchecked dead letter": ([SIGHTED | {"act": DEAD_LETTER, "check": "pass"}], 1, 1),
    "unrepeatable": ([UNREPEATABLE, SIGHTED | {"queue": "'mail'"}], 1, 0),
    "unrepeatable, but proven": ([UNREPEATABLE, SIGHTED], 0, 0),
    "publisher's test": (
        [NO_EFFECT, SIGHTED | {"act": "send(broker, 7)", "check": "pass", "queue": "'mail'"}],
        1,
        1,
    ),
}
"""The tests of a run, with its numbers of unproven queues and of blind tests."""


@integration
@pytest.mark.sample("only no effect", "no effect first", "generated names", "unrepeatable")
@pytest.mark.parametrize("name", SUITES)
def test_queue_is_judged_over_the_whole_run(explore, name):
    tests, unproven, blind = SUITES[name]
    assert counts_in(explore(suite(*tests))) == (unproven, unproven, blind)


@integration
@pytest.mark.parametrize(
    "receive",
    [
        "channel.qos(1), channel.consume('orders'); entries = drained()",
        "channel.consume('orders', no_ack=True); entries, ack = drained(), id",
        "entries = [got.entry for _ in range(3) if (got := channel.get('orders'))]",
    ],
    ids=["prefetch", "auto-ack", "get"],
)
def test_control_removes_every_message_however_it_is_consumed(explore, receive):
    tests = f"""
        @pytest.mark.broker_explore(include_connections=["*"])
        @pytest.mark.parametrize("needs_one", [False, True])
        def test_it(broker, put, needs_one):
            def drained():
                with suppress(TimeoutError):
                    while True:
                        yield channel.connection.drain(0)

            channel = broker.connect().channel()
            channel.declare_queue("orders", durable=True)
            put(1), put(2), put(3)
            ack = channel.ack
            {receive}
            assert [ack(each.tag) for each in entries] or not needs_one
            broker.assert_queue("orders", ready=0, unacked=0)
    """
    assert counts_in(explore(tests, "--minibroker-case=control:orders")) == (0, 0, 1)


@integration
@pytest.mark.parametrize("option", ["-kempty", "--minibroker-case=lose-ack:orders:1"])
def test_unproven_queue_is_a_note_in_a_partial_run(explore, option):
    result = explore(suite(NO_EFFECT), option)
    assert counts_in(result) == (0, 1, 1)
    result.stdout.fnmatch_lines(["Note: unproven (orders)"])


@integration
@pytest.mark.sample("fixed name")
@pytest.mark.parametrize("queue", [{}, GENERATED], ids=["fixed name", "generated name"])
def test_baseline_accepts_an_unproven_queue_until_a_test_proves_it(explore, pytester, queue):
    blind, proven = suite(NO_EFFECT | queue), suite(NO_EFFECT | queue, SIGHTED | queue)
    assert explore(blind, "--minibroker-update-baseline").ret == 0
    explore(blind, "--minibroker-update-baseline", "-kempty")
    assert counts_in(explore(blind)) == (0, 1, 1)
    explore(proven).stdout.fnmatch_lines(["fixed; *", "  unproven (*)"])
    explore(proven, "--minibroker-update-baseline")
    assert not json.loads((pytester.path / "minibroker-baseline.json").read_text())["findings"]


@integration
def test_blind_test_does_not_show_that_a_finding_is_fixed(explore):
    repeats = {"act": "calls = []; start(calls.append, 'mail'); put(7, 'mail')"}
    explore(
        suite(SIGHTED | repeats | {"check": "assert calls == [7]"}), "--minibroker-update-baseline"
    )
    explore(suite(SIGHTED | repeats | {"check": "pass"})).stdout.no_fnmatch_line("fixed;*")
    explore(suite(SIGHTED | repeats | {"check": "assert calls"})).stdout.fnmatch_lines(["fixed;*"])


@integration
@pytest.mark.sample("one process")
@pytest.mark.parametrize("options", [[], ["-pxdist", "-n2"]], ids=["one process", "xdist"])
def test_junit_xml_has_a_failure_for_each_unproven_queue(explore, pytester, options):
    tests = suite(NO_EFFECT, SIGHTED, NO_EFFECT | {"name": "mail", "queue": "'mail'"}, always=True)
    tests += "def test_own_fault(broker): broker.faults.after(publish=1).nack(); send(broker, 7)"
    result = explore(
        tests, "--junitxml=out.xml", *options, option=None, in_subprocess=bool(options)
    )
    assert counts_in(result) == (1, 1, 2)
    root = ET.parse(pytester.path / "out.xml").find("testsuite")
    (failed,) = root.findall("testcase[failure]")
    assert (root.get("failures"), failed.get("name")) == ("1", "unproven[mail]")
    assert "--minibroker-case=control:mail" in failed.find("failure").text
    assert len(root.findall(".//property[@name='minibroker_blind']")) == 2
    assert len(root.findall(".//property[@name='minibroker_not_explored']")) == 1


@pytest.mark.full
def test_control_ends_a_test_that_cannot_be_interrupted_and_starts_no_debugger(explore):
    tests = """
        @pytest.mark.broker_explore(rerun_timeout=2)
        def test_it(start, put):
            done = threading.Event()
            start(lambda _: done.set())
            put(7)
            while not done.is_set():
                with suppress(BaseException):
                    done.wait()
    """
    tests = re.sub("(?m)^ {8}", "", tests).rstrip() + suite(SIGHTED)
    result = explore(tests, "--minibroker-case=control:orders", "--pdb", in_subprocess=True)
    assert counts_in(result) == (0, 0, 0)
    result.stdout.no_fnmatch_line("*entering PDB*")
