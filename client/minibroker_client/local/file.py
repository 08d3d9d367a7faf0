"""The `file:///directory` transport: an in-process broker that persists to a data directory.

All connections from one process to the same directory share one broker. The first connection opens
it and the last one closes it. Other processes cannot open the directory in the meantime; see
`shared_directory` for that.
"""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial

from minibroker import Broker
from minibroker.common.directory_options import DirectoryOptions
from minibroker.errors import LogLocked
from minibroker.model.profile import get_profile

from .. import exceptions
from ..transport.base import Address
from ..transport.directories import directory_of, operational_errors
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

    The directory is created if it is missing. If its broker is already open, the options are
    applied to that broker.

    Raises:
        OperationalError: The directory is open in another process (which the message names), is
            corrupt, was written by a newer version, or cannot be read or written.
        ValueError: An option is invalid.
    """
    directory, options = directory_of(address), DirectoryOptions.for_application(address.options)
    profile = OUTBOX_PROFILE if address.options.get("is_outbox") else get_profile()
    opened = partial(Broker._open_directory, directory, options, profile)
    with operational_errors():
        try:
            broker, release = directories.acquire(directory, opened)
        except LogLocked as error:
            if error.process != os.getpid():
                raise
            hint = "connect to the open broker with Connection(broker)"
            raise exceptions.OperationalError(f"{error}: {hint}") from error
    try:
        broker._require_options(options)
    except BaseException:
        release()
        raise
    return broker, release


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
