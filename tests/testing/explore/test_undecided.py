"""A fault that no test decides makes its queue unproven, and notes claim only known facts."""

from __future__ import annotations

import pytest

from ...support.installed import require_module
from ...support.platforms import WINE

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

HELD = """
    @pytest.mark.broker_explore(exclude_faults={excluded}, always=False)
    def test_it(broker, broker_consumer, put, request):
        def handle(order):
            handled.append(order)
            if len(handled) > {unheld}:
                is_held.set()
                may_finish.wait()

        handled, (is_held, may_finish, stop) = [], (threading.Event() for _ in range(3))
        broker_consumer(keep_consuming, broker, handle, "orders", stop, stop=stop.set)
        request.addfinalizer(may_finish.set)
        queue = broker.vhosts["/"].queues["orders"]  # a query of the kit would wait
        {publish}
        {wait}
        assert set(handled) == {{7}}
"""
"""A test whose handler holds each message after the first `unheld` ones until it ends."""
POLL = "while not (is_held.wait(0.001) or queue.acked): pass"
SETTLE = "may_finish.set(), broker.settle()"


def held(fault, wait, publish="put(7)", unheld=1):
    """Return the test for one fault. `send` also gets a nack, so that some point is explored."""
    faults = ["lose-publish", "lose-confirm", "lose-ack", "outage", "restart", "crash-*-ack"]
    excluded = [each for each in faults if each != fault]
    return HELD.format(excluded=excluded, unheld=unheld, publish=publish, wait=wait)


CASES = {
    "lost ack": ("lose-ack", {}, "before the redelivery"),
    "crash": ("crash-*-ack", {}, "before the redelivery"),
    "second publish": ("lose-confirm", {"publish": "send(broker, 7)"}, "before the redelivery"),
    "no ack": (
        "lose-ack",
        {"unheld": 0, "publish": "send(broker, 7)"},
        "before the consumer's ack",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_queue_is_unproven_unless_one_test_waits(explore, name):
    fault, arguments, reason = CASES[name]
    early = held(fault, POLL, **arguments)
    result = explore(early)
    assert result.ret == 1
    result.stdout.fnmatch_lines(
        ["1. unproven (orders)", f"*because it ended {reason}*", "*To fix: call broker.settle()*"]
    )
    assert "1 passed, 1 unproven" in result.outlines[-1]
    result = explore(early + held(fault, SETTLE, **arguments).replace("test_it", "test_waiting"))
    assert result.ret == 0
    result.stdout.fnmatch_lines(["*explored*: no problem found, 0 unproven queues*"])


@pytest.mark.parametrize("clean_up", ["broker.empty()", "broker.reset()"])
@pytest.mark.parametrize(("wait", "result"), [(POLL, "1 unproven"), (SETTLE, "0 unproven")])
def test_duplicate_that_the_test_removes_is_undecided(explore, clean_up, wait, result):
    hook = "broker._parts.faults._before_emptying"  # the handler must not finish any earlier
    tests = held("lose-ack", wait) + (
        f"        {hook} = lambda real={hook}: (real(), may_finish.set())\n        {clean_up}\n"
    )
    explore(tests).stdout.fnmatch_lines([f"*explored*: *{result}*"])


def test_baseline_accepts_an_undecided_fault_until_it_is_decided(explore):
    early = held("lose-ack", POLL)
    assert explore(early, option="--minibroker-update-baseline").ret == 0
    result = explore(early)
    assert result.ret == 0
    result.stdout.fnmatch_lines(["*, 1 accepted*"])
    result.stdout.no_fnmatch_line("fixed;*")
    explore(held("lose-ack", SETTLE)).stdout.fnmatch_lines(["fixed;*", "  unproven*"])


WEB = """
from fastapi import BackgroundTasks, FastAPI
from service import send

def create(target):
    api = FastAPI()

    @api.post("/orders")
    def order(tasks: BackgroundTasks):
        tasks.add_task(send, target, 7, attempts=1)

    return api
"""
HINTS = "background task", "log line", "not connected again"


@pytest.mark.parametrize(
    ("act", "fault", "hints"),
    [
        ("send(broker, 7, attempts=1)", "nack", []),
        ("send(broker, 7, attempts=1)", "lose-publish", ["not connected again"]),
        ("TestClient(web.create(broker)).post('/orders')", "nack", ["background task"]),
        ("assert raising(lambda: send(broker, 7, attempts=1)) is None", "nack", ["log line"]),
    ],
    ids=["exception", "lost connection", "ASGI", "other line"],
)
def test_note_mentions_only_what_could_explain_it(explore, pytester, act, fault, hints):
    if "web" in act:
        if WINE:
            pytest.skip("the Python for Windows has no FastAPI")
        require_module("fastapi")
        pytester.makepyfile(web=WEB)
    tests = f"""
        {"import web; from fastapi.testclient import TestClient" * ("web" in act)}

        def raising(function):
            with suppress(MiniBrokerClientError):
                return function() and None
            return True

        def test_it(broker):
            {act}
            broker.assert_queue("orders", ready=1)
    """
    options = f"--minibroker-case={fault}:orders:1", "-Wignore"  # Starlette deprecates httpx
    result = explore(tests, *options, in_subprocess="web" in act)
    note = " ".join(result.stdout.str().split()).partition("Result:")[2].partition("Fault:")[0]
    assert (result.ret, [each for each in HINTS if each in note]) == (0, hints)
    assert "silent loss:" not in note
    assert "check that" in note
