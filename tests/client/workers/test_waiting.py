"""Where and for how long a job waits for a slot, on injected time."""

import asyncio
from functools import partial

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import Queue, aio

from .flavours import publish
from .simulation import SimulatedLoop, disconnect


class Site:
    """A broker and workers whose jobs sleep for the seconds in their bodies."""

    def __init__(self, broker, runner):
        self.broker, self.run, self.workers = broker, runner.run, []
        self.starts = []
        """The queue, second and redelivered flag of each run."""

    def start(self, queues="ab", limits=None, **options):
        worker = aio.Worker(self.broker, **options)
        for queue in queues:
            limit = (limits or {}).get(queue)
            worker.handler(queue, pass_message=True, concurrency=limit)(self.handle)
        self.workers.append(worker)
        self.run(worker.start())
        return worker

    async def handle(self, message):
        now = round(asyncio.get_running_loop().time())
        self.starts.append((message.routing_key, now, message.redelivered))
        if message.headers.get("ack early"):
            message.ack()
        await asyncio.sleep(message.payload)

    def send(self, queue, *seconds, **properties):
        publish(self.broker, *seconds, routing_key=queue, **properties)
        self.wait(0.01)

    def wait(self, seconds):
        self.run(asyncio.sleep(seconds))

    def ready(self, queue):
        return self.broker.vhosts["/"].queues[queue].message_count


@pytest.fixture
def site():
    clock = ManualClock()
    with (
        Broker(clock=clock, profile="rabbitmq-4.2") as broker,
        asyncio.Runner(loop_factory=partial(SimulatedLoop, clock)) as runner,
    ):
        yield (site := Site(broker, runner))
        for worker in site.workers:
            runner.run(worker.stop(0))


@pytest.fixture
def rabbitmq(site):
    site.broker._model.stands_in_for_rabbitmq = True
    return site


@pytest.mark.parametrize("queues", ["a", "ab"])
@pytest.mark.parametrize("prefetch", [0, 3])
def test_prefetch_is_the_number_of_jobs_ahead_of_the_slots(site, queues, prefetch):
    site.start(queues, concurrency=2, prefetch=prefetch)
    for queue in queues:
        site.send(queue, *[9] * 10)
    assert len(site.starts) == 2
    assert sum(10 - site.ready(each) for each in queues) == 2 + prefetch


@pytest.mark.parametrize("prefetch", [-1, 1.5, None, True, 65536])
def test_invalid_prefetch_is_explained(prefetch):
    with pytest.raises(ValueError, match="prefetch must be an integer"):
        aio.Worker("memory://", prefetch=prefetch)


def test_prefetched_jobs_of_limited_handlers_do_not_keep_a_slot_empty(site):
    site.start("abc", {"a": 1, "b": 1}, concurrency=3, prefetch=2)
    for queue in "abc":
        site.send(queue, *[9] * 5)
    assert site.starts == [(queue, 0, False) for queue in "abc"]


def test_early_ack_causes_at_most_one_hand_back(site):
    site.start("abc")
    site.send("a", 100, headers={"ack early": True})
    for queue in "abc":
        site.send(queue, *[100] * 3)
    site.wait(1000)
    assert [second for _, second, _ in site.starts] == list(range(0, 1000, 100))
    assert sum(is_redelivered for *_, is_redelivered in site.starts) <= 1


@pytest.mark.parametrize(("ttl", "runs"), [(9, 0), (11, 1)])
def test_job_that_has_overtaken_another_still_expires(site, ttl, runs):
    site.start(["a", Queue("b", max_priority=5)])
    site.send("a", 10)
    site.send("b", 1)
    site.send("b", 1, priority=5, expiration=ttl)
    site.wait(20)
    assert len(site.starts) == 2 + runs


def test_job_stays_in_its_queue_while_its_slot_is_out_of_service(site):
    executor = site.start("a")._run._executor
    site.send("a", 1, 1)
    executor.on_capacity(0)
    site.wait(60)
    assert site.ready("a") == 1
    executor.on_capacity(1)
    site.wait(1)
    assert site.starts == [("a", 0, False), ("a", 60, False)]


@pytest.mark.parametrize(
    ("options", "other_starts_at", "expected"),
    [
        ({}, 0, (5, True)),
        ({}, 11, (15, True)),
        ({"max_wait": 2}, 0, (2, True)),
        ({"max_wait": 30}, 0, (30, True)),
        ({"max_wait": None}, 0, (100, False)),
    ],
)
def test_idle_worker_gets_a_held_job(rabbitmq, options, other_starts_at, expected):
    rabbitmq.start(**options)
    rabbitmq.send("a", 100)
    rabbitmq.send("b", 1)
    rabbitmq.wait(other_starts_at)
    rabbitmq.start("b")
    rabbitmq.wait(200)
    assert rabbitmq.starts[1:] == [("b", *expected)]


@pytest.mark.parametrize("options", [{}, {"max_wait": None}])
@pytest.mark.parametrize(("ttl", "runs"), [(9, 0), (11, 1)])
def test_held_job_starts_only_within_the_ttl_of_its_queue(rabbitmq, options, ttl, runs):
    rabbitmq.start(["a", Queue("b", message_ttl=ttl)], **options)
    rabbitmq.send("a", 10)
    rabbitmq.send("b", 1)
    rabbitmq.wait(20)
    assert len(rabbitmq.starts) == 1 + runs


def test_waiting_does_not_use_up_the_consumer_timeout(rabbitmq):
    timeout = {"x-consumer-timeout": 5000}
    rabbitmq.start([Queue(name, queue_arguments=timeout) for name in "abc"], concurrency=2)
    for queue in "abc":
        rabbitmq.send(queue, *[4] * 4)
    rabbitmq.wait(60)
    assert sorted(queue for queue, *_ in rabbitmq.starts) == sorted("abc" * 4)


def test_job_that_resets_pass_between_workers_is_no_suspect(site, caplog):
    workers = [site.start("a", concurrency=8) for _ in range(2)]
    site.send("a", 100)
    for worker in workers * 4:
        site.wait(5)
        disconnect(worker)
    site.wait(4000)
    assert len(site.starts) == 9
    assert "may have crashed" not in caplog.text
    assert site.ready("a.dead") == site.ready("a.crashes") == 0
