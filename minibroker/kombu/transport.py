"""The transport: what Kombu asks for connections, and what it may expect of them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..common.advice import nearest, warn_user
from ..errors import AMQPError
from ..version import __version__
from ..wire.amqp import spec
from .brokers import address_of, brokers
from .conversions import as_amqp_error, base, pyamqp, text
from .kombu_channel import Channel
from .kombu_connection import Connection

OWN_CHOICE = (3, 3), (4, 0)
"""Since the first of these versions, and until the last, RabbitMQ's `global` of qos was its own."""
LONGEST_SLEEP = 0.1
"""Seconds for which a loop sleeps at most. A worker of Celery that is told to end looks for that
when its loop wakes, which no socket does here: with a task whose time has not come that took 10 s.
"""
OPTIONS = frozenset({
    "callback", "confirm_publish", "connect_retries_timeout", "connect_timeout", "errback",
    "interval_max", "interval_start", "interval_step", "max_retries", "on_blocked", "on_unblocked",
})  # fmt: skip
"""The transport options that are read here, and those that Kombu reads itself."""


class Management(base.Management):  # type: ignore[misc]  # Kombu has no type hints
    """Looks into the virtual host of a connection: for `celery list bindings`, for instance."""

    def get_bindings(self) -> list[dict[str, Any]]:
        """All bindings, but those of the default exchange, by exchange and place in it."""
        vhost = self.transport.client.connection.inner.vhost
        with vhost.guard:
            return [
                {
                    "source": binding.source.name,
                    "destination": binding.destination.name,
                    "routing_key": binding.routing_key,
                    "arguments": dict(binding.arguments),
                    "vhost": vhost.name,
                }
                for name, exchange in sorted(vhost.exchanges.items())
                if name
                for binding in exchange.bindings
            ]


def _warn_of_misspelled(options: Mapping[str, Any]) -> None:
    """Warn of options that are like one of these; others are for other transports of Kombu."""
    for name in options:
        like = None if name in OPTIONS else nearest(name, OPTIONS)
        if like is not None:
            warn_user(f"no transport reads the option {name!r}; did you mean {like!r}?")


class Transport(base.Transport):  # type: ignore[misc]  # Kombu has no type hints
    """`minibroker://name/vhost`: the broker of that name in this process.

    Errors are those of py-amqp, so that what was written for `amqp://` catches them.
    """

    Management = Management
    default_port: int | None = None
    connection_errors = pyamqp.Transport.connection_errors
    channel_errors = pyamqp.Transport.channel_errors
    recoverable_connection_errors = pyamqp.Transport.recoverable_connection_errors
    recoverable_channel_errors = pyamqp.Transport.recoverable_channel_errors

    driver_type = "amqp"
    """By which Celery knows that priorities, delays and mandatory publishes are RabbitMQ's."""
    driver_name = "minibroker"

    _waker: Any = None

    implements = base.Transport.implements.extend(
        asynchronous=True,
        exchange_type=frozenset(
            {"direct", "topic", "fanout", "headers", "x-consistent-hash", "x-delayed-message"}
        ),
    )

    def driver_version(self) -> str:
        """The version of MiniBroker."""
        return __version__

    def establish_connection(self) -> Connection:
        """Connect to the broker of the URL, which is made if there is none of its name.

        Raises amqp.exceptions.NotAllowed for a virtual host that is not there, or not for this
        user, and in a child of the process that has the broker.
        """
        _warn_of_misspelled(self.client.transport_options or {})
        address = address_of(self.client)
        try:
            broker = brokers.find(address.name)
            inner = broker.connect(address.vhost, address.user)
        except AMQPError as error:
            raise as_amqp_error(error, spec.ConnectionOpen) from error
        made = Connection(self.client, inner, broker, address.name)
        brokers.connected(made)
        return made

    def create_channel(self, connection: Connection) -> Channel:
        """Open a channel."""
        return connection.channel()

    def close_channel(self, channel: Channel) -> None:
        """Close one."""
        channel.close()

    def drain_events(self, connection: Connection, **kwargs: Any) -> None:
        """Deal with the next delivery or event; `timeout` is in seconds."""
        connection.drain_events(**kwargs)

    def verify_connection(self, connection: Connection) -> bool:
        """Whether it is open."""
        return connection.connected

    def close_connection(self, connection: Connection) -> None:
        """Close it."""
        connection.client = None
        connection.close()

    def _collect(self, connection: Connection | None) -> None:
        """Drop a connection. What a child has of its parent's is only forgotten."""
        if connection is not None:
            connection.close()

    # -- an event loop

    def register_with_event_loop(self, connection: Connection, loop: Any) -> None:
        """Let a hub of Kombu deal with what comes."""
        connection.watch(loop, self.on_readable, connection, loop)
        self._stop_waking()
        self._waker = loop.call_repeatedly(LONGEST_SLEEP, lambda: None)

    def unregister_from_event_loop(self, connection: Connection, loop: Any) -> None:
        """Stop that."""
        connection.unwatch(loop)
        self._stop_waking()

    def _stop_waking(self) -> None:
        if self._waker is not None:
            self._waker.cancel()

    # -- about the broker

    def qos_semantics_matches_spec(self, connection: Connection) -> bool:
        """Whether `global` of qos is AMQP's, as it is in the RabbitMQ that the broker is like."""
        first, last = OWN_CHOICE
        version = text.version_string_as_tuple(connection.server_properties["version"])
        return not first <= tuple(version) < last
