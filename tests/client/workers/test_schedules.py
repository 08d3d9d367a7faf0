"""A schedule gives one job for each due time, whatever the number of workers."""

import time
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from minibroker import Broker, ManualClock
from minibroker_client import JobClient, Worker
from minibroker_client.workers.handlers.timetable import Timetable, from_datetime, to_datetime
from minibroker_client.workers.jobs import tracking

from ...support.waiting import wait_until
from .flavours import fail, listed
from .urls import BROKER_URLS, job_url, on_listing_urls  # noqa: F401 -- a fixture

NEXT = "minibroker-schedule"
START = datetime(2026, 1, 1, tzinfo=UTC)
"""The time of a test broker's clock."""


def hours(times):
    return [(each - START) / timedelta(hours=1) for each in times]


@pytest.mark.sample(5)
@pytest.mark.integration
@pytest.mark.parametrize("url", [*BROKER_URLS, "postgresql"], indirect=True)
def test_workers_share_the_runs_and_slow_ones_do_not_overlap(url, flavour):
    runs, client = [], flavour.rpc(url)
    assert client.job("jobs", NEXT) is None

    def run(due):
        started = time.time()
        wait_until(lambda: len(runs) != 2 or time.time() > started + 0.12)
        runs.append((due.timestamp(), started, time.time()))

    workers = [flavour.worker(url, concurrency=2) for _ in range(3)]
    for worker in workers:
        worker.handler("jobs", schedule=0.05)(run)
        worker.start()
    wait_until(lambda: len(runs) >= 6)
    for worker in workers:
        worker.stop()
    assert all(round(due * 1000) % 50 == 0 and due <= start + 0.002 for due, start, _ in runs)
    assert all(earlier[2] <= later[0] + 0.002 for earlier, later in pairwise(runs))
    assert sum(client.job_counts("jobs").values()) == 1


@pytest.mark.sample(5)
@on_listing_urls
def test_deploy_changes_the_next_run(url, flavour):
    client = flavour.rpc(url)
    assert client.job("jobs", NEXT) is None
    for rule, zone, hour in (
        ("0 3 * * *", None, 3),
        ("0 3 * * *", "Asia/Tokyo", 18),
        (86400, None, 0),
    ):
        for _ in range(2):
            worker = flavour.worker(url)
            worker.handler("jobs", schedule=rule, timezone=zone)(str)
            worker.start()
            worker.stop()
        assert not client.cancel("jobs", NEXT), "the workers would send it again"
        (job,) = listed(url)
        assert (job.message_id, job.body.astimezone(UTC).hour) == (NEXT, hour)
        assert abs(client.job("jobs", NEXT).due - job.body) < timedelta(seconds=30)


def test_downtime_gives_one_late_run_and_a_removed_schedule_none(broker, serve):
    runs = []
    worker = serve(runs.append, schedule="0 3 * * *")
    broker.clock.advance("2d")
    worker.stop()
    broker.clock.advance("5d")
    worker.start()
    broker.clock.advance("4h")
    assert hours(runs) == [3, 27, 51, 7 * 24 + 3]
    worker.stop()
    serve(runs.append)
    broker.clock.advance("3d")
    assert (len(runs), listed(broker)) == (4, [])


def test_worker_without_the_schedule_leaves_a_run_to_one_that_has_it(broker, serve):
    runs = []
    serve(runs.append, schedule=3600).stop()
    old = serve(runs.append)
    broker.clock.advance("1h")
    wait_until(lambda: listed(broker, state="delayed"))
    broker.clock.advance("1m")
    old.stop()
    assert runs == []
    serve(runs.append, schedule=3600)
    broker.settle()
    assert hours(runs) == [1]
    broker.clock.advance("1h")
    assert hours(runs) == [1, 2]


def test_each_run_has_its_own_result_or_failure(broker, serve, rpc):
    attempts = []

    def run(due):
        attempts.append(due)
        return due.hour if due.hour != 2 else fail(due)

    serve(run, schedule="@hourly", keep=86400, retries=1, backoff=5400)
    broker.clock.advance("4h")
    assert hours(attempts) == [1, 2, 2, 4], "the run at 3 would overlap the retry"
    jobs = [(job.message_id.partition("T")[2][:5], job.state, job.result) for job in listed(broker)]
    done = [("01:00", "done", 1), ("04:00", "done", 4)]
    assert jobs == [("", "delayed", None), *done, ("02:00", "failed", None)]
    assert rpc.retry("jobs", listed(broker)[-1].message_id)
    broker.clock.advance("1h")
    assert hours(attempts[4:]) == [2, 5]


@pytest.mark.parametrize("settle", ["ack", "reject", "requeue"])
def test_handler_may_settle_its_run(broker, serve, settle):
    runs = []

    def run(message):
        runs.append(message.payload)
        if len(runs) == 1:
            getattr(message, settle)()

    serve(run, schedule=3600, pass_message=True)
    broker.clock.advance("1h")
    # The clock waits only for unsettled messages, and the successor follows the handler's ack.
    wait_until(lambda: listed(broker.url, state="delayed"))
    broker.clock.advance("1h")
    assert hours(runs) == [1] * (1 + (settle == "requeue")) + [2]


def test_cancelled_run_is_followed_by_the_next_one(broker, serve, rpc, gate):
    serve(gate, schedule=3600)
    broker.clock.advance("1h")
    gate.wait_for(1)
    assert rpc.cancel("jobs", NEXT)
    gate.open()
    wait_until(lambda: listed(broker))
    broker.clock.advance("1h")
    assert hours(gate.received) == [1, 2]


@on_listing_urls
def test_purge_keeps_the_next_run(url):
    worker = Worker(url)
    worker.handler("jobs", schedule="@yearly")(str)
    with JobClient(url) as client:
        with worker:
            client.send_many("jobs", range(40), delay=86400)
        client.send_many("jobs", range(40))
        assert client.purge("jobs") == 80
        assert [job.message_id for job in client.jobs("jobs")] == [NEXT]


def test_purge_keeps_a_run_that_is_due(broker, serve, rpc):
    serve(str, schedule=3600).stop()
    broker.clock.advance("1h")
    assert (rpc.purge("jobs"), rpc.job("jobs", NEXT).state) == (0, "ready")


def test_deleted_run_is_sent_again(broker, serve, rpc, monkeypatch):
    monkeypatch.setattr(tracking, "INTERVAL", 0.005)
    serve(str, schedule=3600)
    names = [each for each in broker.vhosts["/"].queues if each.startswith("jobs.delay.")]
    assert sum(map(broker.connect().channel().purge_queue, names)) >= 1
    assert hours([wait_until(lambda: rpc.job("jobs", NEXT)).due]) == [1]


def test_handler_with_a_schedule_also_takes_sent_jobs(broker, serve, rpc):
    serve((runs := []).append, schedule=3600)
    rpc.send("jobs", "now")
    broker.clock.advance("1h")
    assert runs == ["now", START + timedelta(hours=1)]


@pytest.fixture
def shifted(tmp_path, monkeypatch):
    """Return a broker whose wall clock is `hours` ahead of its timers."""
    monkeypatch.setattr(tracking, "INTERVAL", 0.005)
    with Broker(data=tmp_path, clock=(clock := ManualClock()), fsync="never") as broker:
        vhost, shift = broker.vhosts["/"], {"hours": 0}
        vhost.wall_clock = lambda: vhost.now() + shift["hours"] * 3_600_000
        yield broker, clock, shift


def test_run_is_not_late_after_the_machine_was_suspended(shifted, flavour):
    (broker, _, shift), runs = shifted, []
    for worker in flavour.worker(broker), flavour.worker(broker):
        worker.handler("jobs", schedule="@daily")(runs.append)
        worker.start()
    due = listed(broker)[0].body
    shift["hours"] = 30
    wait_until(lambda: runs and listed(broker, state="delayed"))
    assert runs == [due]


def test_run_is_not_early_after_the_clock_was_set_back(shifted, flavour):
    (broker, clock, shift), runs = shifted, []
    worker = flavour.worker(broker)
    worker.handler("jobs", schedule="@daily")(runs.append)
    worker.start()
    due = listed(broker)[0].body
    shift["hours"] = -24
    clock.advance("1d")
    wait_until(lambda: listed(broker, state="delayed"))
    assert runs == []
    clock.advance("1d")
    assert wait_until(lambda: runs) == [due]


def test_worker_starts_while_publishers_are_blocked(broker, serve, monkeypatch):
    monkeypatch.setattr("minibroker_client.workers.dialects.Dialect.publish_timeout", 0.05)
    with JobClient(broker) as client:
        client.send("jobs", "now")
    broker.faults.block().optional()
    serve((runs := []).append, schedule=3600)
    assert wait_until(lambda: runs) == ["now"]
    broker.faults.release()
    assert wait_until(lambda: listed(broker, state="delayed"))


@pytest.mark.parametrize(
    ("rule", "zone", "start", "expected"),
    [
        ("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00Z", ["25 00:30", "26 01:30"]),
        ("30 2 * * *", "Europe/Berlin", "2026-10-25T01:10Z", ["26 01:30", "27 01:30"]),
        ("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00Z", ["29 01:00", "30 00:30"]),
        ("30 * * * *", "Europe/Berlin", "2026-10-25T00:00Z", ["25 00:30", "25 01:30"]),
        (" 0  6\t* * Mon-FRI\n", None, "2026-01-02T06:00Z", ["05 06:00", "06 06:00"]),
        ("@Weekly", None, "2026-01-01T00:00Z", ["04 00:00", "11 00:00"]),
        (7_200_000, "Asia/Kolkata", "2026-01-01T00:01Z", ["01 02:00", "01 04:00"]),
    ],
)
def test_due_times(rule, zone, start, expected):
    timetable = Timetable(rule, zone)
    first = timetable.after(from_datetime(datetime.fromisoformat(start)), 0)
    second = timetable.after(first, first)
    assert [f"{to_datetime(each):%d %H:%M}" for each in (first, second)] == expected
    assert timetable.after(first - 1, first) == second, "a clock that is set back repeats no run"


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"schedule": "5m"}, "schedule must be a cron expression"),
        ({"schedule": "0 0 30 2 *"}, "schedule must be a cron expression"),
        ({"schedule": 0}, "schedule must be a positive"),
        ({"schedule": 60, "timezone": "Berlin"}, "timezone must be"),
        ({"timezone": "UTC"}, "requires schedule="),
        ({"schedule": 60, "body_type": int}, "body is a datetime"),
    ],
)
def test_invalid_schedule_is_rejected(options, text):
    with pytest.raises(ValueError, match=text):
        Worker("memory://").handler("jobs", **options)
