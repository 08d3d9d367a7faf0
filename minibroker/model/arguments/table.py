"""The table of queue and consumer arguments: queue types, valid values and effects.

Declarations, policies and profiles read this table. The client uses it to detect misspelled names,
and docs/arguments.md is generated from it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from ..profile import Profile
from . import checks
from .checks import Check
from .settings import KINDS, QueueKind

InPolicies: TypeAlias = Literal["", "ignored", "argument wins", "policy wins", "lower wins"]


@dataclass(frozen=True, slots=True)
class Argument:
    """The definition of one queue or consumer argument."""

    name: str
    kinds: tuple[QueueKind, ...]
    """Queue types that support the argument and compare it on redeclaration. Other
    types reject it.
    """
    does: str
    check: Check | None = None
    """The validator. None accepts any value."""
    in_policies: InPolicies = ""
    """How the policy key (the name without `x-`) combines with the argument. Empty if there is no
    such key, and "ignored" if it has no effect on a single node.
    """
    for_operators: bool = False
    """Whether operator policies may set the key, too."""
    since: str = ""
    """The `Profile` field that enables the argument. Empty if every profile has it."""
    since_for: Mapping[str, str] = field(default_factory=dict)
    """Overrides of `profile_flag` for individual queue types."""

    def belongs_to(self, kind: QueueKind, profile: Profile) -> bool:
        """Return whether a queue type, or its consumers, support the argument in a profile."""
        asked = self.since_for.get(kind, self.since)
        return kind in self.kinds and (not asked or getattr(profile, asked) is True)


CLASSIC: tuple[QueueKind, ...] = ("classic",)
QUORUM: tuple[QueueKind, ...] = ("quorum",)
STREAM: tuple[QueueKind, ...] = ("stream",)
MESSAGES = CLASSIC + QUORUM
"""The queue types that remove a message when it is acked."""

QUEUE_ARGUMENTS = {
    argument.name: argument
    for argument in (
        Argument("x-expires", MESSAGES, "milliseconds after which an unused queue goes",
                 checks.check_expires, "lower wins", for_operators=True),
        Argument("x-message-ttl", MESSAGES, "milliseconds that a message lives",
                 checks.check_expiry, "lower wins", for_operators=True),
        Argument("x-dead-letter-exchange", MESSAGES,
                 "where what is rejected, expired or too much goes",
                 checks.check_text, "argument wins"),
        Argument("x-dead-letter-routing-key", MESSAGES, "with which key; needs the exchange",
                 checks.check_text, "argument wins"),
        Argument("x-dead-letter-strategy", QUORUM,
                 "`at-most-once`, `at-least-once`: both do the same, a letter is in its queues "
                 "when the source lets go of it",
                 checks.one_of(("at-most-once", "at-least-once"), "invalid_dlx_strategy"),
                 "argument wins"),
        Argument("x-max-length", MESSAGES, "ready messages",
                 checks.check_not_negative, "lower wins", for_operators=True),
        Argument("x-max-length-bytes", KINDS,
                 "bytes of ready bodies; of a stream all that it keeps",
                 checks.check_not_negative, "lower wins", for_operators=True),
        Argument("x-max-in-memory-length", QUORUM,
                 "checked and compared: what is in memory is decided elsewhere",
                 checks.check_not_negative, "ignored", for_operators=True),
        Argument("x-max-in-memory-bytes", QUORUM, "checked and compared, likewise",
                 checks.check_not_negative, "ignored", for_operators=True),
        Argument("x-max-priority", CLASSIC, "priorities 0 to 255", checks.check_max_priority),
        Argument("x-overflow", MESSAGES,
                 "`drop-head`, `reject-publish`, `reject-publish-dlx`; the last one is `drop-head` "
                 "in a quorum queue",
                 checks.one_of(("drop-head", "reject-publish", "reject-publish-dlx"),
                               "invalid_overflow"),
                 "argument wins", for_operators=True),
        Argument("x-queue-mode", CLASSIC,
                 "`default`, `lazy`: no difference; refused from 4.3 on",
                 checks.one_of(("default", "lazy"), "\"unsupported queue mode '{}'\""), "ignored"),
        Argument("x-queue-version", CLASSIC, "1, 2: no difference; 1 is refused from 4.3 on",
                 checks.check_queue_version, "ignored", for_operators=True),
        Argument("x-single-active-consumer", MESSAGES, "one consumer gets all", checks.check_bool),
        Argument("x-queue-type", KINDS, "`classic`, `quorum`, `stream`",
                 checks.one_of(KINDS, "\"unsupported queue type '{}'\"")),
        Argument("x-quorum-initial-group-size", QUORUM,
                 "checked and compared: there is one node", checks.check_positive),
        Argument("x-max-age", STREAM, "how long a stream keeps a message",
                 checks.check_max_age, "lower wins"),
        Argument("x-stream-max-segment-size-bytes", STREAM,
                 "up to 3,000,000,000: checked and compared; the log has segments of its own",
                 checks.check_not_negative, "ignored"),
        Argument("x-stream-filter-size-bytes", (),
                 "16 to 255: checked for a stream; the filter needs none",
                 checks.check_not_negative, "ignored", since="stream_filters"),
        Argument("x-initial-cluster-size", STREAM, "checked and compared: there is one node",
                 checks.check_positive, "ignored"),
        Argument("x-queue-master-locator", CLASSIC,
                 "compared: there is one node; refused from 4.3 on", in_policies="ignored"),
        Argument("x-queue-leader-locator", KINDS, "checked and compared: there is one node",
                 checks.one_of(("client-local", "balanced", "random", "least-leaders"),
                               "invalid_queue_locator_arg"),
                 "ignored", since_for={"classic": "classic_leader_locator"}),
        Argument("x-delivery-limit", QUORUM,
                 "how often an entry comes back; what is no integer is no limit",
                 checks.check_integer, "lower wins", for_operators=True),
        Argument("x-consumer-timeout", QUORUM,
                 "milliseconds that a delivery may be unacked; up to 4.2 for any kind of queue; "
                 "unknown up to 3.10",
                 checks.check_not_negative, "lower wins", since="consumer_timeout_cancels"),
        Argument("x-consumer-disconnected-timeout", QUORUM,
                 "checked and compared: no node is out of reach; unknown before 4.3",
                 checks.check_not_negative, "ignored", since="consumer_timeout_cancels"),
        Argument("x-delayed-retry-type", QUORUM,
                 "which returned entries wait: `all`, `failed`, `returned`; any other text is "
                 "none; unknown before 4.3",
                 checks.check_text, "policy wins", for_operators=True, since="delayed_retry"),
        Argument("x-delayed-retry-min", QUORUM, "how long the first time; without it nothing waits",
                 checks.check_not_negative, "lower wins", for_operators=True,
                 since="delayed_retry"),
        Argument("x-delayed-retry-max", QUORUM, "how long at most; without it always the minimum",
                 checks.check_not_negative, "lower wins", for_operators=True,
                 since="delayed_retry"),
        Argument("x-name-prefix", (),
                 "how the name begins that the broker makes: MiniBroker's own, from the profile of "
                 "4.2 on",
                 since="server_name_prefix"),
    )
}  # fmt: skip
"""Queue arguments in RabbitMQ's validation order, which decides the error reported first."""

_COMPARED_AFTER = {
    "x-expires": "x-dead-letter-strategy",
    "x-message-ttl": "x-delivery-limit",
    "x-queue-leader-locator": "x-message-ttl",
}
"""Arguments that quorum queues compare out of validation order, each with its predecessor."""

CONSUMER_ARGUMENTS = {
    argument.name: argument
    for argument in (
        Argument("x-priority", MESSAGES,
                 "the highest first, until its prefetch is full; any integer"),
        Argument("x-stream-offset", STREAM,
                 "first, last, next, an offset, a timestamp, an age"),
        Argument("x-stream-filter", STREAM,
                 "a value of the header `x-stream-filter-value`, or several: only such messages "
                 "come. RabbitMQ looks at chunks, so a client has to look for itself, too",
                 since="stream_filters"),
        Argument("x-stream-match-unfiltered", STREAM,
                 "whether messages without that header come, too", since="stream_filters"),
        Argument("x-cancel-on-ha-failover", CLASSIC,
                 "taken: nothing is mirrored, so nothing fails over; unknown from 4.0 on",
                 checks.check_bool, since="failover_argument"),
        Argument("x-credit", KINDS,
                 "taken and no limit: RabbitMQ up to 3.13 has it for its plugin for AMQP 1.0"),
        Argument("x-consumer-timeout", QUORUM,
                 "instead of that of the queue; unknown before 4.3",
                 since="consumer_timeout_cancels"),
    )
}  # fmt: skip


def _compared(kind: QueueKind) -> tuple[Argument, ...]:
    """Return a queue type's arguments in the order in which a redeclaration compares them."""
    names = [each.name for each in QUEUE_ARGUMENTS.values() if kind in each.kinds]
    if kind == "quorum":
        for name, before in _COMPARED_AFTER.items():
            names.remove(name)
            names.insert(names.index(before) + 1, name)
    return tuple(QUEUE_ARGUMENTS[name] for name in names)


_COMPARED = {kind: _compared(kind) for kind in KINDS}


def kind_arguments(kind: QueueKind, profile: Profile) -> tuple[str, ...]:
    """Return the arguments that a queue type accepts and compares, in RabbitMQ's order."""
    return tuple(each.name for each in _COMPARED[kind] if each.belongs_to(kind, profile))


def consumer_arguments(kind: QueueKind | None, profile: Profile) -> frozenset[str]:
    """Return the consumer arguments that a queue type supports, or any type if `kind` is None."""
    kinds = KINDS if kind is None else (kind,)
    return frozenset(
        each.name
        for each in CONSUMER_ARGUMENTS.values()
        if any(each.belongs_to(one, profile) for one in kinds)
    )
