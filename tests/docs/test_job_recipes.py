"""The recipes of docs/jobs/recipes.md keep their promises."""

import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from itertools import pairwise
from threading import Event
from types import SimpleNamespace

import pytest

from minibroker import Broker
from minibroker.__main__ import main
from minibroker.shared import stop_if_idle
from minibroker_client import Connection, JobClient, Queue, Worker

from ..client.workers.urls import job_url  # noqa: F401 -- a fixture
from ..support.platforms import requires
from ..support.waiting import TIMEOUT, wait_until
from .manual import example, write_files

PAGE = "docs/jobs/recipes.md"
PAGE_URL = re.compile(r'"(?:file:queue-data|amqp://localhost/)"')
USAGE = re.compile(r"^with client, worker:.*", re.MULTILINE | re.DOTALL)
NO_BACKOFF = {"retries=": "backoff=0, retries="}

MINIBROKER = ["memory", "file", pytest.param("amqp", marks=pytest.mark.integration)]
on_minibroker = pytest.mark.parametrize("url", MINIBROKER, indirect=True)
with_job_calls = pytest.mark.parametrize("url", [*MINIBROKER, "postgresql"], indirect=True)
on_any_url = pytest.mark.parametrize("url", [*MINIBROKER, "postgresql", "rabbitmq"], indirect=True)


class Recipe(SimpleNamespace):
    """The variables of a recipe. Its `print` stands for a job's work, and calls `work`."""

    def __init__(self, url):
        super().__init__(TEST_URL=url, done=[], work=lambda: None, print=self._record)

    def _record(self, *words):
        self.done.append(words[-1])
        self.work()

    def load(self, containing, edits=None):
        """Run an example on the test's URL, up to the lines that start its worker."""
        code = USAGE.sub("", PAGE_URL.sub("TEST_URL", example(PAGE, containing)))
        for old, new in (edits or {}).items():
            assert old in code
            code = code.replace(old, new)
        exec(code, vars(self))
        return self


@pytest.fixture
def recipe(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Connection(url) as connection:
        connection.connect()  # keeps an in-process broker open while a worker restarts
        yield Recipe(url)


def fail():
    raise ConnectionError("the service is down")


def fail_once(recipe):
    recipe.work = lambda: len(recipe.done) > 1 or fail()


def add_echo(worker):
    worker.handler("echo")(lambda body: body)


def run_command(containing, url, page=PAGE):
    arguments = shlex.split(example(page, containing).partition("--url")[0])[1:]
    assert main([*arguments, "--url", url]) == 0


def test_the_command_for_cron_sends_a_job_to_a_worker():
    received = []
    with Broker() as broker, broker.listen(port=0, management=0) as server:
        worker = Worker(server.url)
        worker.handler("reports")(received.append)
        with worker:
            run_command("minibroker publish", server.management_url, "docs/jobs/schedules.md")
            assert wait_until(lambda: received) == [{"kind": "daily"}]


@on_minibroker
def test_the_rate_limit_spaces_the_calls(recipe):
    times = []
    recipe.work = lambda: times.append(time.perf_counter())
    with recipe.load("PER_SECOND").worker, JobClient(recipe.TEST_URL) as client:
        client.send_many("sms", [{"to": number} for number in range(3)])
        wait_until(lambda: len(times) == 3)
    assert min(later - earlier for earlier, later in pairwise(times)) > 0.08


@on_any_url
def test_the_pause_of_the_rate_limit_takes_one_slot(recipe):
    pauses, finish = [], Event()
    recipe.load("PER_SECOND")
    recipe.time = SimpleNamespace(sleep=lambda seconds: pauses.append(seconds) or finish.wait())
    add_echo(recipe.worker)
    with recipe.worker, JobClient(recipe.TEST_URL) as client, ExitStack() as stack:
        stack.callback(finish.set)
        client.send_many("sms", [{"to": number} for number in range(8)])
        wait_until(lambda: pauses)
        assert client.call("echo", 7) == 7
        assert pauses == [0.1]


@on_any_url
def test_a_job_runs_only_before_its_deadline_also_in_a_retry(recipe):
    recipe.load("def send_code", NO_BACKOFF)
    times = [101, 99, 101, 99]
    recipe.time = SimpleNamespace(time=partial(times.pop, 0))
    fail_once(recipe)
    with recipe.client as client, recipe.worker:
        for name, checks_left in [("late", 3), ("late in its retry", 1), ("in time", 0)]:
            client.send("login-codes", {"to": name, "deadline": 100})
            wait_until(lambda: len(times) == checks_left)  # noqa: B023 -- called now
    assert recipe.done == ["late in its retry", "in time"]


def test_only_failed_jobs_expire_after_seven_days(broker, broker_clock):
    run_command("declare policy", broker.listen(port=0, management=0).management_url)
    worker = Worker(broker.url)
    worker.handler("login-codes")(lambda _: fail())
    with JobClient(broker.url) as client:
        with worker:
            client.send("login-codes", "fails")
            broker.settle()
        client.send("login-codes", "waits")
        broker_clock.advance(7 * 24 * 3600 - 1)
        assert [job.body for job in client.jobs("login-codes")] == ["waits", "fails"]
        broker_clock.advance(2)
        assert [job.body for job in client.jobs("login-codes")] == ["waits"]


def test_the_policy_can_be_declared_in_a_data_directory(tmp_path, capsys):
    Broker(data=tmp_path).close()
    run_command("declare policy", tmp_path.as_uri())
    capsys.readouterr()
    main(["policies", "--url", tmp_path.as_uri()])
    assert "604800000" in capsys.readouterr().out


@pytest.mark.broker(expected_errors=ConnectionError)
def test_a_queues_ttl_excludes_the_delay_and_restarts_with_a_retry(broker, broker_clock):
    queue, runs = Queue("login-codes", message_ttl=600), []
    worker = Worker(broker.url)
    worker.handler(queue, retries=1, backoff=3600)(lambda body: runs.append(body) or fail())
    with worker, JobClient(broker.url) as client:
        client.send(queue, "code", delay=3600)
        broker_clock.advance("3h")
    assert runs == ["code", "code"]


@with_job_calls
def test_retry_now_replaces_only_the_jobs_that_wait_for_a_retry(recipe):
    worker = Worker(recipe.TEST_URL)
    worker.handler("webhooks", retries=1, backoff=3600)(lambda _: fail())
    with JobClient(recipe.TEST_URL) as client:
        with worker:
            original = client.send("webhooks", "failing", headers={"tenant": "a"})
            wait_until(lambda: client.job_counts("webhooks")["retrying"])
        client.send("webhooks", "later", delay=3600)
        assert not client.retry("webhooks", original)
        recipe.load('state="retrying"')
        later, copy = client.jobs("webhooks")
    assert (later.state, copy.state) == ("delayed", "ready")
    assert (copy.body, copy.headers, copy.attempts) == ("failing", {"tenant": "a"}, 0)


@with_job_calls
@pytest.mark.parametrize(
    ("status", "header", "postponed", "state", "delay"),
    [
        (200, "", 0, None, None),
        (429, "900", 0, "delayed", 900),
        (429, "Tue, 05 Jan 2027 10:00:00 GMT", 9, "delayed", 60),
        (429, "900", 10, "failed", None),
    ],
    ids=["delivered", "seconds", "date", "too often"],
)
def test_status_429_postpones_a_job(recipe, status, header, postponed, state, delay):
    httpx = pytest.importorskip("httpx")
    recipe.load("Retry-After", NO_BACKOFF)
    request = httpx.Request("POST", "http://127.0.0.1/")
    response = httpx.Response(status, headers={"Retry-After": header}, request=request)
    recipe.httpx = SimpleNamespace(post=lambda *_, **__: response)
    with recipe.client as client:
        with recipe.worker:
            sent = client.send("webhooks", {"url": "", "event": 1, "postponed": postponed})
            wait_until(lambda: not (job := client.job("webhooks", sent)) or job.state == "failed")
        jobs = list(client.jobs("webhooks"))
    assert [job.state for job in jobs] == ([state] if state else [])
    if delay:
        assert jobs[0].body["postponed"] == postponed + 1
        assert delay - 30 < (jobs[0].due - datetime.now(UTC)).total_seconds() <= delay + 1


@pytest.mark.parametrize(
    ("parts", "done", "failed"), [(["tea", "coffee"], [9], 0), (["tea", 7], [], 1)]
)
def test_the_last_job_waits_for_all_of_its_parts(broker, broker_clock, parts, done, failed):
    recipe = Recipe(broker.url).load("def add_up")
    with recipe.client as client, recipe.worker:
        client.send("totals", client.send_many("lengths", parts, delay=7))
        broker_clock.advance(6)
        assert recipe.done == []
        broker_clock.advance(60)
        assert (recipe.done, client.job_counts("totals")["failed"]) == (done, failed)


@pytest.mark.integration
@requires("support from Celery")
def test_celery_runs_the_chain_and_the_schedule(tmp_path):
    write_files(PAGE, tmp_path)
    shop, log = tmp_path / "shop.py", tmp_path / "log"
    shop.write_text(shop.read_text().replace('"schedule": 300', '"schedule": 0.2'))
    celery = [sys.executable, "-m", "celery", "-A", "shop"]
    with ExitStack() as stack:
        stack.callback(stop_if_idle, tmp_path / "queue")
        output = stack.enter_context(log.open("w"))
        for arguments in (["worker", "--pool=threads", "--without-mingle"], ["beat"]):
            process = subprocess.Popen([*celery, *arguments], cwd=tmp_path, stderr=output)
            stack.enter_context(process)
            stack.callback(process.kill)
        result = subprocess.check_output([sys.executable, shop], cwd=tmp_path, timeout=TIMEOUT)
        assert result.split() == [b"7"]
        wait_until(lambda: "cleaning up" in log.read_text())
