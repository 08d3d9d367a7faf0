"""Hypothesis drives both clients through cuts, channel errors, cancelled calls and closing.

Every run is repeatable, because there are no threads, sockets or delays. The asyncio client also
speaks the wire protocols over a simulated socket, so that its calls really suspend. A rule can then
leave a call unfinished after a chosen number of event-loop iterations, and the next rule interferes
with it. Set `MINIBROKER_HYPOTHESIS=deep` for a longer search with new examples.
"""

from __future__ import annotations

import asyncio
import os
from collections import Counter, deque
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from minibroker import Broker, ManualClock
from minibroker.errors import ConnectionForced
from minibroker.server import ServerSettings
from minibroker.server.amqp import AMQPConnection
from minibroker.server.sasl import Peer
from minibroker_client import Connection
from minibroker_client.exceptions import MessageReturned, NotFound
from minibroker_client.lifecycle.channel import ChannelState
from minibroker_client.lifecycle.connection import ConnectionState
from minibroker_client.local.model_channel import MemoryChannel
from minibroker_client.transport.steps import TRANSPORT_ERRORS, resolve, run

from ...support.client_invariants import check_invariants
from ...support.hanging import disable_watchdog
from .clients import AsyncioClient, BlockingClient

QUEUES = ("q", "other")
NO_DELAYS = {"interval_start": 0, "interval_step": 0, "interval_max": 0}
WIRES = ("amqp", "minibroker")


class Wire(asyncio.Transport):
    """A socket to a broker. In each loop iteration, one write or one reply reaches its end."""

    def __init__(self, broker, client):
        super().__init__({"socket": SimpleNamespace(family=None, fileno=lambda: -1)})
        self._loop, self._client = asyncio.get_running_loop(), client
        self._writes, self._reply, self._is_closing = deque(), b"", False
        self.is_busy = False
        self._server = AMQPConnection(broker, ServerSettings(), Peer(loopback=True), self)
        client.connection_made(self)

    def wake(self):
        if not self.is_busy:
            self.is_busy = True
            self._loop.call_soon(self._transfer)

    def log(self, event, **fields):
        pass

    def _transfer(self):
        self.is_busy = False
        if self._is_closing:
            return
        if reply := self._reply:
            self._client.get_buffer(-1)[: len(reply)] = reply
            self._client.buffer_updated(len(reply))
        if self._writes:
            self._server.receive(self._writes.popleft())
        self._reply = b"".join(self._server.take())
        if self._reply or self._writes:
            self.wake()

    def write(self, data):
        self._writes.append(bytes(data))
        self.wake()

    def abort(self):
        if not self._is_closing:
            self._is_closing = True
            self._server.lost()
            self._loop.call_soon(self._client.connection_lost, None)

    close = abort

    def is_closing(self):
        return self._is_closing

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None):
        pass


@dataclass(eq=False)
class ChannelModel:
    real: Any
    closed: bool = False
    had_error: bool = False
    consumers: dict[str, str] = field(default_factory=dict)
    """The queues by consumer tag, until the consumer is cancelled or reported as ended."""
    iterators: list[Any] = field(default_factory=list)


@dataclass(eq=False)
class Held:
    """A message that the application has received on the transport channel `raw`."""

    message: Any
    raw: Any


def pick(items, index):
    return items[-1 - index % len(items)]


index = st.integers(0, 3)
queues = st.sampled_from(QUEUES)
pace = st.tuples(st.none() | st.integers(0, 7), st.sampled_from([False, False, True]))
"""The loop iterations until the next rule (`None`: until idle), and whether to cancel the call."""
FINISH = None, False


class Harness(RuleBasedStateMachine):
    """A broker and one connection of either client, whose calls run at a chosen pace."""

    def __init__(self, client, scheme):
        super().__init__()
        self.stack, self.scheme = ExitStack(), scheme
        self.broker = self.stack.enter_context(Broker(clock=ManualClock()))
        self.vhost = self.broker.vhosts["/"]
        with Connection(self.broker) as connection:
            for queue in QUEUES:
                connection.default_channel.declare_queue(queue, durable=True)
        self.client = client()
        self.stack.callback(self.client.close)
        self.is_async = client is AsyncioClient
        self.wires, self.tasks, self.is_idle = [], [], True
        self.disruptions = 0
        """The number of cuts, errors and closes so far."""
        self.calls_until_cut = None
        if self.is_async:
            self.client.loop.create_connection = self._create_connection
        for name in ("call", "consume"):
            method = self._cutting(getattr(MemoryChannel, name))
            self.stack.enter_context(mock.patch.object(MemoryChannel, name, method))

    def teardown(self):
        self.stack.close()

    async def _create_connection(self, factory, *_, **__):
        self.wires.append(Wire(self.broker, factory()))

    def _cutting(self, method):
        """Wrap an in-process call, which never suspends, so that recovery can be cut before it."""

        def call(*args, **kwargs):
            is_restoring = self.current_lifecycle.state is ConnectionState.RESTORING
            if is_restoring and self.calls_until_cut is not None:
                self.calls_until_cut -= 1
                if self.calls_until_cut == -1:
                    self.cut_now()
            return method(*args, **kwargs)

        return call

    def connect(self, recover):
        url = self.broker if self.scheme == "memory" else f"{self.scheme}://simulated.invalid"
        endpoint = SimpleNamespace(url=url, options=NO_DELAYS)
        self.connection = self.client.connect(endpoint, recover).real
        self.lifecycle = self.current_lifecycle

    def cut_now(self):
        self.disruptions += 1
        for wire in self.wires:
            wire.abort()
        for connection in list(self.vhost.connections):
            connection.close(ConnectionForced("the connection was cut"))

    def perform(self, work, pace, must_succeed=False):
        """Run a coroutine function. It may fail only after a disruption, or on a closed object."""
        must_succeed, disruptions = must_succeed and self.is_idle, self.disruptions

        async def call():
            try:
                await work()
            except TRANSPORT_ERRORS:
                if must_succeed and disruptions == self.disruptions:
                    raise

        if not self.is_async:
            run(call())
            self.advance(pace[0])
            return
        self.tasks.append(task := self.client.loop.create_task(call()))
        self.advance(pace[0])
        if pace[1] and task.cancel():
            self.is_idle = False

    def advance(self, iterations=None):
        """Dispatch events for some iterations, or until the client and the broker are idle."""
        self.is_idle = iterations is None
        if self.is_async:
            self._run_loop(iterations)
        elif not self.lifecycle.closed:
            self._drain(iterations)

    def _drain(self, iterations):
        for _ in range(1000 if iterations is None else iterations):
            try:
                if not (self.engine.recovers or self.connection.connected):
                    self.connection.ensure_connection(**NO_DELAYS)
                # Reconnecting counts toward the timeout, so it must not depend on real time.
                with mock.patch("minibroker_client.connection.monotonic", new=lambda: 0):  # noqa: PT008 -- creating a Mock per call is slow
                    self.connection.drain_events(0 if self.connection.connected else 0.001)
            except TimeoutError:
                if self.connection.connected:
                    return

    def _run_loop(self, iterations):
        loop, quiet = self.client.loop, 0
        for _ in range(1000 if iterations is None else iterations):
            loop.stop()
            loop.run_forever()
            is_busy = asyncio.all_tasks(loop) or any(wire.is_busy for wire in self.wires)
            quiet = 0 if is_busy else quiet + 1
            if quiet == 3:
                break
        assert iterations is not None or quiet == 3, f"never ends: {asyncio.all_tasks(loop)}"
        for task in self.tasks:
            if task.done() and not task.cancelled():
                task.result()
        self.tasks = [task for task in self.tasks if not task.done()]
        assert not self.client.loop_errors


class ClientMachine(Harness):
    """An application, and a model of the messages and consumers that it is responsible for."""

    def __init__(self, client, scheme):
        super().__init__(client, scheme)
        self.numbers = count()
        self.confirmed, self.acked = set(), set()
        self.unique = set()
        """The bodies whose publish met no disruption, and therefore was not repeated."""
        self.acks_in_transit = []
        self.removed = Counter()
        """The number of acks that have certainly reached the broker, by body."""
        self.held, self.closed_objects = [], []

    @initialize(recover=st.sampled_from([True, True, False]))
    def start(self, recover):
        self.connect(recover)
        self.channels, self.is_closed = [], False
        self.open_channel(FINISH)
        for queue in QUEUES * 2:
            self.publish(0, queue, False, FINISH)

    @property
    def is_usable(self):
        return not self.is_closed and (self.engine.recovers or self.connection.connected)

    @property
    def current_lifecycle(self):
        return self.connection._lifecycle if self.is_async else self.engine.lifecycle

    @property
    def engine(self):
        return self.connection if self.is_async else self.connection._engine

    def on_channel(self, channel, work, pace):
        is_reopened = self.engine.recovers or not self.is_async
        is_usable = not channel.closed and (is_reopened or not channel.had_error)
        self.perform(work, pace, must_succeed=self.is_usable and is_usable)

    def hold(self, channel, message):
        self.held.append(Held(message, channel.real._lifecycle.transport))

    # -- Messages

    @precondition(lambda self: not self.is_closed)
    @rule(pace=pace)
    def open_channel(self, pace):
        channels = self.channels

        async def work():
            real = await resolve(self.connection.channel())
            if not real._lifecycle.confirming:
                real.confirm_select()
            channels.append(ChannelModel(real))

        self.perform(work, pace, must_succeed=self.is_usable)

    @rule(
        index=index, key=st.sampled_from([*QUEUES, "nowhere"]), mandatory=st.booleans(), pace=pace
    )
    def publish(self, index, key, mandatory, pace):
        channel, body = pick(self.channels, index), b"%d" % next(self.numbers)
        disruptions = self.disruptions if self.is_idle else None

        async def work():
            is_returned = False
            try:
                await resolve(channel.real.publish("", key, body, mandatory=mandatory))
            except MessageReturned as error:
                is_returned = error.message.body == body
                assert is_returned, "another message was returned"
            assert is_returned == (mandatory and key not in QUEUES)
            if key in QUEUES:
                self.confirmed.add(body)
            if disruptions == self.disruptions:
                self.unique.add(body)

        self.on_channel(channel, work, pace)

    @rule(index=index, queue=queues, pace=pace)
    def get(self, index, queue, pace):
        channel = pick(self.channels, index)

        async def work():
            if (message := await resolve(channel.real.get(queue))) is not None:
                self.hold(channel, message)

        self.on_channel(channel, work, pace)

    @rule(index=index, ack=st.booleans(), iterations=st.none() | st.integers(0, 2))
    def settle(self, index, ack, iterations):
        """Ack or requeue a message, which may have arrived on an earlier transport channel."""

        async def work():
            if not self.held:
                return
            self.held.remove(held := pick(self.held, index))
            is_stale = held.raw.closed
            held.message.ack() if ack else held.message.requeue()
            assert not is_stale, "a stale delivery was settled without an error"
            if ack:
                self.acked.add(held.message.body)
                self.acks_in_transit.append(held)

        self.perform(work, (iterations, False))

    # -- Consumers

    @rule(index=index, limit=st.integers(0, 2))
    def qos(self, index, limit):
        channel = pick(self.channels, index)
        self.on_channel(channel, lambda: resolve(channel.real.qos(limit)), FINISH)

    @rule(index=index, queue=queues, pace=pace)
    def consume(self, index, queue, pace):
        channel, tag = pick(self.channels, index), f"consumer-{next(self.numbers)}"

        def on_cancel(tag):
            assert channel.had_error or channel.closed
            assert self.client.policy.errors_end_consumers
            channel.consumers.pop(tag, None)

        async def work():
            real, receive = channel.real, partial(self.hold, channel)
            if self.is_async:
                await real.consume(queue, receive, tag=tag, on_cancel=on_cancel)
            else:
                real.basic_consume(queue, tag, callback=receive, on_cancel=on_cancel)
            channel.consumers[tag] = queue

        self.on_channel(channel, work, pace)

    @rule(index=index, which=index, pace=pace)
    def cancel(self, index, which, pace):
        channel = pick(self.channels, index)

        async def work():
            if channel.consumers:
                del channel.consumers[tag := pick(list(channel.consumers), which)]
                await resolve(channel.real.cancel(tag))

        self.on_channel(channel, work, pace)

    @precondition(lambda self: self.is_async)
    @rule(index=index, queue=queues, pace=pace)
    def start_iterator(self, index, queue, pace):
        channel = pick(self.channels, index)

        async def work():
            declared = await channel.real.declare_queue(queue, passive=True)
            channel.iterators.append(await declared.iterator().__aenter__())

        self.on_channel(channel, work, pace)

    @precondition(lambda self: self.is_async)
    @rule(index=index, close=st.booleans(), pace=pace)
    def use_iterator(self, index, close, pace):
        channel = pick(self.channels, index)

        async def work():
            if channel.iterators and close:
                await channel.iterators.pop().close()
            elif channel.iterators and channel.iterators[-1]._messages:
                self.hold(channel, await anext(channel.iterators[-1]))

        self.on_channel(channel, work, pace)

    # -- Disruptions

    @rule(pace=st.none() | st.integers(0, 40), again=st.none() | st.integers(0, 4))
    def cut(self, pace, again):
        """Cut the connection, and in process also after `again` calls of its recovery."""
        self.calls_until_cut = again
        self.cut_now()
        self.advance(pace)

    @rule(index=index, by_publish=st.booleans(), pace=pace)
    def cause_channel_error(self, index, by_publish, pace):
        channel = pick(self.channels, index)
        channel.had_error = True
        self.disruptions += 1

        async def work():
            with suppress(NotFound):
                if by_publish:
                    await resolve(channel.real.publish("missing", "", b""))
                else:
                    await resolve(channel.real.purge_queue("missing"))
                raise AssertionError("the broker's error was not raised")

        self.on_channel(channel, work, pace)

    @precondition(lambda self: len(self.channels) > 1)
    @rule(index=index, pace=pace)
    def close_channel(self, index, pace):
        channel = pick(self.channels, index)

        async def work():
            channel.closed = True
            self.disruptions += 1
            self.closed_objects.append(channel.real._lifecycle)
            await resolve(channel.real.close())

        self.perform(work, pace)

    @rule(pace=pace, is_chosen=st.sampled_from([False, False, True]), recover=st.booleans())
    def close_or_replace_connection(self, pace, is_chosen, recover):
        connection, lifecycle = self.connection, self.lifecycle

        async def close():
            self.is_closed = True
            self.disruptions += 1
            self.closed_objects.append(lifecycle)
            await resolve(connection.close())

        if self.is_closed or lifecycle.state is ConnectionState.FAILED:
            self.perform(close, FINISH)
            self.start(recover)
        elif is_chosen:
            self.perform(close, pace)

    @rule()
    def become_idle(self):
        self.advance()

    def teardown(self):
        try:
            if hasattr(self, "channels"):
                self.advance()
                self.check()
        finally:
            super().teardown()

    # -- Invariants

    @invariant()
    def check(self):
        check_invariants(self.broker)
        check_invariants(self.lifecycle)
        self.check_closed_stays_closed()
        self.check_messages()
        if self.is_idle:
            self.check_states()
            self.check_consumers()
            self.check_unacked()

    def check_closed_stays_closed(self):
        for lifecycle in self.closed_objects:
            assert lifecycle.state.name == "CLOSED"
            assert not self.is_idle or lifecycle.transport is None or lifecycle.transport.closed

    def check_messages(self):
        ready = [entry for queue in QUEUES for entry in self.vhost.queues[queue].ready]
        stored = Counter(each.message.body for each in [*ready, *self.vhost.unacked_entries()])
        assert self.confirmed <= {*stored, *self.acked}, "a confirmed message was lost"
        if self.is_idle:
            arrived = [each for each in self.acks_in_transit if not each.raw.closed]
            self.removed.update(each.message.body for each in arrived)
            self.acks_in_transit.clear()
        for body in self.unique:
            assert stored[body] + self.removed[body] <= 1, "a message can be acked twice"

    def open_channels(self):
        return [each for each in self.channels if not each.real.closed]

    def check_states(self):
        state = "CLOSED" if self.is_closed else "OPEN" if self.is_usable else "FAILED"
        assert self.lifecycle.state.name == state
        assert len(self.vhost.connections) == self.connection.connected == (state == "OPEN")
        at_broker = sum(len(each.channels) for each in self.vhost.connections)
        assert at_broker == len(self.open_channels()), "a transport channel has leaked"
        for channel in self.channels:
            lifecycle = channel.real._lifecycle
            check_invariants(lifecycle)
            assert lifecycle.closed == channel.closed
            assert not lifecycle.publishes._mandatory
            if state == "OPEN":
                assert (lifecycle.state is ChannelState.OPEN) == (not channel.real.closed)
                assert channel.closed or channel.had_error or not channel.real.closed

    def check_consumers(self):
        at_broker = {
            tag: consumer.queue.name
            for connection in self.vhost.connections
            for channel in connection.channels
            for tag, consumer in channel.consumers.items()
        }
        recorded, expected = {}, {}
        for channel in self.channels if self.is_usable else ():
            if not channel.closed:
                active = channel.real._lifecycle.consumers.active
                recorded |= {tag: each.queue for tag, each in active.items()}
                expected |= channel.consumers
                running = [each for each in channel.iterators if not (each._ended or each._error)]
                for each in running:
                    tags = [each._tag] if each._puller is None else each._puller.consumers.tags
                    assert tags or not each._puller.keeps_consumer
                    paused = channel.real._lifecycle.consumers.paused
                    expected |= {tag: each._queue.name for tag in tags if tag not in paused}
        assert at_broker == recorded == expected

    def check_unacked(self):
        """Check that each delivery is with the application or in an iterator's buffer."""
        owned = [each.message for each in self.held if not each.raw.closed]
        for channel in self.open_channels():
            for iterator in channel.iterators:
                check_invariants(iterator._messages)
                owned += iterator._messages
        unacked = Counter(each.message.body for each in self.vhost.unacked_entries())
        assert unacked == Counter(each.body for each in owned)


@pytest.mark.sample("AsyncioClient-amqp", "BlockingClient-memory")
@pytest.mark.integration
@pytest.mark.parametrize(
    ("client", "scheme"),
    [(BlockingClient, "memory"), *((AsyncioClient, each) for each in ("memory", *WIRES))],
)
def test_a_client_and_its_model_never_differ(client, scheme):
    disable_watchdog()  # shrinking a failure takes minutes
    is_deep = os.environ.get("MINIBROKER_HYPOTHESIS") == "deep"
    profile = settings(
        max_examples=2000 if is_deep else 50, stateful_step_count=40, derandomize=not is_deep,
        suppress_health_check=list(HealthCheck),
    )  # fmt: skip
    run_state_machine_as_test(lambda: ClientMachine(client, scheme), settings=profile)


# Sequences that a longer search has found.


@pytest.mark.parametrize("scheme", WIRES)
@pytest.mark.parametrize("iterations", range(4))
def test_a_channel_error_ends_a_consumer_that_is_just_starting(scheme, iterations):
    machine = ClientMachine(AsyncioClient, scheme)
    machine.start(recover=True)
    machine.cause_channel_error(0, by_publish=False, pace=FINISH)
    machine.consume(0, "q", pace=(iterations, False))  # it waits while the channel is reopened
    machine.cause_channel_error(0, by_publish=False, pace=FINISH)
    machine.teardown()


@pytest.mark.parametrize("scheme", ["memory", *WIRES])
def test_opening_a_channel_waits_for_a_loss_that_is_not_yet_noticed(scheme):
    machine = ClientMachine(AsyncioClient, scheme)
    machine.start(recover=True)
    attempts, available = count(), machine.connection._available

    async def limited():
        assert next(attempts) < 10, "the call spins without yielding to the event loop"
        await available()

    machine.connection._available = limited
    machine.open_channel(pace=(0, False))
    machine.cut(pace=None, again=None)
    assert len(machine.channels) == 2
    machine.teardown()


@pytest.mark.parametrize("scheme", WIRES)
def test_a_return_that_arrives_with_the_end_of_the_connection_is_raised(scheme):
    machine = ClientMachine(AsyncioClient, scheme)
    machine.start(recover=True)
    machine.close_or_replace_connection(pace=(0, False), is_chosen=True, recover=True)
    machine.publish(0, "nowhere", mandatory=True, pace=FINISH)
    machine.teardown()
