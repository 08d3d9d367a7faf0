"""Publishes in flight, each of which ends as confirmed, nacked, returned or lost.

Every built-in transport channel records its sequence numbers and confirms in a `PublishTracker`.
The code that publishes on the channel uses the same tracker to match returned messages. A
publish needs an object of its own only if it is mandatory.

The outbox, the bridge and `minibroker replay` each keep their own order of publishes, but all use
`has_plugin_delay` before a publish and `outcome_of` after it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from itertools import chain
from threading import RLock
from typing import Any, Literal, cast

from minibroker.wire.amqp.spec import ExchangeDeclare
from minibroker.wire.properties import DELAYED_EXCHANGE, has_delay

from ..exceptions import AccessRefused, MessageNacked
from .base import Capabilities, PropertyValues, Returned

type Waiter = Callable[[bool], None]
"""A one-shot callback. It receives `True` if the awaited confirms arrived, `False` if they never
will.
"""
type Content = tuple[str, str, bytes]
"""A message's exchange, routing key and body."""
type Variant = tuple[str | None, str]
"""A message's ID and the `repr` of its headers."""
type Outcome = Literal["confirmed", "returned", "nacked", "forbidden", "refused", "unknown"]
"""The end of a publish. Only a confirmed message may be deleted by its sender.

| Outcome | Meaning | Sending it again |
| --- | --- | --- |
| confirmed | the broker is responsible for the message | duplicates it |
| returned | the message reached no queue | succeeds once there is a route |
| nacked | the broker cannot store the message now | may succeed at any time |
| forbidden | the user lacks a permission | succeeds once the permission is granted |
| refused | the message itself is the problem | fails again |
| unknown | there is no confirm, or none yet | may duplicate it |
"""


class _Mandatory(IntEnum):
    BY_DEFAULT = 1


BY_DEFAULT = cast("bool", _Mandatory.BY_DEFAULT)
"""The true value of `mandatory` that tells a backend that the application has not asked for it.

The backend may then store the message for a Kombu program's queue instead of returning it.
"""


def is_explicit(mandatory: bool) -> bool:
    """Return whether the application has asked a backend to return an unroutable message."""
    return mandatory and mandatory is not BY_DEFAULT


def default_mandatory(capabilities: Capabilities) -> bool:
    """Return the value of `mandatory` for a message that is addressed to a named queue."""
    return capabilities.returns and (BY_DEFAULT if capabilities._is_backend else True)


def can_detect_unroutable(
    capabilities: Capabilities,
    exchange: str,
    headers: Mapping[str, Any] | None,
    may_delay: Callable[[str], bool],
) -> bool:
    """Return whether to set `mandatory`, because a return would prove that no queue has a message.

    RabbitMQ's plugin returns each message that it delays, and still delivers it. `may_delay`
    is called only for a message with a delay, and returns whether the plugin may hold it.
    """
    if has_plugin_delay(capabilities, exchange, headers) and may_delay(exchange):
        return False
    return capabilities.returns


def has_plugin_delay(
    capabilities: Capabilities, exchange: str, headers: Mapping[str, Any] | None
) -> bool:
    """Return whether RabbitMQ's plugin would hold and return a message, if its exchange delays."""
    if not (headers and exchange and capabilities.returns) or capabilities.delay:
        return False
    return has_delay(headers)


def may_delay_by_declarations(exchange: str, declared: Mapping[str, ExchangeDeclare]) -> bool:
    """Return whether an exchange is not among the declared ones, or may lead to a delayed one."""
    return exchange not in declared or any(
        each.type == DELAYED_EXCHANGE for each in list(declared.values())
    )


def outcome_of(answer: bool | Exception | None, is_returned: bool) -> Outcome:
    """Return the outcome of a publish.

    Args:
        answer: `True` for an ack, `False` for a nack, `None` for neither, or the error with which
            the broker or the client rejected the message.
        is_returned: Whether a `basic.return` was matched to the publish. Returns are matched by
            content, so one counts only together with its ack.
    """
    if answer is True:
        return "returned" if is_returned else "confirmed"
    if answer is None:
        return "unknown"
    if answer is False:
        return "nacked"
    return "forbidden" if isinstance(answer, AccessRefused) else "refused"


@dataclass(slots=True, eq=False)
class MandatoryPublish:
    """A mandatory publish whose outcome a caller is waiting for."""

    exchange: str
    routing_key: str
    body: bytes
    properties: PropertyValues
    group: _Identical | None = None
    """Set by the next return on the channel, because hashing a body is slow."""


@dataclass(slots=True, eq=False)
class _Identical:
    """Identical mandatory publishes whose outcomes callers are waiting for. Usually there is one.

    They share their returns, and each takes one when its confirm arrives. Assigning a return any
    earlier would fail, because threads need not publish in the order in which they registered.
    """

    content: Content
    variant: Variant
    headers: Mapping[str, Any] | None
    returns: list[Returned]
    count: int = 0


MAX_REASONS = 100
"""The number of recent nacks whose reason a channel stores by default."""


class PublishTracker:
    """The publishes of one transport channel.

    The transport serializes its own calls, which record publishes and confirms. Any thread may call
    the methods for mandatory publishes.
    """

    __slots__ = (
        "_mandatory", "_max_reasons", "_may_return_unawaited", "_reasons", "_returns_lock",
        "_threshold_waiters", "_unindexed", "_waiting", "last", "nacked", "outstanding",
    )  # fmt: skip

    def __init__(self, max_reasons: int = MAX_REASONS) -> None:
        self.outstanding: dict[int, None] = {}
        """The unconfirmed sequence numbers, in ascending order."""
        self.nacked: set[int] = set()
        """The nacked sequence numbers that no caller has taken yet."""
        self._reasons: OrderedDict[int, tuple[str | Exception, bool]] = OrderedDict()
        self._max_reasons = max_reasons
        self._waiting: dict[int, list[Waiter]] = {}
        self._threshold_waiters: list[tuple[int, Waiter]] = []
        self.last = 0
        """The sequence number of the latest publish."""
        self._unindexed: dict[MandatoryPublish, None] = {}
        """The mandatory publishes that have begun since the last return, which is usually all."""
        self._mandatory: dict[Content, dict[Variant, _Identical]] = {}
        self._may_return_unawaited = False
        """Whether the channel has had a mandatory publish that is not in `_mandatory`."""
        self._returns_lock = RLock()
        """Protects `_mandatory`. It is never held during a wait or a callback."""

    def record_reason(self, number: int, reason: str | Exception, is_permanent: bool) -> None:
        """Record why a publish is nacked. Only backends and MQTT give a reason."""
        self._reasons[number] = reason, is_permanent
        if len(self._reasons) > self._max_reasons:
            self._reasons.popitem(last=False)

    def take_permanent_reason(self, number: int) -> str | Exception | None:
        """Remove and return the reason for a nack, if the message is forbidden or refused."""
        reason, is_permanent = self._reasons.get(number, ("", False))
        if not is_permanent:
            return None
        self._reasons.pop(number, None)
        return reason

    def reason_for(self, number: int) -> str:
        """Return the reason for a nack, or an empty string."""
        reason, _ = self._reasons.get(number, ("", False))
        return str(reason)

    def take_over(self, previous: PublishTracker) -> None:
        """Expect the late returns of a channel that this one replaces."""
        self._may_return_unawaited = previous._may_return_unawaited or bool(
            previous._mandatory or previous._unindexed
        )

    # -- Confirms

    def __len__(self) -> int:
        """Return the number of unconfirmed publishes."""
        return len(self.outstanding)

    def published(self, number: int) -> None:
        """Record a publish. Sequence numbers must increase."""
        self.outstanding[number] = None
        self.last = number

    def record_confirm(self, number: int, multiple: bool, ok: bool) -> None:
        """Record the broker's ack (`ok`) or nack for a publish, and notify the waiters.

        With `multiple`, it covers all publishes up to `number`, or every publish if `number` is 0.
        """
        outstanding = self.outstanding
        if multiple:
            numbers = self._numbers_up_to(number)
        else:
            numbers = [number] if number in outstanding else []
        if not ok:  # first, as another thread may take the result once it is not outstanding
            self.nacked.update(numbers)
        for each in numbers:
            del outstanding[each]
        if self._waiting:
            for each in numbers:
                for callback in self._waiting.pop(each, ()):
                    callback(True)
        if self._threshold_waiters:
            waiters, self._threshold_waiters = self._threshold_waiters, []
            for limit, callback in waiters:
                self.when_at_most(limit, callback)

    def _numbers_up_to(self, number: int) -> list[int]:
        outstanding = self.outstanding
        if number == 0 or number >= self.last:
            return list(outstanding)
        numbers = []
        for each in outstanding:  # in ascending order
            if each > number:
                break
            numbers.append(each)
        return numbers

    def when_confirmed(self, number: int, callback: Waiter) -> None:
        """Call `callback` once when a publish is confirmed, or now if it already is."""
        if number in self.outstanding:
            self._waiting.setdefault(number, []).append(callback)
        else:
            callback(True)

    def when_at_most(self, limit: int, callback: Waiter) -> None:
        """Call `callback` once when at most `limit` publishes are unconfirmed, possibly now."""
        if len(self.outstanding) > limit:
            self._threshold_waiters.append((limit, callback))
        else:
            callback(True)

    def abandon(self) -> None:
        """Notify all waiters that no more confirms will arrive."""
        callbacks = [
            *chain.from_iterable(self._waiting.values()),
            *(callback for _, callback in self._threshold_waiters),
        ]
        self._waiting.clear()
        self._threshold_waiters.clear()
        for callback in callbacks:
            callback(False)

    def remove_waiter(self, callback: Waiter) -> None:
        """Unregister a callback."""
        self._waiting = {
            number: others
            for number, callbacks in self._waiting.items()
            if (others := [each for each in callbacks if each is not callback])
        }
        self._threshold_waiters = [
            (limit, each) for limit, each in self._threshold_waiters if each is not callback
        ]

    @property
    def has_waiters(self) -> bool:
        """Whether any callback is registered."""
        return bool(self._waiting or self._threshold_waiters)

    def is_pending(self, number: int) -> bool:
        """Return whether a publish is still unconfirmed."""
        return number in self.outstanding

    def take(self, number: int) -> bool:
        """Return `True` if a confirmed publish was acked. A nack is returned only once."""
        nacked = number in self.nacked
        self.nacked.discard(number)
        return not nacked

    def answer(self, number: int) -> bool | None:
        """Return `None` for an unconfirmed publish, and otherwise the result of `take`."""
        return None if number in self.outstanding else self.take(number)

    def take_nacked(self) -> list[int]:
        """Return and clear the nacked sequence numbers, in ascending order."""
        nacked, self.nacked = sorted(self.nacked), set()
        return nacked

    # -- Returns. A `basic.return` has no sequence number, so it is matched by content. It always
    # arrives before the confirm of its publish.

    def expect_return(
        self, exchange: str, routing_key: str, body: bytes, properties: PropertyValues
    ) -> MandatoryPublish:
        """Start tracking a mandatory publish. Call this before publishing, and `finish` after."""
        expected = MandatoryPublish(exchange, routing_key, body, properties)
        self._unindexed[expected] = None
        return expected

    def _index(self, expected: MandatoryPublish) -> None:
        if self._unindexed.pop(expected, True):  # it has just finished
            return
        content = expected.exchange, expected.routing_key, bytes(expected.body)
        variant, headers = _variant(expected.properties), expected.properties.headers or None
        variants = self._mandatory.setdefault(content, {})
        expected.group = variants.setdefault(variant, _Identical(content, variant, headers, []))
        expected.group.count += 1

    def expect_unawaited_return(self) -> None:
        """Record that a mandatory message is published without `expect_return`."""
        self._may_return_unawaited = True

    def record_return(self, returned: Returned) -> bool:
        """Assign a returned message to its publish. Returns `False` if none is being tracked."""
        message = returned.message
        content = message.exchange, message.routing_key, bytes(message.body)
        with self._returns_lock:
            for each in list(self._unindexed):
                self._index(each)
            variants = self._mandatory.get(content) or self._only_candidates()
            expected = _best_match(variants, message.properties)
            if expected is not None:
                expected.returns.append(returned)
        return expected is not None

    def _only_candidates(self) -> dict[Variant, _Identical]:
        """Return the only publishes that can have been returned, if a transport altered them."""
        if self._may_return_unawaited or len(self._mandatory) != 1:
            return {}
        return next(iter(self._mandatory.values()))

    def finish(self, expected: MandatoryPublish, confirmed: bool = True) -> Returned | None:
        """Stop tracking a mandatory publish, and return its returned message, if any.

        Pass `confirmed=False` if the caller stopped waiting early, so a return may still follow.
        """
        returned = (
            self._leave_group(expected, confirmed) if self._unindexed.pop(expected, True) else None
        )
        if not (confirmed or returned):
            self._may_return_unawaited = True
        return returned

    def _leave_group(self, expected: MandatoryPublish, confirmed: bool) -> Returned | None:
        with self._returns_lock:
            if (group := expected.group) is None:  # a signal handler has interrupted `_index`
                return None
            group.count -= 1
            if not group.count:
                variants = self._mandatory[group.content]
                del variants[group.variant]
                if not variants:
                    del self._mandatory[group.content]
            has_return = len(group.returns) > (0 if confirmed else group.count)
            return group.returns.pop() if has_return else None


def _variant(properties: PropertyValues) -> Variant:
    return properties.message_id, repr(properties.headers) if properties.headers else ""


def _best_match(
    variants: dict[Variant, _Identical], properties: PropertyValues
) -> _Identical | None:
    """Choose among publishes with equal content: by message ID, then by headers, then by age.

    Headers can decide the route, but the broker may alter them, so they need not match.
    """
    exact = variants.get(_variant(properties))
    if exact is not None and len(exact.returns) < exact.count:
        return exact
    same_id = oldest = None
    for each in variants.values():
        if len(each.returns) == each.count:
            continue
        if each.variant[0] == properties.message_id:
            if each.headers == (properties.headers or None):
                return each
            same_id = same_id or each
        oldest = oldest or each
    return same_id or oldest


NACK_HINT = "a queue may be full, so try again later or raise its limit"
"""The text for a nack without a reason, which AMQP cannot carry."""


def with_reason(text: str, reason: str) -> str:
    """Append the reason for a nack to its description, if there is one."""
    return f"{text}: {reason}" if reason else text


def nack_error(exchange: str, routing_key: str, number: int, reason: str = "") -> MessageNacked:
    """Build the error for one nacked publish."""
    text = (
        f"the broker rejected the message to exchange {exchange!r} with routing key {routing_key!r}"
    )
    return MessageNacked(with_reason(text, reason or NACK_HINT), number)
