"""Default delays, limits and failover, for every entry point."""

import asyncio
import socketserver
import struct
import threading
from math import inf

import pytest

from minibroker_client import Connection, Worker, aio
from minibroker_client.exceptions import UsageWarning
from minibroker_client.lifecycle.reconnect import Backoff

from ...support.waiting import TIMEOUT, async_wait_until, wait_until
from .entry_points import BRIDGES, ENTRY_POINTS, REQUIRE_RECOVER, UNLIMITED
from .runs import quick_retries

LIMITED = [each for each in ENTRY_POINTS if each not in UNLIMITED]
DEFAULT_DELAYS = {
    **dict.fromkeys(ENTRY_POINTS, (2, 2, 30)),
    **dict.fromkeys(("publish", "ensure"), (1, 1, 1)),
    **dict.fromkeys(("watcher", "asyncio", "worker", "rpc"), (0.1, 0.5, 10)),
    **dict.fromkeys(BRIDGES, (0.5, 1, 30)),
}
"""The first delay, the step and the maximum."""


@pytest.mark.parametrize("entry", [each for each in ENTRY_POINTS if each != "polling"])
def test_default_delays(entry, new_run, monkeypatch):
    delays, next_delay = [], Backoff.next_delay
    monkeypatch.setattr(Backoff, "next_delay", lambda *all_: delays.append(next_delay(*all_)) or 0)
    run = new_run(entry)
    run.link_settings = {"jitter": 0}
    options = {"recover": True} if entry in REQUIRE_RECOVER else {}
    run.start(run.proxy.url(), options, failures=32).wait_for_recovery()
    start, step, maximum = DEFAULT_DELAYS[entry]
    assert delays == [min(start + n * step, maximum) for n in range(32)]


def test_default_delays_do_not_span_polling_calls(new_run):
    run = new_run("polling")
    run.start(run.proxy.url(), {"recover": True}, failures=20).wait_for_recovery()


@pytest.mark.parametrize("entry", LIMITED)
def test_max_retries_of_zero_gives_up_after_one_attempt(entry, new_run, caplog):
    run = new_run(entry)
    run.start(run.proxy.url(), {"recover": True, "max_retries": 0}, inf).wait_for_error()
    assert len(run.attempts) == 1
    assert len(caplog.records) <= 2


def test_the_limits_of_recover_do_not_end_a_consumer_mixin(new_run):
    run = new_run("mixin")
    run.start(run.proxy.url(), {"recover": True, "max_retries": 0, **quick_retries("mixin")})
    run.wait(run.started.is_set)
    with pytest.warns(UsageWarning, match="max_retries"):
        run.cut(failures=3).wait_for_recovery()


def test_a_consumer_mixin_recovers_from_a_loss_between_two_waits(new_run, monkeypatch):
    run, drain_events, lost = new_run("mixin"), Connection.drain_events, []

    def lose_after_the_timeout(connection, timeout):
        try:
            drain_events(connection, timeout)
        finally:
            if not lost:
                lost.append(connection)
                run.cut(failures=1)
                wait_until(lambda: not connection._engine.is_usable())

    monkeypatch.setattr(Connection, "drain_events", lose_after_the_timeout)
    run.start(run.proxy.url(), {"recover": True, **quick_retries("mixin")})
    run.wait(lambda: run.attempts and run.connection.connected)
    assert run.connection is lost[0]


@pytest.mark.integration
@pytest.mark.parametrize("refusals", [0, 3])
def test_connect_retries_timeout_holds_against_a_frozen_server(refusals, new_run):
    runs = [new_run(each) for each in LIMITED]
    for run in runs:
        options = {"connect_retries_timeout": 1, "connect_timeout": 10 * TIMEOUT}
        run.start(run.proxy.url(), quick_retries(run.entry) | options, refusals, freezes=True)
    for run in runs:
        assert str(run.wait_for_error())
        assert run.attempts


def test_a_polling_call_limits_its_attempt_to_the_rest_of_the_outage(server, monkeypatch):
    options = {"recover": True, "connect_retries_timeout": 4}
    now, timeouts = [0.0], []

    def dial(timeout):
        timeouts.append(timeout)
        raise ConnectionRefusedError

    with Connection(server.url, transport_options=options).connect() as connection:
        connection.monotonic = lambda: now[0]
        connection.sleep = lambda seconds: now.insert(0, now[0] + seconds)
        monkeypatch.setattr(connection._engine, "dial", dial)
        connection.collect()
        for timeout in (3, 0.5):
            timeouts.clear()
            with pytest.raises(TimeoutError):
                connection.drain_events(timeout=timeout)
    assert max(timeouts) == 1


@pytest.mark.integration
def test_callback_is_called_during_a_long_delay(new_run):
    calls = {new_run(entry): [] for entry in ENTRY_POINTS}
    for run, seen in calls.items():
        run.link_settings = delays = {"interval_start": 1.8, "interval_max": 2, "jitter": 0}
        options = {} if run.entry in BRIDGES else quick_retries(run.entry) | delays
        run.start(run.proxy.url(), {**options, "callback": lambda seen=seen: seen.append(1)}, 1)
    assert [run.entry for run in calls if len(calls[run.wait_for_recovery()]) < 2] == []


class InternalErrorHandler(socketserver.BaseRequestHandler):
    """Rejects `connection.open`, as RabbitMQ does while the virtual host is down on its node."""

    def handle(self):
        start = b"\0\x09\0\0\0\0\0\0\0\x05PLAIN\0\0\0\x05en_US"
        close = struct.pack(">H15pHH", 541, b"INTERNAL_ERROR", 10, 40)
        for method, fields in ((10, start), (30, struct.pack(">HIH", 9, 4096, 0)), (50, close)):
            self.request.recv(4096)
            head = struct.pack(">BHIHH", 1, 0, len(fields) + 4, 10, method)
            self.request.sendall(head + fields + b"\xce")
        while (data := self.request.recv(4096)) and b"\0\x0a\0\x33" not in data:  # close-ok
            pass


@pytest.fixture(scope="module")
def failing_url():
    with socketserver.TCPServer(("127.0.0.1", 0), InternalErrorHandler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"amqp://127.0.0.1:{server.server_address[1]}/"
        server.shutdown()


@pytest.mark.sample(3)
@pytest.mark.parametrize("entry", ENTRY_POINTS)
def test_an_internal_error_fails_over_and_each_failure_is_reported_once(
    entry, new_run, failing_url
):
    run, errors = new_run(entry), []
    options = {**quick_retries(entry), "errback": lambda error, _: errors.append(type(error))}
    run.start([failing_url, run.proxy.url()], options, failures=2).wait_for_recovery()
    names = [each.__name__ for each in errors]
    assert names[-5:] == [*["InternalError", "ConnectionRefusedError"] * 2, "InternalError"]


@pytest.mark.parametrize("entry", sorted(BRIDGES))
@pytest.mark.parametrize("option", ["errback", "callback"])
def test_a_bridge_logs_an_error_in_a_callback_and_continues(entry, option, new_run, caplog):
    run = new_run(entry)
    run.start(run.proxy.url(), {option: lambda *_: 1 / 0}, failures=2).wait_for_recovery()
    assert f"error in the transport option {option!r}" in caplog.text


@pytest.mark.parametrize("entry", ["first use", "asyncio"])
def test_the_outbox_reconnects_with_the_retry_options(entry, new_run):
    run, delays = new_run(entry), []
    options = {"buffer": True, "interval_start": 0.001, "interval_step": 0.001}
    options["errback"] = lambda _, delay: delays.append(delay)
    run.cut(failures=3)

    async def main():
        async with aio.connect(run.proxy.url(), transport_options=options) as connection:
            await (await connection.producer()).publish("", mandatory=False)
            await async_wait_until(lambda: len(run.attempts) > 3)

    if entry == "asyncio":
        asyncio.run(main())
    else:
        with Connection(run.proxy.url(), transport_options=options) as connection:
            connection.Producer().publish("", mandatory=False)
            connection.buffer.flush(TIMEOUT)
    assert delays[:2] == [0.001, 0.002]


def test_a_worker_warns_about_the_argument_recover():
    worker = Worker("memory://", recover=False)
    worker.handler("jobs")(print)
    with pytest.warns(UsageWarning, match="'recover'"), worker:
        pass
