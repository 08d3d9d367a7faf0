"""The publish buffer, which stores messages until they are confirmed and resends them as needed.

All publishes of a connection go through one transport channel, in order. The rules follow
RabbitMQ's "Reliability Guide": a message that was unconfirmed when the connection was lost may have
arrived, so it is resent with the same `message_id`.

An in-memory buffer reports a rejected message to the application and discards it. A buffer with a
directory (an outbox) is responsible for a message until it reaches a queue. Rejected and unroutable
messages stay in the outbox and are retried; see `Buffer.refused`.
"""

from __future__ import annotations

import logging
import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any

from minibroker.common.real_time import monotonic
from minibroker.wire.amqp.spec import ConfirmSelect
from minibroker.wire.properties import FIELDS

from ...exceptions import (
    BufferFull,
    ChannelException,
    MessageNacked,
    NotFound,
    PublisherBlocked,
    PublisherRefused,
)
from ...lifecycle.reconnect import Backoff
from ...lifecycle.recovery import restore_topology
from ...lifecycle.steps import run
from ...message import copied
from ...protocol.shell import SendTimeout
from ...settings.options import parse_number
from ...transport.background import background
from ...transport.base import Listener, Returned, TransportChannel
from .refusals import Refusals, RefusedMessage
from .spool import KeptMessage
from .store import MessageStore

if TYPE_CHECKING:
    from ...channel import Channel
    from ...connection import Connection

logger = logging.getLogger(__name__)

OPTIONS = {"max_messages": 10_000, "max_bytes": 64 << 20, "directory": None, "fsync": "always"}
MAX_NAME = 255
READ_EVERY = 64
"""Publishes after which the answers that have come are read."""
WINDOW = 1000
"""Publishes that may be unconfirmed before `send` waits, unless `confirm_window` says otherwise."""
ATTEND_EVERY = 0.05
"""Seconds after which the background thread looks for answers that nobody waits for."""
A_WHILE = 1.0
"""Seconds that `flush` waits at a time for a broker that takes no messages."""
CLOCK_WAS_SET = 1_577_836_800.0
"""The beginning of 2020: a clock that was before it had not been set."""
PASSING_SHARE = 5
"""Failed attempts to connect take at most one part in so many of a publisher's time."""


@dataclass(slots=True, eq=False)
class UnconfirmedPublishes:
    """What was sent on one channel and has no answer yet."""

    raw: TransportChannel
    back: deque[Returned]
    """Returned messages, each there before its answer. Any thread that reads appends to it."""
    keys: dict[int, tuple[int, int]] = field(default_factory=dict)
    """By publish sequence number: the key in the store, and `Topology.changes` at that time."""


class Buffer:
    """The unconfirmed publishes of a connection. Thread-safe."""

    monotonic: Callable[[], float] = staticmethod(monotonic)
    time: Callable[[], float] = staticmethod(time.time)

    def __init__(self, connection: Connection, options: Mapping[str, Any] | bool) -> None:
        """`ValueError` for an unknown option; errors of the spool as `file://`."""
        given: Any = {} if options is True else options
        if not isinstance(given, Mapping):
            raise ValueError(
                f"buffer must be True or a dict with keys from {list(OPTIONS)}, got {given!r}"
            )
        for name in given:
            if name not in OPTIONS:
                raise ValueError(
                    f"unknown buffer option {name!r} (available: {', '.join(OPTIONS)})"
                )
        chosen: dict[str, Any] = {**OPTIONS, **given}
        self.max_messages: int = parse_number("max_messages", chosen["max_messages"])
        self.max_bytes: int = parse_number("max_bytes", chosen["max_bytes"])
        self._connection = connection
        self._window = connection.confirm_window or WINDOW
        self._directory: str | None = chosen["directory"]
        self._fsync: str = chosen["fsync"]
        self._next_attempt = self._next_in_passing = 0.0
        self._backoff = Backoff.for_recovery(connection.transport_options)
        self._ids = count(1)
        self.channel: Channel | None = None
        """The client's channel that published last: its listeners are told of what comes back."""
        self._reset()

    def _reset(self) -> None:
        self._store: MessageStore | None = None
        self._in_flight: UnconfirmedPublishes | None = None
        self._unsent: deque[int] = deque()
        """Keys of the messages that are sent next, as soon as the broker takes messages."""
        self._refusals = Refusals()
        self._nacked: dict[int, KeptMessage] = {}
        """Messages whose refusal is to be raised, by their keys."""
        self._errors: dict[int, Exception] = {}
        """Other errors of earlier messages that are to be raised."""
        self._returns: deque[tuple[int, Returned]] = deque()
        """Mandatory messages that came back, which the application is to be told of."""
        self._prefix = os.urandom(8).hex()

    @property
    def store(self) -> MessageStore:
        """The messages, opened when it is first needed."""
        if self._store is None:
            self._store = MessageStore(self._directory, self._fsync)
        return self._store

    def __len__(self) -> int:
        """How many messages are kept, those that the broker refuses among them."""
        return len(self.store)

    @property
    def refused(self) -> list[RefusedMessage]:
        """The messages in the outbox that the broker rejects or cannot route, with the reasons."""
        self.settle()
        return self._refusals.in_publish_order()

    def discard(self, refused: RefusedMessage) -> None:
        """Delete a message listed in `refused` from the outbox."""
        with self._connection.lock:
            self._done(refused.key)

    # -- publishing

    def send(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        record: Any,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Keep a message, and send it if the broker is there.

        `ValueError` for a name over 255 bytes, `BufferFull` when there is no room: nothing is kept.
        Without a directory `MessageNacked` or another error for an earlier message that was refused
        or could not be carried, which is not kept any longer.
        """
        for name in (exchange, routing_key):
            if len(name.encode()) > MAX_NAME:
                raise ValueError(f"{name[:60]!r}… is longer than {MAX_NAME} bytes")
        with self._connection.lock:
            flight = self._in_flight
            if flight is not None and len(flight.keys) % READ_EVERY == READ_EVERY - 1:
                self._read_answers(flight)
            if self._refusals:
                self._retry_refused()
            if self._is_full(len(body)):
                self._make_room(len(body), timeout)
            values = {
                name: value for name in FIELDS if (value := getattr(record, name)) is not None
            }
            if "headers" in values:
                values["headers"] = copied(values["headers"])  # the caller's may change
            values.setdefault("message_id", f"{self._prefix}-{next(self._ids)}")
            since = (self.time(), self.monotonic()) if "expiration" in values else (0.0, None)
            kept = KeptMessage(exchange, routing_key, bytes(body), values, mandatory, *since)
            self.store.save_topology(self._connection.topology)
            key = self.store.add(kept)
            try:
                self._send_kept(key, kept)
            except (TypeError, ValueError):  # this transport can never carry it
                self._done(key)
                raise
        self._report(waited=False)

    def _send_kept(self, key: int, kept: KeptMessage) -> None:
        flight = self._in_flight
        if flight is None or flight.raw.closed:
            self.try_to_send(passing=True)  # all that is kept, this one with it
        elif self._unsent:
            self._unsent.append(key)
            self._try_unsent()
        else:
            try:
                self._transmit(flight, key, kept, 0)
            except PublisherBlocked:
                self._unsent.append(key)
            except self._connection.recoverable_connection_errors as error:
                self._wait_for_connection(error)
            except ChannelException as error:
                self._go_on_after(error, key)

    def _try_unsent(self, timeout: float = 0) -> None:
        """`_send_unsent`, and deal with a lost connection or a closed channel."""
        try:
            self._send_unsent(timeout)
        except self._connection.recoverable_connection_errors as error:
            self._wait_for_connection(error)
        except ChannelException as error:
            self._go_on_after(error, self._unsent[0])

    def _send_unsent(self, timeout: float) -> None:
        """Send what is next, as long as the broker takes messages within so many seconds."""
        flight, unsent = self._in_flight, self._unsent
        while unsent and flight is not None:
            kept = self.store.get(unsent[0])
            if kept is not None:
                try:
                    self._transmit(flight, unsent[0], kept, timeout)
                except PublisherRefused:
                    self._connection.sleep(timeout)  # as long as others wait for the broker
                    return
                except PublisherBlocked:
                    return
                except (TypeError, ValueError) as error:
                    changes = self._connection.topology.changes
                    self._on_refused(unsent[0], kept, error, changes)
            unsent.popleft()

    def _wait_for_connection(self, error: BaseException) -> None:
        with suppress(*self._connection.recoverable_connection_errors):
            self.settle()
        if len(self.store):
            logger.warning(
                "%d buffered messages will be sent after reconnecting: %s", len(self.store), error
            )

    def _transmit(
        self, flight: UnconfirmedPublishes, key: int, kept: KeptMessage, timeout: float | None
    ) -> None:
        raw = flight.raw
        values = self._aged(kept) if kept.since else kept.values
        if values is None:
            self._done(key)
            return
        record = raw.properties(values)
        changes = self._connection.topology.changes
        mandatory = self._is_mandatory(kept)
        try:
            number = raw.publish(
                kept.exchange, kept.routing_key, kept.body, record, mandatory, timeout
            )
        except SendTimeout as error:  # the rest is sent in the background, so do not send it again
            flight.keys[error.number] = key, changes
            return
        flight.keys[number] = key, changes
        if len(flight.keys) >= self._window:
            raw.wait_for_answers(self._window // 2, None)
            self.settle()

    def _aged(self, kept: KeptMessage) -> dict[str, Any] | None:
        """The properties of a message that expires, as they are now; None when it has expired."""
        lasts = int(kept.values["expiration"])
        left = lasts - round(self._age(kept) * 1000)
        if left <= 0 < lasts:
            logger.info(
                "dropped buffered message %r: it expired before it could be sent",
                kept.values["message_id"],
            )
            return None
        return {**kept.values, "expiration": str(max(left, 0))}

    def _age(self, kept: KeptMessage) -> float:
        """Seconds since it was published. 0 if a clock was wrong then, or is now."""
        if kept.running is not None:
            return max(0.0, self.monotonic() - kept.running)
        return max(0.0, self.time() - kept.since) if kept.since > CLOCK_WAS_SET else 0.0

    def _is_mandatory(self, kept: KeptMessage) -> bool:
        """Whether the broker is to send it back if no queue takes it."""
        if kept.mandatory or not self.store.lasting:
            return kept.mandatory
        # A delayed one always comes back, and is delivered all the same (RabbitMQ's plugin).
        delayed = "x-delay" in kept.values.get("headers", ())
        return self._connection.capabilities.returns and not delayed

    def _is_full(self, more: int) -> bool:
        store = self.store
        return len(store) >= self.max_messages or store.size + more > self.max_bytes

    def _make_room(self, more: int, timeout: float | None) -> None:
        flight = self._in_flight
        if flight is not None and not flight.raw.closed and flight.keys:
            self._await_answers(flight, len(flight.keys) // 2, timeout)
        while self._is_full(more):
            optional = self._refusals.oldest_optional()
            if optional is None:
                break
            logger.warning(
                "the outbox is full: dropped an undeliverable message to exchange %r with "
                "routing key %r", optional.exchange, optional.routing_key,
            )  # fmt: skip
            self._done(optional.key)
        if not self._is_full(more):
            return
        refused = (
            f" ({len(self._refusals)} rejected by the broker or unroutable)"
            if self._refusals
            else ""
        )
        raise BufferFull(
            f"the publish buffer is full: {len(self.store)} messages of {self.store.size} "
            f"bytes are unconfirmed{refused}; the limits are max_messages={self.max_messages} "
            f"and max_bytes={self.max_bytes}"
        )

    # -- answers

    def _read_answers(self, flight: UnconfirmedPublishes) -> None:
        """Read answers, if there are any, without waiting."""
        if not flight.raw.closed:
            # Nothing there, or lost: the next one to be sent finds that out.
            with suppress(*self._connection.recoverable_connection_errors, ChannelException):
                flight.raw.wait_for_answers(0, 0)
        self.settle()

    def settle(self) -> None:
        """Forget what was answered. Reads nothing."""
        with self._connection.lock:
            if self._in_flight is not None:
                self._settle(self._in_flight)

    def _settle(self, flight: UnconfirmedPublishes) -> None:
        for number, (key, changes) in list(flight.keys.items()):
            try:
                ok = flight.raw.answer(number)  # other systems have to be asked, and may be gone
            except self._connection.recoverable_connection_errors:
                return  # the next connection sends the rest again
            if ok is None:
                continue  # the broker may answer for later ones first
            del flight.keys[number]
            kept = self.store.get(key)
            if kept is None:
                continue
            returned = _take_returned(flight.back, kept) if flight.back else None
            if returned is not None:
                self._on_returned(key, kept, returned, changes)
            elif ok:
                self._done(key)
            else:
                self._on_refused(key, kept, None, changes)

    def _done(self, key: int) -> None:
        """Forget a message: the broker or the application has it, or it is given up."""
        self.store.done(key)
        self._refusals.forget(key)
        if self.store.lasting:  # nobody may ever wait, and it is not refused any more
            self._nacked.pop(key, None)
            self._errors.pop(key, None)

    def _is_news(self, key: int) -> bool:
        """Whether the application is told of a refusal: once, of a message that it published."""
        return key not in self._refusals and key not in self.store.taken_over

    def _on_refused(
        self, key: int, kept: KeptMessage, error: Exception | None, changes: int
    ) -> None:
        """The broker refuses a message: with an error, or else by a nack. An outbox keeps it."""
        if self._is_news(key):
            if error is None:
                self._nacked[key] = kept
            else:
                self._errors[key] = error
        if self.store.lasting:
            reason = "the broker rejected the message (basic.nack)" if error is None else str(error)
            closes = isinstance(error, ChannelException)
            self._refusals.add(key, kept, reason, changes, self.monotonic(), closes=closes)
        else:
            self._done(key)

    def _on_returned(self, key: int, kept: KeptMessage, returned: Returned, changes: int) -> None:
        """No queue takes it."""
        heard = kept.mandatory and self.channel is not None and self.channel.has_return_callbacks
        if heard or (kept.mandatory and self._is_news(key)):
            self._returns.append((key, returned))
        if self.store.lasting:
            reason = f"the message is unroutable ({returned.reply_text})"
            self._refusals.add(key, kept, reason, changes, self.monotonic(), quiet=heard)
        else:
            self._done(key)

    def _report(self, waited: bool) -> None:
        """Tell the application what became of earlier messages, in its own thread.

        What is in an outbox is not lost: its errors are raised only to a caller who waited.
        """
        while self._returns:
            key, returned = self._returns.popleft()
            error = None if self.channel is None else self.channel.dispatch_return(returned)
            if error is not None:
                self._errors[key] = error
            elif self.channel is not None:
                self._done(key)  # it is the application's
        if not waited and self.store.lasting:
            return
        if self._nacked or self._errors:
            with self._connection.lock:
                self._raise_first()

    def _raise_first(self) -> None:
        nacked, self._nacked = list(self._nacked.values()), {}
        if nacked:
            raise MessageNacked(
                f"the broker rejected {len(nacked)} messages, the first to exchange "
                f"{nacked[0].exchange!r} with routing key {nacked[0].routing_key!r}"
            )
        if self._errors:
            raise self._errors.pop(next(iter(self._errors)))

    # -- what the broker refuses by closing the channel

    def _go_on_after(self, error: ChannelException, key: int | None = None) -> None:
        """The broker closed the channel because of a publish: find out which, and send the rest."""
        try:
            self._find_refused(error, key)
            self._resend()
        except self._connection.recoverable_connection_errors as lost:
            self._wait_for_connection(lost)

    def _find_refused(self, error: ChannelException, key: int | None) -> None:
        """Send what has no answer one by one, until the broker closes the channel again.

        `key` is that of the message whose sending raised the error, if there is one.
        """
        flight, self._in_flight = self._in_flight, None
        suspects = []
        if flight is not None:
            self._settle(flight)
            suspects = [each for each, _ in flight.keys.values()]
        if key is not None and key not in suspects:
            suspects.append(key)
        if not suspects:
            raise error
        self._send_one_by_one(suspects)

    def _send_one_by_one(self, keys: Iterable[int]) -> ChannelException | None:
        """Send each and wait for its answer, until one closes the channel. Returns that error."""
        flight = self._new_flight()
        for key in keys:
            kept = self.store.get(key)
            if kept is None:
                continue
            changes = self._connection.topology.changes
            try:
                self._transmit(flight, key, kept, None)
                flight.raw.wait_for_answers(0)
            except ChannelException as error:
                self._on_refused(key, kept, error, changes)
                if isinstance(error, NotFound) and self.store.lasting:
                    self._refuse_exchange(kept.exchange, str(error), changes)
                return error
            except (TypeError, ValueError) as error:
                self._on_refused(key, kept, error, changes)
            self._settle(flight)
        flight.raw.close()
        return None

    def _refuse_exchange(self, exchange: str, reason: str, changes: int) -> None:
        """The exchange is missing: no other message to it needs to be tried."""
        for key, kept in self.store.pending():
            if kept.exchange == exchange and key not in self._refusals:
                self._refusals.add(key, kept, reason, changes, self.monotonic(), closes=True)

    def _retry_refused(self) -> None:
        """Send again what was refused, if it is time to."""
        flight = self._in_flight
        if flight is None or flight.raw.closed:
            return
        due = self._refusals.due(self._connection.topology.changes, self.monotonic())
        if not due:
            return
        sent = {key for key, _ in flight.keys.values()} | set(self._unsent)
        self._unsent += [each.key for each in due if not each.closes and each.key not in sent]
        self._try_unsent()
        try:
            self._retry_closing([each for each in due if each.closes])
        except self._connection.recoverable_connection_errors as error:
            self._wait_for_connection(error)

    def _retry_closing(self, refused: list[RefusedMessage]) -> None:
        """Send again what made the broker close the channel: for each exchange, until it does."""
        by_exchange: dict[str, list[int]] = {}
        for each in refused:
            by_exchange.setdefault(each.exchange, []).append(each.key)
        for keys in by_exchange.values():
            left = iter(keys)
            while (error := self._send_one_by_one(left)) and not isinstance(error, NotFound):
                pass  # with those behind it, until all went, or none will

    # -- connecting

    def try_to_send(self, passing: bool = False) -> bool:
        """Send all that is kept, if the broker is there, or its turn to be tried has come.

        Returns whether it is there. `passing` is for a caller who is not waiting for the broker:
        attempts to connect hold it up less often.
        """
        connection = self._connection
        with connection.lock:
            if not connection.connected:
                now = self.monotonic()
                if now < (self._next_in_passing if passing else self._next_attempt):
                    return False
                try:
                    connection.reconnect_once()
                except connection.recoverable_connection_errors as error:
                    took = self.monotonic() - now
                    self._next_attempt = now + took + self._backoff.next_delay(connection.url_count)
                    self._next_in_passing = max(self._next_attempt, now + took * PASSING_SHARE)
                    logger.info("the broker is unreachable: %s", error)
                    return False
                self._backoff.reset()
            elif self._in_flight is None or self._in_flight.raw.closed:
                self._start_again()
            return True

    def connected(self) -> None:
        """There is a new connection, with all that was declared: what is kept goes out."""
        with self._connection.lock:
            self.store.take_over()
            self._start_again(closing=True)

    def _start_again(self, closing: bool = False) -> None:
        """Send all that has no answer on a new channel; with `closing` then what has closed one."""
        flight, self._in_flight = self._in_flight, None
        if flight is not None:  # what was confirmed before it was lost does not go again
            with suppress(*self._connection.recoverable_connection_errors):
                self._settle(flight)
        self._unsent.clear()
        if not len(self.store):
            return
        if self.store.taken_over:
            run(
                restore_topology(
                    self.store.earlier_topology(), self._connection.transport_connection
                )
            )
        try:
            earlier = [
                each for each in self._refusals.in_publish_order() if each.closes and closing
            ]
            self._resend()
            self._retry_closing(earlier)
        except self._connection.recoverable_connection_errors as error:
            self._wait_for_connection(error)

    def _resend(self) -> None:
        """Send all that is kept, but for messages that made the broker close the channel."""
        refused = self._refusals.by_key
        while True:
            self._in_flight = self._new_flight()
            self._unsent = deque(
                key
                for key, _ in self.store.pending()
                if key not in refused or not refused[key].closes
            )
            try:
                self._send_unsent(0)
            except ChannelException as error:
                self._find_refused(error, self._unsent[0])
            else:
                return

    def _new_flight(self) -> UnconfirmedPublishes:
        back: deque[Returned] = deque()
        raw = self._connection.transport_connection.channel(Listener(back.append, at_once=True))
        raw.call(ConfirmSelect())
        if self.store.lasting and self._connection.capabilities.asynchronous:
            background.add(self)
        return UnconfirmedPublishes(raw, back)

    # -- Called by `BackgroundThread`. A message leaves the outbox as soon as it is confirmed,
    # because the process may exit before the next call.

    def poll(self, now: float) -> bool:
        """Delete what was confirmed meanwhile; whether there was any."""
        flight = self._in_flight
        if flight is None or not flight.keys or not self._connection.lock.acquire(blocking=False):
            return False  # or whoever has the lock does it
        try:
            before = len(flight.keys)
            self._settle(flight)
            return len(flight.keys) < before
        finally:
            self._connection.lock.release()

    def next_poll_time(self) -> float:
        """When to `poll` next."""
        flight = self._in_flight
        return monotonic() + ATTEND_EVERY if flight is not None and flight.keys else inf

    def flush_at_exit(self) -> None:
        """The process ends."""
        self.poll(0)

    # -- waiting

    def flush(self, timeout: float | None = None) -> None:
        """Wait until everything is confirmed, connecting anew as often as it takes.

        `TimeoutError` after `timeout` seconds says how many are left, which stay kept. What the
        broker refused is raised, once: `MessageNacked`, `MessageReturned` for a mandatory message,
        or its error. It is not waited for.
        """
        self._connection.call_in_scope(partial(self._flush, timeout))

    def _flush(self, timeout: float | None) -> None:
        end = None if timeout is None else self.monotonic() + timeout
        self.settle()
        with self._connection.lock:
            self._retry_refused()
        while self._expects_confirms():
            left = None if end is None else end - self.monotonic()
            if left is not None and left <= 0:
                raise TimeoutError(
                    f"{len(self.store)} messages were not confirmed within {timeout} seconds"
                )
            if not self.try_to_send():
                pause = max(0.0, self._next_attempt - self.monotonic())
                self._connection.sleep(pause if left is None else min(pause, left))
                continue
            if self._unsent:
                with self._connection.lock:
                    self._try_unsent(A_WHILE if left is None else min(left, A_WHILE))
            flight = self._in_flight
            if flight is not None:
                self._await_answers(flight, 0, left)
        self._report(waited=True)

    def _expects_confirms(self) -> bool:
        """Whether there are messages that may be confirmed yet."""
        self._connection.call_lifecycle().raise_if_closed()
        flight = self._in_flight
        return len(self.store) > len(self._refusals) or (flight is not None and bool(flight.keys))

    def _await_answers(
        self, flight: UnconfirmedPublishes, outstanding: int, left: float | None
    ) -> None:
        try:
            flight.raw.wait_for_answers(outstanding, left)
        except TimeoutError:
            pass
        except self._connection.recoverable_connection_errors as error:
            self._wait_for_connection(error)
        except ChannelException as error:
            with self._connection.lock:
                if self._in_flight is flight:
                    self._go_on_after(error)
        self.settle()

    def close(self) -> None:
        """Let go of the store; a spool keeps what was not confirmed."""
        if self._directory is not None:
            background.remove(self)
        with self._connection.lock:
            store = self._store
            self._reset()
        if store is not None:
            if len(store) and not store.lasting:
                logger.warning(
                    "%d unconfirmed messages were discarded when the connection closed", len(store)
                )
            store.close()

    def forked(self) -> None:
        """In a forked child: what was kept is the parent's to send; its attempts do not count."""
        self._reset()
        self._next_attempt = self._next_in_passing = 0.0


def _take_returned(back: deque[Returned], kept: KeptMessage) -> Returned | None:
    """What came back of a message, taken out; None if nothing did."""
    for returned in list(back):
        message = returned.message
        if (
            message.properties.message_id == kept.values["message_id"]
            and message.exchange == kept.exchange
            and message.routing_key == kept.routing_key
            and message.body == kept.body
        ):
            back.remove(returned)
            return returned
    return None
