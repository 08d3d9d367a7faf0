"""Results, unique jobs, schedules and batches survive `kill -9` of workers and of the broker."""

import random
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import pairwise

import pytest

from minibroker_client import JobClient

from ...support.ports import free_ports
from ...support.waiting import TIMEOUT, wait_until
from .flavours import state_of
from .urls import job_url  # noqa: F401 -- a fixture

pytestmark = pytest.mark.integration
WORKER = """
import os, sys, time
from minibroker_client import Worker, progress
url, ledger = sys.argv[1], open(sys.argv[2], "a", buffering=1)
options = {"lease": 1} if url.startswith("postgresql") else {}
worker = Worker(url, concurrency=4, transport_options=options)

def record(*words):
    ledger.write(" ".join(map(str, words)) + "\\n")

@worker.handler("single", keep=3600, max_crashes=None, concurrency=2)
def single(number):
    record("single", number)
    progress(1)
    time.sleep(0.004)
    return 2 * number

@worker.handler("batched", keep=3600, batch=8, max_crashes=None)
def batched(numbers):
    time.sleep(0.016)
    return [2 * each for each in numbers]

@worker.handler("ticks", schedule=0.02, keep=3600, max_crashes=None)
def tick(due):
    record("tick", round(due.timestamp() * 1000))

@worker.handler("poison", batch=4, batch_wait=0.2, keep=3600, max_crashes=2)
def poison(names):
    return os._exit(9) if "poison" in names else names

worker.run()
"""
SERVER = """
import sys, threading
from minibroker import Broker
Broker(data=sys.argv[1]).listen("127.0.0.1", port=int(sys.argv[2]))
threading.Event().wait()
"""


class Program:
    def __init__(self, stack, source, *arguments):
        self._command = [sys.executable, "-c", source, *map(str, arguments)]
        self.start()
        stack.callback(self.kill)

    def start(self):
        self.process = subprocess.Popen(self._command, stderr=subprocess.DEVNULL)

    def kill(self):
        self.process.kill()
        self.process.wait(TIMEOUT)


def entries(ledger, kind):
    lines = ledger.read_text().split("\n")[:-1] if ledger.exists() else []
    return [int(line.split()[1]) for line in lines if line.startswith(kind)]


def run_with_kills(url, ledger, workers, victims, rounds):
    """Send each job twice while programs are killed, and check the results and the ledger."""
    choose, sent = random.Random(7).choice, 0
    with JobClient(url) as client:
        for _ in range(rounds):
            numbers, sent = range(sent, sent + 60), sent + 60
            for queue in ("single", "batched") * 2:
                options = {"message_id": str, "unique": "unfinished", "delay": 0.1}
                client.send_many(queue, numbers, **options)
            wait_until(lambda half=sent - 30: len({*entries(ledger, "single")}) > half)
            (victim := choose(victims)).kill()
            victim.start()
        for queue in "single", "batched":
            wait_until(lambda queue=queue: client.job_counts(queue)["done"] == sent)
            results = sorted((int(job.message_id), job.result) for job in client.jobs(queue))
            assert results == [(number, 2 * number) for number in range(sent)]
        count = len(entries(ledger, "tick"))
        wait_until(lambda: len(entries(ledger, "tick")) > count + 3)
        for each in workers:
            each.kill()
        ticks, jobs = entries(ledger, "tick"), list(client.jobs("ticks"))
    assert Counter(job.state == "done" for job in jobs)[False] == 1, "one run is unfinished"
    assert len({job.message_id for job in jobs}) == len(jobs) >= len({*ticks})
    # Only a run that a kill has interrupted is repeated.
    assert sum(earlier >= later for earlier, later in pairwise(ticks)) <= 2 * rounds


@pytest.mark.parametrize(
    "url",
    [
        "amqp",
        *(
            pytest.param(it, marks=pytest.mark.full)
            for it in ("minibroker", "shared", "postgresql")
        ),
    ],
    indirect=True,
)
def test_killed_workers_lose_and_multiply_nothing(url, tmp_path):
    with ExitStack() as stack:
        workers = [Program(stack, WORKER, url, tmp_path / "ledger") for _ in range(2)]
        run_with_kills(url, tmp_path / "ledger", workers, workers, rounds=4)


@pytest.mark.full
@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
def test_killed_broker_loses_and_multiplies_nothing(scheme, tmp_path):
    with ExitStack() as stack:
        server = Program(stack, SERVER, tmp_path / "data", port := free_ports(1)[0])
        url = f"{scheme}://127.0.0.1:{port}"
        workers = [Program(stack, WORKER, url, tmp_path / "ledger") for _ in range(2)]
        run_with_kills(url, tmp_path / "ledger", workers, [server], rounds=5)


@pytest.mark.full
@pytest.mark.parametrize("url", ["amqp"], indirect=True)
def test_only_the_job_that_kills_its_batch_fails(url, tmp_path):
    with ExitStack() as stack, JobClient(url) as client:
        names = client.send_many("poison", ["a", "poison", "b", "c"], message_id=str)
        worker = Program(stack, WORKER, url, tmp_path / "ledger")

        def has_ended():
            if worker.process.poll() is not None:
                worker.start()
            states = [state_of(client, "poison", each) for each in names]
            return {*states} <= {"done", "failed"} and states

        assert wait_until(has_ended) == ["done", "failed", "done", "done"]
