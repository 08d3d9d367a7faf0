"""A command's client connection to a backend."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, NamedTuple

from minibroker_client import exceptions
from minibroker_client.backends.core.queue import BackendQueue
from minibroker_client.backends.core.transport_connection import BackendTransportConnection
from minibroker_client.backends.kombu.foreign_queues import BROADCAST
from minibroker_client.settings import options as table
from minibroker_client.settings.parameters import Parameters
from minibroker_client.settings.resolving import resolve_options
from minibroker_client.transport import get_transport, is_postgresql
from minibroker_client.transport.base import Listener

from ...common.advice import list_choices
from ...common.urls import split_urls
from ...model.message import Message
from ...model.queues import BaseQueue
from ...wire.amqp.spec import QueueDeclare
from ...wire.properties import Properties
from ..api import RequestRejected, is_backend_url

NAMESPACE_HINT = "if the application sets `prefix` or `envelope`, pass the same with --option"


class Reports(NamedTuple):
    """The callbacks for information that the HTTP API's responses have no field for."""

    notice: Callable[[object], None]
    requeue_plan: Callable[[list[tuple[str, int]]], None]
    """Receives the number of messages for each queue, before they are requeued."""


class Session:
    """A connection to the first of a backend's URLs that responds."""

    def __init__(self, url: str, options: Mapping[str, str], reports: Reports) -> None:
        self.notice, self.report_requeue_plan = reports
        urls = split_urls(url, is_postgresql)
        if not all(map(is_backend_url, urls)):
            raise ValueError("a list of URLs cannot mix backends and brokers")
        schemes = [Parameters().with_url(each).transport for each in urls]
        self.options = _parse_options(options, schemes)
        self.connection = _connect(urls, self.options, self.notice)
        self.backend = self.connection.backend
        self.vhost = self.backend.vhost
        self.has_declarations = not self.backend.topology.is_local
        """Whether the backend stores the declarations, which it does not with `create=False`."""

    def close(self) -> None:
        """Close the connection, which requeues any leased messages."""
        self.connection.close()

    def find(self, name: str) -> BackendQueue | None:
        """Return the named queue, even an exclusive one, or `None` if it does not exist."""
        queues = self.vhost.queues
        if queues.get(name) in self.vhost.temporary:
            self._declare(name, passive=True)  # deletes it if it has expired
        found = self.backend.kombu.with_queue(name, partial(queues.get, name))
        if found is not None and name not in queues:  # a Kombu program's, or a predefined one
            self.vhost.register_queue(found)
        if name and found is None and not self.has_declarations:
            self.notice(
                f"no declarations are stored: assuming that {name!r} exists, without arguments"
            )
            self._declare(name, passive=False)
            found = queues.get(name)
        return found if isinstance(found, BackendQueue) else None

    def queue(self, name: str) -> BackendQueue:
        """Return the named queue. Raises `RequestRejected` if it does not exist."""
        found = self.find(name)
        if found is None:
            raise RequestRejected(f"there is no queue {name!r}; {NAMESPACE_HINT}")
        self.backend.kombu.check_backlog(found)
        return found

    def kombu_route(self, exchange: str, key: str) -> tuple[BaseQueue, ...] | None:
        """Return the queues that Kombu programs have bound, or `None` for an unknown exchange."""
        kombu, message = self.backend.kombu, Message(exchange, key, Properties(), b"")
        with self.backend.lock:
            names = kombu.prepare_publish(message, True) if kombu.is_active else None
            if names is None:
                return None
            with kombu.publishing(exchange, names):
                queues = self.vhost.router.walk(self.vhost.exchanges[exchange], message, (key,))
        # A broadcast is not stored, so it cannot replace a moved message.
        return tuple(each for each in queues if each.name in names and each.name != BROADCAST)

    def _declare(self, name: str, passive: bool) -> None:
        channel = self.connection.channel(Listener())
        with closing(channel), suppress(exceptions.NotFound, exceptions.ResourceLocked):
            channel.call(QueueDeclare(name, passive=passive, durable=True))


def _connect(
    urls: Sequence[str], given: dict[str, Any], notice: Callable[[object], None]
) -> BackendTransportConnection:
    places = [Parameters(None).with_options(given).with_url(url) for url in urls]
    options = resolve_options(given, places)
    for name in sorted(table.COMMON_OPTIONS.intersection(options) - {"connect_timeout"}):
        notice(f"the option {name!r} has no effect on this command")

    def connect_to(place: Parameters) -> BackendTransportConnection:
        address = place.address(options, has_alternates=len(places) > 1)
        connection = get_transport(place.transport).connect(address)
        assert isinstance(connection, BackendTransportConnection)
        return connection

    for place in places[:-1]:
        with suppress(exceptions.ConnectionException):
            return connect_to(place)
    return connect_to(places[-1])


def _parse_options(given: Mapping[str, str], schemes: Sequence[str]) -> dict[str, Any]:
    """Parse the values. Only dicts and lists are JSON, because a prefix may be a number."""
    families = table.families_of(*schemes)
    known = {each.name: each.kind for each in table.OPTIONS if each.is_for_any(families)}
    options: dict[str, Any] = dict(given)
    for name, text in given.items():
        # The client would only warn, and `purge` would then empty another application's queue.
        if name not in known:
            own = [each for each in known if each not in table.COMMON_OPTIONS]
            raise ValueError(
                f"{schemes[0]}:// has no transport option {name!r}{list_choices(name, own)}"
            )
        with suppress(ValueError):
            if isinstance(value := json.loads(text), dict | list):
                options[name] = value
                continue
        if known[name] == "object":
            raise ValueError(f"the transport option {name!r} requires a JSON object or list")
    return options
