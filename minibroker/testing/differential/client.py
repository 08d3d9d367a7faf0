"""One connection of a program: sends its operations and sorts incoming methods by channel.

Like a real client, it acknowledges a close, and reopens its connection and channels when it needs
them again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from ...common.real_time import monotonic
from ...wire.amqp import encode_properties, spec
from ...wire.amqp.reading import Command
from ...wire.as_json import properties_from_json, table_from_json
from .channel_view import Arrival, ChannelView
from .method_json import as_event, method_by_name, method_name_of, reply_name
from .program import Operation, Symbols
from .raw_connection import END, TIMEOUT, Address, RawConnection

SPARE_CHANNEL = 1999
"""The channel that is opened for a barrier when no other channel is open."""
CALL_CHANNEL = 2000
"""The channel for requests that are not part of the program; see `Client.call`."""


class Client:
    """A client whose connection is opened on demand, possibly many times."""

    def __init__(self, address: Address, symbols: Symbols) -> None:
        self.address = address
        self.symbols = symbols
        self.connection: RawConnection | None = None
        self.closing = False
        """Whether the connection is closing."""
        self.ended = False
        """Whether the connection has closed since this flag was last cleared."""
        self.channels: defaultdict[int, ChannelView] = defaultdict(ChannelView)
        self.events = 0
        """The number of methods received, excluding replies to `send_barriers` and `call`."""
        self._calls: list[spec.MethodRecord] = []
        """The requests from `call` that have no reply yet."""
        self._replies: list[Command] = []
        self._is_call_channel_open = False

    @property
    def busy(self) -> bool:
        """Whether a reply, a confirm or the end of the connection is still outstanding."""
        return self.connection is not None and (
            self.closing or bool(self._calls) or any(each.busy for each in self.channels.values())
        )

    # -- Sending

    def connect(self) -> RawConnection:
        """Return the connection, opening it if necessary. Raises `CannotConnect`."""
        self.connection = self.connection or RawConnection(self.address)
        return self.connection

    def perform(self, operation: Operation) -> bool:
        """Send an operation. Return `False` if it was skipped because there is nothing to settle.

        Raises:
            ValueError: The operation is invalid.
        """
        if operation.method == "connection.drop":
            self._drop()
            return True
        connection = self.connect()
        if operation.method == "connection.close":
            self.close()
            return True
        if not operation.raw and operation.method != "channel.open":
            self._open(connection, operation.channel)
        try:
            return self._send(connection, self.channels[operation.channel], operation)
        except TypeError as error:
            raise ValueError(f"{operation} cannot be sent: {error}") from None

    def competing_channels(self) -> list[int]:
        """Return the channels that have consumers or unsettled deliveries, if there are several.

        When the connection closes, these channels close in an arbitrary order, and messages that
        one requeues may be delivered to another.
        """
        found = [
            number
            for number, view in self.channels.items()
            if view.open and (view.consumers or view.unsettled or view.settled_in_tx)
        ]
        return found if len(found) > 1 and self.connection is not None and not self.closing else []

    def close_channel(self, number: int) -> None:
        """Close a channel, as a step that is not part of the program."""
        assert self.connection is not None
        self.channels[number].awaiting.append("channel.close-ok")
        self.connection.send(number, spec.ChannelClose(200, "done"))

    def close(self) -> None:
        """Close the connection if it is open."""
        if self.connection is not None and not self.closing:
            self.closing = True
            self.connection.send(0, spec.ConnectionClose(200, "done"))

    def send_barriers(self) -> None:
        """Send a request on each open channel whose reply arrives after all earlier output."""
        if self.connection is None or self.closing:
            return
        if not any(each.open for each in self.channels.values()):
            self._open(self.connection, SPARE_CHANNEL)
        for number, view in self.channels.items():
            if view.open:
                view.barriers += 1
                self.connection.send(number, spec.ChannelFlow(active=True))

    def call(self, methods: Sequence[spec.MethodRecord]) -> list[Command]:
        """Send methods in one batch, if the connection is open, and wait for their replies.

        A `channel.close` counts as a reply. A `connection.close` is the last reply. The result is
        also shorter than `methods` if the broker does not respond in time.
        """
        if not methods or self.connection is None or self.closing:
            return []
        self._calls, self._replies = list(methods), []
        self._send_calls(self.connection)
        wait_for([self], TIMEOUT)
        return self._replies

    def _send_calls(self, connection: RawConnection) -> None:
        if not self._is_call_channel_open:
            connection.send(CALL_CHANNEL, spec.ChannelOpen())
            self._is_call_channel_open = True
        for method in self._calls:
            connection.send(CALL_CHANNEL, method)

    def _open(self, connection: RawConnection, channel: int) -> None:
        """Open a channel if it is closed, as a step that is not part of the program."""
        view = self.channels[channel]
        if not view.open:
            connection.send(channel, spec.ChannelOpen())
            view.open = True
            view.implicit_opens += 1
            view.awaiting.append("channel.open-ok")

    def record_timeout(self) -> None:
        """Record the outstanding replies as missing, and stop waiting for them."""
        for view in self.channels.values():
            if view.busy:
                waited = {
                    "replies": list(view.awaiting),
                    "unconfirmed": sorted(view.unconfirmed),
                    "channel.flow-ok": view.barriers,
                }
                view.arrivals.append(Arrival({"method": "nothing came", **waited}))
                view.awaiting, view.barriers = [], 0
                view.unconfirmed.clear()
        if self.closing or self._calls:
            self.channels[0].arrivals.append(Arrival({"method": "no end came"}))
            self._drop()

    def _drop(self) -> None:
        if self.connection is not None:
            self.connection.close()
        self.connection = None
        self.closing = False
        self.ended = True
        self._reset_channels()

    def _reset_channels(self) -> None:
        self._calls, self._is_call_channel_open = [], False
        for view in self.channels.values():
            view.reset()

    def _send(self, connection: RawConnection, view: ChannelView, operation: Operation) -> bool:
        fields = self.symbols.actual(operation.arguments)
        if "delivery_tag" in fields:
            tag = view.resolve(fields["delivery_tag"], bool(fields.get("multiple")))
            if tag is None:
                return False
            fields["delivery_tag"] = tag
        if "arguments" in fields:
            fields["arguments"] = table_from_json(fields["arguments"])
        method = method_by_name(operation.method)(**fields)
        self._expect(view, operation, fields)
        if not isinstance(method, spec.BasicPublish):
            connection.send(operation.channel, method)
            return True
        properties = properties_from_json(self.symbols.actual(operation.properties))
        for body in operation.bodies():
            view.count_publish()
            connection.publish(
                operation.channel, method, encode_properties(properties), body.encode()
            )
        return True

    def _expect(self, view: ChannelView, operation: Operation, fields: dict[str, Any]) -> None:
        """Update the channel's state and expected replies for an operation that is being sent."""
        name = operation.method
        reply = reply_name(name)
        if reply and not fields.get("nowait"):
            view.awaiting.append(reply)
        subscription = (str(operation.arguments.get("queue", "")), bool(fields.get("no_ack")))
        if name == "channel.open":
            view.open = True
        elif name == "basic.get":
            view.pending_gets.append(subscription)
        elif name == "basic.consume" and fields.get("nowait"):
            view.consumers[str(fields.get("consumer_tag", ""))] = subscription
        elif name == "basic.consume":
            view.pending_consumes.append(subscription)
        elif name in {"basic.ack", "basic.nack", "basic.reject"}:
            view.settle(fields["delivery_tag"], bool(fields.get("multiple")))
        elif name in {"basic.recover", "basic.recover-async"}:
            view.unsettled = []
        else:
            view.track_mode(name)

    # -- Receiving

    def read(self, deadline: float) -> None:
        """Process incoming methods, waiting for them until the deadline at most."""
        if self.connection is not None:
            for incoming in self.connection.receive(deadline):
                self._handle(incoming)

    def _handle(self, incoming: Command) -> None:
        method = incoming.method
        if self._calls and isinstance(method, spec.ConnectionClose):
            self._replies.append(incoming)
        if incoming is END or self.connection is None:
            self.channels[0].arrivals.append(Arrival({"method": "end of connection"}))
            self.events += 1
            self._drop()
            return
        if incoming.channel == CALL_CHANNEL:
            self._handle_call_reply(self.connection, incoming)
            return
        view = self.channels[incoming.channel]
        name = method_name_of(method)
        if name == "channel.flow-ok" and name not in view.awaiting:
            view.barriers -= 1
            return
        if name == "channel.open-ok" and view.implicit_opens:
            view.implicit_opens -= 1
            view.awaiting.remove(name)
            return
        self.events += 1
        awaited = "basic.get-ok" if name == "basic.get-empty" else name
        if awaited in view.awaiting:
            view.awaiting.remove(awaited)
        event = as_event(method, incoming.header, incoming.body)
        if isinstance(method, spec.BasicDeliver):
            view.delivered(method, event)
        elif isinstance(method, spec.BasicGetOk):
            view.got(method, event)
        elif isinstance(method, spec.BasicAck | spec.BasicNack):
            view.confirmed(method)
        else:
            view.arrivals.append(Arrival(event))
            self._update_state(self.connection, view, incoming)

    def _handle_call_reply(self, connection: RawConnection, incoming: Command) -> None:
        if self._calls and not isinstance(incoming.method, spec.ChannelOpenOk):
            del self._calls[0]
            self._replies.append(incoming)
        if isinstance(incoming.method, spec.ChannelClose):
            connection.send(CALL_CHANNEL, spec.ChannelCloseOk())
            self._is_call_channel_open = False
            self._send_calls(connection)  # the broker discarded the remaining requests

    def _update_state(
        self, connection: RawConnection, view: ChannelView, incoming: Command
    ) -> None:
        """Track consumers and gets, and acknowledge a close."""
        match incoming.method:
            case spec.BasicGetEmpty() if view.pending_gets:
                view.pending_gets.pop(0)
            case spec.BasicConsumeOk(tag) if view.pending_consumes:
                view.consumers[tag] = view.pending_consumes.pop(0)
            case spec.BasicCancelOk(tag):
                view.consumers.pop(tag, None)
            case spec.ChannelClose():
                connection.send(incoming.channel, spec.ChannelCloseOk())
                view.reset()
            case spec.ChannelCloseOk():
                view.reset()
            case spec.ConnectionClose():
                connection.send(0, spec.ConnectionCloseOk())
                self.closing = True  # only the end of the stream follows
                self._reset_channels()
            case spec.ConnectionCloseOk():
                self._drop()


def wait_for(clients: Sequence[Client], timeout: float) -> None:
    """Wait for all outstanding replies; record any still missing after `timeout` seconds."""
    deadline = monotonic() + timeout
    while busy := [each for each in clients if each.busy]:
        expired = monotonic() >= deadline
        for client in busy:
            if expired:
                client.record_timeout()
            else:
                client.read(deadline)
