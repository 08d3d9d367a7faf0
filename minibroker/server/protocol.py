"""One client's connection, whichever protocol it speaks: its state, its output, its end.

`channels` adds what clients ask by the methods of AMQP 0-9-1, a folder for each protocol its bytes.
Whoever owns the socket calls `receive` with what came, `take` at the end of its turn for what is to
be written, and `lost` when the socket is gone. Every call takes the broker's lock.

Source: RabbitMQ's `rabbit_reader`; its documentation, "Memory and Disk Alarms" and "Blocked
Connections", for publishers that have to wait.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from enum import Enum
from typing import TYPE_CHECKING, Protocol

from ..errors import AMQPError
from ..model.connection import Connection
from ..model.gate import QUIET
from ..model.users import GUEST
from ..wire.amqp.frames import Piece
from ..wire.fields import Table
from .heartbeats import Heartbeats
from .sasl import LoginRefused, Peer, authenticate
from .settings import ServerSettings

if TYPE_CHECKING:
    from ..broker.broker import Broker

GREETING_SIZE = 8
"""Bytes with which a client of AMQP, or of the native protocol, says what it speaks."""
BACKLOG = 1 << 20
"""Bytes of answers that wait to be written before nothing more is read."""
WINDOW = 1 << 18
"""Bytes of deliveries that are taken out of the queues before they are written."""
EVENTS = 1000
"""What lies in the outbox before it is made into frames, though they cannot be written yet."""
AT_HAND = 100
"""Unacked deliveries with which a consumer is busy for longer than a pause of the server."""
logger = logging.getLogger("minibroker.server")
_WARNINGS = {"login refused", "closing", "channel closed", "blocked", "dropped"}


class State(Enum):
    """Where a connection is; the values are RabbitMQ's words, which its errors use."""

    GREETING = "pre_init"
    """The protocol header has not come."""
    STARTING = "starting"
    TUNING = "tuning"
    OPENING = "opening"
    OPEN = "running"
    CLOSING = "closing"
    """The server sent `connection.close`: only the answer to it counts."""
    CLOSED = "closed"
    """Nothing that comes counts any more; what is to be sent is sent."""


GREETING = State.GREETING
STARTING = State.STARTING
TUNING = State.TUNING
OPENING = State.OPENING
OPEN = State.OPEN
CLOSING = State.CLOSING
CLOSED = State.CLOSED


class Outlet(Protocol):
    """Who owns the socket."""

    def woken(self) -> None:
        """There is something to take, or to look at. Called under the broker's lock, by any thread,
        and once until `take` is called.
        """

    def told(self, event: str, **fields: object) -> None:
        """Something that belongs into the log of the server."""


def log_event(peer: str, event: str, fields: dict[str, object]) -> None:
    """Write down what happened to the connection of `peer`."""
    level = logging.WARNING if event in _WARNINGS else logging.INFO
    if logger.isEnabledFor(level):
        known = {name: value for name, value in fields.items() if value != ""}
        said = " ".join(f"{name}={value!r}" for name, value in known.items())
        extra = {"fields": {"event": event, "peer": peer, **known}}
        logger.log(level, "%s %s %s", peer, event, said, extra=extra)


class ServerConnection(ABC):
    """What all protocols share of a client. Thread-safe as far as the broker's lock goes."""

    protocol: str = "AMQP 0-9-1"
    """What administrators call what the client speaks."""
    heartbeat_frame = b""
    """Nothing where only the client has to show that it is there."""

    def __init__(
        self, broker: Broker, settings: ServerSettings, peer: Peer, outlet: Outlet
    ) -> None:
        self.broker = broker
        self.settings = settings
        self.peer = peer
        self.outlet = outlet
        shared = broker.model
        self.guard, self.gate, self.now = shared.guard, shared.gate, shared.now
        self.publish_batch = shared.publish_batch
        self.state: State = GREETING
        self.user = ""
        self.client_properties: Table = {}
        self.model: Connection | None = None
        """The connection to the virtual host, once there is one."""
        self.channel_max = 0
        self.frame_max = 0
        self._begun: list[bytes] = []
        """What `keep` was given, and what came since."""
        self._missing = 0
        self.out: list[Piece] = []
        """What is to be written."""
        self.weight = 0
        """Bytes of answers in it."""
        self.bulky = False
        """Whether `take` gave pieces that are better written one by one than joined."""
        self.publishes = 0
        """Single publishes among the last bytes that came, where the protocol counts them."""
        self._answered = False
        """Whether these bytes were answered."""
        self.ending = False
        """Whether the socket is to be closed once everything is written."""
        self.aborted = False
        """Whether the socket is to be closed at once."""
        self.discarding = False
        """Whether what still comes is read and passed over, until the client closes the socket."""
        self._deadline = shared.timers.new(lambda _: self.abort(self._late))
        self._late = ""
        self.heartbeats = Heartbeats(shared.timers, self._beat, self._silent)
        self.told_blocked = False
        self.held: bytes | None = None
        """What came from a publish on that has to wait at the gate, or is not read for now."""
        self._gated = False
        """Whether it waits at the gate."""
        self._quiet = 0
        """Until when the client is not told to wait."""
        self._later = shared.timers.new(self._tell_later)
        self.begin()
        self.wait_for(settings.handshake_timeout, "the handshake took too long")

    # -- what a protocol says

    @abstractmethod
    def begin(self) -> None:
        """Set up what the protocol has besides. Called once, before anything can happen."""

    @abstractmethod
    def consume(self, data: bytes) -> None:
        """Handle bytes, from where the last ones ended."""

    @abstractmethod
    def drain(self) -> None:
        """Turn what lies in the outbox of the model into output."""

    @abstractmethod
    def say_closing(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Tell the client that the connection is closed, and because of which method, if any."""

    def say_blocked(self, words: str) -> bool:
        """Tell the client why it has to wait; whether it understands that."""
        return False

    def say_unblocked(self) -> None:  # noqa: B027 -- not every protocol has a word for it
        """Tell the client, who was told to wait, that it goes on."""

    def place(self) -> memoryview | None:
        """Where the next bytes go, in the middle of a large body; None: they are for `receive`."""
        return None

    def placed(self, size: int) -> None:  # noqa: B027 -- where there is no place, nothing comes
        """So many bytes came into that place."""

    def room(self) -> int:
        """Bytes of deliveries that the client takes now."""
        return WINDOW

    # -- in

    @property
    def reading(self) -> bool:
        """Whether more bytes are wanted now."""
        return self.held is None and not self.full

    def receive(self, data: bytes) -> None:
        """Bytes came from the client."""
        if self.discarding:
            return
        self.heartbeats.heard = True
        with self.guard, self.publish_batch:
            self.notice()
            if self.held is not None:
                self.held += data
                return
            if self._begun:
                self._begun.append(data)
                self._missing -= len(data)
                if self._missing > 0:
                    self._answered = False
                    return
                data, self._begun = b"".join(self._begun), []
            outbox = () if self.model is None else self.model.outbox
            before, self.publishes = len(self.out) + len(outbox), 0
            self.consume(data)
            self._answered = len(self.out) + len(outbox) != before
            if len(outbox) > EVENTS:
                self.drain()  # what a client does not take is counted only as frames

    def keep(self, begun: bytes, missing: int) -> None:
        """Give these bytes to `consume` again, once at least so many have come behind them."""
        self._begun, self._missing = [begun], missing

    @property
    def waits(self) -> bool:
        """Whether the last bytes were answered, and the client may have nothing to do until then.

        One with many deliveries to settle has. That is looked for in its first channels only, as
        this is asked after each read.
        """
        if self._answered and self.model is not None:
            for channel in self.model.channels[:4]:
                if len(channel.unacked) >= AT_HAND:
                    return False
        return self._answered

    @property
    def anonymous(self) -> str:
        """Who a client is that logs in without a name; empty: it may not (8).

        RabbitMQ logs it in as `guest` with the password `guest`: another password keeps it out.
        """
        name = self.settings.anonymous_user
        if name == GUEST and self.broker.users.guest_is_locked:
            return ""
        return name if self.broker.profile.anonymous_login else ""

    def log_in(self, mechanism: str, response: bytes) -> None:
        """Find out who the client is. Raises as `authenticate`; a refusal is logged."""
        anonymous = self.anonymous
        try:
            self.user = authenticate(mechanism, response, self.broker.users, self.peer, anonymous)
        except LoginRefused as error:
            self.outlet.told("login refused", user=error.user, reason=error.reason)
            raise

    def attach(self, vhost: str, client_id: str | None = None) -> None:
        """Connect to a virtual host. Raises NotAllowed."""
        self.model = model = self.broker.attach(vhost, self.user, client_id, self)
        model.room = self.room()
        said = self.client_properties
        library = f"{said.get('product', 'unknown')} {said.get('version', '')}".rstrip()
        model.name = f"{model.name} ({said.get('connection_name') or library})".lstrip()
        model.address = f"{self.peer}" if self.peer.address else f"unix {model.number}"
        self._deadline.clear()
        self.outlet.told("connected", user=self.user, vhost=vhost)

    # -- out

    def write(self, data: bytes) -> None:
        """An answer for the client."""
        self.weight += len(data)
        self.out.append(data)

    def take(self) -> list[Piece]:
        """What is to be written now. A client that had to wait is served again if it can be."""
        with self.guard:
            self.notice()
            if self.held is not None and not self._gated:
                self.go_on()
            model = self.model
            if model is not None and self.state is OPEN:
                self.drain()
                model.wakes = True
                room = self.room()
                if room > 0:
                    model.relieve(room)
            out, self.out = self.out, []
            if self.full:
                self.outlet.woken()  # there is more to read
            self.weight = 0
            if out:
                self.heartbeats.sent = True
            return out

    @property
    def full(self) -> bool:
        """Whether so many answers wait to be written that nothing more is to be done."""
        return self.weight >= BACKLOG

    # -- publishers that have to wait

    def hold(self, data: bytes, at_gate: bool = False) -> None:
        """What comes from here on has to wait."""
        self.held = data
        self._gated = at_gate
        self.heartbeats.excused = True
        if at_gate:
            self.gate.when_open(self.outlet.woken)
            self.tell_blocked()

    def tell_blocked(self) -> None:
        """Tell a client that wants to publish why it has to wait (16), if it still has to when it
        may hear of it.
        """
        words = self.gate.words
        if not self._gated or words is None or self.told_blocked:
            return
        if self.now() < self._quiet:
            self._later.set(self._quiet)
            return
        self.outlet.told("blocked", reason=words, user=self.user)
        self.told_blocked = self.say_blocked(words)

    def _tell_later(self, _: int) -> None:
        self.tell_blocked()
        self.outlet.woken()

    def go_on(self) -> None:
        """Read what was held back: it does not have to wait any more."""
        data, self.held, self._gated = self.held, None, False
        if data is None:
            return
        self.heartbeats.excused = False
        self.gate.forget(self.outlet.woken)
        self._later.clear()
        if self.told_blocked and self.state is OPEN:
            self.say_unblocked()
            self._quiet = self.now() + QUIET
        self.told_blocked = False
        self.consume(data)

    # -- time

    def wait_for(self, seconds: float, late: str) -> None:
        """Give the client so many seconds; `late` is what is told of one that takes longer."""
        self._late = late
        self._deadline.set(self.now() + round(seconds * 1000))

    def _beat(self) -> None:
        if self.heartbeat_frame:
            self.out.append(self.heartbeat_frame)
        self.outlet.woken()

    def _silent(self) -> None:
        self.abort("missed heartbeats")

    # -- the end

    def notice(self) -> None:
        """See whether the broker closed the connection by itself, or opened the gate for it."""
        with self.guard:
            if self.state is OPEN and self.model is not None and self.model.closed:
                self.fail(self.model.ended_by())
            if self._gated and self.gate.holds:
                self.gate.when_open(self.outlet.woken)  # it may have been open meanwhile
            elif self._gated:
                self.go_on()

    def fail(self, error: AMQPError, class_id: int = 0, method_id: int = 0) -> None:
        """Close the connection because of an error, and tell the client."""
        with self.guard:
            if self.state in {CLOSING, CLOSED}:
                return
            if self.state is GREETING:
                self.hang_up(error.reply_text)
                return
            self.close_model()
            self.outlet.told("closing", reason=error.log_text, user=self.user)
            self.state = CLOSING
            self.wait_for(self.settings.close_timeout, "no answer to connection.close")
            self.say_closing(error, class_id, method_id)
            self.go_on()
            self.outlet.woken()

    def close_model(self) -> None:
        """The client is no client of the broker any more."""
        if self.model is not None:
            self.drain()
            self.model.wakes = False
            self.model.close()

    def hang_up(self, reason: str) -> None:
        """Nothing more is read, and the socket closed when everything is written."""
        self.end(reason)
        self.ending = True
        self.outlet.woken()

    def part(self, reason: str) -> None:
        """The client closes the connection, and then the socket: until then all is discarded.

        What it had on its way would otherwise find a closed socket, which resets the connection,
        and the client would lose the answer to its `connection.close`.
        """
        self.end(reason)
        self.discarding = True
        self.wait_for(self.settings.close_timeout, "")
        self.outlet.woken()

    def abort(self, reason: str) -> None:
        """Close the socket at once."""
        with self.guard:
            self.close_model()
            self.end(reason)
            self.ending = self.aborted = True
            self.outlet.woken()

    def lost(self) -> None:
        """The socket is gone."""
        with self.guard:
            self.close_model()
            self.end("the client is gone")

    def end(self, reason: str) -> None:
        """Nothing that comes counts any more, nor what came and was not handled."""
        if reason and self.state is not CLOSED:
            self.outlet.told("closed", reason=reason, user=self.user)
        self.state = CLOSED
        self.gate.forget(self.outlet.woken)
        self._deadline.clear()
        self.heartbeats.stop()
        self.held, self._gated = None, False
        self._later.clear()
        self._begun = []
