"""A Celery application in a module works in every test, and its task errors can fail a test."""

from __future__ import annotations

import pytest

from ...support.platforms import needs_socket_owners

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

TASKS = """
import pathlib, time
from celery import Celery
from celery.exceptions import Ignore

app = Celery("tasks", broker="amqp://localhost")

@app.task(bind=True, autoretry_for=[KeyError], max_retries=1, default_retry_delay=0)
def charge(task, failures):
    if task.request.retries < failures:
        raise KeyError("no card")
    return "charged"

@app.task
def touch(path):
    if not path:
        raise Ignore
    time.sleep(0.2)
    pathlib.Path(path).touch()
"""
HEAD = """
import sys, minibroker, pytest
from celery.contrib.testing.worker import start_worker
from tasks import app, charge, touch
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
PROCESS = "if run.process([*command, '--without-mingle'], consumes=['celery'], env={}):"
OUTCOMES = """
def test_raises(): charge.delay(2)
def test_succeeds(): charge.delay(0)
def test_succeeds_on_retry(): charge.delay(1)
def test_fails_by_itself(): assert not charge.delay(2)
def test_eager(): assert charge.apply([2]).failed()
@pytest.mark.broker_allow_task_errors
def test_allowed(): charge.delay(2)
def test_countdown(): charge.apply_async([2], countdown=600)
"""
SETTLES = """
def test_settle_waits_for_the_work_after_the_ack(broker_server, tmp_path):
    touch.delay(str(tmp_path / "done"))
    broker_server.settle()
    assert (tmp_path / "done").exists()
"""
OPTION = "-ominibroker_fail_on_task_error=true"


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
    "start", [THREAD, pytest.param(PROCESS, marks=needs_socket_owners)], ids=["thread", "process"]
)
def test_option_fails_only_a_test_whose_task_fails_for_good(run, start):
    result = run(WORKER.format(start=start) + SETTLES + OUTCOMES, OPTION, "-ominibroker_timeout=30")
    result.assert_outcomes(passed=6, failed=2)
    report = ["the task tasks.charge raised KeyError('no card')", '*raise KeyError("no card")']
    result.stdout.fnmatch_lines(["*_ test_raises _*", *report, "*_ test_fails_by_itself*", *report])


@pytest.mark.full
def test_task_errors_are_ignored_by_default(run):
    run(WORKER.format(start=THREAD) + OUTCOMES).assert_outcomes(passed=6, failed=1)


@pytest.mark.full
@needs_socket_owners
def test_worker_without_events_does_not_pass_unchecked(run):
    worker = WORKER.format(start=PROCESS.format({"CELERY_WORKER_TASK_EVENTS": ""}))
    result = run(worker + OUTCOMES, OPTION, "-ktest_raises", "-ominibroker_timeout=1")
    result.stdout.fnmatch_lines(["*the worker sent no task events*", "*1 failed*"])


@pytest.mark.full
@needs_socket_owners
def test_task_that_reports_no_end_does_not_fail_its_test(run):
    test = "def test_it(broker_server): touch.delay(''), broker_server.settle()"
    run(WORKER.format(start=PROCESS) + test, OPTION).assert_outcomes(passed=1)
