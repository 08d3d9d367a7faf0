"""The brokers that `minibroker replay` publishes to: one connection for each virtual host.

Messages are published one after the other on one channel, so that they keep their order, with many
confirms outstanding; but one that the broker may refuse waits for its confirm alone, for a refusal
closes the channel, and what else was on it would be lost.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self

from minibroker_client import Connection
from minibroker_client.exceptions import ChannelException, MiniBrokerClientError
from minibroker_client.transport.base import Listener, TransportChannel

from ..recording import Topology
from ..recording.events import Bound, ExchangeDeclared, Published, QueueDeclared
from ..recording.playback import VHostTopology
from ..wire.amqp import spec
from ..wire.properties import PSEUDO_QUEUE

OUTSTANDING = 1000
"""Publishes that may wait for their confirm."""
PATIENCE = 60.0
"""Seconds after which a confirm will not come any more."""
MOST_REASONS = 10
"""Different refusals that are told."""


class DeclarationFailed(Exception):
    """Something could not be declared or bound. The text says what, and why."""


class UnfitMessage(Exception):
    """The client cannot carry a message."""


@dataclass(slots=True)
class Counts:
    """What became of the messages."""

    published: int = 0
    returned: int = 0
    refused: int = 0
    lost: int = 0
    """Of those that were published: without an answer, for the connection was lost."""

    @property
    def confirmed(self) -> int:
        """How many the broker has taken."""
        return self.published - self.refused - self.lost

    def __str__(self) -> str:
        lost = f", {self.lost} lost" if self.lost else ""
        return (
            f"{self.published} published, {self.confirmed} confirmed, {self.returned} returned, "
            f"{self.refused} refused{lost}"
        )


def is_built_in(event: ExchangeDeclared) -> bool:
    """Whether a broker has an exchange by itself, or keeps its name for itself."""
    return not event.exchange or event.exchange.startswith("amq.")


class Target:
    """One virtual host of the broker."""

    def __init__(self, connection: Connection, counts: Counts) -> None:
        """Connects. Raises MiniBrokerClientError and OSError."""
        self.connection = connection.connect()
        self._counts = counts
        self._reasons: set[str] = set()
        self._proven: set[str] = set()
        """Exchanges that took a message."""
        self.names: dict[str, str] = {}
        """What the broker calls queues that it named itself, by their names in the trace."""
        self._capable = connection.capabilities
        self._channel = self._open_channel()

    def _open_channel(self) -> TransportChannel:
        channel = self.connection.link.channel(Listener(self._returned, lambda _: None))
        if self._capable.confirms:
            channel.call(spec.ConfirmSelect())
        return channel

    def _returned(self, _: object) -> None:
        self._counts.returned += 1

    def publish(self, event: Published) -> None:
        """Publish a message; its confirm is waited for later, or at once if it may be refused.

        Raises MiniBrokerClientError when the connection is lost.
        """
        alone = event.exchange not in self._proven or _may_be_refused(event)
        if alone:
            self.settle(0)
        try:
            self._send(event)
        except (ChannelException, UnfitMessage) as error:
            # What closes the channel takes with it all that was not confirmed.
            with_it = self._channel.unconfirmed if isinstance(error, ChannelException) else 0
            self._counts.published += 1
            self._refused(1 + with_it, event, error)
            return
        self._counts.published += 1
        if alone:
            if self.settle(0, event):
                self._proven.add(event.exchange)
        elif self._channel.unconfirmed >= OUTSTANDING:
            self.settle(OUTSTANDING // 2)

    def _send(self, event: Published) -> None:
        key = event.routing_key if event.exchange else self._named(event.routing_key)
        values = event.properties.as_dict()
        if event.properties.reply_to is not None:
            values["reply_to"] = self._named(event.properties.reply_to)
        body = event.body if event.body is not None else bytes(event.size)
        channel = self._channel
        mandatory = event.mandatory and self._capable.returns
        try:
            properties = channel.properties(values)
        except (TypeError, ValueError, OSError) as error:  # such as a time that no datetime can say
            raise UnfitMessage(f"the properties: {error}") from error
        channel.publish(event.exchange, key, body, properties, mandatory)

    def _named(self, queue: str) -> str:
        return self.names.get(queue, queue)

    def settle(self, outstanding: int, event: Published | None = None) -> bool:
        """Wait until at most so many confirms are missing; whether all is well with the channel.

        `event` is what a refusal is about. Raises MiniBrokerClientError when the connection is
        lost, TimeoutError when the confirms do not come.
        """
        if not self._capable.confirms:
            return True
        try:
            refused = self._channel.wait_for_confirms(outstanding, PATIENCE)
        except ChannelException as error:
            self._refused(self._channel.unconfirmed, event, error)
            return False
        if refused:
            self._refused(len(refused), event, "the broker answered with a nack")
        return not refused

    def _refused(self, count: int, event: Published | None, why: Exception | str) -> None:
        self._counts.refused += count
        if self._channel.closed:
            self._channel = self._open_channel()
        about = "messages"
        if event is not None:
            about = f"exchange {event.exchange!r}, routing key {event.routing_key!r}"
        if str(why) not in self._reasons and len(self._reasons) < MOST_REASONS:
            self._reasons.add(str(why))
            print(f"refused: {about}: {why}", file=sys.stderr)

    def lost(self) -> None:
        """There will be no answers any more."""
        self._counts.lost += self._channel.unconfirmed

    # -- declaring

    def declare(self, declared: VHostTopology) -> None:
        """Declare and bind what was declared and bound. Raises DeclarationFailed."""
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
            queue, key = self._named(event.destination), self._named(event.routing_key)
            method = spec.QueueBind(queue, event.source, key, arguments=event.arguments)
        else:
            ends = event.destination, event.source
            method = spec.ExchangeBind(*ends, event.routing_key, arguments=event.arguments)
        self._call(f"binding of {event.destination!r} to exchange {event.source!r}", method)

    def _call(self, what: str, method: spec.MethodRecord) -> Any:
        try:
            return self._channel.call(method)
        except MiniBrokerClientError as error:
            raise DeclarationFailed(f"{what}: {error}") from error


def _may_be_refused(event: Published) -> bool:
    """Whether a broker looks at more than the exchange before it takes a message.

    RabbitMQ closes the channel for a user id that is not the connection's, an expiration that is no
    number, a direct reply without a consumer for it, and copies that are no list of routing keys.
    """
    properties = event.properties
    return (
        properties.user_id is not None
        or not (properties.expiration or "0").isdecimal()
        or (properties.reply_to or "").startswith(PSEUDO_QUEUE)
        or bool({"CC", "BCC"} & (properties.headers or {}).keys())
    )


class Targets:
    """A broker, with a connection for each virtual host that messages go to. `with` closes them."""

    def __init__(self, url: str) -> None:
        self.counts = Counts()
        self._url = url
        self._by_vhost: dict[str, Target] = {}
        """By the virtual hosts of the trace; one that the URL names stands for all of them."""
        self._by_place: dict[str, Target] = {}
        """By the virtual hosts of the broker."""

    def target(self, vhost: str) -> Target:
        """Where messages of a virtual host go; connects if need be.

        Raises MiniBrokerClientError, OSError and ValueError.
        """
        if vhost not in self._by_vhost:
            connection = Connection(self._url, virtual_host=vhost)
            there = connection.parameters.virtual_host
            if there not in self._by_place:
                self._by_place[there] = Target(connection, self.counts)
            self._by_vhost[vhost] = self._by_place[there]
        return self._by_vhost[vhost]

    def declare(self, topology: Topology) -> None:
        """Declare and bind everything. Raises DeclarationFailed."""
        for vhost, declared in topology.vhosts.items():
            self.target(vhost).declare(declared)

    def publish(self, message: Published) -> None:
        """Publish a message in its virtual host. Raises as `Target.publish`, and `target`."""
        self.target(message.vhost).publish(message)

    def settle(self) -> None:
        """Wait for all confirms. Raises as `Target.settle`."""
        for target in self._by_place.values():
            target.settle(0)

    def lost(self) -> None:
        """A connection is lost: there will be no answers any more."""
        for target in self._by_place.values():
            target.lost()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for target in self._by_place.values():
            with suppress(MiniBrokerClientError, OSError):
                target.connection.close()
