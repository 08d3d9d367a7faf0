"""Transports and a channel facade without I/O, for driving the lifecycle classes directly."""

from __future__ import annotations

from itertools import count

from minibroker_client.exceptions import ConnectionLost, NotFound, RecoverableConnectionError
from minibroker_client.lifecycle.channel import ChannelLifecycle
from minibroker_client.transport.base import Listener
from minibroker_client.transport.publishes import PublishTracker
from minibroker_client.transport.steps import run

from ...support.tracing import run_traced


class FakeChannel:
    """A transport channel that records the calls that it receives."""

    unconfirmed = highest_tag = 0
    socket_channel = None

    def __init__(self, connection, listener):
        self.connection, self.listener = connection, listener
        self.channel_id = len(connection.channels) + 1
        self.closed = self.lost = False
        self.publish_tracker = PublishTracker()
        self.calls = []
        self.consumers = set()
        self.requeued = []
        self.arrived = []
        """The deliveries that `cancel` returns."""

    def _ensure_open(self):
        if self.closed:
            raise RecoverableConnectionError("the channel is closed")

    def continue_delivery_tags(self, lost):
        self.calls.append(lost)

    def call(self, method):
        self._ensure_open()
        self.calls.append(method)

    def consume(self, queue, callback, *, tag, **options):
        self._ensure_open()
        if queue in self.connection.deleted_queues:
            self.fail()
            raise NotFound(f"no queue {queue!r}")
        self.consumers.add(tag)
        return tag

    def cancel(self, tag):
        self.consumers.discard(tag)
        arrived, self.arrived = self.arrived, []
        return arrived

    def requeue_unseen(self, tags):
        self._ensure_open()
        self.requeued += tags

    def fail(self):
        self.close()
        self.listener.ended()

    def close(self):
        self.closed = True
        self.consumers.clear()


class FakeConnection:
    def __init__(self, deleted_queues=()):
        self.closed = False
        self.channels = []
        self.deleted_queues = deleted_queues

    def channel(self, listener=None):
        if self.closed:
            raise ConnectionLost("the connection is closed")
        self.channels.append(FakeChannel(self, listener))
        return self.channels[-1]

    def close(self):
        self.closed = True
        for channel in self.channels:
            channel.lost |= not channel.closed
            channel.close()


class FakeFacade:
    def __init__(self, connection, confirming=False):
        self.lifecycle = ChannelLifecycle(self, connection, confirming)
        self.ended_consumers = []

    def consume(self, queue):
        """Start a consumer whose tag is the name of its queue."""
        consumer = self.lifecycle.new_consumer(queue, print, False, False, None)
        self.lifecycle.consumers.add(consumer.start(self.lifecycle.transport, queue), consumer, id)

    def _open_transport(self, source):
        opened = source.channel(Listener(ended=lambda: self.lifecycle.fail(opened)))
        return opened

    def _discard_transport(self, channel):
        channel.close()

    def _on_state_change(self):
        pass

    def _on_queue_gone(self, consumer_tag):
        pass

    def _on_consumers_ended(self, ended, error):
        self.ended_consumers += ended


def open_channel(connection, *queues, confirming=False):
    """Open a channel on a `ConnectionLifecycle`, with a consumer for each queue."""
    facade = FakeFacade(connection, confirming)
    run(facade.lifecycle.open(connection.transport))
    for queue in queues:
        facade.consume(queue)
    return facade.lifecycle


def run_interrupted(operation, interruption, step):
    """Call `interruption` before line number `step` of `operation`, as another thread might.

    Returns `False` if the operation has fewer lines. The lines of the fakes do not count.
    """
    lines, interrupted = count(), False

    def trace(frame, event, _):
        nonlocal interrupted
        if event == "line" and next(lines) == step:
            interrupted = True
            interruption()
        return None if frame.f_code.co_filename == __file__ else trace

    run_traced(trace, operation)
    return interrupted
