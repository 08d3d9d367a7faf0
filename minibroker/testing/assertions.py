"""Assertions about published, queued and dead-lettered messages in one virtual host."""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from ..common.advice import caller_location, did_you_mean, warn_at
from ..history.builder import DEATH_TEXTS
from ..history.worker_copies import ends_retry_delay
from ..wire.properties import FIELDS, Properties
from .formatting import numbered_lines, pluralize
from .matching import ANYTHING, describe_criteria, difference, matches, mismatched_keys
from .negative import (
    ON_SHARED_BROKER,
    UNDECODED_JSON,
    FindProblems,
    Names,
    Problem,
    body_problems,
    dead_letter_problems,
    main_problem,
    publish_problems,
    type_problems,
)
from .waiting.deadline import Deadline
from .watching.messages import (
    DeadMessage,
    MessageView,
    PublishedMessage,
    QueuedMessage,
    decoded,
    decompressed,
)

PROPERTIES = frozenset(FIELDS) - {"headers"} | {"mandatory"}
JSON = Properties(content_type="application/json", content_encoding="utf-8")
MAX_DIFFS = 3
"""Maximum number of near matches for which a failure message shows a diff."""


@dataclass(slots=True)
class QueueState:
    """The state of a queue at one moment."""

    ready: int
    unacked: int
    consumers: int
    messages: Callable[[], list[QueuedMessage]]
    """Returns the ready messages. Called only when they are needed."""
    peek_is_unsafe: bool = False
    """Whether reading the messages could lose one of them or skip the test (on a real broker)."""

    @property
    def counts(self) -> dict[str, int]:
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
    def _all_dead_letters(self) -> list[DeadMessage]:
        """Return all messages that queues dead-lettered or dropped, oldest first."""

    @abstractmethod
    def _state(self, queue: str) -> QueueState:
        """Return the state of a queue. Raises AssertionError if the queue does not exist."""

    @abstractmethod
    def _summary(self) -> str:
        """Return the activity summary for a failed test's report, or "" if there was
        no activity.
        """

    def _history_gap(self) -> str:
        """Return a sentence about history that has been discarded, or "" if it is complete."""
        return ""

    def _names(self) -> Names | None:
        """Return the exchanges and queues that have existed, or `None` if they are unknown."""
        return None

    def _published_elsewhere(self) -> list[PublishedMessage]:
        """Return the messages of this test that have gone to a shared broker that it ignores."""
        return []

    def _warn(self, text: str) -> None:
        warn_at(text, caller_location())

    def _report_problems(
        self, kind: str, criteria: Mapping[str, object], problems: Iterable[Problem]
    ) -> None:
        """Fail a negative assertion or an empty query for a mistake, or warn about a doubt."""
        __tracebackhide__ = True
        if (problem := main_problem(kind, criteria, problems)) is None:
            return
        if problem.is_mistake:
            raise AssertionError(problem.text)
        self._warn(problem.text)

    def _check_names_later(self, criteria: Mapping[str, object], find: FindProblems) -> None:  # noqa: B027 -- optional hook
        """Report at the end of the test if `find` then has a problem with an empty query."""

    def _wait_until(self, condition: Callable[[], bool]) -> None:  # noqa: B027 -- optional hook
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
        broker's history, because the result may then be incomplete. Criteria that can never match,
        such as a misspelled exchange, fail the test by its end.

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
        criteria = build_criteria(exchange, routing_key, body, headers, properties)
        everything = self._all_published()
        found = [each for each in everything if not _mismatched_fields(criteria, each)]
        if not found:
            self._check_empty_published(criteria, everything)
        _warn_about_gap(self._history_gap())
        return found

    def _check_empty_published(
        self, criteria: Mapping[str, object], everything: Sequence[PublishedMessage]
    ) -> None:
        __tracebackhide__ = True
        body = criteria["body"]
        self._check_names_later(criteria, publish_problems)
        problems = list(type_problems(criteria, everything))
        others = {**criteria, "body": ANYTHING}
        if any(
            _matches_untyped_json(body, each) and not _mismatched_fields(others, each)
            for each in everything
        ):
            problems.append(Problem(UNDECODED_JSON))
        self._report_problems("query", criteria, problems)

    def _matching_published(self, criteria: Mapping[str, object]) -> list[PublishedMessage]:
        return [each for each in self._all_published() if not _mismatched_fields(criteria, each)]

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
            within: How long to keep retrying the assertion, in seconds of real time. With
                `times=0`, the assertion must hold for that long.
            **properties: AMQP properties by name, such as `correlation_id="7"`, or `mandatory`.

        Returns:
            The first matching message, or `None` for `times=0`.

        Raises:
            AssertionError: The assertion failed. The message lists the messages that were
                published.
            TypeError: A property name is unknown, or `headers` is not a mapping.
        """
        __tracebackhide__ = True
        criteria = build_criteria(exchange, routing_key, body, headers, properties)
        found = _retry_assertion(partial(self._assert_published, criteria, times), within, times)
        if times == 0:
            everything, names = self._all_published(), self._names()
            others = {**criteria, "body": ANYTHING}
            candidates = [each for each in everything if not _mismatched_fields(others, each)]
            problems = [*type_problems(criteria, everything), *body_problems(body, candidates)]
            problems += [] if names is None else publish_problems(criteria, names, everything)
            if any(not _mismatched_fields(criteria, each) for each in self._published_elsewhere()):
                problems.append(Problem(ON_SHARED_BROKER, is_mistake=not everything))
            self._report_problems("assertion", criteria, problems)
        return found

    def assert_not_published(
        self,
        exchange: object = ANYTHING,
        routing_key: object = ANYTHING,
        body: object = ANYTHING,
        headers: Mapping[str, object] | None = None,
        *,
        within: float = 0,
        **properties: object,
    ) -> None:
        """Assert that no matching message was published.

        Criteria are matched as in `published`. In addition, a dict or list `body` matches JSON that
        was published without its content type. An evident mistake fails the assertion, such as a
        misspelled name, or a queue's name in place of the exchange. Any other exchange that has
        never existed causes a warning.

        Args:
            exchange: The exchange name; `""` is the default exchange.
            routing_key: The routing key.
            body: The body, decoded according to its content type, or the raw bytes.
            headers: Headers that the message must have. Other headers are ignored.
            within: How long the assertion must hold, in seconds of real time.
            **properties: AMQP properties by name, such as `correlation_id="7"`, or `mandatory`.

        Raises:
            AssertionError: A matching message was published, or the history is incomplete.
            TypeError: A property name is unknown, or `headers` is not a mapping.
        """
        __tracebackhide__ = True
        if "times" in properties:
            raise TypeError("unknown message property 'times': use assert_published(times=...)")
        self.assert_published(exchange, routing_key, body, headers, 0, within, **properties)

    def _assert_published(
        self, criteria: Mapping[str, object], times: int | None
    ) -> PublishedMessage | None:
        __tracebackhide__ = True
        everything = self._all_published()
        found = [each for each in everything if not _mismatched_fields(criteria, each)]
        if times == 0 and not found:
            candidates = self._matching_published({**criteria, "body": ANYTHING})
            found = [each for each in candidates if _matches_untyped_json(criteria["body"], each)]
        gap, criteria_text = self._history_gap(), describe_criteria(criteria)
        if _count_matches(found, times, gap):
            return found[0] if found else None
        if times == 0 and found:
            count = "a message was" if len(found) == 1 else _count_phrase(found)
            raise _failure(
                [f"{count} unexpectedly published{criteria_text}:", *numbered_lines(found)]
            )
        if times == 0:
            lines = [f"cannot determine whether a message was published{criteria_text}"]
        elif found:
            lines = [
                (
                    f"{_count_phrase(found)} "
                    f"published{criteria_text}{_expected_count_phrase(found, times)}:"
                ),
                *numbered_lines(found),
            ]
        else:
            lines = [
                f"no message was published{criteria_text}",
                *_describe_published(criteria, everything),
            ]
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
        criteria = {"ready": ready, "unacked": unacked, "consumers": consumers}
        _retry_assertion(partial(self._assert_queue, name, criteria, bodies), within)

    def _assert_queue(self, name: str, criteria: Mapping[str, object], bodies: object) -> None:
        __tracebackhide__ = True
        count = len(bodies) if isinstance(bodies, list | tuple) else ANYTHING

        def counts_match() -> bool:
            state = self._state(name)
            return not mismatched_keys(criteria, state.counts) and matches(count, state.ready)

        self._wait_until(counts_match)
        state = self._state(name)
        actual = state.counts
        problems = [
            f"  {each}: {actual[each]}, expected {criteria[each]!r}"
            for each in mismatched_keys(criteria, actual)
        ]
        if problems and state.peek_is_unsafe:
            raise _failure([f"queue {name!r} is not as expected", *problems])
        messages = state.messages() if problems or bodies is not ANYTHING else []
        if not _bodies_match(bodies, messages):
            problems += ["  bodies:", *_bodies_difference(bodies, messages)]
            if isinstance(bodies, str | bytes):
                problems.append(
                    f"     bodies must be a list, not a single body: bodies=[{bodies!r}]"
                )
            elif isinstance(bodies, list | tuple):
                problems += _content_type_hint(bodies, messages)
        if problems:
            ready = (
                [f"ready messages in {name!r} ({len(messages)}):", *numbered_lines(messages)]
                if messages
                else []
            )
            raise _failure([f"queue {name!r} is not as expected", *problems, *ready])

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
        because the result may then be incomplete. A misspelled queue fails the test by its end.

        A `Worker`'s dead letters have the reason `"rejected"`. Its retries and delayed jobs, which
        expire from delay queues, are included only if `queue`, `reason` or `to` selects them.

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
        _warn_about_gap(self._history_gap())
        found = self._matching_dead_letters(queue, reason, body, to)
        if not found:
            criteria = {"queue": queue, "body": body, "to": ANYTHING if to is None else to}
            self._report_problems("query", criteria, type_problems(criteria, ()))
            self._check_names_later(criteria, lambda it, names, _: dead_letter_problems(it, names))
        return found

    def _matching_dead_letters(
        self, queue: object, reason: object, body: object, to: str | None
    ) -> list[DeadMessage]:
        if isinstance(reason, str) and reason not in DEATH_TEXTS:
            known = ", ".join(map(repr, DEATH_TEXTS))
            raise ValueError(f"unknown dead-letter reason {reason!r}; expected one of {known}")
        includes_delays = queue is not ANYTHING or reason is not ANYTHING or to is not None
        return [
            death
            for death in self._all_dead_letters()
            if matches(queue, death.queue)
            and matches(reason, death.reason)
            and _body_matches(body, death)
            and (to is None or to in death.to)
            and (includes_delays or not ends_retry_delay(death))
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
        """Assert that a matching message was dead-lettered by its queue or by a `Worker`.

        A message that was dropped because there was no dead-letter exchange does not count.
        Neither does a `Worker`'s retry or delayed job, unless `queue`, `reason` or `to` selects it.

        Args:
            queue: The queue that the message left.
            reason: `"rejected"`, `"expired"`, `"maxlen"` or `"delivery_limit"`.
            body: The body, decoded according to its content type, or the raw bytes.
            to: A queue that received the dead letter.
            times: The exact number of matching messages. `None` requires at least one. With 0, a
                misspelled queue fails the assertion.
            within: How long to keep retrying the assertion, in seconds of real time. With
                `times=0`, the assertion must hold for that long.

        Returns:
            The first matching message, or `None` for `times=0`.

        Raises:
            AssertionError: The assertion failed. The message lists all dead-lettered and dropped
                messages.
            ValueError: `reason` is unknown.
        """
        __tracebackhide__ = True
        matching = partial(self._matching_dead_letters, queue, reason, body, to)
        criteria = {"queue": queue, "reason": reason, "body": body}
        if to is not None:
            criteria["to"] = to

        def check() -> DeadMessage | None:
            __tracebackhide__ = True
            self._wait_until(lambda: len(matching()) >= (1 if times is None else times))
            found = [each for each in matching() if each.dead_lettered]
            if times == 0 and not found:
                candidates = self._matching_dead_letters(queue, reason, ANYTHING, to)
                found = [
                    each
                    for each in candidates
                    if each.dead_lettered and _matches_untyped_json(body, each)
                ]
            gap = self._history_gap()
            if _count_matches(found, times, gap):
                return found[0] if found else None
            than = _expected_count_phrase(found, times) if found or times == 0 else ""
            lines = [f"{_count_phrase(found)} dead-lettered{describe_criteria(criteria)}{than}"]
            dead = self._all_dead_letters()
            lines += (
                ["dead-lettered or dropped messages:", *numbered_lines(dead)]
                if dead
                else ["no queue dead-lettered or dropped any message"]
            )
            if not found:
                lines += _content_type_hint([body], dead)
            raise _failure(lines, gap)

        first = _retry_assertion(check, within, times)
        if times == 0:
            others, names = self._matching_dead_letters(queue, reason, ANYTHING, to), self._names()
            problems = [*type_problems(criteria, ()), *body_problems(body, others)]
            problems += [] if names is None else dead_letter_problems(criteria, names)
            self._report_problems("assertion", criteria, problems)
        return first


def _retry_assertion[T](assertion: Callable[[], T], within: float, times: int | None = None) -> T:
    """Retry `assertion` for up to `within` seconds, then return its result or raise its error.

    With `times=0`, it is true before anything happens, so it is repeated until it fails instead.
    """
    __tracebackhide__ = True
    deadline = Deadline(within or 0)
    if times == 0:
        result = assertion()
        while deadline.pause():
            result = assertion()
        return result
    while True:
        try:
            return assertion()
        except AssertionError:
            if not deadline.pause():
                raise


def _count_matches(found: Sequence[MessageView], times: int | None, gap: str) -> bool:
    """Return whether exactly `times` messages were found, or at least one for `None`.

    An exact count never matches if the history has a gap.
    """
    return bool(found) if times is None else len(found) == times and not gap


def _failure(lines: list[str], gap: str = "") -> AssertionError:
    return AssertionError("\n".join([*lines, gap] if gap else lines))


def _warn_about_gap(gap: str) -> None:
    if gap:
        warnings.warn(gap, stacklevel=3)


def _count_phrase(found: Sequence[MessageView]) -> str:
    return pluralize(found, "message was", "messages were") if found else "no message was"


def _expected_count_phrase(found: Sequence[MessageView], times: int | None) -> str:
    return f", expected {times}" if len(found) != times else ", but there may have been more"


def build_criteria(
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
    criteria = {"exchange": exchange, "routing_key": routing_key, "body": body}
    if headers is not None:
        if not isinstance(headers, Mapping):
            raise TypeError(f"headers must be a mapping of names to values, not {headers!r}")
        criteria["headers"] = headers
    return {**criteria, **properties}


def _mismatched_fields(criteria: Mapping[str, object], message: MessageView) -> list[str]:
    """Return the names of the criteria that a message does not meet.

    A body predicate is only called for messages that match otherwise, because it may raise on
    unrelated bodies.
    """
    missed = [
        name
        for name in criteria
        if name != "body" and not _field_matches(name, criteria[name], message)
    ]
    if (missed and callable(criteria["body"])) or _body_matches(criteria["body"], message):
        return missed
    return [name for name in criteria if name == "body" or name in missed]


def _matches_untyped_json(body: object, message: MessageView) -> bool:
    """Return whether a message's body is not decoded, but matches when it is parsed as JSON."""
    if not isinstance(body, Mapping | list) or not isinstance(message.body, bytes | str):
        return False
    return matches(body, decoded(decompressed(message.raw, message.properties, guess=True), JSON))


def _field_matches(name: str, value: object, message: MessageView) -> bool:
    if name == "headers":
        assert isinstance(value, Mapping)
        return not mismatched_keys(value, message.headers)
    return matches(value, _field(name, message))


def _field(name: str, message: MessageView) -> object:
    if name in {"exchange", "routing_key", "mandatory", "body", "headers"}:
        return getattr(message, name)
    return getattr(message.properties, name)


def _body_matches(expected: object, message: MessageView) -> bool:
    if isinstance(expected, bytes | str):
        data = expected.encode() if isinstance(expected, str) else expected
        if data == message.raw or data == decompressed(message.raw, message.properties):
            return True
    return expected is ANYTHING or matches(expected, message.body)


def _bodies_match(expected: object, messages: Sequence[QueuedMessage]) -> bool:
    if not isinstance(expected, list | tuple):
        return matches(expected, [message.body for message in messages])
    return len(expected) == len(messages) and all(
        _body_matches(body, message) for body, message in zip(expected, messages, strict=True)
    )


def _bodies_difference(expected: object, messages: Sequence[QueuedMessage]) -> list[str]:
    bodies = [message.body for message in messages]
    if not isinstance(expected, list | tuple):
        return difference(expected, bodies)
    shown = [
        bodies[at] if at < len(messages) and _body_matches(each, messages[at]) else each
        for at, each in enumerate(expected)
    ]
    return difference(shown, bodies)


def _describe_published(
    criteria: Mapping[str, object], everything: Sequence[MessageView]
) -> list[str]:
    """Return report lines that list the published messages, with diffs for the closest matches."""
    if not everything:
        return ["no messages were published at all"]
    nearest = sorted(everything, key=lambda message: len(_mismatched_fields(criteria, message)))[
        :MAX_DIFFS
    ]
    lines = [f"published messages ({len(everything)}):"]
    for number, message in enumerate(everything, 1):
        if len(lines) > 60:
            lines.append("  ...")
            break
        lines.append(f"  {number}. {message}")
        if message in nearest:
            for name in _mismatched_fields(criteria, message):
                actual = _field(name, message)
                if actual is None:
                    lines.append(f"     {name} is missing: the message was published without it")
                    continue
                lines.append(f"     {name} differs:")
                lines += difference(criteria[name], actual, "       ")
    return lines + _content_type_hint([criteria["body"]], nearest)


def _content_type_hint(expected: Sequence[object], messages: Sequence[MessageView]) -> list[str]:
    """Return a hint if a decoded body was expected but a message has no content type."""
    expects_decoded = any(
        each is not ANYTHING and not callable(each) and not isinstance(each, str | bytes)
        for each in expected
    )
    if not expects_decoded or all(each.properties.content_type is not None for each in messages):
        return []
    text = "a message without content_type is not decoded: publish it with"
    return [f"     {text} content_type='application/json', or expect bytes"]


def missing_queue_message(name: str, known: Iterable[str], label: str = "existing queues") -> str:
    """Return the error message for a missing queue, listing the `known` queues after `label`."""
    names = sorted(known)
    hint = did_you_mean(name, names)
    return f"queue {name!r} does not exist{hint}\n{label}: {', '.join(map(repr, names)) or 'none'}"
