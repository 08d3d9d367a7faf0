"""A real worker and a real bridge with `drop_oldest`, during an outage."""

import threading
from contextlib import ExitStack

import pytest

from minibroker import Broker
from minibroker.common.file_urls import file_url
from minibroker_client import JobClient, Worker
from minibroker_client.bridge import Bridge, BridgeLink

from ..support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.integration
NUMBERS = range(60)
NEWEST = set(NUMBERS[-15:])


def body(number):
    return (b"%d" % number).ljust(20_000)


@pytest.fixture
def url(request, data):
    limits = {"disk_limit": "1MB", "drop_oldest": "jobs", "fsync": "never"}
    plain = file_url(str(data))
    if request.param == "file":
        yield f"{plain}?{'&'.join(map('='.join, limits.items()))}"
        return
    with Broker(data=data, **limits) as broker:
        broker.share()
        yield getattr(broker.listen(port=0), request.param, f"{plain}?shared=true")


@pytest.mark.parametrize("url", ["file", "shared"], indirect=True)
def test_newest_jobs_run_after_an_outage(url):
    worker, tried, done, is_over = Worker(url), threading.Semaphore(0), set(), threading.Event()

    @worker.handler("jobs", retries=1000, backoff=0.2)
    def upload(job):
        tried.release()
        if not is_over.is_set():
            raise ConnectionError("the network is down")
        done.add(int(job))

    with JobClient(url) as client, worker:
        for number in NUMBERS:
            client.send("jobs", body(number), timeout=TIMEOUT)
            assert tried.acquire(timeout=TIMEOUT)
        is_over.set()
        wait_until(lambda: done >= NEWEST)
    assert len(done) < len(NUMBERS)


@pytest.mark.parametrize("url", ["file", "shared", "url"], indirect=True)
def test_stalled_bridge_does_not_block_senders_and_then_forwards_its_messages(url):
    with ExitStack() as stack:
        central = stack.enter_context(Broker())
        central.connect().channel().declare_queue("jobs")
        client = stack.enter_context(JobClient(url))
        client.send("jobs", body(0))
        link = BridgeLink(
            name="up", source=url, queue="jobs", target=central, exchange="",
            interval_start=0.01, interval_max=0.01, lag_interval=0.01,
        )  # fmt: skip
        bridge = stack.enter_context(Bridge(link))
        wait_until(lambda: bridge.health()["up"].forwarded)
        with central._lock:
            central._model.flow_control.block("memory", lambda: "an alarm")
        for number in NUMBERS[1:]:
            client.send("jobs", body(number), timeout=TIMEOUT)
        with central._lock:
            central._model.flow_control.unblock("memory")
        wait_until(lambda: not (up := bridge.health()["up"]).lag and up.forwarded == len(NUMBERS))
        channel = central.connect().channel()
        received = iter(lambda: channel.get("jobs", no_ack=True), None)
        assert [int(each.entry.message.body) for each in received] == list(NUMBERS)
