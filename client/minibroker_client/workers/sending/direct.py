"""Sends a blocking caller's jobs to an in-process data directory, without the event loop.

One thread publishes and syncs, which halves the thread switches of a send. It is not the caller's
own thread, because neither a timeout nor Ctrl-C could end that thread's wait for a stalled disk.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, TypeAlias, cast

from minibroker.common.green import new_queue
from minibroker.wire.amqp.spec import ConfirmSelect

from ...aio.batches import BatchPublisher
from ...aio.shells.local import LocalShell
from ...exceptions import MessageReturned, PublisherBlocked
from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ...lifecycle.steps import TRANSPORT_ERRORS, ChannelIO, run
from ...transport import get_transport
from ...transport.base import Address, Listener, Returned
from ...transport.model_channel import MemoryChannel
from ..dialects.data_directory import DirectoryDialect
from ..outgoing import JobMessage, Outgoing
from ..sessions import Session

if TYPE_CHECKING:
    from minibroker.core.local import LocalConnection

    from ...transport.model_connection import MemoryConnection

Reply: TypeAlias = "SimpleQueue[Exception | None]"
LEFT_TO_THE_LOOP = MessageReturned, PublisherBlocked, *TEMPORARY_ERRORS
"""The errors after which the event loop must declare, wait or reconnect."""


class DirectSender:
    """A connection and a thread that send one job at a time. Thread-safe."""

    def __init__(self, address: Address) -> None:
        connection = get_transport(address.transport).connect(address)
        self._connection = cast("MemoryConnection", connection)
        self._flow_control = self._connection.inner.vhost.broker.flow_control
        self._channel: MemoryChannel | None = None
        self._requests: SimpleQueue[tuple[Callable[..., object], Reply] | None] = new_queue()
        self._waiting: set[Reply] = set()
        self._is_busy = False
        self._thread = threading.Thread(target=self._serve, name="minibroker-send", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:
            connection.close()
            raise

    def try_send(self, outgoing: Outgoing, message: JobMessage) -> bool:
        """Send a message, or return `False` if the event loop must do so."""
        if self._is_busy or self._waiting or self._flow_control.blocked:
            return False  # the loop lets concurrent sends share a sync
        reply: Reply = new_queue()
        try:
            self._waiting.add(reply)
            if self._connection.closed:
                return False
            publish = partial(copy_context().run, self._publish, outgoing.queue, message)
            self._requests.put((publish, reply))
            timeout = outgoing.timeout and min(outgoing.timeout, threading.TIMEOUT_MAX)
            error = reply.get(timeout=timeout)
        except Empty:
            raise TimeoutError(
                f"the message for queue {outgoing.queue!r} was not confirmed within "
                f"{outgoing.timeout:g} seconds: the disk is slow or cannot be written"
            ) from None
        finally:
            self._waiting.discard(reply)
        if error is not None and not isinstance(error, LEFT_TO_THE_LOOP):
            raise error
        return message.state == "confirmed"

    def close(self) -> None:
        """Disconnect, and end the waits of `try_send`."""
        with suppress(*TRANSPORT_ERRORS):
            self._connection.close()
        self._requests.put(None)
        for reply in self._waiting.copy():
            reply.put(None)
        if not self._is_busy:  # otherwise the disk may be stalled
            self._thread.join()

    # -- On the thread

    def _serve(self) -> None:
        while (request := self._requests.get()) is not None:
            self._handle(*request)
            del request  # it holds the body, and the caller's context

    def _handle(self, publish: Callable[..., object], reply: Reply) -> None:
        self._is_busy, failure = True, None
        try:
            publish()
        except Exception as error:  # noqa: BLE001 -- raised by the caller
            failure = error
        self._is_busy = False
        reply.put(failure)

    def _publish(self, queue: str, message: JobMessage) -> None:
        if self._channel is None or self._channel.closed:
            self._channel = self._connection.channel(Listener(self._on_returned))
            self._channel.call(ConfirmSelect())
        run(BatchPublisher(self, self._channel, "", queue, True, None).publish([message]))

    def _on_returned(self, returned: Returned) -> None:
        assert self._channel is not None
        self._channel.confirms.record_return(returned)

    async def ready(self, timeout: float | None, confirming: bool) -> None:  # noqa: ASYNC109 -- `Shell`
        """Return at once, because a blocked publish is left to the event loop."""

    async def wait_for_disk(self, seconds: float) -> None:
        """Leave a blocked publish to the event loop."""
        raise PublisherBlocked

    async def confirmed(self, channel: ChannelIO, number: int) -> bool:
        """Commit in this thread, or after the running commit, and return the confirm."""
        assert self._channel is not None
        self._connection.reader.commit_and_confirm()
        self._connection.inner._commit_pending_confirms(in_this_thread=False)
        return self._channel.confirmed(number)


def open_direct_sender(session: Session) -> DirectSender | None:
    """Open a sender that closes with a session, if that is on an in-process data directory."""
    connection, shell = session.connection, session.connection._shell
    is_directory = isinstance(session.dialect, DirectoryDialect)
    if not (isinstance(shell, LocalShell) and is_directory and connection.connected):
        return None
    if _limits_connections(shell._inner.inner):
        return None  # the application may need the remaining ones
    options = {**connection.options, "on_blocked": None, "on_unblocked": None}
    try:
        sender = DirectSender(replace(connection._urls[0], password=None).address(options))
    except (*TRANSPORT_ERRORS, RuntimeError):  # such as a limit on threads
        return None
    session.on_close = sender.close
    return sender


def _limits_connections(local: LocalConnection) -> bool:
    vhost, broker = local.vhost, local.vhost.broker
    user_limit = broker.users.max_connections(local.user)
    limits = broker.limits.connections, vhost.limits.connections, user_limit
    return any(each is not None and each >= 0 for each in limits)
