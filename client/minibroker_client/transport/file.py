"""`file:///directory`: a broker in this process, on its log in that directory.

Connections of one process to one directory share its broker, which is opened by the first and
closed by the last of them. Another process is refused meanwhile.
"""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial

from minibroker import Broker
from minibroker.errors import LogError, LogLocked
from minibroker.model.profile import get_profile

from .. import exceptions
from ..settings.paths import path_of, warn_of_shorter
from .base import Address
from .memory import LocalTransport
from .shared_brokers import NamedBrokers, Release

FOR_OUTBOXES = replace(get_profile(), consumer_timeout=100 * 365 * 24 * 3_600_000)
"""An outbox leaves a message unacked for as long as its broker is away."""
directories: NamedBrokers[Broker] = NamedBrokers()
"""The brokers that are open, by their directories."""


def _acquire(address: Address) -> tuple[Broker, Release]:
    """The broker of the address' directory, which is made if it is not there.

    The transport options `fsync` ("always", "interval:100ms" or "never") and `compress`
    ("lz4") count for the connection that opens it.

    `OperationalError` when the directory cannot be opened: it is open in another process (which
    is named), damaged, of a newer version, or not to be read or written. `ValueError` for an
    invalid option.
    """
    if not address.hostname:
        raise ValueError("file:// needs a directory, as in file:///var/lib/app/queue or file:queue")
    directory = os.path.realpath(path_of(address.hostname))
    warn_of_shorter(directory)
    options = address.options
    opened = partial(
        Broker,
        profile=FOR_OUTBOXES if options.get("is_outbox") else get_profile(),
        data=directory,
        fsync=options.get("fsync", "always"),
        compress=options.get("compress"),
    )
    try:
        return directories.acquire(directory, opened)
    except LogLocked as error:
        raise exceptions.OperationalError(f"{error}: {_way_in(directory, error)}") from error
    except (LogError, OSError) as error:
        raise exceptions.OperationalError(str(error)) from error


def _way_in(directory: str, error: LogLocked) -> str:
    """What to do instead of opening a directory that is open already."""
    if error.process == os.getpid():
        return "connect to that broker, by Connection(broker)"
    return (
        "one process at a time can open it. Let that one serve it, by broker.listen() or "
        f"`minibroker serve --data {directory}`, and connect to it by amqp:// or minibroker://"
    )


def _lose_inherited() -> None:
    """In a forked child: its parent's connections are lost, and connect anew when they are used.

    That works when the parent has closed the directory, as a program does that makes itself a
    daemon; and when it has not, the error says so.
    """
    for broker in directories.inherited.values():
        for vhost in broker.vhosts.values():
            for connection in vhost.connections:
                connection.closed = True


if hasattr(os, "register_at_fork"):  # not where there is no fork
    os.register_at_fork(after_in_child=_lose_inherited)

transport = LocalTransport(_acquire)
