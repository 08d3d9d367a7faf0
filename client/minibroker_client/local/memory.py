"""The `memory://` transport, which connects to an in-process broker.

This module and `file`, which builds on it, are the client's link to `minibroker.Broker`.

`memory://name` shares one broker per name within the process. The first connection creates it, and
it is discarded when the last connection closes. A connection that was given a `Broker` uses that
broker and leaves it open.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from types import MethodType
from typing import cast

from minibroker import Broker
from minibroker.common.interrupts import uninterruptible
from minibroker.core.local import LocalConnection
from minibroker.errors import (
    AMQPError,
)

from ..transport.base import (
    MINIBROKER_CAPABILITIES,
    Address,
    EmbeddedBroker,
)
from .model_channel import to_client_error
from .model_connection import MemoryConnection
from .shared_brokers import UNREACHABLE_FROM_CHILD, NamedBrokers, Release

MAX_DISCARD_RECORDS = 1000
_discarded: OrderedDict[tuple[str, str, str], int] = OrderedDict()
"""The unexplained numbers of discarded messages, by broker name, virtual host and queue."""


def _record_discards(name: str, broker: Broker) -> None:
    for host in list(broker.vhosts.values()):
        for queue in list(host.queues.values()):
            if queue.enqueued:
                _discarded.pop((name, host.name, queue.name), None)
            if queue.message_count:
                _discarded[name, host.name, queue.name] = queue.message_count
    while len(_discarded) > MAX_DISCARD_RECORDS:
        _discarded.popitem(last=False)


class NamedConnection(MemoryConnection):
    """A connection to `memory://name`, which can explain why a queue is empty."""

    def __init__(self, inner: LocalConnection, address: Address, release: Release) -> None:
        super().__init__(inner, address, release)
        self._name = address.hostname or ""
        self._discarded: dict[str, int] = {}
        """The records that this connection has explained, and repeats for a polling program."""

    def explain_discards(self, error: Exception, queue: str | None) -> None:
        """Add a note if an earlier broker has discarded messages of `queue` or a consumed queue."""
        host = self.inner.vhost
        with host.lock:
            consumers = [each for at in self.inner.channels for each in at.consumers.values()]
            for name in {each.queue.name for each in consumers} if queue is None else {queue}:
                if count := _discarded.pop((self._name, host.name, name), 0):
                    self._discarded[name] = count
                current = host.queues.get(name)
                if name in self._discarded and (current is None or not current.enqueued):
                    error.add_note(
                        f"memory://{self._name} discarded {self._discarded[name]} message(s) in "
                        f"queue {name!r} when its last connection closed. Keep one connection "
                        "open, or use a data directory (file:PATH)"
                    )


brokers: NamedBrokers[Broker] = NamedBrokers(_record_discards)
"""The brokers for `memory://name` URLs, by name."""
parent_brokers: set[str] = set()
"""In a worker's child process, the name of the worker's broker."""
_WRITE_OUT = Broker.write_out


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
        if release is None:
            return MemoryConnection(inner, address, None)
        return NamedConnection(inner, address, release)
    if address.options.get("runs_jobs") and not broker._stands_in_for_rabbitmq:
        inner.waives_default_timeout = True
    write_out = broker.write_out
    if broker._durability is not None and write_out == MethodType(_WRITE_OUT, broker):
        write_out = broker._durability.committer.write_out  # not overridden, so save a call
    return MemoryConnection(inner, address, release, write_out)


def _acquire(address: Address) -> tuple[EmbeddedBroker, Release | None]:
    """Return the broker passed to the connection, or else the shared broker for the name."""
    if address.broker is not None:
        return address.broker, None
    if (address.hostname or "") in parent_brokers:
        raise RuntimeError(UNREACHABLE_FROM_CHILD)
    return brokers.acquire(address.hostname or "", partial(new_broker, address))


def keep_until_consumed(name: str, vhost: str, queue: str) -> None:
    """Keep the broker of `memory://name` open while a queue has jobs or results."""

    def has_messages(broker: Broker) -> bool:
        from minibroker.model.jobs import JobQueue  # noqa: PLC0415 -- only senders of jobs need it

        if (host := broker.vhosts.get(vhost)) is None:
            return False
        with host.broker.lock:  # a message may be moving between two queues
            parts = JobQueue.find(host, queue)
            queues = filter(None, (parts.work, parts.results))
            has_jobs = any(each.message_count or each.held_count for each in queues)
            return has_jobs or parts.counts()["delayed"] > 0

    brokers.keep_while(name, (vhost, queue), has_messages)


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
