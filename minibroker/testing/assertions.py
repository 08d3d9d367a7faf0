"""Assertions about published, queued and dead-lettered messages in one virtual host."""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from ..common.advice import did_you_mean
from ..wire.properties import FIELDS, Properties
from .matching import ANYTHING, difference, differs, matches
from .texts import counted, listed
from .waiting.deadline import Deadline
from .watching.messages import DeadMessage, MessageView, PublishedMessage, QueuedMessage, decoded
from .watching.watcher import WAYS

T = TypeVar("T")
PROPERTIES = frozenset(FIELDS) - {"headers"} | {"mandatory"}
JSON = Properties(content_type="application/json", content_encoding="utf-8")
NEAREST = 3
"""Maximum number of near matches for which a failure message shows a diff."""


@dataclass(slots=True)
class QueueState:
    """The state of a queue at one moment."""

    ready: int
    unacked: int
    consumers: int
    messages: Callable[[], list[QueuedMessage]]
    """Returns the ready messages. Called only when they are needed."""
    is_fragile: bool = False
    """Whether reading the messages could lose one of them or skip the test (on a real broker)."""

    @property
    def numbers(self) -> dict[str, int]:
        """The ready, unacked and consumer counts, by name."""
        return {"ready": self.ready, "unacked": self.unacked, "consumers": self.consumers}


class Assertions(ABC):
    """Queries and assertions about one virtual host.

    An expected value can be anything that compares equal (`unittest.mock.ANY`, `pytest.approx`,
    dirty-equals) or a predicate, which is called with the actual value. `body` is compared with the
    body decoded according to its content type. Bytes are also compared with the raw body, and so is
    a string, as UTF-8. Only the headers named in `headers` are compared.
    """

    __slots__ = ()

    # -- data sources

    @abstractmethod
    def _all_published(self) -> list[PublishedMessage]:
        """Return all published messages, oldest first."""

    @abstractmethod
    def _all_given_up(self) -> list[DeadMessage]:
        """Return all messages that queues dead-lettered or dropped, oldest first."""

    @abstractmethod
    def _state(self, queue: str) -> QueueState:
        """Return the state of a queue. Raises AssertionError if the queue does not exist."""

    @abstractmethod
    def _summary(self) -> str:
        """Return the activity summary for a failed test's report, or "" if there was
        no activity.
        """

    def _gap(self) -> str:
        """Return a sentence about history that has been discarded, or "" if it is complete."""
        return ""

    def _catch_up_with(self, holds: Callable[[], bool]) -> None:  # noqa: B027 -- optional hook
        """Wait briefly until `condition` is true. Overridden for brokers that lag
        behind clients.
        """

    # -- published messages

    def published(
        self,
        exchange: object = ANYTHING,
        routing_key: object = ANYTHING,
        body: object = ANYTHING,
        headers: Mapping[str, object] | None = None,
        **properties: object,
    ) -> list[PublishedMessage]:
        """Return the published messages that match all given criteria, oldest first.

        Each criterion can be a value, an object that compares equal (such as `unittest.mock.ANY` or
        `pytest.approx`) or a predicate. Dead letters do not count as published; see
        `assert_dead_lettered`. Emits a warning if old messages have been discarded from the
        broker's history, because the result may then be incomplete.

        Args:
            exchange: The exchange name; `""` is the default exchange.
            routing_key: The routing key.
            body: The body, decoded according to its content type. Bytes and strings are also
                compared with the raw body.
            headers: Headers that the message must have. Other headers are ignored.
            **properties: AMQP properties by name, such as `correlation_id="7"`, or `mandatory`.

        Returns:
            The matching messages.

        Raises:
            TypeError: A property name is unknown, or `headers` is not a mapping.
        """
        found = self._published_as(description(exchange, routing_key, body, headers, properties))
        _warn_of(self._gap())
        return found

    def _published_as(self, asked: Mapping[str, object]) -> list[PublishedMessage]:
        return [each for each in self._all_published() if not _missed(asked, each)]

    def assert_published(
        self,
        exchange: object = ANYTHING,
        routing_key: object = ANYTHING,
        body: object = ANYTHING,
        headers: Mapping[str, object] | None = None,
        times: int | None = None,
        within: float = 0,
        **properties: object,
    ) -> PublishedMessage | Any:
        """Assert that a matching message was published.

        Criteria are matched as in `published`.

        Args:
            exchange: The exchange name; `""` is the default exchange.
            routing_key: The routing key.
            body: The body, decoded according to its content type, or the raw bytes.
            headers: Headers that the message must have. Other headers are ignored.
            times: The exact number of matching messages. `None` requires at least one, and 0 is
                equivalent to `assert_not_published`.
            within: How long to keep retrying the assertion, in seconds of real time.
            **properties: AMQP properties by name, such as `correlation_id="7"`, or `mandatory`.

        Returns:
            The first matching message, or `None` for `times=0`.

        Raises:
            AssertionError: The assertion failed. The message lists the messages that were
                published.
            TypeError: A property name is unknown, or `headers` is not a mapping.
            ValueError: `within` was combined with `times=0`.
        """
        __tracebackhide__ = True
        asked = description(exchange, routing_key, body, headers, properties)
        return _come_true(partial(self._assert_published, asked, times), within, times)

    def assert_not_published(
        self,
        exchange: object = ANYTHING,
        routing_key: object = ANYTHING,
        body: object = ANYTHING,
        headers: Mapping[str, object] | None = None,
        **properties: object,
    ) -> None:
        """Assert that no matching message was published.

        Criteria are matched as in `published`. In addition, a dict or list `body` matches JSON that
        was published without a content type.

        Args:
            exchange: The exchange name; `""` is the default exchange.
            routing_key: The routing key.
            body: The body, decoded according to its content type, or the raw bytes.
            headers: Headers that the message must have. Other headers are ignored.
            **properties: AMQP properties by name, such as `correlation_id="7"`, or `mandatory`.

        Raises:
            AssertionError: A matching message was published, or the history is incomplete.
            TypeError: A property name is unknown, or `headers` is not a mapping.
        """
        __tracebackhide__ = True
        self._assert_published(description(exchange, routing_key, body, headers, properties), 0)

    def _assert_published(
        self, asked: Mapping[str, object], times: int | None
    ) -> PublishedMessage | None:
        __tracebackhide__ = True
        everything = self._all_published()
        found = [each for each in everything if not _missed(asked, each)]
        if times == 0 and not found:
            like = self._published_as({**asked, "body": ANYTHING})
            found = [each for each in like if _is_undeclared(asked["body"], each)]
        gap, said = self._gap(), wanted(asked)
        if _is_as_often(found, times, gap):
            return found[0] if found else None
        if times == 0 and found:
            count = "a message was" if len(found) == 1 else _were(found)
            raise _failure([f"{count} unexpectedly published{said}:", *listed(found)])
        if times == 0:
            lines = [f"cannot determine whether a message was published{said}"]
        elif found:
            lines = [f"{_were(found)} published{said}{_than(found, times)}:", *listed(found)]
        else:
            lines = [f"no message was published{said}", *_published_instead(asked, everything)]
        raise _failure(lines, gap)

    # -- queue contents

    def messages(self, queue: str) -> list[QueuedMessage]:
        """Return the ready messages of a queue without removing them.

        Args:
            queue: The queue name.

        Returns:
            The messages, in delivery order.

        Raises:
            AssertionError: The queue does not exist.
        """
        __tracebackhide__ = True
        return self._state(queue).messages()

    @abstractmethod
    def unacked(self, queue: str) -> list[QueuedMessage]:
        """Return the messages of a queue that have been delivered but not acked.

        Raises:
            AssertionError: The queue does not exist.
        """

    def assert_queue(
        self,
        name: str,
        *,
        ready: object = ANYTHING,
        unacked: object = ANYTHING,
        consumers: object = ANYTHING,
        bodies: object = ANYTHING,
        within: float = 0,
    ) -> None:
        """Assert the message counts, consumer count or contents of a queue.

        Only the given arguments are checked. Each can be a value, an object that compares equal, or
        a predicate.

        Args:
            name: The queue name.
            ready: The number of ready messages.
            unacked: The number of unacked messages.
            consumers: The number of consumers.
            bodies: The bodies of all ready messages, in delivery order.
            within: How long to keep retrying the assertion, in seconds of real time.

        Raises:
            AssertionError: The queue does not exist or does not match. The message shows its actual
                state.
        """
        __tracebackhide__ = True
        asked = {"ready": ready, "unacked": unacked, "consumers": consumers}
        _come_true(partial(self._assert_queue, name, asked, bodies), within)

    def _assert_queue(self, name: str, asked: Mapping[str, object], bodies: object) -> None:
        __tracebackhide__ = True
        count = len(bodies) if isinstance(bodies, list | tuple) else ANYTHING

        def has_the_numbers() -> bool:
            state = self._state(name)
            return not differs(asked, state.numbers) and matches(count, state.ready)

        self._catch_up_with(has_the_numbers)
        state = self._state(name)
        actual = state.numbers
        wrong = [
            f"  {each}: {actual[each]}, expected {asked[each]!r}" for each in differs(asked, actual)
        ]
        if wrong and state.is_fragile:
            raise _failure([f"queue {name!r} is not as expected", *wrong])
        there = state.messages() if wrong or bodies is not ANYTHING else []
        if not _bodies_match(bodies, there):
            wrong += ["  bodies:", *_bodies_difference(bodies, there)]
            if isinstance(bodies, str | bytes):
                wrong.append(f"     bodies must be a list, not a single body: bodies=[{bodies!r}]")
            elif isinstance(bodies, list | tuple):
                wrong += _left_out_content_type(bodies, there)
        if wrong:
            ready = [f"ready messages in {name!r} ({len(there)}):", *listed(there)] if there else []
            raise _failure([f"queue {name!r} is not as expected", *wrong, *ready])

    # -- dead letters

    def dead_letters(
        self,
        queue: object = ANYTHING,
        reason: object = ANYTHING,
        body: object = ANYTHING,
        to: str | None = None,
    ) -> list[DeadMessage]:
        """Return the messages that queues dead-lettered or dropped, oldest first.

        The result includes messages that were dropped because their queue had no dead-letter
        exchange. Emits a warning if old messages have been discarded from the broker's history,
        because the result may then be incomplete.

        Args:
            queue: The queue that the message left.
            reason: `"rejected"`, `"expired"`, `"maxlen"` or `"delivery_limit"`.
            body: The body, decoded according to its content type, or the raw bytes.
            to: A queue that received the dead letter.

        Returns:
            The messages that match all given criteria.

        Raises:
            ValueError: `reason` is an unknown string.
        """
        _warn_of(self._gap())
        return self._given_up_as(queue, reason, body, to)

    def _given_up_as(
        self, queue: object, reason: object, body: object, to: str | None
    ) -> list[DeadMessage]:
        if isinstance(reason, str) and reason not in WAYS:
            known = ", ".join(map(repr, WAYS))
            raise ValueError(f"unknown dead-letter reason {reason!r}; expected one of {known}")
        return [
            death
            for death in self._all_given_up()
            if matches(queue, death.queue)
            and matches(reason, death.reason)
            and _body_matches(body, death)
            and (to is None or to in death.to)
        ]

    def assert_dead_lettered(
        self,
        queue: object = ANYTHING,
        reason: object = ANYTHING,
        body: object = ANYTHING,
        to: str | None = None,
        times: int | None = None,
        within: float = 0,
    ) -> DeadMessage | Any:
        """Assert that a matching message was republished to a dead-letter exchange.

        A message that was dropped because there was no dead-letter exchange does not count.

        Args:
            queue: The queue that the message left.
            reason: `"rejected"`, `"expired"`, `"maxlen"` or `"delivery_limit"`.
            body: The body, decoded according to its content type, or the raw bytes.
            to: A queue that received the dead letter.
            times: The exact number of matching messages. `None` requires at least one.
            within: How long to keep retrying the assertion, in seconds of real time.

        Returns:
            The first matching message, or `None` for `times=0`.

        Raises:
            AssertionError: The assertion failed. The message lists all dead-lettered and dropped
                messages.
            ValueError: `reason` is unknown, or `within` was combined with `times=0`.
        """
        __tracebackhide__ = True
        given_up = partial(self._given_up_as, queue, reason, body, to)
        asked = {"queue": queue, "reason": reason, "body": body}
        if to is not None:
            asked["to"] = to

        def look() -> DeadMessage | None:
            __tracebackhide__ = True
            self._catch_up_with(lambda: len(given_up()) >= (1 if times is None else times))
            found = [each for each in given_up() if each.dead_lettered]
            if times == 0 and not found:
                like = self._given_up_as(queue, reason, ANYTHING, to)
                found = [each for each in like if each.dead_lettered and _is_undeclared(body, each)]
            gap = self._gap()
            if _is_as_often(found, times, gap):
                return found[0] if found else None
            than = _than(found, times) if found or times == 0 else ""
            lines = [f"{_were(found)} dead-lettered{wanted(asked)}{than}"]
            dead = self._all_given_up()
            lines += (
                ["dead-lettered or dropped messages:", *listed(dead)]
                if dead
                else ["no queue dead-lettered or dropped any message"]
            )
            if not found:
                lines += _left_out_content_type([body], dead)
            raise _failure(lines, gap)

        return _come_true(look, within, times)


def _come_true(assertion: Callable[[], T], within: float, times: int | None = None) -> T:
    """Retry `assertion` for up to `within` seconds, then return its result or raise its error."""
    __tracebackhide__ = True
    if within and times == 0:
        raise ValueError(
            f"times=0 cannot be combined with within={within}, because it is true before "
            "anything happens: call settle() first, then assert without `within`"
        )
    deadline = Deadline(within or 0)
    while True:
        try:
            return assertion()
        except AssertionError:
            if not deadline.pause():
                raise


def _is_as_often(found: Sequence[MessageView], times: int | None, gap: str) -> bool:
    """Return whether exactly `times` messages were found, or at least one for `None`.

    An exact count never matches if the history has a gap.
    """
    return bool(found) if times is None else len(found) == times and not gap


def _failure(lines: list[str], gap: str = "") -> AssertionError:
    return AssertionError("\n".join([*lines, gap] if gap else lines))


def _warn_of(gap: str) -> None:
    if gap:
        warnings.warn(gap, stacklevel=3)


def _were(found: Sequence[MessageView]) -> str:
    return counted(found, "message was", "messages were") if found else "no message was"


def _than(found: Sequence[MessageView], times: int | None) -> str:
    return f", expected {times}" if len(found) != times else ", but there may have been more"


def description(
    exchange: object,
    routing_key: object,
    body: object,
    headers: Mapping[str, object] | None,
    properties: Mapping[str, object],
) -> dict[str, object]:
    """Return the expected values of a message by field name.

    Raises:
        TypeError: A property name is unknown, or `headers` is not a mapping.
    """
    for name in properties:
        if name not in PROPERTIES:
            hint = did_you_mean(name, [*PROPERTIES, "exchange", "routing_key"])
            raise TypeError(f"unknown message property {name!r}{hint}")
    asked = {"exchange": exchange, "routing_key": routing_key, "body": body}
    if headers is not None:
        if not isinstance(headers, Mapping):
            raise TypeError(f"headers must be a mapping of names to values, not {headers!r}")
        asked["headers"] = headers
    return {**asked, **properties}


def _missed(asked: Mapping[str, object], message: MessageView) -> list[str]:
    """Return the names of the criteria that a message does not meet.

    A body predicate is only called for messages that match otherwise, because it may raise on
    unrelated bodies.
    """
    missed = [name for name in asked if name != "body" and not _has(name, asked[name], message)]
    if (missed and callable(asked["body"])) or _body_matches(asked["body"], message):
        return missed
    return [name for name in asked if name == "body" or name in missed]


def _is_undeclared(body: object, message: MessageView) -> bool:
    """Return whether a message has no content type and its body matches when parsed as JSON."""
    if not isinstance(body, Mapping | list) or message.properties.content_type is not None:
        return False
    return matches(body, decoded(message.raw, JSON))


def _has(name: str, value: object, message: MessageView) -> bool:
    if name == "headers":
        assert isinstance(value, Mapping)
        return not differs(value, message.headers)
    return matches(value, _field(name, message))


def _field(name: str, message: MessageView) -> object:
    if name in {"exchange", "routing_key", "mandatory", "body", "headers"}:
        return getattr(message, name)
    return getattr(message.properties, name)


def _body_matches(expected: object, message: MessageView) -> bool:
    if isinstance(expected, bytes) and message.raw == expected:
        return True
    if isinstance(expected, str) and message.raw == expected.encode():
        return True
    return expected is ANYTHING or matches(expected, message.body)


def _bodies_match(expected: object, there: Sequence[QueuedMessage]) -> bool:
    if not isinstance(expected, list | tuple):
        return matches(expected, [message.body for message in there])
    return len(expected) == len(there) and all(
        _body_matches(wanted, message) for wanted, message in zip(expected, there, strict=True)
    )


def _bodies_difference(expected: object, there: Sequence[QueuedMessage]) -> list[str]:
    bodies = [message.body for message in there]
    if not isinstance(expected, list | tuple):
        return difference(expected, bodies)
    shown = [
        bodies[at] if at < len(there) and _body_matches(each, there[at]) else each
        for at, each in enumerate(expected)
    ]
    return difference(shown, bodies)


def _published_instead(asked: Mapping[str, object], everything: Sequence[MessageView]) -> list[str]:
    """Return report lines that list the published messages, with diffs for the closest matches."""
    if not everything:
        return ["no messages were published at all"]
    nearest = sorted(everything, key=lambda message: len(_missed(asked, message)))[:NEAREST]
    lines = [f"published messages ({len(everything)}):"]
    for number, message in enumerate(everything, 1):
        if len(lines) > 60:
            lines.append("  ...")
            break
        lines.append(f"  {number}. {message}")
        if message in nearest:
            for name in _missed(asked, message):
                there = _field(name, message)
                if there is None:
                    lines.append(f"     {name} is missing: the message was published without it")
                    continue
                lines.append(f"     {name} differs:")
                lines += difference(asked[name], there, "       ")
    return lines + _left_out_content_type([asked["body"]], nearest)


def _left_out_content_type(expected: Sequence[object], there: Sequence[MessageView]) -> list[str]:
    """Return a hint if a decoded body was expected but a message has no content type."""
    wants_values = any(
        each is not ANYTHING and not callable(each) and not isinstance(each, str | bytes)
        for each in expected
    )
    if not wants_values or all(each.properties.content_type is not None for each in there):
        return []
    text = "a message without content_type is not decoded: publish it with"
    return [f"     {text} content_type='application/json', or expect bytes"]


def wanted(fields: Mapping[str, object]) -> str:
    """Format criteria for use in a sentence: " with routing_key='a' and body={...}"."""
    asked = [f"{name}={value!r}" for name, value in fields.items() if value is not ANYTHING]
    return f" with {' and '.join(asked)}" if asked else ""


def no_queue(name: str, known: Iterable[str], these: str = "existing queues") -> str:
    """Return the error message for a missing queue, listing the `known` queues after `label`."""
    names = sorted(known)
    hint = did_you_mean(name, names)
    return f"queue {name!r} does not exist{hint}\n{these}: {', '.join(map(repr, names)) or 'none'}"
