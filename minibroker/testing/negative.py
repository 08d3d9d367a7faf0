"""Finds the reasons why a negative assertion or a query could never match."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from ..common.advice import did_you_mean
from .matching import ANYTHING, describe_criteria
from .watching.messages import MessageView, PublishedMessage

TEXT_FIELDS = (
    "exchange", "routing_key", "queue", "to", "app_id", "content_encoding", "content_type",
    "correlation_id", "expiration", "message_id", "reply_to", "type", "user_id",
)  # fmt: skip
NUMBER_FIELDS = ("delivery_mode", "priority", "code")
MAX_CODE_LENGTH = 2
UNDECODED_JSON = (
    "a message has this JSON body, but is not decoded: publish it with "
    "content_type='application/json', or compare the bytes"
)
ON_SHARED_BROKER = (
    "such a message was published to broker_server instead, for example on a connection that was "
    "opened on import: assert on that fixture"
)


class Names(NamedTuple):
    """The exchanges and queues that have existed in a virtual host, and its binding keys."""

    exchanges: Collection[str]
    queues: Collection[str]
    binding_keys: Collection[str]


class Problem(NamedTuple):
    """A reason why criteria cannot match."""

    text: str
    is_mistake: bool = True
    """False if a correct test can have this problem, such as an exchange that it never needed."""


type FindProblems = Callable[
    [Mapping[str, object], Names, Sequence[PublishedMessage]], Iterator[Problem]
]
"""Describes the problems of criteria, given a virtual host's names and published messages."""


def main_problem(
    kind: str, criteria: Mapping[str, object], problems: Iterable[Problem]
) -> Problem | None:
    """Return the report about an assertion or a query, which names a mistake if there is one."""
    found = max(problems, key=lambda each: each.is_mistake, default=None)
    return found and found._replace(
        text=f"the {kind}{describe_criteria(criteria)} can never match: {found.text}"
    )


def type_problems(criteria: Mapping[str, object], seen: Sequence[MessageView]) -> Iterator[Problem]:
    """Describe each criterion whose type differs from that of its field."""
    for name, value in criteria.items():
        if isinstance(value, re.Pattern):
            yield Problem(
                f"a regular expression is not applied to {name}: pass its `search` as a predicate"
            )
        is_wrong = (name in TEXT_FIELDS and type(value) in {bytes, int, list, tuple, set}) or (
            name in NUMBER_FIELDS and type(value) in {bytes, str}
        )
        # A client can send bytes that are not text, and an in-process client any type.
        if is_wrong and not any(type(getattr(m.properties, name, "")) is type(value) for m in seen):
            expected = "a string" if name in TEXT_FIELDS else "a number"
            yield Problem(f"{name} is always {expected}, but {value!r} is not")


def body_problems(expected: object, candidates: Sequence[MessageView]) -> Iterator[Problem]:
    """Describe a message that matches all other criteria, but whose body cannot be compared."""
    if isinstance(expected, Mapping | list | tuple):
        for each in candidates:
            kind = each.properties.content_type
            if kind is not None and isinstance(each.body, bytes):
                yield Problem(
                    f"a body with the content type {kind!r} cannot be decoded: compare the bytes, "
                    "or pass a predicate",
                    is_mistake=False,
                )
                return


def publish_problems(
    criteria: Mapping[str, object], names: Names, published: Sequence[PublishedMessage]
) -> Iterator[Problem]:
    """Describe an exchange that never existed, or a routing key that is meant as something else."""
    exchange, key = criteria["exchange"], criteria["routing_key"]
    if isinstance(exchange, str) and exchange not in names.exchanges:
        if exchange in names.queues:
            yield Problem(
                f"no exchange {exchange!r} has existed; {exchange!r} is a queue: use routing_key="
                f"{exchange!r} for the default exchange, or assert_queue({exchange!r}, ready=0)"
            )
        yield _undeclared("exchange", exchange, names.exchanges)
    if not isinstance(key, str) or any(each.routing_key == key for each in published):
        return
    if {"*", "#"} & set(key.split(".")):
        yield Problem(
            f"routing_key={key!r} is compared literally: pass a predicate to match a pattern"
        )
    elif exchange is ANYTHING and any(key in each.queues for each in published):
        yield Problem(
            f"queue {key!r} receives its messages with other routing keys: use one of those, "
            f"assert_queue({key!r}, ready=0), or exchange='' for the default exchange"
        )
    elif key not in (known := {*names.queues, *names.binding_keys}):
        # Published keys that differ at the edge of a word may both be right: "create", "created".
        edges = _edges(key)
        known.update(it for it in {each.routing_key for each in published} if _edges(it) == edges)
        problem = _undeclared("routing key", key, known)
        if problem.is_mistake:  # a correct test often has a key that nothing is bound to
            yield problem


def dead_letter_problems(criteria: Mapping[str, object], names: Names) -> Iterator[Problem]:
    """Describe each queue in the criteria that never existed."""
    for queue in (criteria["queue"], criteria.get("to")):
        if isinstance(queue, str) and queue not in names.queues:
            if queue in names.exchanges:
                yield Problem(f"no queue {queue!r} has existed; {queue!r} is an exchange")
            yield _undeclared("queue", queue, names.queues)


def _undeclared(kind: str, name: str, known: Collection[str]) -> Problem:
    """Describe an unknown name. Unless it is a typo, the application may declare it on demand."""
    typos = [each for each in known if _is_typo(name, each)]
    hint = did_you_mean(name, known)
    if typos:
        hint = f"; did you mean {min(typos)!r}? If both names are right, declare or bind {name!r}"
    return Problem(f"no {kind} {name!r} has existed{hint}", is_mistake=bool(typos))


def _words(name: str) -> list[str]:
    return re.split(r"[-_.]", name.lower())


def _edges(name: str) -> list[str]:
    return [word[:1] + word[-1:] for word in _words(name)]


def _is_typo(name: str, known: str) -> bool:
    """Return whether a name has one wrong, extra, missing or transposed letter.

    Letter case and the kind of separator are ignored. Digits and two-letter codes do not count,
    because they distinguish related names, such as `orders.v2` and `orders.uk`.
    """
    words, others = _words(name), _words(known)
    if "".join(words) == "".join(others):
        return True
    if len(words) != len(others):
        return False
    (word, other), *more = (pair for pair in zip(words, others, strict=True) if len(set(pair)) > 1)
    if more or max(len(word), len(other)) <= MAX_CODE_LENGTH:
        return False
    for _ in "start", "end":  # removes the part that both have there
        length = sum(takewhile(bool, map(str.__eq__, word, other, strict=False)))
        word, other = word[length:][::-1], other[length:][::-1]
    is_single = max(len(word), len(other)) == 1 or (len(word) == 2 and word == other[::-1])
    return is_single and (word + other).isalpha()
