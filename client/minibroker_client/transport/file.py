"""The `file:///directory` transport: an in-process broker that persists to a data directory.

All connections from one process to the same directory share one broker. The first connection opens
it and the last one closes it. Other processes cannot open the directory in the meantime.
"""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial

from minibroker import Broker
from minibroker.errors import LogError, LogLocked
from minibroker.model.profile import get_profile

from .. import exceptions
from ..settings.paths import absolute_path, warn_if_truncated_path_has_data
from .base import Address
from .memory import LocalTransport
from .shared_brokers import NamedBrokers, Release

OUTBOX_PROFILE = replace(get_profile(), consumer_timeout=100 * 365 * 24 * 3_600_000)
"""A profile without a practical consumer timeout. An outbox keeps a message unacked for as long as
its target broker is unreachable.
"""
directories: NamedBrokers[Broker] = NamedBrokers()
"""The open brokers, by data directory."""


def _acquire(address: Address) -> tuple[Broker, Release]:
    """Return the broker for the address's data directory, and a function that releases it.

    The directory is created if it is missing. The transport options `fsync` ("always",
    "interval:100ms" or "never") and `compress` ("lz4") apply only for the connection that opens it.

    Raises:
        OperationalError: The directory is open in another process (which the message names), is
            corrupt, was written by a newer version, or cannot be read or written.
        ValueError: An option is invalid.
    """
    if not address.hostname:
        raise ValueError(
            "file:// requires a directory, as in file:///var/lib/app/queue or file:queue"
        )
    directory = os.path.realpath(absolute_path(address.hostname))
    warn_if_truncated_path_has_data(directory)
    options = address.options
    opened = partial(
        Broker,
        profile=OUTBOX_PROFILE if options.get("is_outbox") else get_profile(),
        data=directory,
        fsync=options.get("fsync", "always"),
        compress=options.get("compress"),
    )
    try:
        return directories.acquire(directory, opened)
    except LogLocked as error:
        raise exceptions.OperationalError(f"{error}: {_locked_hint(directory, error)}") from error
    except (LogError, OSError) as error:
        raise exceptions.OperationalError(str(error)) from error


def _locked_hint(directory: str, error: LogLocked) -> str:
    """Return advice on how to reach a broker whose data directory is already open."""
    if error.process == os.getpid():
        return "connect to the open broker with Connection(broker)"
    return (
        "only one process at a time can open it. Run that process as a server, with "
        f"broker.listen() or `minibroker serve --data {directory}`, and connect to it with "
        "amqp:// or minibroker://"
    )


def _close_inherited_connections() -> None:
    """In a forked child, mark the parent's connections as lost, so that they reconnect on use.

    Reconnecting succeeds if the parent has closed the directory, as when a program daemonizes.
    Otherwise the error explains that the directory is in use.
    """
    for broker in directories.inherited.values():
        for vhost in broker.vhosts.values():
            for connection in vhost.connections:
                connection.closed = True


if hasattr(os, "register_at_fork"):  # not on platforms without fork
    os.register_at_fork(after_in_child=_close_inherited_connections)

transport = LocalTransport(_acquire)
