"""The publishing side of `minibroker replay`, with one connection per virtual host.

Messages are published in sequence on one channel to preserve their order, with many confirms
outstanding. A message that the broker might reject is published in isolation and waits for its own
confirm, because a rejection closes the channel and all other unconfirmed messages would be lost.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self

from minibroker_client import Connection
from minibroker_client.exceptions import ChannelException, MiniBrokerClientError
from minibroker_client.transport.base import ClientChannel, Listener
from minibroker_client.transport.publishes import (
    Outcome,
    can_detect_unroutable,
    may_delay_by_declarations,
    outcome_of,
    with_reason,
)

from ..common.safe_text import safe_message
from ..recording import Topology
from ..recording.events import MAX_BODY_SIZE, Bound, ExchangeDeclared, Published, QueueDeclared
from ..recording.playback import VHostTopology
from ..wire.amqp import spec
from ..wire.properties import PSEUDO_QUEUE

type Route = tuple[str, str]
"""A message's exchange and routing key."""
MAX_UNCONFIRMED = 1000
"""The maximum number of unconfirmed messages."""
CONFIRM_TIMEOUT = 60.0
"""Seconds to wait for confirms."""
MAX_REPORTED_REASONS = 10
"""The maximum number of distinct rejection reasons that are reported."""


class DeclarationFailed(Exception):
    """A declaration or binding failed. The message names the object and the reason."""


class UnencodableMessage(Exception):
    """The client cannot encode a message's properties, or cannot fill in its body."""


@dataclass(slots=True)
class Counts:
    """Counts of the replayed messages by outcome."""

    published: int = 0
    returned: int = 0
    refused: int = 0
    lost: int = 0
    """Published messages that were still unconfirmed when the connection was lost."""

    @property
    def confirmed(self) -> int:
        """The number of messages that the broker confirmed."""
        return self.published - self.refused - self.lost

    def __str__(self) -> str:
        lost = f", {self.lost} lost" if self.lost else ""
        return (
            f"{self.published} published, {self.confirmed} confirmed, {self.returned} "
            f"returned, {self.refused} rejected{lost}"
        )


def is_built_in(event: ExchangeDeclared) -> bool:
    """Return whether an exchange is predeclared or has a name that the broker reserves."""
    return not event.exchange or event.exchange.startswith("amq.")


class Target:
    """A connection to one virtual host of the target broker."""

    def __init__(
        self, connection: Connection, counts: Counts, report: Callable[[str], object]
    ) -> None:
        """Connect to the broker. Raises `MiniBrokerClientError` or `OSError`."""
        self.connection = connection.connect()
        self._counts, self._report = counts, report
        self._reasons: set[str] = set()
        self._accepting_exchanges: set[str] = set()
        """Exchanges that have accepted a message."""
        self._in_flight: dict[int, Route] = {}
        """The routes of the messages whose outcome has not been counted, by sequence number."""
        self._exchanges: dict[str, spec.ExchangeDeclare] = {}
        self.names: dict[str, str] = {}
        """Maps each server-named queue in the trace to its new name on the target broker."""
        self._capabilities = connection.capabilities
        self._channel = self._open_channel()

    def _open_channel(self) -> ClientChannel:
        channel = self.connection._engine.transport_connection.channel(
            Listener(self._returned, lambda _: None)
        )
        if self._capabilities.confirms:
            channel.call(spec.ConfirmSelect())
        return channel

    def _returned(self, _: object) -> None:
        self._counts.returned += 1

    def publish(self, event: Published) -> None:
        """Publish a message. Wait for its confirm immediately only if the broker might reject it.

        Raises `MiniBrokerClientError` if the connection is lost.
        """
        isolated = event.exchange not in self._accepting_exchanges or _may_be_rejected(event)
        if isolated:
            self.wait_for_confirms(0)
        route = event.exchange, event.routing_key
        try:
            number = self._send(event)
        except (ChannelException, UnencodableMessage) as error:
            self._counts.published += 1
            self._record(route, error)
            if isinstance(error, ChannelException):
                self._settle(error)
            return
        self._counts.published += 1
        if self._capabilities.confirms:
            self._in_flight[number] = route
        if isolated:
            self.wait_for_confirms(0)
        elif len(self._in_flight) >= MAX_UNCONFIRMED:
            self.wait_for_confirms(MAX_UNCONFIRMED // 2)

    def _send(self, event: Published) -> int:
        key = event.routing_key if event.exchange else self._queue_name(event.routing_key)
        values = event.properties.as_dict()
        if event.properties.reply_to is not None:
            values["reply_to"] = self._queue_name(event.properties.reply_to)
        if event.body is None and not 0 <= event.size <= MAX_BODY_SIZE:
            raise UnencodableMessage(
                f"cannot fill in a body of {event.size} bytes; the limit is {MAX_BODY_SIZE}"
            )
        body = event.body if event.body is not None else bytes(event.size)
        channel = self._channel
        mandatory = event.mandatory and can_detect_unroutable(
            self._capabilities, event.exchange, event.properties.headers, self._may_delay
        )
        try:
            properties = channel.properties(values)
        # for example, a timestamp outside the range of datetime
        except (TypeError, ValueError, OSError) as error:
            raise UnencodableMessage(f"cannot encode the properties: {error}") from error
        return channel.publish(event.exchange, key, body, properties, mandatory)

    def _may_delay(self, exchange: str) -> bool:
        return may_delay_by_declarations(exchange, self._exchanges)

    def _queue_name(self, queue: str) -> str:
        return self.names.get(queue, queue)

    def wait_for_confirms(self, outstanding: int) -> None:
        """Wait until at most `outstanding` messages are unconfirmed, and count the outcomes.

        Raises:
            MiniBrokerClientError: The connection was lost.
            TimeoutError: The confirms did not arrive in time.
        """
        if not self._in_flight:
            return
        try:
            self._channel.wait_for_answers(outstanding, CONFIRM_TIMEOUT)
        except ChannelException as error:
            self._settle(error)
        else:
            self._settle()

    def _settle(self, error: ChannelException | None = None) -> None:
        """Count the confirms that have arrived. A channel `error` applies to all other messages."""
        channel = self._channel
        for number, route in list(self._in_flight.items()):
            answer: bool | Exception | None = None
            with suppress(MiniBrokerClientError, OSError):  # this may call a backend that is down
                answer = channel.answer(number)
            if self._record(route, error if answer is None else answer, number) != "unknown":
                del self._in_flight[number]
        if error is not None and channel.closed:
            self._channel = self._open_channel()

    def _record(self, route: Route, answer: bool | Exception | None, number: int = 0) -> Outcome:
        # The listener counts returns. They need not be matched, because nothing is sent again.
        outcome = outcome_of(answer, is_returned=False)
        if outcome == "confirmed":
            self._accepting_exchanges.add(route[0])
        elif outcome in {"forbidden", "refused"}:
            self._record_rejection(route, str(answer))
        elif outcome == "nacked":
            reason = self._channel.publish_tracker.reason_for(number)
            self._record_rejection(route, with_reason("nacked by the broker", reason))
        return outcome

    def _record_rejection(self, route: Route, reason: str) -> None:
        self._counts.refused += 1
        if reason not in self._reasons and len(self._reasons) < MAX_REPORTED_REASONS:
            self._reasons.add(reason)
            about = f"exchange {route[0]!r}, routing key {route[1]!r}"
            self._report(safe_message(f"rejected: {about}: {reason}"))

    def mark_lost(self) -> None:
        """Count the confirms that have arrived, and all other messages as lost."""
        self._settle()
        self._counts.lost += len(self._in_flight)

    # -- Declarations

    def declare(self, declared: VHostTopology) -> None:
        """Declare the recorded exchanges, queues and bindings. Raises `DeclarationFailed`."""
        for exchange in declared.exchanges.values():
            if not is_built_in(exchange):
                self._declare_exchange(exchange)
        for queue in declared.queues.values():
            self._declare_queue(queue)
        for binding in declared.bindings.values():
            self._bind(binding)

    def _declare_exchange(self, event: ExchangeDeclared) -> None:
        flags = event.durable, event.auto_delete, event.internal
        method = spec.ExchangeDeclare(
            event.exchange, event.type, False, *flags, arguments=event.arguments
        )
        self._call(f"exchange {event.exchange!r}", method)
        self._exchanges[event.exchange] = method

    def _declare_queue(self, event: QueueDeclared) -> None:
        name = "" if event.server_named else event.queue
        flags = event.durable, event.exclusive, event.auto_delete
        method = spec.QueueDeclare(name, False, *flags, arguments=event.arguments)
        answer = self._call(f"queue {event.queue!r}", method)
        if event.server_named:
            self.names[event.queue] = answer.queue

    def _bind(self, event: Bound) -> None:
        method: spec.QueueBind | spec.ExchangeBind
        if event.to_queue:
            queue, key = self._queue_name(event.destination), self._queue_name(event.routing_key)
            method = spec.QueueBind(queue, event.source, key, arguments=event.arguments)
        else:
            ends = event.destination, event.source
            method = spec.ExchangeBind(*ends, event.routing_key, arguments=event.arguments)
        self._call(f"binding of {event.destination!r} to exchange {event.source!r}", method)

    def _call(self, subject: str, method: spec.MethodRecord) -> Any:
        try:
            return self._channel.call(method)
        except MiniBrokerClientError as error:
            raise DeclarationFailed(f"{subject}: {error}") from error


def _may_be_rejected(event: Published) -> bool:
    """Return whether a broker might reject the message because of its properties.

    RabbitMQ closes the channel for a user ID that differs from the connection's, a non-numeric
    expiration, a direct reply-to without a consumer, and a `CC` or `BCC` header that is not a list
    of routing keys.
    """
    properties = event.properties
    return (
        properties.user_id is not None
        or not (properties.expiration or "0").isdecimal()
        or (properties.reply_to or "").startswith(PSEUDO_QUEUE)
        or bool({"CC", "BCC"} & (properties.headers or {}).keys())
    )


class Targets:
    """The connections to the target broker, one per virtual host. A context manager closes them."""

    def __init__(self, url: str, report: Callable[[str], object] = lambda _: None) -> None:
        """Store the URL. `report` receives a line for each new reason for a rejection."""
        self.counts = Counts()
        self._url, self._report = url, report
        self._by_trace_vhost: dict[str, Target] = {}
        """Targets by recorded virtual host. If the URL names a virtual host, all map
        to that one.
        """
        self._by_broker_vhost: dict[str, Target] = {}
        """Targets by virtual host on the target broker."""

    def target(self, vhost: str) -> Target:
        """Return the target for a recorded virtual host, connecting if necessary.

        Raises `MiniBrokerClientError`, `OSError` or `ValueError`.
        """
        if vhost not in self._by_trace_vhost:
            connection = Connection(self._url, virtual_host=vhost)
            broker_vhost = connection.parameters.virtual_host
            if broker_vhost not in self._by_broker_vhost:
                self._by_broker_vhost[broker_vhost] = Target(connection, self.counts, self._report)
            self._by_trace_vhost[vhost] = self._by_broker_vhost[broker_vhost]
        return self._by_trace_vhost[vhost]

    def declare(self, topology: Topology) -> None:
        """Declare the recorded topology of every virtual host. Raises `DeclarationFailed`."""
        for vhost, declared in topology.vhosts.items():
            self.target(vhost).declare(declared)

    def publish(self, message: Published) -> None:
        """Publish a message in its virtual host. See `target` and `Target.publish` for errors."""
        self.target(message.vhost).publish(message)

    def wait_for_confirms(self) -> None:
        """Wait for all confirms on every connection. See `Target.wait_for_confirms` for errors."""
        for target in self._by_broker_vhost.values():
            target.wait_for_confirms(0)

    def mark_lost(self) -> None:
        """Count all unconfirmed messages as lost after a connection failure."""
        for target in self._by_broker_vhost.values():
            target.mark_lost()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for target in self._by_broker_vhost.values():
            with suppress(MiniBrokerClientError, OSError):
                target.connection.close()
