"""Delays a delivery fault that closes a client until the consumer's handler has the message.

If the delivery and the close arrive together, clients such as pika discard the delivery. The fault
therefore takes effect when the client acks or rejects the message, in place of that settlement. A
consumer that does not settle the message is closed once it has had time to pass it to its handler.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Container
from dataclasses import dataclass

from ...common.real_time import monotonic
from ...core.local import LocalConnection
from ...model.channel import Channel
from ...model.queues import Consumer, Entry
from ...model.vhost import VHost
from ..patches.origins import KIT_THREAD
from ..waiting.activity import Activity, Busy, Scope
from ..waiting.deadline import Deadline, is_debugged
from .case import Case
from .faulty_socket import socket_of

GRACE = 0.5
"""Seconds of real time in which a client that settles nothing can start its handler."""
POLL_INTERVAL = 0.02
"""Seconds between checks of a consumer that has not settled the message."""


@dataclass(slots=True, eq=False)
class AfterHandlerFault:
    """A fault whose delivery is on the way to the consumer's handler."""

    case: Case
    entry: Entry
    channel: Channel
    earlier: int = -1
    """The number of unacked deliveries that the client may have to process first."""
    progress_at: float = 0.0
    """The real time at which `earlier` last changed."""

    @property
    def is_abandoned(self) -> bool:
        """Whether the consumer can no longer settle the delivery."""
        entry, channel = self.entry, self.channel
        auto_ack = entry.consumer is not None and entry.consumer.no_ack
        return channel.closed or not (auto_ack or channel._unacked.get(entry.tag) is entry)

    def note_progress(self) -> None:
        """Restart the grace period if the client has settled an earlier delivery."""
        others = (each for each in self.case.connection.channels if each is not self.channel)
        earlier = sum(len(each._unacked) for each in others)
        earlier += sum(tag < self.entry.tag for tag in self.channel._unacked)
        if self.earlier < 0 or earlier < self.earlier:
            self.earlier, self.progress_at = earlier, monotonic()


def waits_for_handler(case: Case) -> bool:
    """Return whether a delivery fault closes a client that buffers deliveries before handling them.

    All network clients do, and so do in-process clients that run in an event loop.
    """
    connection = case.connection
    is_unbuffered = isinstance(connection, LocalConnection) and not connection._wake_callbacks
    return not is_unbuffered and any(action.closes for action in case.actions)


class AfterHandlerFaults:
    """The waiting delivery faults of one broker. Call with the broker's lock held."""

    def __init__(self, activity: Activity) -> None:
        self._activity, self._model = activity, activity.model
        self.by_consumer: dict[Consumer, AfterHandlerFault] = {}
        """At most one per consumer, because its later deliveries are not sent."""

    def add(self, case: Case) -> None:
        """Delay the actions of a delivery fault."""
        entry, channel = case.entry, case.channel
        assert entry is not None
        assert entry.consumer is not None
        assert channel is not None
        fault = AfterHandlerFault(case, entry, channel)
        if self.by_consumer.setdefault(entry.consumer, fault) is fault:
            threading.Thread(
                target=self._watch, args=(fault,), name=KIT_THREAD, daemon=True
            ).start()

    def on_settle(self, channel: Channel, tags: Container[int]) -> None:
        """Raise the error of a fault whose delivery is among `tags`, if there is one."""
        for fault in self.by_consumer.values():
            if fault.channel is channel and fault.entry.tag in tags:
                self._finish(fault, in_client_call=True)
                return

    def finish_all(self, except_vhosts: Container[str] = ()) -> None:
        """Run the waiting actions now, except for those in `except_vhosts`."""
        for fault in list(self.by_consumer.values()):
            if fault.channel.vhost.name not in except_vhosts:
                self._finish(fault)

    def discard_all(self) -> None:
        """Drop the waiting actions, because all connections are being closed."""
        self.by_consumer = {}

    def reasons(self, vhosts: Container[VHost]) -> list[str]:
        """Describe each waiting fault in these virtual hosts."""
        return [
            f"a fault is waiting until the client has processed the {fault.case}"
            for fault in self.by_consumer.values()
            if fault.channel.vhost in vhosts
        ]

    def _is_pending(self, fault: AfterHandlerFault) -> bool:
        return fault in self.by_consumer.values()

    def _finish(self, fault: AfterHandlerFault, in_client_call: bool = False) -> None:
        if self._is_pending(fault):
            self.by_consumer = {
                c: each for c, each in self.by_consumer.items() if each is not fault
            }
            self._activity.recorder.changed()
            fault.case.finish(in_client_call)

    def _watch(self, fault: AfterHandlerFault) -> None:
        """Finish a fault whose consumer does not settle the message. Runs in its own thread."""
        model, is_due = self._model, False
        while True:
            with model.lock:
                if is_due or fault.is_abandoned:
                    self._finish_in_background(fault)
                if not self._is_pending(fault):
                    return
                fault.note_progress()
            time.sleep(POLL_INTERVAL)
            is_due = self._has_reached_handler(fault)  # without the lock, so that clients can run

    def _finish_in_background(self, fault: AfterHandlerFault) -> None:
        try:
            self._finish(fault)
        except Exception as error:  # noqa: BLE001 -- from a `Fault.call` callback; logged
            self._model.on_error(f"applying a fault at the {fault.case}", error)

    def _has_reached_handler(self, fault: AfterHandlerFault) -> bool:
        waited = monotonic() - fault.progress_at
        if waited < GRACE or is_debugged():
            return False
        if waited > Deadline(None).seconds / 2:  # early enough for a `settle` call to succeed
            return True
        connection = fault.case.connection
        socket = socket_of(connection)
        if connection.delivery_queue or not (socket is None or socket.is_flushed):
            return False
        kinds = Busy.THREADS | Busy.SENT_TO_CLIENTS | Busy.UNREAD_BY_CLIENTS
        if fault.earlier:
            kinds |= Busy.HANDLERS
        scope = Scope(kinds, counts=lambda channel, _: channel.connection is connection)
        return not self._activity.is_busy(scope)
