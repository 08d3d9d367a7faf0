"""A failed rerun is a problem, with a few exceptions, and no finding hides another."""

from __future__ import annotations

import json
import re
from textwrap import dedent

import pytest

from minibroker.testing.explore import diagnosis
from minibroker.testing.explore.verdict import Facts, Verdict, decide

from ...support.platforms import requires

pytest_plugins = ["pytester"]
integration = pytest.mark.integration

SHOP = """
from contextlib import suppress
from minibroker_client import Queue
from minibroker_client.exceptions import MiniBrokerClientError
from service import connect, send

class Rows(set):
    def get(self, key):
        if key not in self:
            raise LookupError(key)

def wait_for_result(target, rows):
    with connect(target) as connection:
        try:
            rows or connection.drain_events(timeout=0)
        except TimeoutError:
            raise LookupError("no result")

def serve(target, handle, stop):
    while not stop.is_set():
        with suppress(MiniBrokerClientError), connect(target) as connection:
            connection.Consumer(Queue("orders"), callbacks=[handle]).consume()
            while not stop.is_set():
                with suppress(TimeoutError):
                    connection.drain_events(timeout=0.01)

def try_send(target, body, queue="orders"):
    with suppress(MiniBrokerClientError):
        send(target, body, queue, attempts=1)
        return True

def drain(target, handle, attempts):
    for _ in range(attempts):
        with suppress(MiniBrokerClientError), connect(target) as connection:
            on_message = lambda body, message: (handle(body), message.ack())
            connection.Consumer(Queue("orders"), callbacks=[on_message]).consume()
            with suppress(TimeoutError):
                connection.drain_events(timeout=1)
            return
"""
SERVED = """
import shop

@pytest.mark.broker_explore({options})
def test_it(broker, broker_consumer, put):
    rows, stop, channel = shop.Rows(), threading.Event(), broker.connect().channel()
    back = {{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orders"}}
    channel.declare_queue("later", durable=True, arguments=back)

    def handle(order, message):
        {handle}

    broker_consumer(shop.serve, broker, handle, stop, stop=stop.set)
    {act}
    broker.settle()
    {check}
"""
EARLY_ACK, LATE_ACK = "message.ack(), rows.add(order)", "rows.add(order), message.ack()"
INVOICE = "broker.assert_queue('invoices', bodies=[7])"
FORWARD = "message.ack() if shop.try_send(broker, order, 'invoices') else "


def served(handle=LATE_ACK, check="rows.get(7)", act="put(7)", options=""):
    return SERVED.format(handle=handle, check=check, act=act, options=options)


def posted(status):
    return served(act=f"assert (202 if shop.try_send(broker, 7) else {status}) == 202")


def drained(attempts, expiration=None):
    return dedent(f"""
        import shop

        def test_it(broker, broker_connection):
            rows = set()
            broker.connect().channel().declare_queue("orders", durable=True)
            broker_connection.Producer().publish(7, "orders", expiration={expiration})
            shop.drain(broker, rows.add, {attempts})
            assert rows == {{7}}
    """)


CRASH, RESTART = "crash-after-ack:orders:1", "restart-before-delivery:orders:1"
PAIRS = {
    "lookup that raises": (CRASH, "ack before the work", served(EARLY_ACK), served()),
    "wrapped timeout": (
        "nack:orders:1",
        "ignored nack",
        served(check="shop.wait_for_result(broker, rows)", act="shop.try_send(broker, 7)"),
        served(check="shop.wait_for_result(broker, rows)", act="send(broker, 7)"),
    ),
    "503": ("lose-publish:orders:1", "no retry", posted(202), posted(503)),
    "requeue": (
        "nack:invoices:1",
        "rejected",
        served(FORWARD + "message.reject()", INVOICE),
        served(FORWARD + "message.requeue()", INVOICE),
    ),
    "delayed retry": (
        "nack:invoices:1",
        "ignored nack",
        served(FORWARD + "message.ack()", INVOICE),
        served(
            FORWARD + "(send(broker, order, 'later', declare=[], expiration=60), message.ack())",
            INVOICE,
        ),
    ),
    "consumer that gives up": (RESTART, "left in queue", drained(1), drained(10**6)),
    "TTL that is no delay": (RESTART, "left in queue", drained(1, 60), drained(10**6, 60)),
}
"""A case, its cause, a test of broken code, and the same test of a correct twin."""


@pytest.fixture
def explore(explore, pytester):
    pytester.makepyfile(shop=SHOP)
    return explore


def problems_in(result):
    return set(re.findall(r"(?m)^\d+\. (.*)", result.stdout.str()))


@pytest.mark.parametrize(
    ("fact", "verdict", "overridden_by"),
    [
        ("has_rpc_error", Verdict.REPORTED, "is_down has_timed_out"),
        ("has_connection_error", Verdict.REPORTED, "is_down has_timed_out has_silent_loss"),
        ("noticed_failed_publish", Verdict.REPORTED, "is_down has_timed_out has_silent_loss"),
        ("finished_after_test", Verdict.TOO_EARLY, "is_down has_timed_out has_silent_loss"),
        ("awaits_timer", Verdict.DELAYED, "is_down has_silent_loss"),
        ("cannot_restart", Verdict.NOT_RESTARTABLE, ""),
    ],
)
def test_failure_is_a_problem_unless_an_exception_applies(fact, verdict, overridden_by):
    given = {fact: (lambda: True) if fact == "noticed_failed_publish" else True}
    assert (decide(Facts()), decide(Facts(**given))) == (Verdict.PROBLEM, verdict)
    for other in ("is_down", "has_timed_out", "has_silent_loss"):
        expected = Verdict.PROBLEM if other in overridden_by.split() else verdict
        assert decide(Facts(**given, **{other: True})) is expected


@integration
@pytest.mark.parametrize("name", PAIRS)
def test_broken_code_fails_and_its_correct_twin_passes(explore, name):
    case, cause, broken, correct = PAIRS[name]
    result = explore(broken, f"--minibroker-case={case}")
    result.stdout.fnmatch_lines([f"fault exploration found 1 problem: {cause}"])
    result = explore(correct)
    result.stdout.fnmatch_lines(["*: no problem found*"])
    assert result.ret == (name == "delayed retry")  # that test does not advance the clock


@integration
@pytest.mark.parametrize(("ack", "is_listed"), [("None", True), ("message.reject()", False)])
def test_ack_that_the_test_does_not_wait_for_is_listed_as_skipped(explore, ack, is_listed):
    tests = served(f"rows.add(order), {ack}", check="pass")
    result = explore(tests.replace("broker.settle()", "") if is_listed else tests)
    assert (
        "1 skipped: undecided in its test, because it ended before" in result.stdout.str()
    ) == is_listed


@integration
def test_pass_with_the_duplicate_still_in_a_delay_queue_is_reported(explore):
    delay = "rows and send(broker, order, 'later', declare=[], expiration=60)"
    result = explore(served(f"{delay}, {LATE_ACK}"), "--minibroker-case=lose-ack:orders:1")
    result.stdout.fnmatch_lines(["Note: unproven (orders)", "*To fix: advance the clock*"])


@pytest.mark.full
@pytest.mark.parametrize(("delay", "timeout", "status"), [(3, 30, 0), (60, 0.1, 1)])
def test_first_subscription_has_the_reconnect_timeout(explore, delay, timeout, status):
    tests = f"""
        import shop

        @pytest.mark.broker_explore(reconnect_timeout={timeout}, restart_downtime=0.3)
        def test_it(broker, request):
            def start_late():
                if broker.faults.happened:
                    shop.try_send(broker, "refused at first", "log")
                    stop.wait({delay})
                keep_consuming(broker, rows.add, "orders", stop)

            rows, stop, thread = set(), threading.Event(), threading.Thread(target=start_late)
            request.addfinalizer(lambda: (stop.set(), thread.join()))
            send(broker, 7)
            broker.faults._when_idle.wait()  # the restart
            thread.start()
            broker.settle(consumed=["orders"])
            assert rows == {{7}}
    """
    options = "--minibroker-case=restart-after-publish:orders:1", "-ominibroker_timeout=1"
    assert explore(tests, *options, in_subprocess=True).ret == status


@integration
def test_failure_is_a_problem_even_if_no_check_explains_it(explore, monkeypatch):
    monkeypatch.setattr(diagnosis, "CHECKS", ())
    result = explore(served(EARLY_ACK))
    assert (result.ret, problems_in(result)) == (1, {"unknown cause (orders)"})


@integration
@pytest.mark.parametrize(
    ("second", "mode", "hidden"),
    [
        ("start(rows.add, 'mail')", 2, set()),
        ("start(rows.add, 'mail')", 1, {"transient message (mail)"}),
        ("broker_consumer(consume, broker, rows.add, 'mail')", 2, {"no reconnect (mail)"}),
    ],
    ids=["no other bug", "in the same rerun", "another consumer"],
)
def test_accepted_finding_hides_no_other(explore, pytester, second, mode, hidden):
    entry = {"cause": "no reconnect", "subject": "orders", "tests": {}}
    (pytester.path / "minibroker-baseline.json").write_text(json.dumps({"findings": [entry]}))
    tests = f"""
        @pytest.mark.broker_explore(exclude_faults=["crash", "nack"])
        def test_it(broker, broker_consumer, start, put):
            rows = set()
            broker_consumer(consume, broker, rows.add)
            {second}
            send(broker, 8, "mail", delivery_mode={mode})
            broker.settle()
            put(7)
            broker.settle()
            assert rows == {{7, 8}}
    """
    result = explore(tests)
    assert (result.ret, problems_in(result)) == (bool(hidden), hidden)


@integration
@requires("SIGALRM")
@pytest.mark.parametrize("fault", ["lose-publish", "nack"])
def test_call_that_waits_for_its_retry_is_a_hang(explore, fault):
    others = [each for each in ("lose-publish", "lose-confirm", "nack", "restart") if each != fault]
    tests = f"""
        import shop

        @pytest.mark.broker_explore(rerun_timeout=0.5, exclude_faults={others})
        def test_it(broker):
            shop.try_send(broker, 7) or threading.Event().wait()
    """
    text = " ".join(explore(tests).stdout.str().split())
    assert ("1. hang (orders)" in text, "raise rerun_timeout" in text) == (True, True)
    assert "update-baseline" not in text


@integration
def test_baseline_with_another_cause_for_a_case_names_the_update(explore, pytester):
    tests = served(EARLY_ACK, options="allow_publish_errors=False")
    explore(tests, "--minibroker-update-baseline")
    path = pytester.path / "minibroker-baseline.json"
    path.write_text(path.read_text().replace("ack before the work", "error in the caller"))
    result = explore(tests)
    assert result.ret == 1
    result.stdout.fnmatch_lines(["to accept *, run again with --minibroker-update-baseline"])
    result.stdout.no_fnmatch_line("fixed;*")
    explore(tests, "--minibroker-update-baseline")
    assert explore(tests).ret == 0
