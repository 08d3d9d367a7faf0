"""The promises of the `buffer` transport option, for both clients."""

from __future__ import annotations

import errno
import subprocess
import sys
from contextlib import closing, nullcontext

import pytest

from minibroker_client import Connection, aio
from minibroker_client.exceptions import (
    BufferFull,
    InternalError,
    MessageExpired,
    MessageNacked,
    MessageReturned,
    NotFound,
    OperationalError,
)
from minibroker_client.outbox.exiting import unfinished

from ...support.platforms import LOG_FILE
from ...support.waiting import wait_until
from .clients import CLIENTS, TIMEOUT, acking
from .outboxes import BOUNDED, IN_MEMORY_TOO, ONE_TRANSPORT, Program, numbered


@pytest.mark.sample(2)
@pytest.mark.core
def test_a_program_declares_and_publishes_while_the_broker_is_down_at_start_up(start, endpoint):
    endpoint.go_down()
    program = start()
    program.channel.declare_queue("new", durable=True)
    for body in numbered(5):
        program.channel.publish("", "new", body)
    assert len(program.buffer) == 5
    endpoint.come_up()
    assert program.flush() == 0
    assert program.channel.get("new", no_ack=True).body == b"0"
    assert endpoint.take_all("new") == numbered(5)[1:]


@pytest.mark.parametrize("recover", [False, True])
def test_messages_arrive_in_order_across_outages(start, endpoint, recover):
    program, bodies = start({"directory": None}, recover=recover, confirm_window=2), numbered(6)
    for _ in range(2):
        program.publish(bodies[0])
        program.flush()
        endpoint.go_down()
        program.publish(*bodies[1:5])
        endpoint.come_up()
        program.publish(bodies[5])
        assert program.flush() == 0
        assert endpoint.take_all("q") == bodies


@ONE_TRANSPORT
@pytest.mark.parametrize("writer", CLIENTS)
def test_either_client_sends_the_messages_and_declarations_in_a_directory(
    start, endpoint, tmp_path, writer
):
    properties = {"headers": {"a": [1, {"b": None}]}, "priority": 3}
    endpoint.go_down()
    with closing(CLIENTS[writer]()) as other:
        channel = Program(other, endpoint, tmp_path).channel
        channel.declare_exchange("work", "topic")
        channel.declare_queue("own", exclusive=True)
        channel.declare_queue("jobs", durable=True)
        channel.bind_queue("jobs", "work", "a.#")
        for body in numbered(3):
            channel.publish("work", "a.b", body, properties)
    endpoint.come_up()
    assert start().flush() == 0
    first = endpoint.observer.get("jobs", no_ack=True)
    assert (first.headers, first.properties["priority"]) == tuple(properties.values())
    assert [first.body, *endpoint.take_all("jobs")] == numbered(3)
    assert not endpoint.has_queue("own")


@pytest.mark.core
@pytest.mark.parametrize("recover", [False, True])
@IN_MEMORY_TOO
def test_stored_messages_are_sent_without_a_further_call(start, client, endpoint, store, recover):
    program = start(store, recover=recover, confirm_window=2)
    endpoint.go_down()
    program.publish(*numbered(5))
    endpoint.come_up()
    client.run_until(lambda: not len(program.buffer))
    assert endpoint.take_all("q") == numbered(5)


@ONE_TRANSPORT
def test_an_earlier_runs_messages_are_sent_without_a_publish(start, client, endpoint):
    endpoint.go_down()
    earlier = start()
    earlier.publish(b"x")
    earlier.close()
    program = start()
    endpoint.come_up()
    client.run_until(lambda: endpoint.message_count("q"))
    assert program.flush() == 0


@pytest.mark.needs("returns")
@IN_MEMORY_TOO
def test_only_an_event_that_has_waited_reaches_a_later_subscriber(start, endpoint, store):
    program = start(store)
    channel = program.channel
    channel.declare_exchange("events", "fanout", durable=True)
    channel.publish("events", "", b"before")
    assert program.flush() == 0
    endpoint.go_down()
    channel.publish("events", "", b"during")
    endpoint.come_up()
    assert program.flush() == 1
    channel.publish("events", "", b"after")
    channel.publish("", "amq.gen-gone", b"reply")
    assert program.flush() == 1
    channel.bind_queue("q", "events")
    assert (program.flush(), endpoint.take_all("q")) == (0, [b"during"])


@pytest.mark.parametrize("endpoint", ["memory", "amqp"], indirect=True)
def test_an_outage_that_ended_before_a_publish_does_not_count(start, endpoint):
    program = start()
    endpoint.cut()
    program.connection.wait_for_loss()
    program.channel.publish("amq.fanout", "", b"event")
    assert program.flush() == 0


@ONE_TRANSPORT
def test_closing_drops_unroutable_events_from_memory_without_an_error(start, endpoint):
    endpoint.go_down()
    program = start({"directory": None})
    program.channel.publish("amq.fanout", "", b"event")
    endpoint.come_up()
    assert program.flush() == 1
    program.close()


def let_time_pass(program, seconds):
    monotonic = program.buffer.clock.monotonic
    program.buffer.clock.monotonic = lambda: monotonic() + seconds


DELAYING = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q", "x-message-ttl": 10**6}


@ONE_TRANSPORT
@IN_MEMORY_TOO
@pytest.mark.parametrize("call", ["flush", "close"])
def test_time_in_the_buffer_counts_toward_expiration(start, endpoint, store, call):
    endpoint.go_down()
    program = start(store)
    for ttl in ("0", "60000", "600000"):
        program.channel.publish("", "q", ttl.encode(), {"expiration": ttl})
    let_time_pass(program, 100)
    endpoint.come_up()
    program.client.run_until(lambda: not len(program.buffer))
    with pytest.raises(MessageExpired) as raised:
        getattr(program, call)()
    assert [each.message.body for each in raised.value.failed_messages] == [b"0", b"60000"]
    assert 400_000 < int(endpoint.observer.get("q").properties["expiration"]) <= 500_000
    assert endpoint.take_all("q") == []


@pytest.mark.needs("dead_letter")
@pytest.mark.also_on("redis", "postgresql")
@pytest.mark.sample("memory", "amqp", "rabbitmq", "redis")
@IN_MEMORY_TOO
def test_the_broker_dead_letters_a_message_that_expired_in_the_buffer(start, endpoint, store):
    program, received = start(store, recover=True), []
    program.channel.declare_queue("later", durable=True, arguments=DELAYING)
    program.channel.consume("q", received.append, no_ack=True)
    endpoint.go_down()
    for body in numbered(3):
        program.channel.publish("", "later", body, {"expiration": "60000"})
    let_time_pass(program, 100)
    endpoint.come_up()
    assert program.flush() == 0
    program.connection.run_until(lambda: len(received) == 3)
    assert [each.body for each in received] == numbered(3)
    assert received[0].headers["x-death"][0]["reason"] == "expired"


@ONE_TRANSPORT
def test_an_earlier_runs_expired_message_is_dead_lettered(start, client, endpoint):
    endpoint.go_down()
    earlier = start()
    earlier.channel.declare_queue("later", durable=True, arguments=DELAYING)
    earlier.channel.publish("", "later", b"x", {"expiration": "0"})
    earlier.close()
    endpoint.come_up()
    assert start().flush() == 0
    client.run_until(lambda: endpoint.message_count("q"))


@pytest.mark.needs("dead_letter", lease=False)
def test_a_waiting_consumer_does_not_receive_an_expired_message(start, endpoint):
    program, received = start(recover=True), []
    program.channel.declare_queue("commands", durable=True, arguments=DELAYING)
    program.channel.consume("commands", acking(received))
    endpoint.go_down()
    program.channel.publish("", "commands", b"stale", {"expiration": "60000"})
    let_time_pass(program, 100)
    endpoint.come_up()
    with pytest.raises(MessageExpired):
        program.flush()
    program.channel.publish("", "commands", b"fresh", {"expiration": "0"})
    program.connection.run_until(lambda: received)
    assert received == [b"fresh"]


@ONE_TRANSPORT
@pytest.mark.parametrize("limit", [{"max_messages": 3}, {"max_bytes": 3}])
def test_a_full_buffer_raises_and_does_not_store_the_message(start, endpoint, limit):
    endpoint.go_down()
    program = start(limit)
    program.publish(*numbered(3))
    with pytest.raises(BufferFull, match="are unconfirmed"):
        program.publish(b"x")
    endpoint.come_up()
    program.flush()
    program.publish(b"3")
    program.flush()
    assert endpoint.take_all("q") == numbered(4)


@ONE_TRANSPORT
@pytest.mark.parametrize("operation", ["write", "sync"])
def test_publish_raises_if_its_write_fails_and_the_other_messages_survive(
    start, endpoint, monkeypatch, operation
):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    endpoint.go_down()
    program = start({"fsync": "always"})
    program.publish(b"before")
    with monkeypatch.context() as patch:
        patch.setattr(LOG_FILE, operation, fail)
        with pytest.raises(BufferFull, match="cannot be written"):
            program.publish(b"failed")
    monkeypatch.setattr("minibroker_client.outbox.spool.DISK_FULL_TIMEOUT", TIMEOUT)
    program.publish(b"after")
    program.close()
    endpoint.come_up()
    assert start().flush() == 0
    assert endpoint.take_all("q") == [b"before", b"after"]


@pytest.mark.needs(lease=False)
@IN_MEMORY_TOO
@pytest.mark.integration
def test_a_wait_raises_each_rejection_once_and_only_a_directory_retains_the_message(
    start, client, endpoint, store
):
    endpoint.observer.declare_queue("full", durable=True, arguments=BOUNDED)
    endpoint.fill("full", [b""])
    for exchange, key, error in [
        ("", "full", MessageNacked), ("gone", "q", NotFound), ("", "nowhere", MessageReturned),
    ]:  # fmt: skip
        endpoint.go_down()
        program = start(store)
        program.channel.publish(exchange, key, b"bad", mandatory=True)
        program.publish(b"good")
        endpoint.come_up()
        with pytest.raises(error):
            program.flush()
        program.flush()
        assert [each.body for each in program.buffer.refused] == ([] if store else [b"bad"])
        for each in program.buffer.refused:
            client.call(program.buffer.discard, each)
        assert (len(program.buffer), endpoint.take_all("q")) == (0, [b"good"])
        program.close()


@pytest.mark.needs("returns")
def test_an_unroutable_message_is_sent_once_its_queue_is_declared(start, endpoint):
    program = start()
    program.channel.publish("", "later", b"x", mandatory=False)
    assert program.flush() == 1
    assert "NO_ROUTE" in program.buffer.refused[0].reason
    program.channel.declare_queue("later", durable=True)
    assert program.flush() == 0
    assert endpoint.take_all("later") == [b"x"]


@pytest.mark.needs("returns")
@IN_MEMORY_TOO
def test_a_message_passed_to_on_return_leaves_the_buffer(start, endpoint, store):
    endpoint.go_down()
    program, returned = start(store), []
    program.channel.on_return(returned.append)
    for body in (b"offline", b"online"):
        program.channel.publish("", "nowhere", body, mandatory=True)
        endpoint.come_up()
        assert program.flush() == 0
    assert [error.message.body for error in returned] == [b"offline", b"online"]


@ONE_TRANSPORT
def test_a_message_that_is_not_mandatory_stays_in_the_outbox_despite_on_return(start):
    program, returned = start(), []
    program.channel.on_return(returned.append)
    program.channel.publish("", "nowhere", b"x", mandatory=False)
    assert (program.flush(), returned) == (1, [])


@ONE_TRANSPORT
def test_waiting_for_confirms_times_out_and_retains_the_messages(start, endpoint):
    endpoint.go_down()
    program = start()
    assert program.flush(0) == 0
    program.publish(b"x")
    with pytest.raises(TimeoutError, match="1 messages were not confirmed within"):
        program.flush(0.01)
    program.close()
    assert len(program.buffer) == 1


def test_closing_waits_for_unconfirmed_messages(start, endpoint):
    program = start({"directory": None})
    program.publish(*numbered(3))
    program.close()
    assert endpoint.take_all("q") == numbered(3)


@ONE_TRANSPORT
def test_closing_reconnects_at_once_if_the_messages_are_only_in_memory(start, endpoint):
    endpoint.go_down()
    program = start({"directory": None}, interval_start=1000, interval_max=1000)
    program.publish(b"x")
    endpoint.come_up()
    program.close()
    assert endpoint.take_all("q") == [b"x"]


@ONE_TRANSPORT
def test_closing_raises_once_if_it_discards_messages(start, endpoint):
    endpoint.go_down()
    program = start({"directory": None}, connect_timeout=0.01)
    program.publish(b"x")
    with pytest.raises(
        OperationalError, match=r"1 unconfirmed messages were discarded.*`directory`"
    ):
        program.close()
    program.close()


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
@ONE_TRANSPORT
@pytest.mark.parametrize("own", [KeyError, None])
def test_closing_does_not_replace_a_propagating_exception(client, endpoint, caplog, own):
    async def main():
        options = {"buffer": True}
        async with aio.connect(endpoint.url, connect_timeout=0.01, transport_options=options) as it:
            await (await it.channel()).publish("", "q", b"x")
            if own:
                raise own

    endpoint.go_down()
    with pytest.raises(own or OperationalError):
        client.call(main)
    errors = [each.getMessage() for each in caplog.records if each.levelname == "ERROR"]
    assert ["were discarded" in each for each in errors] == ([True] if own else [])


@pytest.mark.parametrize("endpoint", ["memory", "amqp"], indirect=True)
@pytest.mark.parametrize(
    ("exchange", "key", "error"),
    [("", "full", MessageNacked), ("gone", "q", NotFound), ("", "nowhere", MessageReturned)],
)
def test_closing_raises_for_a_message_that_memory_has_dropped(
    start, endpoint, exchange, key, error
):
    endpoint.observer.declare_queue("full", durable=True, arguments=BOUNDED)
    endpoint.fill("full", [b""])
    endpoint.go_down()
    program = start({"directory": None})
    program.channel.publish(exchange, key, b"bad", mandatory=True)
    program.publish(b"good")
    endpoint.come_up()
    with pytest.raises(error) as raised:
        program.close()
    assert [each.message.body for each in raised.value.failed_messages] == [b"bad"]
    assert endpoint.take_all("q") == [b"good"]


@ONE_TRANSPORT
def test_a_full_outbox_keeps_nacked_messages(start, endpoint):
    endpoint.observer.declare_queue("full", durable=True, arguments=BOUNDED)
    endpoint.observer.bind_queue("full", "amq.fanout")
    endpoint.fill("full", [b""])
    endpoint.go_down()
    program = start({"max_messages": 1})
    program.channel.publish("amq.fanout", "", b"nacked")
    endpoint.come_up()
    with pytest.raises(MessageNacked):
        program.flush()
    with pytest.raises(BufferFull):
        program.publish(b"x")
    assert [each.body for each in program.buffer.refused] == [b"nacked"]


@pytest.mark.parametrize("client", ["blocking"], indirect=True)
@IN_MEMORY_TOO
def test_a_publish_with_a_confirm_timeout_is_buffered(start, endpoint, store):
    program = start(store)
    channel = program.connection.channel(confirm=True)
    endpoint.go_down()
    for body, timeout in zip(numbered(3), (None, TIMEOUT, None), strict=True):
        channel.publish("", "q", body, confirm_timeout=timeout)
    endpoint.come_up()
    assert (program.flush(), endpoint.take_all("q")) == (0, numbered(3))


@IN_MEMORY_TOO
@pytest.mark.needs("returns")
def test_a_message_for_a_missing_queue_is_reported_unless_it_is_a_reply(start, endpoint, store):
    endpoint.go_down()
    program = start(store)
    program.channel.publish("", "amq.gen-gone", b"reply")
    program.channel.publish("", "gone", b"job")
    endpoint.come_up()
    with pytest.raises(MessageReturned) as raised:
        program.flush()
    assert raised.value.message.body == b"job"
    assert program.flush() == (0 if store else 2)


@pytest.mark.parametrize("client", ["blocking"], indirect=True)
@ONE_TRANSPORT
def test_a_full_outbox_keeps_the_messages_of_a_deleted_simple_queue(start, endpoint):
    queue = start({"max_messages": 1}).connection.real.SimpleQueue("jobs")
    endpoint.observer.delete_queue("jobs")
    queue.put(1)
    with pytest.raises(BufferFull) as raised:
        queue.put(2)
    assert [each.state for each in raised.value.failed_messages] == ["unsent"]


@pytest.mark.parametrize("client", ["blocking"], indirect=True)
@ONE_TRANSPORT
def test_an_earlier_return_does_not_repeat_the_publish_that_raises_it(start, endpoint):
    program = start({"directory": None})
    program.channel.declare_queue("q", durable=True)
    program.channel.publish("", "gone", b"bad")
    with pytest.raises(MessageReturned):
        program.publish(b"good")
    assert (program.flush(), endpoint.take_all("q")) == (0, [b"good"])


@pytest.mark.parametrize("client", ["blocking"], indirect=True)
def test_a_channel_error_before_an_outage_does_not_bypass_the_buffer(start, endpoint):
    program = start()
    with pytest.raises(NotFound):
        program.channel.get("missing")
    endpoint.go_down()
    program.channel.producer(routing_key="q")(b"0")
    program.publish(b"1")
    endpoint.come_up()
    assert (program.flush(), endpoint.take_all("q")) == (0, numbered(2))


@ONE_TRANSPORT
def test_an_empty_dict_selects_the_default_buffer(client, endpoint):
    assert client.connect(endpoint, buffer={}).real.buffer is not None


def test_a_buffer_cannot_be_added_to_an_existing_connection():
    with Connection("memory://") as connection:
        connection.transport_options["buffer"] = True
        with pytest.raises(ValueError, match="cannot be added later"):
            connection.Producer().publish(b"x")


@ONE_TRANSPORT
def test_transactions_bypass_the_buffer(start, endpoint):
    channel = start().connection.channel()
    channel.tx_select()
    for body, end in ((b"0", channel.tx_rollback), (b"1", channel.tx_commit)):
        channel.publish("", "q", body)
        end()
    assert endpoint.take_all("q") == [b"1"]


@ONE_TRANSPORT
@pytest.mark.parametrize("obstacle", ["max_retries", "errback", "internal error"])
def test_the_buffer_calls_the_retry_callbacks_and_never_gives_up(start, endpoint, obstacle):
    delays, calls = [], []

    def errback(_error, delay):
        delays.append(delay)
        if len(delays) == 5:
            endpoint.come_up()
        if obstacle == "errback":
            raise ZeroDivisionError

    def password():
        if obstacle == "internal error" and len(delays) < 5:
            raise InternalError("the virtual host is down")
        return "guest"

    limit = {"max_retries": 1} if obstacle == "max_retries" else {}
    options = {"errback": errback, "callback": lambda: calls.append(1), "interval_max": 0.001}
    endpoint.go_down()
    with pytest.warns(UserWarning, match="not limited .*max_retries") if limit else nullcontext():
        program = start(password=password, **options, **limit)
        program.publish(b"x")
        assert program.flush() == 0
    assert (len(calls), delays[0], delays[-1]) == (5, 0, 0.001)
    assert endpoint.take_all("q") == [b"x"]


PUBLISHER = """
import asyncio, itertools, sys
from minibroker_client import Connection, aio
client, url, directory = sys.argv[1:]
options = {"buffer": {"directory": directory}}

async def main():
    if client == "asyncio":
        channel = await (await aio.connect(url, transport_options=options)).channel()
    else:
        channel = Connection(url, transport_options=options).default_channel
    for number in itertools.count():
        published = channel.publish("", "q", b"%d" % number)
        if client == "asyncio":
            await published
        print(number, flush=True)

asyncio.run(main())
"""


@pytest.mark.integration
@pytest.mark.parametrize("endpoint", ["amqp"], indirect=True)
@pytest.mark.parametrize("writer", CLIENTS)
def test_a_killed_program_loses_no_published_message(start, endpoint, tmp_path, writer):
    command = [sys.executable, "-c", PUBLISHER, writer, endpoint.url, str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            published = [process.stdout.readline() for _ in range(20)]
            endpoint.go_down()
            published += [process.stdout.readline() for _ in range(40)]
        finally:
            process.kill()
        process.wait(TIMEOUT)
        published += process.stdout.readlines()
    endpoint.come_up()
    assert start().flush() == 0
    by_id = {}
    while (message := endpoint.observer.get("q", no_ack=True)) is not None:
        by_id[message.properties["message_id"]] = message.body
    assert list(by_id.values()) in (numbered(len(published)), numbered(len(published) + 1))


EXITING = """
import asyncio, gc, multiprocessing, sys
from minibroker_client import Connection, aio
client, url, timeout, where = sys.argv[1:]
options = {"connect_timeout": float(timeout), "transport_options": {"buffer": True}}

async def publish():
    if client == "asyncio":
        await (await (await aio.connect(url, **options)).channel()).publish("", "q", b"x")
    else:
        Connection(url, **options).default_channel.publish("", "q", b"x")
    gc.collect()
    print(flush=True)

if where == "child":
    multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(publish())).start()
else:
    asyncio.run(publish())
"""


@pytest.mark.integration
@pytest.mark.parametrize("endpoint", ["amqp"], indirect=True)
@pytest.mark.parametrize("writer", CLIENTS)
@pytest.mark.parametrize("where", ["main", "child"] if sys.platform == "linux" else ["main"])
@pytest.mark.parametrize("comes_up", [False, True])
def test_an_exit_without_closing_waits_for_memory_and_logs_a_loss(
    endpoint, writer, where, comes_up
):
    endpoint.observer.declare_queue("q", durable=True)
    endpoint.go_down()
    timeout = TIMEOUT if comes_up else 0.05
    command = [sys.executable, "-c", EXITING, writer, endpoint.url, str(timeout), where]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.readline()
        if comes_up:
            endpoint.come_up()
        log = process.communicate(timeout=2 * TIMEOUT)[1].decode()
    assert "Traceback" not in log
    assert log.count("1 unconfirmed messages were discarded") == (not comes_up)
    assert endpoint.take_all("q") == [b"x"] * comes_up


@ONE_TRANSPORT
def test_an_unclosed_connection_is_freed_once_its_messages_are_confirmed(endpoint):
    endpoint.observer.declare_queue("q", durable=True)
    with Connection(endpoint.url, transport_options={"buffer": True}) as first:
        with first._engine.lock:  # its thread would find the confirm
            first.default_channel.publish("", "q", b"x")
            assert first.buffer in unfinished
        with first.clone() as second:
            second.connect()
        wait_until(lambda: first.buffer not in unfinished)
