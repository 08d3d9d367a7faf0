"""The table of queue and consumer arguments: queue types, valid values and effects.

Declarations, policies and profiles read this table. The client uses it to detect misspelled names,
and docs/reference/arguments.md is generated from it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from ..profile import Profile
from . import checks
from .checks import Check
from .settings import KINDS, QueueKind

type PolicyPrecedence = Literal["", "ignored", "argument wins", "policy wins", "lower wins"]
type BackendSupport = Literal["supported", "rejected"]


@dataclass(frozen=True, slots=True)
class Argument:
    """The definition of one queue or consumer argument."""

    name: str
    kinds: tuple[QueueKind, ...]
    """Queue types that support the argument and compare it on redeclaration. Other
    types reject it.
    """
    description: str
    check: Check | None = None
    """The validator. None accepts any value."""
    policy_precedence: PolicyPrecedence = ""
    """How the policy key (the name without `x-`) combines with the argument. Empty if there is no
    such key, and "ignored" if it has no effect on a single node.
    """
    in_operator_policies: bool = False
    """Whether operator policies may set the key, too."""
    profile_flag: str = ""
    """The `Profile` field that enables the argument. Empty if every profile has it."""
    profile_flag_by_kind: Mapping[str, str] = field(default_factory=dict)
    """Overrides of `profile_flag` for individual queue types."""
    on_backends: BackendSupport = "rejected"
    """How the client treats a queue argument on Redis, SQS and the other backends: as a broker
    does, or by raising `NotSupported`.
    """

    def is_supported_by(self, kind: QueueKind, profile: Profile) -> bool:
        """Return whether a queue type, or its consumers, support the argument in a profile."""
        flag = self.profile_flag_by_kind.get(kind, self.profile_flag)
        return kind in self.kinds and (not flag or getattr(profile, flag) is True)


CLASSIC: tuple[QueueKind, ...] = ("classic",)
QUORUM: tuple[QueueKind, ...] = ("quorum",)
STREAM: tuple[QueueKind, ...] = ("stream",)
CLASSIC_AND_QUORUM = CLASSIC + QUORUM
"""The queue types that remove a message when it is acked."""

QUEUE_ARGUMENTS = {
    argument.name: argument
    for argument in (
        Argument("x-expires", CLASSIC_AND_QUORUM,
                 "delete the queue after it has been unused for this many milliseconds",
                 checks.check_expires, "lower wins", in_operator_policies=True,
                 on_backends="supported"),
        Argument("x-message-ttl", CLASSIC_AND_QUORUM,
                 "message time to live, in milliseconds",
                 checks.check_expiry, "lower wins", in_operator_policies=True,
                 on_backends="supported"),
        Argument("x-dead-letter-exchange", CLASSIC_AND_QUORUM,
                 "the exchange that receives rejected, expired and overflowing messages",
                 checks.check_string, "argument wins", on_backends="supported"),
        Argument("x-dead-letter-routing-key", CLASSIC_AND_QUORUM,
                 "the routing key for dead letters; requires `x-dead-letter-exchange`",
                 checks.check_string, "argument wins", on_backends="supported"),
        Argument("x-dead-letter-strategy", QUORUM,
                 "`at-most-once` or `at-least-once`; the latter requires `x-overflow` to be "
                 "`reject-publish`, and holds a dead letter until every target has accepted it",
                 checks.one_of(("at-most-once", "at-least-once"), "invalid_dlx_strategy"),
                 "argument wins", on_backends="supported"),
        Argument("x-max-length", CLASSIC_AND_QUORUM,
                 "maximum number of ready messages",
                 checks.check_not_negative, "lower wins", in_operator_policies=True),
        Argument("x-max-length-bytes", KINDS,
                 "maximum total size of ready message bodies; for a stream, of all retained "
                 "bodies",
                 checks.check_not_negative, "lower wins", in_operator_policies=True),
        Argument("x-max-in-memory-length", QUORUM,
                 "validated and compared; the broker manages memory itself",
                 checks.check_not_negative, "ignored", in_operator_policies=True,
                 on_backends="supported"),
        Argument("x-max-in-memory-bytes", QUORUM,
                 "validated and compared; the broker manages memory itself",
                 checks.check_not_negative, "ignored", in_operator_policies=True,
                 on_backends="supported"),
        Argument("x-max-priority", CLASSIC,
                 "the highest message priority",
                 checks.check_max_priority, on_backends="supported"),
        Argument("x-overflow", CLASSIC_AND_QUORUM,
                 "`drop-head`, `reject-publish` or `reject-publish-dlx`; a quorum queue treats "
                 "the last as `drop-head`",
                 checks.one_of(("drop-head", "reject-publish", "reject-publish-dlx"),
                               "invalid_overflow"),
                 "argument wins", in_operator_policies=True),
        Argument("x-queue-mode", CLASSIC,
                 "`default` or `lazy`; no effect; any value from 4.3 on",
                 checks.one_of(("default", "lazy"), "\"unsupported queue mode '{}'\""), "ignored",
                 on_backends="supported"),
        Argument("x-queue-version", CLASSIC,
                 "no effect; version 1 is rejected from 4.3 on",
                 checks.check_queue_version, "ignored", in_operator_policies=True,
                 on_backends="supported"),
        Argument("x-single-active-consumer", CLASSIC_AND_QUORUM,
                 "deliver to only one consumer at a time",
                 checks.check_bool),
        Argument("x-queue-type", KINDS,
                 "`classic`, `quorum` or `stream`",
                 checks.one_of(KINDS, "\"unsupported queue type '{}'\""), on_backends="supported"),
        Argument("x-quorum-initial-group-size", QUORUM,
                 "validated and compared; no effect on a single node",
                 checks.check_positive, on_backends="supported"),
        Argument("x-max-age", STREAM,
                 "how long a stream retains a message",
                 checks.check_max_age, "lower wins", on_backends="supported"),
        Argument("x-stream-max-segment-size-bytes", STREAM,
                 "at most 3,000,000,000; validated and compared, but the append-only log uses "
                 "its own segment size",
                 checks.check_not_negative, "ignored", on_backends="supported"),
        Argument("x-stream-filter-size-bytes", (),
                 "16 to 255; validated for streams; no effect on filtering",
                 checks.check_not_negative, "ignored", profile_flag="stream_filters",
                 on_backends="supported"),
        Argument("x-initial-cluster-size", STREAM,
                 "validated and compared; no effect on a single node",
                 checks.check_positive, "ignored", on_backends="supported"),
        Argument("x-queue-master-locator", CLASSIC,
                 "compared; no effect on a single node; rejected from 4.3 on",
                 policy_precedence="ignored", on_backends="supported"),
        Argument("x-queue-leader-locator", KINDS,
                 "validated and compared; no effect on a single node",
                 checks.one_of(("client-local", "balanced", "random", "least-leaders"),
                               "invalid_queue_locator_arg"),
                 "ignored", profile_flag_by_kind={"classic": "classic_leader_locator"},
                 on_backends="supported"),
        Argument("x-delivery-limit", QUORUM,
                 "how often a message may be requeued; a non-integer value means no limit",
                 checks.check_integer, "lower wins", in_operator_policies=True,
                 on_backends="supported"),
        Argument("x-consumer-timeout", QUORUM,
                 "how long a delivery may stay unacked, in milliseconds; applies to every queue "
                 "type up to 4.2; ignored in 3.10",
                 checks.check_not_negative, "lower wins", profile_flag="consumer_timeout_cancels",
                 on_backends="supported"),
        Argument("x-consumer-disconnected-timeout", QUORUM,
                 "validated and compared; no effect on a single node; ignored before 4.3",
                 checks.check_not_negative, "ignored", profile_flag="consumer_timeout_cancels",
                 on_backends="supported"),
        Argument("x-delayed-retry-type", QUORUM,
                 "which requeued messages are delayed: `all`, `failed` or `returned`; any other "
                 "string disables delays; ignored before 4.3",
                 checks.check_string, "policy wins", in_operator_policies=True,
                 profile_flag="delayed_retry"),
        Argument("x-delayed-retry-min", QUORUM,
                 "the first retry delay, in milliseconds; without it, retries are not delayed",
                 checks.check_not_negative, "lower wins", in_operator_policies=True,
                 profile_flag="delayed_retry"),
        Argument("x-delayed-retry-max", QUORUM,
                 "the maximum retry delay, in milliseconds; defaults to the minimum",
                 checks.check_not_negative, "lower wins", in_operator_policies=True,
                 profile_flag="delayed_retry"),
        Argument("x-name-prefix", (),
                 "the prefix of a server-named queue; a MiniBroker extension, available from the "
                 "4.2 profile on",
                 profile_flag="server_name_prefix", on_backends="supported"),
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
        Argument("x-priority", CLASSIC_AND_QUORUM,
                 "consumer priority, any integer; the highest is served first until it reaches "
                 "its prefetch limit"),
        Argument("x-stream-offset", STREAM,
                 "where to start reading: `first`, `last`, `next`, an offset, a timestamp or an "
                 "age"),
        Argument("x-stream-filter", STREAM,
                 "deliver only messages whose `x-stream-filter-value` header has this value, or "
                 "one of these values; RabbitMQ filters whole chunks, so clients must also "
                 "filter",
                 profile_flag="stream_filters"),
        Argument("x-stream-match-unfiltered", STREAM,
                 "also deliver messages that have no filter value",
                 profile_flag="stream_filters"),
        Argument("x-cancel-on-ha-failover", CLASSIC,
                 "accepted; no effect, because queues are not mirrored; ignored from 4.0 on",
                 checks.check_bool, profile_flag="failover_argument"),
        Argument("x-credit", KINDS,
                 "accepted, but sets no limit; RabbitMQ up to 3.13 uses it for its AMQP 1.0 "
                 "plugin"),
        Argument("x-consumer-timeout", QUORUM,
                 "overrides the queue's consumer timeout; ignored before 4.3",
                 profile_flag="consumer_timeout_cancels"),
    )
}  # fmt: skip


def _comparison_order(kind: QueueKind) -> tuple[Argument, ...]:
    """Return a queue type's arguments in the order in which a redeclaration compares them."""
    names = [each.name for each in QUEUE_ARGUMENTS.values() if kind in each.kinds]
    if kind == "quorum":
        for name, before in _COMPARED_AFTER.items():
            names.remove(name)
            names.insert(names.index(before) + 1, name)
    return tuple(QUEUE_ARGUMENTS[name] for name in names)


_COMPARISON_ORDER = {kind: _comparison_order(kind) for kind in KINDS}


def queue_arguments_for(kind: QueueKind, profile: Profile) -> tuple[str, ...]:
    """Return the arguments that a queue type accepts and compares, in RabbitMQ's order."""
    return tuple(
        each.name for each in _COMPARISON_ORDER[kind] if each.is_supported_by(kind, profile)
    )


def consumer_arguments(kind: QueueKind | None, profile: Profile) -> frozenset[str]:
    """Return the consumer arguments that a queue type supports, or any type if `kind` is None."""
    kinds = KINDS if kind is None else (kind,)
    return frozenset(
        each.name
        for each in CONSUMER_ARGUMENTS.values()
        if any(each.is_supported_by(one, profile) for one in kinds)
    )
