"""Records the errors that a broker sent to clients, and whether the clients recovered.

An error in reply to a synchronous call is raised in the calling code. An asynchronous error is easy
to miss: it follows a publish without confirms, an ack or a consumer timeout, and it closes the
channel together with its consumers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import wraps
from typing import Any
from weakref import WeakSet

from ... import errors
from ...errors import AMQPError
from ...history.trail import format_time
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.naming import describe_channel

MAX_ERRORS = 1000
"""Maximum number of errors that are stored."""
ERROR_CLASSES = [
    each
    for each in vars(errors).values()
    if isinstance(each, type) and issubclass(each, AMQPError) and vars(each).get("reply_code")
]
"""The exception class for each reply code."""
CODES = {each.reply_name: each.reply_code for each in ERROR_CLASSES}
ASYNC_METHODS = ("publish", "ack", "nack", "reject")
"""The channel methods for which a client does not wait for a reply."""
SYNC_METHODS = (
    "declare_exchange", "delete_exchange", "bind_exchange", "unbind_exchange",
    "declare_queue", "delete_queue", "purge_queue", "bind_queue", "unbind_queue",
    "consume", "cancel", "get", "qos", "recover",
    "confirm_select", "tx_select", "tx_commit", "tx_rollback",
)  # fmt: skip


@dataclass(slots=True, eq=False)
class SentError:
    """An error that the broker sent to a client."""

    time: int
    """Milliseconds since the epoch, on the broker's clock."""
    vhost: str
    """The virtual host, or "" if the client's login failed."""
    code: int
    """The reply code, such as 404. It is 0 for a cancelled consumer and for missed heartbeats."""
    text: str
    """The reply text."""
    to: str
    """The name of the channel or connection that received the error."""
    awaited: bool
    """Whether the error is the reply to a call, so that the caller received an exception."""
    injected: bool = False
    """Whether an injected fault caused the error."""
    inspected: bool = False
    """Whether the test has retrieved the error with `errors()`."""
    connection: Connection | None = None
    channels_opened: int = 0
    """The number of channels that the connection had opened at the time of the error."""
    later_connections: list[Connection] = field(default_factory=list)
    """Connections opened after this one closed, which may turn out to be from the same client."""

    @property
    def unhandled(self) -> bool:
        """Whether the client has neither opened a new channel nor reconnected since the error."""
        connection = self.connection
        if connection is None or connection._channels_opened > self.channels_opened:
            return False
        client = _client_of(connection)
        return all(_client_of(each) != client for each in self.later_connections)

    def __str__(self) -> str:
        code = f"{self.code} " if self.code else ""
        return f"{format_time(self.time)}  {code}{self.text}, to {self.to}"


def _client_of(connection: Connection) -> str:
    """Return the client-provided name of a connection, without the connection number."""
    return connection.name.partition(" (")[2]


class ErrorLog:
    """The errors that one broker has sent. Not thread-safe; call with the broker's lock held."""

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self._sent: deque[SentError] = deque(maxlen=MAX_ERRORS)
        self._raised: SentError | None = None
        """The last error that a channel raised, which the server is about to send."""
        self.injected: WeakSet[AMQPError] = WeakSet()
        """The exceptions that injected faults have created."""

    def for_vhost(self, vhost: str) -> list[SentError]:
        """Return the errors of a virtual host and all failed logins, oldest first."""
        return [each for each in self._sent if each.vhost in {vhost, ""}]

    def forget(self, vhost: str | None = None) -> None:
        """Discard the errors of one virtual host and all failed logins, or all errors
        for `None`.
        """
        kept = [each for each in self._sent if vhost is not None and each.vhost not in {vhost, ""}]
        self._sent = deque(kept, MAX_ERRORS)
        self._raised = None

    def connected(self, connection: Connection) -> None:
        """Note a new connection, which may be a client reconnecting after an error."""
        for each in self._sent:
            if each.connection is not None and each.connection.closed and each.unhandled:
                each.later_connections = [
                    other for other in each.later_connections if not other.closed
                ] + [connection]

    def on_channel(self, channel: Channel, error: AMQPError, awaited: bool) -> SentError:
        """Record an error that closes a channel (or would, on a network connection)."""
        to = describe_channel(channel)
        sent = self._add(channel.connection, to, error.reply_code, error.reply_text, awaited)
        sent.injected = error in self.injected
        return sent

    def raised(self, channel: Channel, error: AMQPError, awaited: bool) -> None:
        """Record an error raised by a channel method, so that `sent_by_server` does
        not repeat it.
        """
        self._raised = self.on_channel(channel, error, awaited)

    def cancelled(self, channel: Channel, tag: str) -> None:
        """Record that a consumer was cancelled because of the consumer timeout."""
        text = f"basic.cancel: consumer {tag!r} did not ack in time"
        self._add(channel.connection, describe_channel(channel), 0, text, awaited=False)

    def lost(self, connection: Connection, reason: str, injected: bool) -> None:
        """Record that the server dropped a connection without being able to notify the client."""
        entry = self._add(connection, connection.name, 0, f"lost: {reason}", awaited=True)
        entry.injected = injected

    def sent_by_server(self, connection: Connection | None, text: str, recipient: str) -> None:
        """Record an error that the server sends, unless `raised` has just recorded it."""
        raised, self._raised = self._raised, None
        if raised is not None and raised.connection is connection and raised.text == text:
            return
        code = CODES.get(text.partition(" - ")[0], 0)
        self._add(connection, recipient, code, text, awaited=connection is None)

    def _add(
        self, connection: Connection | None, to: str, code: int, text: str, awaited: bool
    ) -> SentError:
        entry = SentError(self._now(), "", code, text, to, awaited, connection=connection)
        if connection is not None:
            entry.vhost, entry.channels_opened = connection.vhost.name, connection._channels_opened
        self._sent.append(entry)
        return entry


def records_errors[Kind: type](kind: Kind) -> Kind:
    """Decorate a channel class so that its methods report their errors to `self.recorder`."""
    for name in ASYNC_METHODS + SYNC_METHODS:
        setattr(kind, name, _recording(getattr(kind, name), awaited=name in SYNC_METHODS))
    return kind


def _recording(method: Callable[..., Any], awaited: bool) -> Callable[..., Any]:
    @wraps(method)
    def call(channel: Any, *args: Any, **kwargs: Any) -> Any:
        closed = channel.closed
        try:
            return method(channel, *args, **kwargs)
        except AMQPError as error:
            # otherwise the client receives nothing
            if not closed and not channel.connection.closed:
                waits = awaited or channel.connection._is_local
                waits = waits or (method.__name__ == "publish" and channel._confirm_mode)
                with channel.lock:
                    channel.recorder.errors.raised(channel, error, waits)
            raise

    return call
