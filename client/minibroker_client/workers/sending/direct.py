"""Sends a blocking caller's jobs to a data directory, without the event loop.

The caller itself writes to a shared directory's socket. In process, one other thread publishes and
syncs, because neither a timeout nor Ctrl-C could end the caller's wait for a stalled disk, or for
the broker's lock, which another thread holds while it writes.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from math import inf
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, cast

from minibroker.common.green import new_queue
from minibroker.common.real_time import monotonic
from minibroker.common.signals import raised_by_signal_handler
from minibroker.wire.amqp.spec import ConfirmSelect

from ...exceptions import PublisherBlocked
from ...lifecycle import trace_hooks
from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ...lifecycle.trace_hooks import Tracer
from ...transport import get_transport
from ...transport.base import Address, Connection, Listener, Returned, TransportChannel
from ...transport.deadlines import REPLY_GRACE, ReplyDeadline
from ...transport.publishes import nack_error
from ...transport.steps import TRANSPORT_ERRORS
from ..dialects.data_directory import DirectoryDialect
from ..outgoing import JobMessage, OutgoingJob
from ..sessions import Session

if TYPE_CHECKING:
    from minibroker.storage.commit.committer import Committer

    from ...local.model_connection import MemoryConnection
    from ...network.socket_connection import SocketConnection

type Publish = Callable[[str, JobMessage, float], bool]
type Reply = SimpleQueue[bool | Exception]
LEFT_TO_THE_LOOP: tuple[type[Exception], ...] = PublisherBlocked, *TEMPORARY_ERRORS
"""The errors after which the event loop must wait or reconnect."""
UNRESPONSIVE = "the broker is unresponsive or blocks publishers"


class DirectSender[ConnectionT: Connection](ABC):
    """A blocking connection that sends one job at a time. Thread-safe."""

    def __init__(self, connection: ConnectionT) -> None:
        self._connection = connection
        self._returned: list[Returned] = []
        self._turns: list[object] = []
        """The first item's owner may send. An interrupt could leak a non-blocking lock."""
        try:
            self._channel = self._open_channel(REPLY_GRACE)
        except BaseException:
            self.close()
            raise

    def _open_channel(self, timeout: float) -> TransportChannel:
        with ReplyDeadline(timeout):
            channel = self._connection.channel(Listener(self._returned.append))
            channel.call(ConfirmSelect())
        return channel

    def try_send(self, outgoing: OutgoingJob, message: JobMessage) -> bool:
        """Send a message, or return `False` if the event loop must declare, wait or reconnect."""
        timeout = min(inf if outgoing.timeout is None else outgoing.timeout, threading.TIMEOUT_MAX)
        tracer = trace_hooks.tracer
        publish = self._publish if tracer is None else partial(self._publish_traced, tracer)
        if self._connection.closed:
            return False
        turn = object()
        try:
            self._turns.append(turn)
            if self._turns[0] is not turn:
                return False  # the loop lets concurrent sends share a sync
            return self._send(publish, outgoing.queue, message, timeout)
        except LEFT_TO_THE_LOOP as error:
            if raised_by_signal_handler(error):
                raise
            if not isinstance(error, TimeoutError):
                return False
            raise TimeoutError(
                f"the message for queue {outgoing.queue!r} was not confirmed within "
                f"{timeout:g} seconds: {self._timeout_reason()}"
            ) from None
        finally:
            self._turns.remove(turn)

    def _publish_traced(
        self, tracer: Tracer, queue: str, message: JobMessage, timeout: float
    ) -> bool:
        properties = message.properties
        with tracer.publishing(lambda: None, queue, [properties], properties["headers"]) as headers:
            traced = replace(message, properties=properties | {"headers": headers})
            return self._publish(queue, traced, timeout)

    def _publish(self, queue: str, message: JobMessage, timeout: float) -> bool:
        """Publish, and return whether the message has reached a queue."""
        deadline, channel = monotonic() + timeout, self._channel
        if channel.closed:  # the broker has rejected an earlier message
            channel = self._channel = self._open_channel(timeout)
        self._returned.clear()
        properties = channel.properties(message.properties)
        number = channel.publish("", queue, message.body, properties, True, timeout)
        if not self._confirmed(channel, number, deadline):
            raise nack_error("", queue, number)
        # An earlier message, whose send has timed out, may be returned late.
        return not self._returned or (queue, message.message_id) not in {
            (each.routing_key, each.properties.message_id) for each, _, _ in self._returned
        }

    @abstractmethod
    def _send(self, publish: Publish, queue: str, message: JobMessage, timeout: float) -> bool:
        """Call `publish` in the appropriate thread."""

    @abstractmethod
    def _timeout_reason(self) -> str: ...

    @abstractmethod
    def _confirmed(self, channel: TransportChannel, number: int, deadline: float) -> bool:
        """Wait for the confirm of a publish, and return `True` for an ack."""

    @abstractmethod
    def close(self) -> None:
        """Disconnect, and end the wait of `try_send`."""


class SocketSender(DirectSender["SocketConnection"]):
    """A sender to a shared directory's broker."""

    _connection: SocketConnection

    def _send(self, publish: Publish, queue: str, message: JobMessage, timeout: float) -> bool:
        try:
            return publish(queue, message, timeout)
        except PublisherBlocked:  # it has waited for the whole timeout
            raise TimeoutError from None
        except BaseException:
            self._connection.release_leaked_locks()
            raise
        finally:
            if self._connection.closed:  # `close` has left this to the caller
                self._connection.close()

    def _timeout_reason(self) -> str:
        blocked = self._connection.protocol.blocked
        return UNRESPONSIVE if blocked is None else f"{UNRESPONSIVE}: {blocked}"

    def _confirmed(self, channel: TransportChannel, number: int, deadline: float) -> bool:
        return channel.confirmed(number, max(deadline - monotonic(), 0))

    def close(self) -> None:
        """Disconnect without waiting for the broker, which would block the event loop."""
        self._turns.append(turn := object())
        if self._turns[0] is turn:
            self._connection.close(timeout=0)
        else:  # a send that a signal handler has interrupted holds the connection's locks
            self._connection.abort()


class InProcessSender(DirectSender["MemoryConnection"]):
    """A sender to an in-process broker, with a thread that waits for the disk."""

    def __init__(self, connection: MemoryConnection) -> None:
        model = connection.inner.vhost.broker
        assert model.journal is not None
        self._flow_control = model.flow_control
        self._committer = cast("Committer", model.journal.committer)
        self._requests: SimpleQueue[tuple[Callable[..., Any], Reply] | None] = new_queue()
        self._reply: Reply = new_queue()
        self._is_busy = False
        self._thread = threading.Thread(target=self._serve, name="minibroker-send", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:
            connection.close()
            raise
        super().__init__(connection)

    def _send(self, publish: Publish, queue: str, message: JobMessage, timeout: float) -> bool:
        reply: Reply = new_queue()
        self._reply = reply
        if self._is_busy or self._flow_control.blocked or self._connection.closed:
            return False
        job = queue, message, 0  # a blocked publish is left to the loop
        self._requests.put((partial(copy_context().run, publish, *job), reply))
        try:
            result = reply.get(timeout=timeout)
        except Empty:
            raise TimeoutError from None
        if isinstance(result, Exception):
            raise result
        return result

    def _timeout_reason(self) -> str:
        return "the disk is slow or cannot be written"

    def close(self) -> None:
        """Disconnect, and end the wait of `try_send`."""
        with suppress(*TRANSPORT_ERRORS):
            self._connection.close()
        self._requests.put(None)
        self._reply.put(False)
        if not self._is_busy:  # otherwise the disk may be stalled
            self._thread.join()

    # -- On the thread

    def _serve(self) -> None:
        while (request := self._requests.get()) is not None:
            self._handle(*request)
            del request  # it holds the body, and the caller's context

    def _handle(self, publish: Callable[..., bool], reply: Reply) -> None:
        self._is_busy = True
        result: bool | Exception
        try:
            result = self._committer.run_with_own_commit(publish)
        except Exception as error:  # noqa: BLE001 -- raised by the caller
            result = error
        self._is_busy = False
        reply.put(result)

    def _confirmed(self, channel: TransportChannel, number: int, deadline: float) -> bool:
        """Commit in this thread, or after the running commit. The caller enforces the deadline."""
        self._connection.reader.commit_and_confirm()
        self._connection.inner._commit_pending_confirms(in_this_thread=False)
        return channel.confirmed(number)


def open_direct_sender(session: Session) -> DirectSender[Any] | None:
    """Open a sender that closes with a session, if that is on a data directory."""
    connection, shell, urls = session.connection, session.shell, session.pool.urls
    if not (isinstance(session.dialect, DirectoryDialect) and connection.connected):
        return None
    if shell.limits_connections:
        return None  # the application may need the remaining ones
    if shell.uses_socket and len(urls) > 1:
        return None  # only the event loop fails over from a silent broker
    options = {**connection.options, "on_blocked": None, "on_unblocked": None}
    try:
        sender = _connect(replace(urls[0], password=None).address(options))
    except (*TRANSPORT_ERRORS, RuntimeError):  # such as a limit on threads
        return None
    session.on_close = sender.close
    return sender


def _connect(address: Address) -> DirectSender[Any]:
    if not address.is_shared_directory:
        connection = get_transport(address.transport).connect(address)
        return InProcessSender(cast("MemoryConnection", connection))
    from ...network.shared_directory import transport  # noqa: PLC0415 -- like every transport

    # This blocks the event loop, but the broker has just answered.
    return SocketSender(transport.connect(replace(address, connect_timeout=REPLY_GRACE)))
