"""The `memory://` transport, which connects to an in-process broker.

This module and `file`, which builds on it, are the client's link to `minibroker.Broker`.

`memory://name` shares one broker per name within the process. The first connection creates it, and
it is discarded when its last connection closes and it has no messages. A connection that was given
a `Broker` uses that broker and leaves it open.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import cast

from minibroker import Broker
from minibroker.common.interrupts import uninterruptible
from minibroker.core.local import LocalConnection
from minibroker.errors import (
    AMQPError,
)
from minibroker.model.exchanges import DelayedExchange
from minibroker.model.queues import QuorumQueue
from minibroker.model.vhost import VHost

from ..transport.base import (
    MINIBROKER_CAPABILITIES,
    Address,
    EmbeddedBroker,
)
from .model_channel import to_client_error
from .model_connection import MemoryConnection
from .shared_brokers import UNREACHABLE_FROM_CHILD, NamedBrokers, Release


def _broker_has_messages(broker: Broker) -> bool:
    with broker._lock:  # a message may be moving between two queues
        return any(map(_vhost_has_messages, broker.vhosts.values()))


def _vhost_has_messages(host: VHost) -> bool:
    exchanges, queues = host.exchanges.values(), host.queues.values()
    return (
        any(each.message_count or each.held_count for each in queues)
        or any(isinstance(each, QuorumQueue) and each.delayed for each in queues)
        or any(isinstance(each, DelayedExchange) and each.held for each in exchanges)
    )


brokers: NamedBrokers[Broker] = NamedBrokers(_broker_has_messages)
"""The brokers for `memory://name` URLs, by name."""
parent_brokers: set[str] = set()
"""In a worker's child process, the name of the worker's broker."""


class LocalTransport:
    """A transport that connects to in-process brokers."""

    default_port: int | None = None
    capabilities = replace(MINIBROKER_CAPABILITIES, heartbeats=False, asynchronous=False)

    def __init__(self, acquire: Callable[[Address], tuple[EmbeddedBroker, Release | None]]) -> None:
        """Store `acquire`, which returns an address's broker and a function that releases it."""
        self._acquire = acquire

    @uninterruptible
    def connect(self, address: Address) -> MemoryConnection:
        """Connect to the broker for an address.

        Raises:
            NotAllowed: The virtual host does not exist, or the user has no access to it.
            ConnectionForced: The broker is closed.
        """
        given, release = self._acquire(address)
        try:
            inner = given.connect(address.virtual_host, address.userid or "guest")
        except AMQPError as error:
            if release is not None:
                release()
            raise to_client_error(error, "connection.open") from error
        return _wrap(cast("LocalConnection", inner), address, release)


def _wrap(inner: LocalConnection, address: Address, release: Release | None) -> MemoryConnection:
    broker = cast("Broker", inner._broker_ref)  # the application may have passed a wrapper
    if broker.directory is None:
        return MemoryConnection(inner, address, release)
    if address.options.get("runs_jobs") and not broker._stands_in_for_rabbitmq:
        inner.waives_default_timeout = True
    return MemoryConnection(inner, address, release, broker.write_out)


def _acquire(address: Address) -> tuple[EmbeddedBroker, Release | None]:
    """Return the broker passed to the connection, or else the shared broker for the name."""
    if address.broker is not None:
        return address.broker, None
    if (address.hostname or "") in parent_brokers:
        raise RuntimeError(UNREACHABLE_FROM_CHILD)
    return brokers.acquire(address.hostname or "", partial(new_broker, address))


def new_broker(address: Address) -> Broker:
    """Create the broker for an unused name. Raises if the parent of this fork was using it."""
    url = f"memory://{address.hostname or ''}"
    if (address.hostname or "") in brokers.inherited:
        raise RuntimeError(
            f"{url} is in the memory of the process from which this one was forked, so messages "
            "cannot pass between them. Use a shared data directory (file:PATH?shared=true) in "
            "both, or another name for a broker of this process's own"
        )
    broker = Broker()
    broker._location = url
    return broker


transport = LocalTransport(_acquire)
