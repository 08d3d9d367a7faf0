"""A command's client connection to a backend."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any

from minibroker_client import exceptions
from minibroker_client.backends.core.queue import RemoteQueue
from minibroker_client.backends.core.topology import LocalTopology
from minibroker_client.backends.core.transport_connection import RemoteTransportConnection
from minibroker_client.settings import options as table
from minibroker_client.settings.parameters import Parameters
from minibroker_client.settings.resolving import resolve_options
from minibroker_client.transport import get_transport
from minibroker_client.transport.base import Listener

from ....common.advice import list_choices
from ....common.safe_text import safe_message
from ....common.urls import split_urls
from ....wire.amqp.spec import QueueDeclare
from ..api import RequestRejected, is_backend_url
from ..objects import json_pairs, string_pairs

NAMESPACE_HINT = "if the application sets `prefix` or `envelope`, pass the same with --option"


def notice(text: object) -> None:
    """Print a remark on standard error, so that standard output is the same as for a broker."""
    print(f"minibroker: {safe_message(text)}", file=sys.stderr)


class Session:
    """A connection to the first of a backend's URLs that responds."""

    def __init__(self, url: str, option_pairs: list[str] | None) -> None:
        self.connection = _connect(split_urls(url), option_pairs)
        self.remote = self.connection.remote
        self.vhost = self.remote.vhost
        self.has_declarations = not isinstance(self.remote.topology.store, LocalTopology)
        """Whether the backend stores the declarations, which it does not with `create=False`."""

    def close(self) -> None:
        """Close the connection, which requeues any leased messages."""
        self.connection.close()

    def find(self, name: str) -> RemoteQueue | None:
        """Return the named queue, even an exclusive one, or `None` if it does not exist."""
        known = self.vhost.queues.get(name)
        if name and (known is None or known in self.vhost.temporary):
            self._declare(name, passive=True)  # finds Kombu's queues, and deletes expired ones
        if name and name not in self.vhost.queues and not self.has_declarations:
            notice(f"no declarations are stored: assuming that {name!r} exists, without arguments")
            self._declare(name, passive=False)
        found = self.vhost.queues.get(name)
        return found if isinstance(found, RemoteQueue) else None

    def queue(self, name: str) -> RemoteQueue:
        """Return the named queue. Raises `RequestRejected` if it does not exist."""
        found = self.find(name)
        if found is None:
            raise RequestRejected(f"there is no queue {name!r}; {NAMESPACE_HINT}")
        return found

    def _declare(self, name: str, passive: bool) -> None:
        channel = self.connection.channel(Listener())
        with closing(channel), suppress(exceptions.NotFound, exceptions.ResourceLocked):
            channel.call(QueueDeclare(name, passive=passive, durable=True))


def _connect(urls: Sequence[str], option_pairs: list[str] | None) -> RemoteTransportConnection:
    if not all(map(is_backend_url, urls)):
        raise ValueError("a list of URLs cannot mix backends and brokers")
    given = _parse_options(option_pairs, [Parameters().with_url(url).transport for url in urls])
    places = [Parameters(None).with_options(given).with_url(url) for url in urls]
    options = resolve_options(given, places)
    for name in sorted(table.COMMON_OPTIONS.intersection(options) - {"connect_timeout"}):
        notice(f"the option {name!r} has no effect on this command")

    def connect_to(place: Parameters) -> RemoteTransportConnection:
        address = place.address(options, has_alternates=len(places) > 1)
        connection = get_transport(place.transport).connect(address)
        assert isinstance(connection, RemoteTransportConnection)
        return connection

    for place in places[:-1]:
        with suppress(exceptions.ConnectionException):
            return connect_to(place)
    return connect_to(places[-1])


def _parse_options(pairs: list[str] | None, schemes: Sequence[str]) -> dict[str, Any]:
    """Parse `NAME=VALUE` items. Only dicts and lists are JSON, because a prefix may be a number."""
    families = table.families_of(*schemes)
    known = {each.name: each.kind for each in table.OPTIONS if each.is_for_any(families)}
    options: dict[str, Any] = string_pairs(pairs)
    for name, value in json_pairs(pairs).items():
        # The client would only warn, and `purge` would then empty another application's queue.
        if name not in known:
            own = [each for each in known if each not in table.COMMON_OPTIONS]
            raise ValueError(
                f"{schemes[0]}:// has no transport option {name!r}{list_choices(name, own)}"
            )
        if isinstance(value, dict | list):
            options[name] = value
        elif known[name] == "object":
            raise ValueError(f"the transport option {name!r} requires a JSON object or list")
    return options
