"""The two ends of a link: a queue that is read from, an exchange that is published to.

Both open a connection of their own, on any transport, and say by `EndFailed` that they have to be
opened again.
"""

from __future__ import annotations

import logging
import re
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from minibroker.wire.amqp.spec import BasicQos, ConfirmSelect, ExchangeDeclare, QueueDeclare

from ..connection import Connection
from ..exceptions import MiniBrokerClientError, PublisherBlocked
from ..transport import is_end
from ..transport.base import Connection as TransportConnection
from ..transport.base import Delivery, Listener, Returned, TransportChannel
from ..transport.property_records import table_of
from .declaring import declare
from .link import BridgeLink
from .loops import refuse_own_queue
from .transforms import OutgoingMessage

T = TypeVar("T")
ERRORS = (MiniBrokerClientError, OSError)
"""What a connection or a channel raises when it is lost, or refuses."""
logger = logging.getLogger("minibroker_client.bridge")
BLOCKED = 0.2
"""Seconds that a publish waits for a broker that takes no messages."""
LEAVING = 0.5
"""Seconds that closing a connection may take at the end; it goes on behind."""
SILENCE = 4.0
"""Seconds after which a target without heartbeats is asked whether it is there."""
SILENT = re.compile(r"time[sd]?[ -]?out|did not answer|nothing came", re.IGNORECASE)
"""How the errors of all kinds of systems say that there was no answer."""
MOST_AHEAD = 0xFFFF
"""The highest prefetch count that AMQP can say."""
ATTEMPTED = -1
"""The number of a publish that failed before it had one."""


class Receipts:
    """Which deliveries of one channel are settled; that may happen in any order."""

    def __init__(self, in_order: bool = False) -> None:
        self.in_order = in_order
        """Whether the source can only be told of a delivery with all that came before."""
        self._highest = 0
        """The highest tag that is settled."""
        self._gaps: set[int] = set()
        """Those below it that are not."""
        self._to_ack: list[int] = []

    @property
    def settled(self) -> int:
        """How many are."""
        return self._highest - len(self._gaps)

    def add(self, tag: int, ack: bool = True) -> None:
        """A delivery is settled; without `ack` the source knows that."""
        if tag > self._highest:
            if tag > self._highest + 1:
                self._gaps.update(range(self._highest + 1, tag))
            self._highest = tag
        else:
            self._gaps.discard(tag)
        if ack:
            self._to_ack.append(tag)

    def take(self) -> tuple[int, list[int]]:
        """What is to be acked: all up to a tag (0: nothing), and single ones behind it."""
        if not self._to_ack:
            return 0, []
        gap = min(self._gaps, default=self._highest + 1)
        up_to = max((tag for tag in self._to_ack if tag < gap), default=0)
        single = [tag for tag in self._to_ack if tag > gap]
        self._to_ack = single if self.in_order else []
        return up_to, [] if self.in_order else single

    def outstanding(self, highest: int) -> list[int]:
        """The tags that are not settled, up to the highest that there is."""
        return [*sorted(self._gaps), *range(self._highest + 1, highest + 1)]


class EndFailed(Exception):
    """An end has to be opened again. `__cause__` is why."""

    def __init__(self, end: End, error: BaseException) -> None:
        reason = str(error) or type(error).__name__
        if "no answer" not in reason and (
            isinstance(error, TimeoutError) or SILENT.search(reason) is not None
        ):
            reason = f"no answer: {reason}"
        super().__init__(f"{end.side} {end.where}: {reason}")
        self.end = end


class TargetBusy(Exception):
    """The target takes no messages at present, or not this one; the connection is fine."""


class UnfitMessage(Exception):
    """What is to be published cannot be put in the target's terms."""


class End(ABC):
    """A connection with a channel, opened again as often as it takes."""

    side: str
    """`from` or `to`."""

    def __init__(self, link: BridgeLink, connection: Connection) -> None:
        self._link = link
        self.connection = connection
        self.where = connection.as_uri()
        """Its URL, without the password."""
        self.raw: TransportChannel | None = None
        self._transport: TransportConnection | None = None

    @property
    def is_open(self) -> bool:
        """Whether it was opened and did not fail since."""
        return self.raw is not None

    def open(self) -> None:
        """Connect, once, and make there what is missing. Raises EndFailed."""
        try:
            self.connection.reconnect_once()
            if not is_end(self.connection.parameters.transport):
                declare(self.connection.link, self._link, self.side)
                refuse_own_queue(self.connection.link, self._link, self.side)
            self.where = self.connection.as_uri()
            self._transport = self.connection.link
            self.raw = self._open_channel(self._transport)
        except (*ERRORS, ValueError, ImportError) as error:  # options are the transport's to check
            self.close()
            raise EndFailed(self, error) from error

    @abstractmethod
    def _open_channel(self, transport: TransportConnection) -> TransportChannel:
        """Open the channel, and make it ready to be used."""

    def close(self) -> None:
        """Close it: what was read and not acked goes back."""
        self.raw = self._transport = None
        try:
            self.connection.collect()
        except ERRORS as error:
            logger.warning("bridge: %s %s: closing it: %s", self.side, self.where, error)

    def leave(self) -> None:
        """Close it, and do not wait long for what is still on its way to somewhere else."""
        if self.connection.parameters.transport in {"memory", "file"}:
            self.close()
            return
        closing = threading.Thread(target=self.close, name=f"closes {self.where}", daemon=True)
        closing.start()
        closing.join(LEAVING)

    def abort(self) -> None:
        """End the connection at once, from any thread: whoever waits for it gets an error."""
        abort = getattr(self._transport, "abort", None)
        if abort is not None:
            with suppress(*ERRORS):
                abort()

    def _ask(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call the connection or its channel. Raises EndFailed when it refuses, or is lost."""
        try:
            return function(*arguments)
        except ERRORS as error:
            raise EndFailed(self, error) from error

    def _wait_in(self, function: Callable[..., object], *arguments: Any) -> None:
        """As `_ask`, for a call that ends with `TimeoutError` when nothing more comes."""
        try:
            function(*arguments)
        except TimeoutError:
            pass
        except ERRORS as error:
            raise EndFailed(self, error) from error

    @property
    def transport(self) -> TransportConnection:
        """The connection. Raises EndFailed when it is not open."""
        if self._transport is None:
            raise EndFailed(self, ConnectionError("it is not open"))
        return self._transport

    @property
    def channel(self) -> TransportChannel:
        """The channel. Raises EndFailed when it is not open."""
        if self.raw is None:
            raise EndFailed(self, ConnectionError("it is not open"))
        return self.raw


class SourceEnd(End):
    """Where messages are read, and deleted."""

    side = "from"

    def __init__(self, link: BridgeLink) -> None:
        super().__init__(link, link.source_connection())
        self.inbox: deque[Delivery] = deque()
        """What came and was not looked at."""
        self._side_channel: TransportChannel | None = None
        self._cancelled = False
        self._consumer: str | None = None
        self._receipts = Receipts()
        self._unread = False
        """Whether more may have come than there was room for."""

    @property
    def is_far(self) -> bool:
        """Whether each question costs something."""
        can = self.connection.capabilities
        return can.heartbeats or can.lease

    @property
    def _is_backed_up(self) -> bool:
        """Whether deliveries may wait in the socket, before the answer to any question."""
        return self._unread and not hasattr(self._transport, "relieve")

    def _open_channel(self, transport: TransportConnection) -> TransportChannel:
        self.inbox.clear()
        self._cancelled = self._unread = False
        self._consumer = None
        can = self.connection.capabilities
        # Questions go on a channel of their own: a refusal closes it.
        self._side_channel = transport.channel(Listener())
        queue, arguments = self._link.queue, self._link.queue_arguments
        if arguments is None:
            self._side_channel.call(QueueDeclare(queue, passive=True))
        else:
            self._side_channel.call(
                QueueDeclare(queue, durable=True, arguments=table_of(arguments))
            )
        self.raw = transport.channel(Listener(cancelled=self._was_cancelled))
        # MQTT acks in order, and keeps only what comes after a subscription.
        subscribes = not (can.delivery_count or can.lease)
        self._receipts = Receipts(in_order=subscribes)
        if subscribes:
            self._consume(self.raw)
        return self.raw

    def consume(self) -> None:
        """Have messages come, if they do not yet. Raises EndFailed."""
        if self._consumer is None:
            self._ask(self._consume, self.channel)

    def _consume(self, channel: TransportChannel) -> None:
        if self.connection.capabilities.prefetch:
            channel.call(BasicQos(prefetch_count=min(2 * self._link.confirm_window, MOST_AHEAD)))
        self._grant(self._link.held_bytes)
        self._consumer = channel.consume(self._link.queue, self.inbox.append)

    def _grant(self, room: int) -> None:
        """Let so many bytes come, where one can say that. Others wait in the socket."""
        relieve = getattr(self._transport, "relieve", None)
        if relieve is not None:
            relieve(room)

    def pause(self) -> None:
        """Have no more messages come until `consume`. What was not looked at goes back, uncounted.

        Raises EndFailed.
        """
        consumer, channel = self._consumer, self.raw
        if consumer is None or channel is None or self._receipts.in_order:
            return
        if self._is_backed_up:
            self.close()  # all that waits in the socket would have to be read
            raise EndFailed(self, ConnectionError("closed until the target is back"))
        self._consumer = None
        self._give_back([each.tag for each in self._ask(channel.cancel, consumer)])

    def give_back(self) -> None:
        """Return all that is not settled, without counting it as delivered. Raises EndFailed."""
        if self._receipts.in_order:
            return
        self.pause()
        self._give_back(self._receipts.outstanding(self.channel.highest_tag))

    def _give_back(self, tags: list[int]) -> None:
        self._ask(self.channel.give_back, tags)
        for tag in tags:
            self._receipts.add(tag, ack=False)

    def _was_cancelled(self, _: str) -> None:
        self._cancelled = True

    def take(self, most: int, room: int) -> None:
        """Have so many messages or bytes in the inbox, if they are there. Raises EndFailed."""
        inbox = self.inbox
        left = room
        drain = self.transport.drain
        try:
            while len(inbox) < most and left > 0:
                drain(0)
                if inbox:
                    left -= len(inbox[-1].message.body)
            self._unread = True
        except TimeoutError:
            self._unread = False
            if left > 0:
                self._grant(left)
        except ERRORS as error:
            raise EndFailed(self, error) from error
        self._check_cancelled()

    def wait(self, seconds: float) -> None:
        """Wait for a message. Raises EndFailed."""
        self._wait_in(self.transport.drain, seconds)
        self._check_cancelled()

    def _check_cancelled(self) -> None:
        if self._cancelled:
            raise EndFailed(self, LookupError(f"queue {self._link.queue!r} was deleted"))

    def waiting(self) -> int | None:
        """How many messages are not settled, of those in the queue and those that came here.

        None: to know that all that came would have to be read first. Raises EndFailed.
        """
        channel = self.channel
        assert self._side_channel is not None
        if self._is_backed_up:
            return None
        there = self._ask(self._side_channel.call, QueueDeclare(self._link.queue, passive=True))
        waiting: int = there.message_count + channel.highest_tag - self._receipts.settled
        return waiting

    def settle(self, tag: int) -> None:
        """A message need not come again: `ack` says so."""
        self._receipts.add(tag)

    def ack(self) -> bool:
        """Delete what was settled; whether there was anything. Raises EndFailed."""
        up_to, single = self._receipts.take()
        if up_to:
            self._ask(self.channel.ack, up_to, True)
        for tag in single:
            self._ask(self.channel.ack, tag)
        return bool(up_to or single)

    def dead_letter(self, tag: int) -> None:
        """Give a message to the queue's dead-letter exchange. Raises EndFailed."""
        if not self.connection.capabilities.dead_letter:
            self.settle(tag)
            return
        self._ask(self.channel.reject, tag, False)
        self._receipts.add(tag, ack=False)


class TargetEnd(End):
    """Where messages are published, and confirmed."""

    side = "to"

    def __init__(self, link: BridgeLink, returned: Callable[[Returned], None]) -> None:
        """`returned` is told of messages that no queue takes, before they are confirmed."""
        super().__init__(link, link.target_connection())
        self._exchange = link.exchange
        self._returned = returned
        self._mandatory = self.connection.capabilities.returns
        self._asked_at = 0.0
        self.distance = 0.0
        """Seconds that it took to answer something small."""

    def _open_channel(self, transport: TransportConnection) -> TransportChannel:
        # At once: a confirm that was read is settled even if nobody drains the connection again.
        channel = transport.channel(Listener(self._returned, at_once=True))
        if self._exchange:
            channel.call(ExchangeDeclare(self._exchange, passive=True))
        begun = time.monotonic()
        channel.call(ConfirmSelect())
        self._asked_at = time.monotonic()
        self.distance = self._asked_at - begun
        return channel

    @property
    def has_own_patience(self) -> bool:
        """Whether a call takes as long as the library for that system likes to wait."""
        return self.connection.capabilities.lease

    @property
    def unconfirmed(self) -> int:
        """How many publishes have no answer yet."""
        return self.raw.unconfirmed if self.raw is not None else 0

    @property
    def answer(self) -> Callable[[int], bool | None]:
        """`answer` of its channel; of one that is not open nothing is known."""
        if self.raw is None:
            return lambda _: None
        return self._asked if self.connection.capabilities.lease else self.raw.answer

    def _asked(self, number: int) -> bool | None:
        """The answer of a channel that sends first what it has collected, which may fail."""
        try:
            return self.channel.answer(number)
        except ERRORS:
            return None

    def refusal(self, number: int) -> str | None:
        """Why a publish that was refused will be refused for ever; None when that is not known.

        A channel that knows has a method of this name. It is asked once, after `answer`.
        """
        says = getattr(self.raw, "refusal", None)
        reason: str | None = None if says is None else says(number)
        return reason

    def publish(self, outgoing: OutgoingMessage) -> None:
        """Publish, and set the number by which it is answered.

        Raises EndFailed, TargetBusy or UnfitMessage.
        """
        channel = self.channel
        outgoing.number = ATTEMPTED
        try:
            properties = channel.properties(outgoing.values)
            outgoing.number = channel.publish(
                self._exchange, outgoing.routing_key, outgoing.body, properties,
                self._mandatory, BLOCKED,
            )  # fmt: skip
        except PublisherBlocked as error:
            outgoing.number = 0
            raise TargetBusy(f"{self.side} {self.where}: {error}") from error
        except ERRORS as error:
            raise EndFailed(self, error) from error
        except (TypeError, ValueError, OverflowError) as error:
            outgoing.number = 0
            raise UnfitMessage(str(error)) from error

    def read_answers(self) -> None:
        """Read the answers that are there. Raises EndFailed."""
        drain = self.transport.drain
        try:
            while True:
                drain(0)
        except TimeoutError:
            pass
        except ERRORS as error:
            raise EndFailed(self, error) from error

    def check_alive(self) -> None:
        """Ask the target something now and then, where no heartbeat does. Raises EndFailed."""
        if not self.connection.capabilities.lease or time.monotonic() - self._asked_at < SILENCE:
            return
        there = ExchangeDeclare(self._exchange or "amq.direct", passive=True)
        self._ask(self.channel.call, there)
        self._asked_at = time.monotonic()

    def wait(self, outstanding: int, seconds: float) -> None:
        """Wait until no more answers than so many are missing, at most that long.

        Raises EndFailed.
        """
        self._wait_in(self.channel.wait_for_answers, outstanding, seconds)
