"""Opening releases only the first overdue messages, but no count or removal misses the rest."""

from __future__ import annotations

import json
import threading
from itertools import pairwise

import pytest

from minibroker import Broker, ManualClock
from minibroker.cli.remote.lists import QUEUE_FIELDS
from minibroker.errors import PreconditionFailed
from minibroker.management.node import Node
from minibroker.wire.amqp import spec
from minibroker_client import Connection, JobClient, Worker

from ...broker.restarts import persistent
from ...management.in_process import call
from ...server.amqp1.test_management import Manager, paired
from ...server.pair import Client, publish_frames
from ...support.waiting import TIMEOUT, wait_until
from .test_due_while_closed import StallingClock, dead_letter_to, ready

BACKLOG = 40
TO_OVERFLOW = {"dead-letter-exchange": "", "dead-letter-routing-key": "overflow"}


@pytest.fixture(params=["delayed", "classic retries", "quorum retries"])
def backlog(request, world, clock, monkeypatch):
    """Yield a broker whose timer thread is stalled, and which had `BACKLOG` overdue messages."""
    channel = world.channel()
    channel.declare_queue("dead", durable=True)
    channel.declare_queue("overflow", durable=True)
    world.broker.set_policy("overflow", "^dead$", TO_OVERFLOW)
    name = "dead.retry.1s" if "retries" in request.param else "q"
    monkeypatch.setattr("minibroker.core.directory.OVERDUE_AT_OPENING", 4)
    monkeypatch.setattr("minibroker.core.base.WORK_BATCH_SIZE", 2)
    if request.param == "delayed":
        kind = {"x-delayed-type": "fanout"}
        channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=kind)
        channel.bind_queue("dead", "later")
    else:
        arguments = dead_letter_to("dead", queue_type=request.param.split()[0], expires=2_000)
        channel.declare_queue(name, durable=True, arguments=arguments)
    for number in range(BACKLOG):
        properties = persistent(headers={"x-delay": 1 + number})
        if request.param == "delayed":
            channel.publish("later", "", b"%d" % number, properties)
        else:
            channel.publish("", name, b"%d" % number, persistent(expiration=str(1 + number)))
    channel.declare_queue("small", durable=True)
    channel.publish("", "small", b"", persistent(expiration="999"))
    world.close()
    late = StallingClock(clock.now() + 1_000)
    with Broker(data=world.files, clock=late) as broker:
        yield broker, late
        late.idle.set()


def test_a_backlog_arrives_in_order_after_opening(backlog) -> None:
    broker, late = backlog
    dead = broker.vhosts["/"].queues["dead"]
    assert dead.message_count == 4
    late.time += 5_000  # `x-expires` must wait for the backlog
    late.idle.set()
    wait_until(lambda: dead.message_count == BACKLOG)
    bodies = [each.body for each in broker.contents.peek("dead", count=BACKLOG).messages]
    assert bodies == [b"%d" % number for number in range(BACKLOG)]
    late.time += 5_000
    broker._run_due(late.time)
    assert set(broker.vhosts["/"].queues) == {"dead", "overflow", "small"}


@pytest.mark.parametrize("backlog", ["classic", "quorum"], indirect=True)
def test_all_expired_messages_are_dead_lettered_at_opening(backlog) -> None:
    broker, _ = backlog
    assert broker.vhosts["/"].queues["dead"].message_count == BACKLOG


def test_a_backlog_does_not_hold_up_a_small_queue(backlog) -> None:
    broker, _ = backlog
    assert broker.vhosts["/"].queues["small"].message_count == 0


def test_a_backlog_takes_turns_with_later_timers(backlog) -> None:
    broker, late = backlog
    dead, seen = broker.vhosts["/"].queues["dead"], []

    def busy(now: int) -> None:
        """Ask for one more turn until the backlog is gone, and let time pass."""
        seen.append(dead.message_count)
        late.time += 1
        if dead.message_count < BACKLOG:
            timer.set(now + 1)

    with broker._lock:
        timer = broker.timers.new(busy)
        late.time += 1
        timer.set(late.time)
    broker._run_due(late.time)
    assert max(after - before for before, after in pairwise([4, *seen, BACKLOG])) <= 2


def test_an_unfinished_backlog_survives_and_a_manual_clock_releases_all(backlog, world, clock):
    broker, late = backlog

    def resume_after_closing() -> None:
        wait_until(lambda: broker.closed)
        late.idle.set()

    threading.Thread(target=resume_after_closing).start()
    broker.close()
    clock.advance(1_000)
    assert ready(world) == {"dead": BACKLOG}


def in_process(broker):
    return broker.connect().channel()


def replies_to(client, method):
    """Send a method and then `basic.qos`, and return the first reply once both have arrived."""
    received = client.send(1, method, spec.BasicQos())

    def has_both():
        received.extend(client.read())
        return len(received) == 2

    wait_until(has_both)
    assert received[1].method == spec.BasicQosOk()
    return received[0].method


def over_amqp(method):
    return lambda broker: replies_to(Client(broker).open(1), method).message_count


def over_http(path, *keys, query=b""):
    def count(broker):
        response = call(Node(broker), "GET", path, names={"queue": "dead"}, query=query)
        found = json.loads(response.body)
        for key in keys:
            found = found[key]
        return found

    return count


def job_count(broker):
    with JobClient(broker) as client:
        return client.job_counts("dead")["ready"]


def purged_jobs(broker):
    with JobClient(broker) as client:
        return client.purge("dead", state="ready")


def qsize(broker):
    with Connection(broker) as connection:
        return connection.SimpleQueue("dead").qsize()


WHOLE_QUEUE = {
    "declare": lambda it: in_process(it).declare_queue("dead", durable=True).message_count,
    "passive declare": lambda it: in_process(it).declare_queue("dead", passive=True).message_count,
    "purge": lambda it: in_process(it).purge_queue("dead"),
    "delete": lambda it: in_process(it).delete_queue("dead"),
    "peek": lambda it: len(it.contents.peek("dead").messages),
    "move": lambda it: it.contents.move("dead", "small").count,
    "copy": lambda it: it.contents.copy("dead", "small").count,
    "qsize": qsize,
    "count jobs": job_count,
    "purge jobs": purged_jobs,
    "AMQP declare": over_amqp(spec.QueueDeclare("dead", passive=True)),
    "AMQP purge": over_amqp(spec.QueuePurge("dead")),
    "AMQP delete": over_amqp(spec.QueueDelete("dead")),
    "HTTP queue": over_http("/queues/{vhost}/{queue}", "messages_ready"),
    "HTTP queues": over_http("/queues", 0, "messages_ready"),
    "HTTP vhost": over_http("/vhosts/{vhost}", "messages_ready"),
    "HTTP vhosts": over_http("/vhosts", 0, "messages_ready"),
    "HTTP column": over_http("/vhosts", 0, "messages_ready", query=b"columns=messages_ready"),
    "HTTP overview": over_http("/overview", "queue_totals", "messages_ready"),
    "HTTP all columns": over_http("/overview", "queue_totals", "messages_ready", query=b"columns="),
}


@pytest.mark.parametrize("operation", WHOLE_QUEUE)
def test_whatever_counts_or_takes_a_queue_includes_the_backlog(backlog, operation):
    broker, late = backlog
    late.time += 500
    assert WHOLE_QUEUE[operation](broker) == BACKLOG


@pytest.mark.parametrize("backlog", ["delayed"], indirect=True)
def test_amqp_1_0_counts_the_backlog(backlog):
    manager = paired(Manager(backlog[0]))
    send = manager.send

    def send_and_await_the_response(data):
        send(data)
        wait_until(lambda: manager.read() or manager.received)

    manager.send = send_and_await_the_response
    assert manager.request("GET", "/queues/dead")[1]["message_count"] == BACKLOG


@pytest.mark.parametrize("transport", ["in process", "AMQP"])
def test_get_reports_an_empty_queue_only_after_the_backlog(backlog, transport):
    channel, client = in_process(backlog[0]), Client(backlog[0]).open(1)

    def get():
        if transport == "AMQP":
            return replies_to(client, spec.BasicGet("dead", no_ack=True))
        return channel.get("dead", no_ack=True)

    left = [get().message_count for _ in range(BACKLOG)]
    assert left.index(0) == BACKLOG - 1
    assert max(left) < 8  # it has not waited for the whole backlog


def test_a_queue_with_a_backlog_is_not_deleted_as_empty(backlog):
    broker, _ = backlog
    broker.vhosts["/"].queues["dead"].purge()
    with pytest.raises(PreconditionFailed, match="not empty"):
        in_process(broker).delete_queue("dead", if_empty=True)


def test_deleting_the_source_of_a_backlog_loses_no_due_message(backlog):
    broker, _ = backlog
    in_process(broker).delete_exchange("later")
    in_process(broker).delete_queue("dead.retry.1s")
    assert broker.vhosts["/"].queues["dead"].message_count == BACKLOG


def test_a_count_includes_the_dead_letters_that_the_backlog_causes(backlog):
    broker, _ = backlog
    broker.set_policy("overflow", "^dead$", TO_OVERFLOW | {"max-length": 1})
    assert in_process(broker).declare_queue("overflow", passive=True).message_count == BACKLOG - 1


def test_a_publish_behind_a_postponed_request_survives_a_disconnect(backlog):
    broker, _ = backlog
    client = Client(broker).open(1)
    with broker._lock:
        client.send(1, spec.QueueDeclare("dead", passive=True, nowait=True))
        client.feed(publish_frames(1, b"last", key="small"))
        client.server.lost()
    wait_until(lambda: broker.vhosts["/"].queues["small"].message_count == 1)


def send_a_job(broker):
    with JobClient(broker) as client:
        client.send("dead", "new")


def start_a_worker(broker):
    worker, started, finish = Worker(broker), threading.Event(), threading.Event()
    worker.handler("dead")(lambda _: started.set() or finish.wait(TIMEOUT))
    with worker:
        assert started.wait(TIMEOUT)
        finish.set()


UNAFFECTED = {
    "declare another queue": lambda it: in_process(it).declare_queue("small", durable=True),
    "get from another queue": lambda it: in_process(it).get("small"),
    "purge another queue": lambda it: in_process(it).purge_queue("small"),
    "peek at another queue": lambda it: it.contents.peek("small"),
    "consume": lambda it: in_process(it).consume("dead"),
    "send a job": send_a_job,
    "start a worker": start_a_worker,
    "vhost names": lambda it: call(Node(it), "GET", "/vhosts", query=b"columns=name"),
    "health check": lambda it: call(Node(it), "GET", "/overview", query=b"columns=listeners"),
}


@pytest.mark.parametrize("operation", UNAFFECTED)
def test_other_operations_do_not_wait_for_the_backlog(backlog, operation):
    broker, _ = backlog
    UNAFFECTED[operation](broker)
    assert broker._model.overdue.is_pending(broker.vhosts["/"], "dead")


OVERDUE_JOBS, LATER_JOBS = 700, 300


@pytest.fixture(params=["delayed", "retrying"])
def jobs(request, tmp_path, monkeypatch):
    """Yield a stalled broker with paged jobs, most of them overdue, and the state of the rest."""
    monkeypatch.setattr("minibroker.core.directory.OVERDUE_AT_OPENING", 4)
    monkeypatch.setattr("minibroker.core.base.WORK_BATCH_SIZE", 2)
    clock = ManualClock()
    with Broker(data=tmp_path, clock=clock, fsync="never") as broker, JobClient(broker) as client:
        channel = in_process(broker)
        channel.declare_queue("dead", durable=True)
        retry = dead_letter_to("dead", queue_type="quorum", message_ttl=2_000)
        channel.declare_queue("dead.retry.2s", durable=True, arguments=retry)
        for count in OVERDUE_JOBS, LATER_JOBS:
            if request.param == "delayed":
                client.send_many("dead", range(count), delay=2)
            else:
                client.send_many("dead.retry.2s", range(count))
            clock.advance(0.001)
    late = StallingClock(clock.now() + 1_998)
    with Broker(data=tmp_path, clock=late) as broker:
        yield broker, request.param
        late.idle.set()


def counts_of(broker):
    with JobClient(broker) as client:
        return {state: count for state, count in client.job_counts("dead").items() if count}


COUNTS = {
    **{name: WHOLE_QUEUE[name] for name in ("declare", "passive declare", "qsize", "count jobs")},
    "AMQP declare": WHOLE_QUEUE["AMQP declare"],
    "HTTP queue": over_http("/queues/{vhost}/{queue}", "messages", query=b"columns=messages"),
    "HTTP queues": over_http(
        "/queues", 0, "messages_ready", query=f"columns={QUEUE_FIELDS}".encode()
    ),
    "HTTP totals": over_http(
        "/queues", 0, "messages", query=b"disable_stats=true&enable_queue_totals=true"
    ),
    "HTTP job queues": over_http("/job-queues", 0, "counts", "ready"),
}


@pytest.mark.parametrize("operation", COUNTS)
def test_overdue_jobs_are_counted_without_moving_them(jobs, operation):
    broker, _ = jobs
    assert COUNTS[operation](broker) == OVERDUE_JOBS
    assert broker.vhosts["/"].queues["dead"].message_count == 4


def test_counts_stay_the_same_while_overdue_jobs_move(jobs):
    broker, state = jobs
    total = over_http("/overview", "queue_totals", "messages")
    for _ in range(OVERDUE_JOBS // 100 + 1):
        assert counts_of(broker) == {"ready": OVERDUE_JOBS, state: LATER_JOBS}
        assert total(broker) == OVERDUE_JOBS + LATER_JOBS * (state == "retrying")
        with broker._lock:
            for _ in range(50):
                broker.timers.run_next(broker._model.now())
    assert broker._model.overdue is None


def test_byte_counts_include_the_overdue_jobs(jobs):
    size = sum(len(str(each)) for each in range(OVERDUE_JOBS))
    assert over_http("/queues", 0, "message_bytes")(jobs[0]) == size


@pytest.mark.parametrize(("limit", "ready"), [({"max-length": 10}, 10), ({"message-ttl": 0}, 0)])
def test_count_waits_if_the_work_queue_can_drop_overdue_jobs(jobs, limit, ready):
    broker, state = jobs
    broker.set_policy("limit", "^dead$", limit)
    broker.vhosts["/"].queues["dead"].purge()
    counts = counts_of(broker)
    assert (counts.get("ready", 0), counts[state]) == (ready, LATER_JOBS)


def test_overdue_jobs_are_counted_if_their_queue_is_declared_anew(jobs):
    broker, state = jobs
    with broker._lock:
        broker.vhosts["/"].remove_queue(broker.vhosts["/"].queues["dead"])
    with JobClient(broker) as client:
        client.send("dead", "new")
    assert counts_of(broker) == {"ready": OVERDUE_JOBS - 4 + 1, state: LATER_JOBS}
