"""The errors that clients got from a broker, and whether they did anything about them.

An error that answers a call is raised where the program called. One that comes by itself, after a
publish without confirms, an ack, or no ack in time, is easily missed: the channel is closed, and
its consumers are gone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import wraps
from typing import Any, TypeVar
from weakref import WeakSet

from ... import errors
from ...errors import AMQPError
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.naming import name_of_channel
from ..texts import shown_time

MOST = 1000
"""How many errors are remembered."""
KINDS_OF_ERRORS = [
    each
    for each in vars(errors).values()
    if isinstance(each, type) and issubclass(each, AMQPError) and vars(each).get("reply_code")
]
"""One class for each reply code."""
CODES = {each.reply_name: each.reply_code for each in KINDS_OF_ERRORS}
UNANSWERED = ("publish", "ack", "nack", "reject")
"""The methods of a channel for which a client waits for no answer."""
ANSWERED = (
    "declare_exchange", "delete_exchange", "bind_exchange", "unbind_exchange",
    "declare_queue", "delete_queue", "purge_queue", "bind_queue", "unbind_queue",
    "consume", "cancel", "get", "qos", "recover",
    "confirm_select", "tx_select", "tx_commit", "tx_rollback",
)  # fmt: skip


@dataclass(slots=True, eq=False)
class SentError:
    """An error that a client got."""

    time: int
    """Milliseconds since the epoch, of the broker's clock."""
    vhost: str
    """Empty for one who was not let in."""
    code: int
    """The reply code, such as 404; 0 for a consumer that was cancelled, and for lost heartbeats."""
    text: str
    """What the client was told."""
    to: str
    """Which channel or connection got it."""
    awaited: bool
    """Whether it answers a call, whose program gets it as an exception."""
    by_test: bool = False
    """Whether a fault of the test made it."""
    looked_at: bool = False
    """Whether the test asked for it."""
    connection: Connection | None = None
    opened: int = 0
    """How many channels that connection had opened by then."""
    later: list[Connection] = field(default_factory=list)
    """Connections that came after it was closed, and may yet tell that they are of its client."""

    @property
    def unhandled(self) -> bool:
        """Whether its client neither opened another channel since, nor connected anew."""
        connection = self.connection
        if connection is None or connection.opened > self.opened:
            return False
        client = _client_of(connection)
        return all(_client_of(each) != client for each in self.later)

    def __str__(self) -> str:
        code = f"{self.code} " if self.code else ""
        return f"{shown_time(self.time)}  {code}{self.text}, to {self.to}"


def _client_of(connection: Connection) -> str:
    """How the client calls itself, without the number of its connection."""
    return connection.name.partition(" (")[2]


class ErrorLog:
    """The errors that one broker has sent. Not thread-safe: its lock is held around every call."""

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self._sent: deque[SentError] = deque(maxlen=MOST)
        self._raised: SentError | None = None
        """What a channel raised last, which a server is about to send."""
        self.by_test: WeakSet[AMQPError] = WeakSet()
        """Those that a fault made."""

    def of(self, vhost: str) -> list[SentError]:
        """What clients of a virtual host got, and those that were not let in, oldest first."""
        return [each for each in self._sent if each.vhost in {vhost, ""}]

    def forget(self, vhost: str | None = None) -> None:
        """Forget those of a virtual host, or all."""
        kept = [each for each in self._sent if vhost is not None and each.vhost not in {vhost, ""}]
        self._sent = deque(kept, MOST)
        self._raised = None

    def connected(self, connection: Connection) -> None:
        """Somebody has connected: maybe one who lost a connection by an error."""
        for each in self._sent:
            if each.connection is not None and each.connection.closed and each.unhandled:
                each.later = [other for other in each.later if not other.closed] + [connection]

    def on_channel(self, channel: Channel, error: AMQPError, awaited: bool) -> SentError:
        """A channel is closed by an error, or would be over a socket."""
        to = name_of_channel(channel)
        sent = self._add(channel.connection, to, error.reply_code, error.reply_text, awaited)
        sent.by_test = error in self.by_test
        return sent

    def raised(self, channel: Channel, error: AMQPError, awaited: bool) -> None:
        """A call on a channel was refused; a server tells its client so."""
        self._raised = self.on_channel(channel, error, awaited)

    def cancelled(self, channel: Channel, tag: str) -> None:
        """A consumer was ended because it did not ack in time."""
        text = f"basic.cancel: consumer {tag!r} did not ack in time"
        self._add(channel.connection, name_of_channel(channel), 0, text, awaited=False)

    def lost(self, connection: Connection, why: str, by_test: bool) -> None:
        """A server gave up a connection, which cannot be told."""
        made = self._add(connection, connection.name, 0, f"lost: {why}", awaited=True)
        made.by_test = by_test

    def told(self, connection: Connection | None, text: str, who: str) -> None:
        """A server sends an error, which its protocol found, or which was `raised`."""
        raised, self._raised = self._raised, None
        if raised is not None and raised.connection is connection and raised.text == text:
            return
        code = CODES.get(text.partition(" - ")[0], 0)
        self._add(connection, who, code, text, awaited=connection is None)

    def _add(
        self, connection: Connection | None, to: str, code: int, text: str, awaited: bool
    ) -> SentError:
        made = SentError(self._now(), "", code, text, to, awaited, connection=connection)
        if connection is not None:
            made.vhost, made.opened = connection.vhost.name, connection.opened
        self._sent.append(made)
        return made


Kind = TypeVar("Kind", bound=type)


def tells_errors(kind: Kind) -> Kind:
    """A class of channels with a `recorder` that is told what their clients are refused."""
    for name in UNANSWERED + ANSWERED:
        setattr(kind, name, _telling(getattr(kind, name), awaited=name in ANSWERED))
    return kind


def _telling(method: Callable[..., Any], awaited: bool) -> Callable[..., Any]:
    @wraps(method)
    def call(channel: Any, *args: Any, **kwargs: Any) -> Any:
        closed = channel.closed
        try:
            return method(channel, *args, **kwargs)
        except AMQPError as error:
            if not closed and not channel.connection.closed:  # else nobody is told any more
                waits = awaited or channel.connection.is_local
                waits = waits or (method.__name__ == "publish" and channel.confirms)
                with channel.guard:
                    channel.recorder.errors.raised(channel, error, waits)
            raise

    return call
