"""A Celery application in a module works in every test, and a task's exception fails its test."""

from __future__ import annotations

import pytest

from ...support.platforms import needs_socket_owners, requires

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

TASKS = """
import pathlib, time
from celery import Celery
from celery.exceptions import Ignore, Reject

app = Celery("tasks", broker="amqp://localhost")

@app.task(bind=True, autoretry_for=[KeyError], max_retries=1, default_retry_delay=0)
def charge(task, failures):
    if task.request.retries < failures:
        raise KeyError("no card")
    return "charged"

@app.task(acks_late=True)
def reject():
    raise Reject("no stock", requeue=False)

@app.task(bind=True)
def loses_retry(task):
    raise task.retry(args=[object()])

@app.task(autoretry_for=[KeyError], default_retry_delay=600)
def retries_later():
    raise KeyError("no bank")

@app.task(bind=True)
def polls(task):
    raise task.retry(countdown=600)

class Declined(LookupError):
    def __repr__(self):
        return "the card was declined"

@app.task
def decline():
    raise Declined

@app.task
def touch(path):
    if not path:
        raise Ignore
    time.sleep(0.2)
    pathlib.Path(path).touch()
"""
HEAD = """
import os, sys, time, minibroker, pytest
from celery.contrib.testing.worker import start_worker
from tasks import app, Declined, charge, decline, loses_retry, polls, reject, retries_later, touch
"""
TWO_TESTS = """
app.conf.result_backend = "rpc://"

@pytest.mark.parametrize("repeat", range(2))
@pytest.mark.parametrize("fixture", ["broker", "broker_vhost", "broker_localhost"])
def test_it(request, broker, fixture, repeat):
    target = request.getfixturevalue(fixture)
    app.conf.broker_url = target.url if target else "amqp://localhost"
    result = charge.delay(0)
    app.control.revoke("another task")
    (target or broker).assert_queue("celery", ready=1)
    with start_worker(app, perform_ping_check=False):
        assert result.get(timeout=30) == "charged"

def test_pool_of_an_open_broker_is_kept(broker):
    app.conf.broker_url = broker.url
    pool = app.pool
    with type(broker)() as other, broker.fresh_vhost():
        assert other.url
    assert app.pool is pool
"""
IN_PROCESS = """
from minibroker.kombu import reset, use
app.conf.update(broker_url="minibroker+memory://", result_backend="rpc://")
results = []  # a result cancels its consumer when it is collected

def charge_once():
    with start_worker(app, perform_ping_check=False):
        results.append(charge.delay(0))
        assert results[-1].get(timeout=10) == "charged"

def test_in_process_first(broker):
    with use(broker):
        charge_once()

def test_url_afterwards(broker, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", broker.url)
    charge_once()

@pytest.mark.parametrize("fixture", ["broker", "broker", "broker_server", "broker_server"])
def test_use(request, fixture):
    with use(request.getfixturevalue(fixture)):
        charge_once()

def test_reset():
    charge_once()
    consumer = app.backend.result_consumer._consumer
    with use(minibroker.Broker(), "another"):
        assert app.backend.result_consumer._consumer is consumer
    reset()
    charge_once()
"""
WORKER = """
@pytest.fixture(scope="session", autouse=True)
def worker(broker_server):
    app.conf.broker_url = url = broker_server.url
    command = [sys.executable, "-m", "celery", "-A", "tasks", "-b", url, "worker", "-Psolo"]
    with broker_server.consumers() as run:
        {start}
            yield
"""
THREAD = "with start_worker(app, perform_ping_check=False):"
PREFORK = "with start_worker(app, perform_ping_check=False, pool='prefork', concurrency=1):"
PROCESS = "if run.process([*command, '--without-mingle'], consumes=['celery'], env={}):"
OUTCOMES = """
def test_raises(): charge.delay(2)
def test_succeeds(): charge.delay(0)
def test_succeeds_on_retry(): charge.delay(1)
def test_fails_by_itself(): assert not charge.delay(2)
def test_eager(): assert charge.apply([2]).failed()
@pytest.mark.broker(expected_errors=LookupError)
def test_expected(): charge.delay(2)
@pytest.mark.broker(expected_errors=(OSError, ValueError))
def test_other_error_expected(): charge.delay(2)
def test_unregistered(): app.send_task("tasks.missing")
def test_rejects(): reject.delay()
def test_retry_that_cannot_be_sent(): loses_retry.delay()
@pytest.mark.broker(expected_errors=Declined)
def test_error_with_its_own_repr(): decline.delay()
def test_countdown(): charge.apply_async([2], countdown=600)
def test_pending_retry_of_an_exception(): retries_later.delay()
def test_pending_retry_without_an_exception(): polls.delay()
"""
SETTLES = """
def test_settle_waits_for_the_work_after_the_ack(broker_server, tmp_path):
    touch.delay(str(tmp_path / "done"))
    broker_server.settle()
    assert (tmp_path / "done").exists()
"""
RESULTS = """
from celery import chain, chord, group, signals
app.conf.result_backend = "cache+memory://"

def finished(result):
    while not result.ready():
        time.sleep(0.01)
    return result

def raises(result):
    with pytest.raises(Exception, match="no card"):
        result.get(timeout=30, interval=0.01)

def test_get(): raises(charge.delay(2))
def test_value(): assert charge.delay(2).get(propagate=False, interval=0.01).args == ("no card",)
def test_state(): assert finished(charge.delay(2)).state == "FAILURE"
def test_by_id(): assert finished(app.AsyncResult(charge.delay(2).id)).failed()
def test_chain(): raises(chain(charge.si(2), charge.si(0))())
def test_group(): raises(group(charge.si(2), charge.si(2))())
def test_state_of_a_retry():
    result = retries_later.delay()
    while result.state != "RETRY":
        time.sleep(0.01)

def fail(*arguments, **options):
    raise ZeroDivisionError

@app.task
def errback(request, error, traceback): fail()
@app.task(on_success=fail)
def bad_success(): pass
@app.task(on_failure=fail)
def bad_failure(): raise KeyError

@pytest.mark.broker(expected_errors=KeyError)
def test_red_errback(): charge.apply_async([2], link_error=errback.s())
def test_red_on_success(): bad_success.delay()
def test_red_on_failure(): bad_failure.delay()
@pytest.mark.broker(expected_errors=ZeroDivisionError)
def test_expected_in_a_hook(): bad_success.delay()
def test_red_signal_handler(request):
    request.addfinalizer(lambda: signals.task_prerun.disconnect(fail))
    signals.task_prerun.connect(fail)
    charge.delay(0)

def test_red_if_only_awaited(): finished(charge.delay(2))
def test_red_if_another_is_retrieved(): charge.delay(2), raises(charge.delay(2))
def test_red_if_the_worker_retrieves(): finished(chord([charge.si(2)], charge.si(0))())
"""
LATE_WORKER = """
import threading
from celery.worker import state
from celery.worker.request import Request
from minibroker.testing.waiting.deadline import Deadline

def test_it(monkeypatch):
    cpu, create, pause = threading.Event(), Request.__init__, Deadline.pause
    def create_late(*arguments, **options):
        cpu.wait(10)
        create(*arguments, **options)
    monkeypatch.setattr(Request, "__init__", create_late)
    monkeypatch.setattr(Deadline, "pause", lambda self: cpu.set() or pause(self))
    decline.delay()

@app.task(rate_limit="1/h")
def limited(): pass

def test_task_that_the_worker_holds_back(broker_server, monkeypatch):
    limited.delay(), limited.delay(), touch.delay("done")
    while not os.path.exists("done") or state.reserved_requests:
        time.sleep(0.01)
    monkeypatch.delattr(Deadline, "pause")  # a wait would fail
"""
WITHOUT_FIXTURE = """
from minibroker.kombu import use
from minibroker.testing import TestBroker
app.conf.broker_url = "minibroker+memory://"

def charge_on(broker):
    with broker, use(broker), start_worker(app, perform_ping_check=False):
        charge.delay(2)
        broker.settle()

def test_unexpected():
    with pytest.raises(AssertionError, match="(?s)raised KeyError.*expected_errors=KeyError"):
        charge_on(TestBroker())

def test_expected():
    charge_on(TestBroker(expected_errors=KeyError))

def test_task_of_another_broker(broker):
    broker.connect()
    app.conf.update(broker_url="memory://", broker_transport_options={"polling_interval": 0.01})
    with start_worker(app, perform_ping_check=False):
        charge.delay(2), touch.delay("done")
        while not os.path.exists("done"):
            time.sleep(0.01)
"""


@pytest.fixture
def run(project, pytester):
    pytester.makepyfile(tasks=TASKS)
    return lambda tests, *options: project.run_in_subprocess(HEAD + tests, "-Wignore", *options)


def test_application_reaches_the_broker_of_each_test(run):
    run(TWO_TESTS).assert_outcomes(passed=7)


def test_results_arrive_after_an_in_process_broker_is_replaced(run):
    run(IN_PROCESS).assert_outcomes(passed=7)


@pytest.mark.sample("process")
@pytest.mark.parametrize(
    "start",
    [
        pytest.param(THREAD, id="thread"),
        pytest.param(PREFORK, id="prefork", marks=requires("fork")),
        pytest.param(PROCESS, id="process", marks=needs_socket_owners),
    ],
)
def test_only_a_task_that_fails_for_good_fails_its_test(run, start):
    result = run(WORKER.format(start=start) + SETTLES + OUTCOMES, "-ominibroker_timeout=30")
    result.assert_outcomes(passed=9, failed=6)
    result.stdout.fnmatch_lines(["the task tasks.missing raised NotRegistered*"])
    result.stdout.fnmatch_lines(["*retries_later raised KeyError*", "Its retry had not finished*"])
    report = ["the task tasks.charge raised KeyError('no card')", '*raise KeyError("no card")']
    result.stdout.fnmatch_lines(["*_ test_raises _*", *report, "*_ test_fails_by_itself*", *report])


def test_retrieved_exception_is_expected_but_not_one_in_a_hook(run):
    result = run(WORKER.format(start=THREAD) + RESULTS, "-rf")
    result.assert_outcomes(passed=8, failed=7)
    assert all("::test_red_" in each for each in result.outlines if each.startswith("FAILED"))


def test_task_that_the_worker_has_not_read_yet_fails_its_own_test(run):
    result = run(WORKER.format(start=THREAD) + LATE_WORKER, "-ominibroker_timeout=30")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*_ test_it _*", "the task tasks.decline raised*"])


def test_broker_without_the_fixture_raises_when_it_closes(run):
    run(WITHOUT_FIXTURE).assert_outcomes(passed=3)


def test_former_option_names_its_replacement(project):
    result = project.run("", "-ominibroker_fail_on_task_error=true")
    result.stderr.fnmatch_lines(["*remove minibroker_fail_on_task_error*expected_errors=*"])


@pytest.mark.full
@needs_socket_owners
def test_worker_without_events_does_not_pass_unchecked(run):
    worker = WORKER.format(start=PROCESS.format({"CELERY_WORKER_TASK_EVENTS": ""}))
    result = run(worker + OUTCOMES, "-ktest_raises", "-ominibroker_timeout=1")
    result.stdout.fnmatch_lines(["*the worker sent no task events*", "*1 failed*"])


@pytest.mark.full
@needs_socket_owners
def test_task_that_reports_no_end_does_not_fail_its_test(run):
    test = "def test_it(broker_server): touch.delay(''), broker_server.settle()"
    run(WORKER.format(start=PROCESS) + test).assert_outcomes(passed=1)
