"""Links on which a client publishes, either to a fixed target or to each message's `to` address.

Source: AMQP 1.0 part 2, 2.6.7 "Flow Control".
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import suppress
from functools import partial
from typing import Any

from ...errors import AccessRefused, AMQPError, ConnectionForced, NotFound
from ...model.access import AnswerPending
from ...model.flow_control import ADMITTED
from ...model.queues import BaseQueue
from ...model.statistics import count_size
from ...wire.amqp1.records import Attach, Disposition, Flow, Rejected, Released, Transfer
from ...wire.amqp1.sections import Sections, find_data_body, read
from ...wire.amqp1.values import Symbol
from ...wire.properties import PLAIN, Properties
from .addresses import PublishTarget, parse_target_address
from .conditions import INVALID_FIELD, PRECONDITION_FAILED, ConditionError, error_record, too_large
from .conversion import lazy_properties, to_properties
from .session import SETTLED, UNSETTLED, Link, Session
from .unsettled import SERIAL_MODULUS

type PrefixCache = dict[tuple[PublishTarget | None, bytes], tuple[PublishTarget, Properties]]
"""Decoded targets and properties, by a link's target and the bytes before the body."""
CACHE_SIZE = 1000
MAX_CACHED_PREFIX = 256
"""Maximum size in bytes of the sections before a body for their decoded form to be cached."""
NO_TARGET = PublishTarget("", "")
"""The target that the history shows for a refused message whose address is invalid or unread."""


class IncomingLink(Link, ABC):
    """A link on which the client sends messages, each in one or more `transfer` frames."""

    credit_max = 1000

    def __init__(self, session: Session, request: Attach) -> None:
        super().__init__(session, request)
        self._count = request.initial_delivery_count or 0
        self._forbidden_settled = {UNSETTLED: True, SETTLED: False, None: None}.get(
            request.snd_settle_mode
        )
        """The value of `settled` that the link's `snd-settle-mode` rules out; `None` in
        mixed mode.
        """
        self.first_transfer = Transfer()
        """The first `transfer` of the current message, the only one that identifies
        the delivery.
        """

    def renew_credit(self) -> None:
        """Replenish the credit once half is used, unless too many messages await an outcome."""
        if self._credit <= self.credit_max // 2 and self.pending < self.credit_max:
            self._credit = self.credit_max
            self.session.send_flow(
                Flow(handle=self.handle, delivery_count=self._count, link_credit=self._credit)
            )

    def transfer(self, record: Transfer, payload: bytes) -> None:
        """Collect the frames of a message, and call `handle_message` once it is complete."""
        incomplete = self.incomplete
        if incomplete is None:
            record.state = None  # unused, and possibly large
            self.first_transfer = record
            if self._credit <= 0:
                text = "message received without link credit"
                raise ConditionError("amqp:link:transfer-limit-exceeded", text)
        size = len(payload) if incomplete is None else len(incomplete) + len(payload)
        if size > self.session.model.max_message_size:
            error = too_large(size, self.session.model.max_message_size)
            self.report_oversized(error, size)
            raise error
        if record.more and not record.aborted:
            self._buffer(payload)
            return
        if incomplete is not None:
            payload = b"".join((incomplete, payload))
            self.discard_input()
        self._credit -= 1
        self._count = (self._count + 1) % SERIAL_MODULUS
        if not record.aborted:
            settled = bool(self.first_transfer.settled or record.settled)
            if settled is self._forbidden_settled:
                text = f"a message with settled={settled} violates the link's snd-settle-mode"
                raise ConditionError(INVALID_FIELD, text)
            delivery = self.first_transfer.delivery_id or 0
            try:
                self.handle_message(payload, delivery, settled)
            except AnswerPending as pending:
                repeat = partial(self._repeat_message, payload, delivery, settled)
                self.session.connection.wait_for(pending, repeat)
                return
        self.renew_credit()

    def _repeat_message(self, payload: bytes, delivery: int, settled: bool) -> None:
        if self.detached or self.session.ended:
            return
        try:
            self.handle_message(payload, delivery, settled)
            self.renew_credit()
        except ConnectionForced:
            raise
        except AMQPError as error:
            self.session.detach(self, error)

    def _buffer(self, payload: bytes) -> None:
        self.session.connection.reserve_input(len(payload))
        if self.incomplete is None:
            self.incomplete = bytearray()
        self.incomplete += payload

    def close(self) -> None:
        """Prevent later confirms from granting credit on the detached link."""
        self._credit = self.credit_max

    def report_oversized(self, error: AMQPError, size: int) -> None:
        """Report a message that is refused after `size` bytes, if the link publishes messages."""

    @abstractmethod
    def handle_message(self, data: bytes, delivery: int, settled: bool) -> None:
        """Process a complete message."""


class PublisherLink(IncomingLink):
    """A link that publishes each message on its session's channel, with publisher confirms."""

    def __init__(
        self,
        session: Session,
        request: Attach,
        target: PublishTarget | None = None,
        queue: BaseQueue | None = None,
    ) -> None:
        """Create the link.

        `target` is the fixed exchange and routing key, or `None` to use each message's `to`
        address. `queue` is set if the target is a single queue, so that deleting the queue detaches
        the link.
        """
        super().__init__(session, request)
        self._target = target
        self._queue_was_deleted = False
        """Whether the target queue was deleted and the client has not been notified yet."""
        if queue is not None:
            session.model.vhost.add_deletion_listener(queue, self)

    def queue_deleted(self) -> None:
        """Record that the target queue was deleted. The next `flush` detaches the link."""
        self._queue_was_deleted = True
        self.session.connection.owner.wake()

    def flush(self) -> None:
        """Detach the link if its target queue was deleted."""
        if self._queue_was_deleted:
            self._queue_was_deleted = False
            self.session.queue_deleted(self)

    def handle_message(self, data: bytes, delivery: int, settled: bool) -> None:
        """Publish a complete message."""
        session = self.session
        start = find_data_body(data)
        cache = session.connection.prefix_cache
        prefix = (self._target, data[:start]) if 0 < start <= MAX_CACHED_PREFIX else None
        known = cache.get(prefix) if prefix else None
        if known is None:
            try:
                known, body = self._read(data, start)
            except AMQPError as refusal:
                self._report_invalid(refusal, data)
                if not isinstance(refusal, ConditionError):
                    raise
                self._undeliverable(refusal, delivery, settled)
                return
            if prefix:
                if len(cache) >= CACHE_SIZE:
                    cache.clear()
                cache[prefix] = known
        else:
            body = data[start:]
        (exchange, key), properties = known
        try:  # the connection has already applied flow control
            tag = session.model.publish(exchange, key, body, properties, not settled, ADMITTED)
        except NotFound as error:
            self._undeliverable(error, delivery, settled)
            return
        count_size(session.model.vhost.broker.size_histogram, len(body))
        if not settled:
            self.pending += 1
            session.unconfirmed[tag] = self, delivery

    def report_oversized(self, error: AMQPError, size: int) -> None:
        """Report a message that is refused after `size` bytes, without decoding it."""
        exchange, key = self._target or NO_TARGET
        self.session.model._report_refusal(error, exchange, key, PLAIN, size)

    def _report_invalid(self, error: AMQPError, data: bytes) -> None:
        """Report a message that `_read` has refused, with the parts that can be decoded."""
        target, properties = self._target or NO_TARGET, PLAIN
        body: bytes | int = len(data)
        with suppress(AMQPError):
            message = read(data)
            body = message.body
            with suppress(ConditionError):
                target = self._target_of(message)
            properties = to_properties(message)
        self.session.model._report_refusal(error, *target, properties, body)

    def _read(self, data: bytes, start: int) -> tuple[tuple[PublishTarget, Properties], bytes]:
        """Decode a message into its target, properties and body.

        Raises `ConditionError` if the message cannot be routed, and any other `AMQPError` for an
        error that detaches the link.
        """
        if start and self._target is not None:
            properties = lazy_properties(data, start)
            if properties is not None:
                return (self._target, properties), data[start:]
        message = read(data)
        target, copies = self._target_of(message), message.annotations.get("x-cc", [])
        if type(copies) is not list or any(type(each) is not str for each in copies):
            text = (
                f"bad value for 'x-cc' message-annotation: {copies!r:.100} is not a list of strings"
            )
            raise ConditionError(INVALID_FIELD, text)
        user, connection = message.properties.user_id, self.session.model.connection
        if user not in {None, connection.user.encode()} and not connection._may_impersonate:
            raise AccessRefused(
                f"user_id property set to {user!r:.300} but authenticated user was "
                f"'{connection.user}'"
            )
        return (target, to_properties(message)), message.body

    def _target_of(self, message: Sections) -> PublishTarget:
        """Return the link's target, or else the message's `to` address. Raises `ConditionError`."""
        if self._target is not None:
            return self._target
        to = message.properties.to
        if to is None:
            raise ConditionError(
                PRECONDITION_FAILED, "anonymous terminus requires 'to' address to be set"
            )
        try:
            return parse_target_address(to)
        except ConditionError as refusal:
            raise ConditionError(
                PRECONDITION_FAILED, f"bad 'to' address string: {refusal}"
            ) from None

    def _undeliverable(self, error: AMQPError, delivery: int, settled: bool) -> None:
        """Handle a message whose target is invalid or does not exist.

        An unsettled message that carries its own `to` address is rejected (OASIS "Using the AMQP
        Anonymous Terminus for Message Routing", 2.2.2). In all other cases this raises `AMQPError`,
        which detaches the link.
        """
        record = error_record(error)
        if self._target is not None:
            if not settled:
                self.session.send_record(
                    Disposition(True, delivery, settled=True, state=Released())
                )
            raise error
        if settled:
            info: dict[str, Any] = {Symbol("delivery-tag"): self.first_transfer.delivery_tag}
            raise ConditionError(record.condition or "", str(error), info)
        self.session.model.connection._record_error("channel", error)
        self.session.send_record(Disposition(True, delivery, settled=True, state=Rejected(record)))
