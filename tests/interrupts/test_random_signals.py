"""A desktop program with a worker loses and repeats no job when real signals interrupt it."""

import gc
import random
import signal
from collections import Counter
from contextlib import suppress
from itertools import count

import pytest

from minibroker_client import JobClient, Worker

from ..support.waiting import wait_until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.full,
    pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="requires interval timers"),
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),  # interrupted before that
    pytest.mark.filterwarnings("ignore::ResourceWarning"),  # a loop that was just being created
]
ROUNDS = 200
SIGNALS_PER_ROUND = 50
REPEAT = 10
"""Seconds until a second signal, because Python ignores an exception in a finalizer."""


@pytest.fixture
def alarm():
    previous = signal.signal(signal.SIGALRM, signal.default_int_handler)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, previous)


@pytest.mark.parametrize("store", ["memory", "file"])
def test_each_job_that_was_sent_runs_once(store, tmp_path, alarm):
    url = tmp_path.as_uri() if store == "file" else "memory://signals"
    delays, numbers, sent, handled = random.Random(1), count(), set(), Counter()
    worker = Worker(url)
    worker.handler("jobs")(lambda number: handled.update([number]))

    def send(number):
        client.send("jobs", number)
        sent.add(number)

    def send_until_interrupted():  # an interrupt can escape a `try` around a loop
        signal.setitimer(signal.ITIMER_REAL, delays.uniform(1e-5, 2e-3), REPEAT)
        for number in numbers:
            send(number)

    with JobClient(url) as client, worker:
        for _ in range(ROUNDS):
            for _ in range(SIGNALS_PER_ROUND):
                with suppress(KeyboardInterrupt):
                    send_until_interrupted()
            signal.setitimer(signal.ITIMER_REAL, 0)
            send(next(numbers))  # on a slow disk, hardly any other send ends before its signal
        client.send("jobs", -1)
        wait_until(lambda: -1 in handled, timeout=60)
    gc.collect()
    assert len(sent) > 100
    assert sent <= handled.keys()
    assert set(handled.values()) == {1}
