"""Finds the reasons why a negative assertion or a query could never match."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from ..common.advice import did_you_mean
from .matching import ANYTHING
from .watching.messages import MessageView, PublishedMessage

TEXT_FIELDS = (
    "exchange", "routing_key", "queue", "to", "app_id", "content_encoding", "content_type",
    "correlation_id", "expiration", "message_id", "reply_to", "type", "user_id",
)  # fmt: skip
NUMBER_FIELDS = ("delivery_mode", "priority", "code")
UNDECODED_JSON = (
    "a message has this JSON body, but is not decoded: publish it with "
    "content_type='application/json', or compare the bytes"
)
ON_SHARED_BROKER = (
    "such a message was published to broker_server instead, for example on a connection that was "
    "opened on import: assert on that fixture"
)


class Names(NamedTuple):
    """The exchanges and queues that exist in a virtual host, or that once existed."""

    exchanges: Collection[str]
    queues: Collection[str]


class Problem(NamedTuple):
    """A reason why criteria cannot match."""

    text: str
    is_mistake: bool = True
    """False if a correct test can have this problem, such as an exchange that it never needed."""


type FindProblems = Callable[
    [Mapping[str, object], Names, Sequence[PublishedMessage]], Iterator[Problem]
]
"""Describes the problems of criteria, given a virtual host's names and published messages."""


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
        hint = did_you_mean(exchange, names.exchanges)
        if exchange in names.queues:
            hint = (
                f"; {exchange!r} is a queue: use routing_key={exchange!r} for the default "
                f"exchange, or assert_queue({exchange!r}, ready=0)"
            )
        yield Problem(f"no exchange {exchange!r} has existed{hint}", exchange in names.queues)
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


def dead_letter_problems(criteria: Mapping[str, object], names: Names) -> Iterator[Problem]:
    """Describe each queue in the criteria that never existed."""
    for queue in (criteria["queue"], criteria.get("to")):
        if isinstance(queue, str) and queue not in names.queues:
            hint = did_you_mean(queue, names.queues)
            if queue in names.exchanges:
                hint = f"; {queue!r} is an exchange"
            yield Problem(f"no queue {queue!r} has existed{hint}", queue in names.exchanges)
