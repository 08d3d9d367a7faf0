"""The Kombu transport class, which creates connections and declares their capabilities."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from ..clock import ManualClock
from ..common.advice import closest_match
from ..common.directory_options import DIRECTORY_OPTIONS
from ..errors import AMQPError
from ..version import __version__
from ..wire.amqp import spec
from .brokers import address_of, brokers
from .children import inform_children
from .conversions import as_amqp_error, base, pyamqp, text
from .kombu_channel import Channel
from .kombu_connection import Connection
from .misuse import check_celery_command
from .server_urls import check_server_url
from .shared_transport import CONNECTION_OPTIONS, SharedTransport, names_directory

NONSTANDARD_QOS_VERSIONS = (3, 3), (4, 0)
"""The range of RabbitMQ versions (end exclusive) in which `global` in qos is nonstandard."""
WAKEUP_INTERVAL = 0.1
"""The maximum time that the event loop sleeps, in seconds.

A Celery worker checks for a shutdown request only when its loop wakes, and there is no socket
traffic here to wake it. Without this limit, shutting down with a pending ETA task took 10 s.
"""
OPTIONS = frozenset({
    "callback", "confirm_publish", "connect_retries_timeout", "connect_timeout", "errback",
    "interval_max", "interval_start", "interval_step", "max_retries", "on_blocked", "on_unblocked",
})  # fmt: skip
"""The transport options that this transport or Kombu itself reads."""
SHARED_OPTIONS = OPTIONS | CONNECTION_OPTIONS | set(DIRECTORY_OPTIONS)
"""The transport options of `minibroker+file://`."""
SIMILAR_OPTIONS = SHARED_OPTIONS | {
    "socket_connect_timeout", "socket_timeout",
}  # fmt: skip
"""Options that programs pass for other transports, and that resemble this transport's own."""


class Management(base.Management):  # type: ignore[misc]  # Kombu has no type hints
    """Kombu's management interface for a virtual host, as used by `celery list bindings`."""

    def get_bindings(self) -> list[dict[str, Any]]:
        """Return all bindings except the default exchange's, ordered by exchange name."""
        vhost = self.transport.client.connection.inner.vhost
        with vhost.lock:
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


def _reject_misspelled(options: Mapping[str, Any], known: frozenset[str]) -> None:
    """Raise for a likely typo in an option name. Other unknown options are for other transports."""
    for name in options.keys() - known - SIMILAR_OPTIONS:
        if suggestion := closest_match(name, known):
            raise ValueError(f"unknown transport option {name!r}; did you mean {suggestion!r}?")


class Transport(base.Transport):  # type: ignore[misc]  # Kombu has no type hints
    """The Kombu transport for `minibroker://name/vhost`, which uses the in-process broker `name`.

    It raises py-amqp's exceptions, so error handling written for `amqp://` works unchanged. For
    `minibroker+file:///dir`, the constructor returns a transport for that data directory.
    """

    Management = Management
    default_port: int | None = None
    connection_errors = pyamqp.Transport.connection_errors
    channel_errors = pyamqp.Transport.channel_errors
    recoverable_connection_errors = pyamqp.Transport.recoverable_connection_errors
    recoverable_channel_errors = pyamqp.Transport.recoverable_channel_errors

    driver_type = "amqp"
    """Signals to Celery that priorities, delays and mandatory publishes work as on RabbitMQ."""
    driver_name = "minibroker"

    _waker: Any = None

    implements = base.Transport.implements.extend(
        asynchronous=True,
        exchange_type=frozenset(
            {"direct", "topic", "fanout", "headers", "x-consistent-hash", "x-delayed-message"}
        ),
    )

    def __new__(cls, client: Any = None, *_: Any, **kwargs: Any) -> Any:
        """Return a `SharedTransport` for `minibroker+file://`, which Kombu maps to this class."""
        if client is not None and names_directory(client):
            _reject_misspelled(client.transport_options, SHARED_OPTIONS)
            return SharedTransport(client, **kwargs)
        return super().__new__(cls)

    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        inform_children()
        if "celery.apps.beat" in sys.modules:  # beat does not connect until its first task is due
            check_celery_command(address_of(client).name)

    def driver_version(self) -> str:
        """Return MiniBroker's version."""
        return __version__

    def establish_connection(self) -> Connection:
        """Connect to the broker named in the URL, creating the broker if necessary.

        Returns:
            A connection with py-amqp's API.

        Raises:
            amqp.exceptions.NotAllowed: The virtual host does not exist, the user has no access to
                it, or this process was forked from the one that owns the broker.
            ValueError: The URL names a server, an option is misspelled, or this process is a
                `celery` command, which would exchange no tasks with other processes.
        """
        _reject_misspelled(self.client.transport_options or {}, OPTIONS)
        address = address_of(self.client)
        check_server_url(self.client, address)
        check_celery_command(address.name)
        try:
            broker = brokers.find(address.name)
            inner = broker.connect(address.vhost, address.user)
        except AMQPError as error:
            raise as_amqp_error(error, spec.ConnectionOpen) from error
        # A test that advances the clock must fail where the application would on RabbitMQ.
        inner.waives_default_timeout = not isinstance(broker.clock, ManualClock)
        connection = Connection(self.client, inner, broker, address.name)
        brokers.track(connection)
        return connection

    def create_channel(self, connection: Connection) -> Channel:
        """Open a channel."""
        return connection.channel()

    def close_channel(self, channel: Channel) -> None:
        """Close a channel."""
        channel.close()

    def drain_events(self, connection: Connection, **kwargs: Any) -> None:
        """Handle the next delivery or event, waiting at most `timeout` seconds."""
        connection.drain_events(**kwargs)

    def verify_connection(self, connection: Connection) -> bool:
        """Return whether a connection is open."""
        return connection.connected

    def close_connection(self, connection: Connection) -> None:
        """Close a connection."""
        connection.client = None
        connection.close()

    def _collect(self, connection: Connection | None) -> None:
        """Close the connection for Kombu's `Connection.collect`.

        In a forked child, release only the local state and leave the parent's connection open.
        """
        if connection is not None:
            connection.close()

    # -- Event loop integration

    def register_with_event_loop(self, connection: Connection, loop: Any) -> None:
        """Register a connection with a Kombu hub, which then handles its deliveries and events."""
        connection.watch(loop, self.on_readable, connection, loop)
        self._stop_waking()
        self._waker = loop.call_repeatedly(WAKEUP_INTERVAL, lambda: None)

    def unregister_from_event_loop(self, connection: Connection, loop: Any) -> None:
        """Unregister a connection from a Kombu hub."""
        connection.unwatch(loop)
        self._stop_waking()

    def _stop_waking(self) -> None:
        if self._waker is not None:
            self._waker.cancel()

    # -- Broker capabilities

    def qos_semantics_matches_spec(self, connection: Connection) -> bool:
        """Return whether `global` in qos follows the AMQP spec in the emulated RabbitMQ version."""
        first, last = NONSTANDARD_QOS_VERSIONS
        version = text.version_string_as_tuple(connection.server_properties["version"])
        return not first <= tuple(version) < last
