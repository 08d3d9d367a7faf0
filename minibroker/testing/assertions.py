"""What a test asserts of one virtual host: what was published, lies in queues, was given up."""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from ..common.advice import meant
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
"""Of how many messages the difference is shown."""


@dataclass(slots=True)
class QueueState:
    """What is in a queue at one moment."""

    ready: int
    unacked: int
    consumers: int
    messages: Callable[[], list[QueuedMessage]]
    """Gives the ready ones, for those who want to see them."""
    is_fragile: bool = False
    """Whether to look at them may cost a message, or skip the test."""

    @property
    def numbers(self) -> dict[str, int]:
        """The three numbers, by their names."""
        return {"ready": self.ready, "unacked": self.unacked, "consumers": self.consumers}


class Assertions(ABC):
    """Questions and assertions about one virtual host.

    What is expected may be any value that compares equal (`unittest.mock.ANY`, `pytest.approx`,
    dirty-equals), or a function that is called with what is there. `body` is compared with the
    body as it is decoded by its content type; bytes with the body as it was published, and text
    with both. Of `headers` those that are named count.
    """

    __slots__ = ()

    # -- where the answers come from

    @abstractmethod
    def _all_published(self) -> list[PublishedMessage]:
        """What was published, oldest first."""

    @abstractmethod
    def _all_given_up(self) -> list[DeadMessage]:
        """What queues gave up, oldest first."""

    @abstractmethod
    def _state(self, queue: str) -> QueueState:
        """What is in a queue. Raises AssertionError for one that there is not."""

    @abstractmethod
    def _summary(self) -> str:
        """What went on, for the report of a test that failed; empty if nothing did."""

    def _gap(self) -> str:
        """What of all that happened is not known any more, in a sentence; empty for nothing."""
        return ""

    def _catch_up_with(self, holds: Callable[[], bool]) -> None:  # noqa: B027 -- ours need not
        """Give a broker that lags behind its clients the time to make something come true."""

    # -- what was published

    def published(
        self,
        exchange: object = ANYTHING,
        routing_key: object = ANYTHING,
        body: object = ANYTHING,
        headers: Mapping[str, object] | None = None,
        **properties: object,
    ) -> list[PublishedMessage]:
        """The messages that were published, oldest first, that are as described.

        `properties` are those of AMQP by name, such as `correlation_id="7"`. Dead letters are not
        published: see `assert_dead_lettered`. Raises TypeError for a property that there is not.
        Warns when some may be missing because they are forgotten.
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
        """Assert that such a message was published, `times` times if that is given; the first one.

        `times=0` is `assert_not_published`, and returns None. Raises AssertionError that shows what
        was published instead, when it is not so `within` that many real seconds.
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
        """Assert that no such message was published.

        Raises AssertionError that shows those that were.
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
            raise _failure([f"{count} published{said}:", *listed(found)])
        if times == 0:
            lines = [f"nobody knows whether one was published{said}"]
        elif found:
            lines = [f"{_were(found)} published{said}{_than(found, times)}:", *listed(found)]
        else:
            lines = [f"no message was published{said}", *_published_instead(asked, everything)]
        raise _failure(lines, gap)

    # -- what is in the queues

    def messages(self, queue: str) -> list[QueuedMessage]:
        """What is ready in a queue, in the order in which it would go out; it stays there.

        Raises AssertionError for a queue that there is not.
        """
        __tracebackhide__ = True
        return self._state(queue).messages()

    @abstractmethod
    def unacked(self, queue: str) -> list[QueuedMessage]:
        """What consumers of a queue hold and have not acked.

        Raises AssertionError for a queue that there is not.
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
        """Assert how many messages are ready and unacked, how many consumers there are, and what
        the bodies of the ready ones are, in order.

        Raises AssertionError that shows what there is instead, when it is not so `within` that many
        real seconds.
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
            f"  {each}: {actual[each]}, not {asked[each]!r}" for each in differs(asked, actual)
        ]
        if wrong and state.is_fragile:
            raise _failure([f"queue {name!r} is not as expected", *wrong])
        there = state.messages() if wrong or bodies is not ANYTHING else []
        if not _bodies_match(bodies, there):
            wrong += ["  bodies:", *_bodies_difference(bodies, there)]
            if isinstance(bodies, str | bytes):
                wrong.append(f"     one body where a list is wanted: bodies=[{bodies!r}]")
            elif isinstance(bodies, list | tuple):
                wrong += _left_out_content_type(bodies, there)
        if wrong:
            ready = [f"ready in {name!r}, {len(there)}:", *listed(there)] if there else []
            raise _failure([f"queue {name!r} is not as expected", *wrong, *ready])

    # -- what was given up

    def dead_letters(
        self,
        queue: object = ANYTHING,
        reason: object = ANYTHING,
        body: object = ANYTHING,
        to: str | None = None,
    ) -> list[DeadMessage]:
        """What queues gave up, oldest first, also when there was no dead-letter exchange.

        `reason` is `rejected`, `expired`, `maxlen` or `delivery_limit`, and any other text raises
        ValueError; `to` a queue to which it was dead-lettered. Warns when some may be missing
        because they are forgotten.
        """
        _warn_of(self._gap())
        return self._given_up_as(queue, reason, body, to)

    def _given_up_as(
        self, queue: object, reason: object, body: object, to: str | None
    ) -> list[DeadMessage]:
        if isinstance(reason, str) and reason not in WAYS:
            known = ", ".join(map(repr, WAYS))
            raise ValueError(f"{reason!r} is no reason to give up a message; there are {known}")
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
        """Assert that a queue gave up such a message and it travelled on to a dead-letter exchange.

        The first one; with `times=0` that there was none, and None. Raises AssertionError that
        shows what was given up instead, when it is not so `within` that many real seconds.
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
            lines += ["given up were:", *listed(dead)] if dead else ["none was given up"]
            if not found:
                lines += _left_out_content_type([body], dead)
            raise _failure(lines, gap)

        return _come_true(look, within, times)


def _come_true(assertion: Callable[[], T], within: float, times: int | None = None) -> T:
    """What an assertion returns as soon as it holds; after `within` seconds it may fail."""
    __tracebackhide__ = True
    if within and times == 0:
        raise ValueError(
            f"times=0 is true before anything happens, so within={within} would wait for nothing: "
            "settle() first, and then assert it without `within`"
        )
    deadline = Deadline(within or 0)
    while True:
        try:
            return assertion()
        except AssertionError:
            if not deadline.pause():
                raise


def _is_as_often(found: Sequence[MessageView], times: int | None, gap: str) -> bool:
    """Whether there are so many for sure; for None, whether there are any."""
    return bool(found) if times is None else len(found) == times and not gap


def _failure(lines: list[str], gap: str = "") -> AssertionError:
    return AssertionError("\n".join([*lines, gap] if gap else lines))


def _warn_of(gap: str) -> None:
    if gap:
        warnings.warn(gap, stacklevel=3)


def _were(found: Sequence[MessageView]) -> str:
    return counted(found, "message was", "messages were") if found else "no message was"


def _than(found: Sequence[MessageView], times: int | None) -> str:
    return f", not {times}" if len(found) != times else ", but perhaps more"


def description(
    exchange: object,
    routing_key: object,
    body: object,
    headers: Mapping[str, object] | None,
    properties: Mapping[str, object],
) -> dict[str, object]:
    """What a message is expected to have, by name. Raises TypeError for what no message has."""
    for name in properties:
        if name not in PROPERTIES:
            hint = meant(name, [*PROPERTIES, "exchange", "routing_key"])
            raise TypeError(f"a message has no property {name!r}{hint}")
    asked = {"exchange": exchange, "routing_key": routing_key, "body": body}
    if headers is not None:
        if not isinstance(headers, Mapping):
            raise TypeError(f"headers={headers!r} is no mapping of names to values")
        asked["headers"] = headers
    return {**asked, **properties}


def _missed(asked: Mapping[str, object], message: MessageView) -> list[str]:
    """In what a message is not as asked for.

    A function gets only the bodies of those that are otherwise right: it may fail at others.
    """
    missed = [name for name in asked if name != "body" and not _has(name, asked[name], message)]
    if (missed and callable(asked["body"])) or _body_matches(asked["body"], message):
        return missed
    return [name for name in asked if name == "body" or name in missed]


def _is_undeclared(body: object, message: MessageView) -> bool:
    """Whether it has this body, in JSON, and only lacks the content type that says so."""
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
    """What was published instead, and where the most similar messages differ."""
    if not everything:
        return ["none was published"]
    nearest = sorted(everything, key=lambda message: len(_missed(asked, message)))[:NEAREST]
    lines = [f"published were {len(everything)}:"]
    for number, message in enumerate(everything, 1):
        if len(lines) > 60:
            lines.append("  ...")
            break
        lines.append(f"  {number}. {message}")
        if message in nearest:
            for name in _missed(asked, message):
                there = _field(name, message)
                if there is None:
                    lines.append(f"     {name} is missing: it was published without one")
                    continue
                lines.append(f"     {name} is another one:")
                lines += difference(asked[name], there, "       ")
    return lines + _left_out_content_type([asked["body"]], nearest)


def _left_out_content_type(expected: Sequence[object], there: Sequence[MessageView]) -> list[str]:
    """That bodies are bytes because nothing says what they are, where values are expected."""
    wants_values = any(
        each is not ANYTHING and not callable(each) and not isinstance(each, str | bytes)
        for each in expected
    )
    if not wants_values or all(each.properties.content_type is not None for each in there):
        return []
    text = "a message without content_type has bytes as its body: publish it with"
    return [f"     {text} content_type='application/json', or expect bytes"]


def wanted(fields: Mapping[str, object]) -> str:
    """What was expected, for a sentence: " with routing_key='a' and body={...}"."""
    asked = [f"{name}={value!r}" for name, value in fields.items() if value is not ANYTHING]
    return f" with {' and '.join(asked)}" if asked else ""


def no_queue(name: str, known: Iterable[str], these: str = "the queues are") -> str:
    """That there is no queue of this name, and which ones `these` are."""
    names = sorted(known)
    hint = meant(name, names)
    return f"there is no queue {name!r}{hint}\n{these}: {', '.join(map(repr, names)) or 'none'}"
