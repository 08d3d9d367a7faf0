"""Profiles: a table of the differences between RabbitMQ versions.

No other code in the broker checks a version number. Every rule that changed between versions is a
field here. Numbers in parentheses refer to the rules in docs/reference/semantics.md; the other
source is RabbitMQ's code (`deps/rabbit/src`).
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Literal

from ..errors import AMQPError, CommandInvalid, PreconditionFailed

MIB = 1 << 20


class DefaultTimeout(int):
    """A built-in profile's timeout, as opposed to an equal value that the user has configured."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The behaviour of one RabbitMQ version, as seen by its clients.

    Profiles are immutable and can be shared between threads. To build a custom profile, call
    `dataclasses.replace` on one from `PROFILES`. The constructor takes each attribute as a keyword
    argument. Numbers in parentheses refer to the rules in docs/reference/semantics.md.
    """

    name: str
    """The name to pass to `Broker(profile=...)`, such as "rabbitmq-4.2"."""
    product: str
    """The product name sent to clients. Kombu and Celery choose their prefetch mode by it (13)."""
    version: str
    """The version sent to clients."""

    frame_min: int
    """The frame size limit before tuning, and the smallest negotiable limit, in bytes (3, 5)."""
    prefers_amqp_1: bool
    """Whether AMQP 1.0 is supported (1)."""
    anonymous_login: bool
    """Whether AMQP clients may log in with the `ANONYMOUS` mechanism (8)."""
    amqp_0_8: bool
    """Whether AMQP 0-8 is also supported (1)."""
    max_message_size: int
    """The maximum body size, in bytes (20)."""
    delivery_mode_above_2: bool
    """Whether a delivery mode other than 1 or 2 is treated as transient instead of
    rejected (60).
    """

    sender_checked_first: bool
    """Whether topic permissions and `user_id` are checked before the other properties are parsed,
    so that `CC` and `BCC` keys need no topic permission (56, 119).
    """
    replies_leave_at_once: bool
    """Whether a direct reply is delivered immediately even in a transaction, counts as unroutable
    for `mandatory`, and does not use up its delivery tag (117).
    """

    unknown_exchange_type_error: type[AMQPError]
    """The error raised for an unknown exchange type (42)."""
    newer_exchange_types: frozenset[str]
    """Exchange types beyond the ones that every version has built in or as a plugin (42)."""
    queue_consumer_timeout: bool
    """Whether the queue argument `x-consumer-timeout` has an effect (87)."""
    transient_nonexclusive_queues: bool
    """Whether a queue may be neither durable nor exclusive. If not, declaring one
    gives 541 (43).
    """
    server_name_prefix: bool
    """Whether `x-name-prefix` sets the prefix of server-named queues. This is a MiniBroker
    extension that no RabbitMQ version has (28).
    """
    queue_mode_refused: bool
    """Whether `x-queue-mode` and `x-queue-version` 1 are rejected instead of ignored (44)."""
    master_locator_refused: bool
    """Whether `x-queue-master-locator` is rejected with 541 instead of ignored (44)."""
    master_locator_must_be_text: bool
    """Whether a non-string `x-queue-master-locator` closes the connection with 541."""
    max_topic_hashes: int | None
    """The maximum number of `#` words in a topic binding key, or `None` for no limit (45)."""
    exact_header_numbers: bool
    """Whether a headers exchange distinguishes 1 from 1.0, and reads timestamps in a message (but
    not in a binding) as milliseconds (49).
    """
    direct_reply_bindings_refused: bool
    """Whether binding a direct reply-to address is explicitly rejected with 403 (55)."""

    global_qos: bool
    """Whether `qos(global=true)` sets one limit for the channel instead of one per
    consumer (77).
    """
    recover_without_requeue: bool
    """Whether `recover(requeue=false)` is supported. If not, it gives 540 (75)."""
    consumer_timeout: int
    """The default time that a delivery may stay unacked, in milliseconds (87)."""
    consumer_timeout_cancels: bool
    """Whether the consumer timeout applies only to quorum queues, can be set per consumer, and
    cancels the consumer. Otherwise it closes the channel, for any queue type (87).
    """

    quorum_delivery_limit: int | None
    """The default delivery limit of quorum queues, or `None` for no limit (74)."""
    delivery_limit_checked: bool
    """Whether a non-integer delivery limit is rejected. No RabbitMQ version validates it; such a
    queue has no limit.
    """
    get_shows_count_0: bool
    """Whether `get` from a quorum queue includes `x-delivery-count` on the first delivery (73)."""
    nack_counts_delivery: bool
    """Whether `nack` and `recover` count towards the delivery limit, as `reject` does (73)."""
    letters_show_rejections: bool
    """Whether a quorum queue delivers a dead letter as redelivered and with `x-delivery-count` if
    it was rejected in a quorum queue (110).
    """
    quorum_priorities: Literal["none", "two-levels", "strict"]
    """Priority support in quorum queues: none, two levels (5 and above are served two to one), or
    32 strict levels (113).
    """
    quorum_takeover_by_priority: bool
    """Whether a quorum queue's single active consumer is chosen by priority instead of by
    subscription order (86).
    """
    quorum_returns_by_age: bool
    """Whether a closed channel's messages are requeued to a quorum queue by consumer age, followed
    by `get` deliveries. Otherwise `get` deliveries come first, then consumers by tag (71).
    """
    quorum_relaxed_redeclare: bool
    """Whether a quorum queue may be redeclared as a classic queue (31). This is RabbitMQ's
    `quorum_relaxed_checks_on_redeclaration` setting, which is off by default.
    """
    classic_leader_locator: bool
    """Whether classic queues accept `x-queue-leader-locator`. If not, it gives 406."""
    stream_filters: bool
    """Whether the stream filter arguments of streams and their consumers are recognized."""
    stream_filters_refused: bool
    """Whether stream filter arguments are rejected for consumers of other queue types."""
    failover_argument: bool
    """Whether `x-cancel-on-ha-failover` is validated and restricted to classic queues. Otherwise it
    is ignored (139).
    """
    stream_rejects: bool
    """Whether `nack` and `reject` on a stream count as an ack. If not, they give 540."""
    delayed_retry: bool
    """Whether quorum queues accept `x-delayed-retry-type`, `-min` and `-max` (113b)."""

    last_death_headers: bool
    """Whether dead-lettering adds the `x-last-death-*` headers (106)."""
    x_death_as_table: bool
    """Whether the death history is kept only in the `x-death` header. New and incremented rows then
    have their fields sorted by name, and the other rows are reordered each time (105).
    """
    continues_client_x_death: bool
    """Whether an `x-death` header published by a client is parsed and its counts
    continued (107).
    """
    keeps_cc_with_dlrk: bool
    """Whether the CC header survives dead-lettering with `x-dead-letter-routing-key` (103)."""

    access_texts_with_verb: bool
    """Whether access errors name the missing permission, as in "read access to ..." (118)."""
    texts_of_4: bool
    """Whether error texts name queue types in the wording of RabbitMQ 4.x."""
    untyped_is_classic: bool
    """Whether a queue or virtual host without a queue type is recorded as "classic". This affects
    equivalence checks and the HTTP API.
    """
    passive_declare_needs_permission: bool
    """Whether a passive declare requires at least one of the three permissions (120)."""
    import_skips_dangling_bindings: bool = False
    """Whether a definitions import skips a binding to a missing queue or exchange, instead of
    failing.
    """
    delayed_message_plugin: bool = True
    """Whether the delayed-message plugin exists for this version. MiniBroker supports its exchange
    type in either case (113b).
    """
    queue_modes_removed: bool = False
    """Whether `x-queue-version` 1 is rejected, and `x-queue-mode` may have any value (44)."""
    quorum_requeues_to_tail: bool = True
    """Whether a quorum queue without a delivery limit requeues messages at its tail (71)."""
    letters_keep_counts: bool = False
    """Whether a quorum queue's dead letter keeps its delivery counts, and is redelivered in a
    classic queue too (110).
    """


_V3_10 = Profile(
    name="rabbitmq-3.10",
    product="RabbitMQ",
    version="3.10.8",
    frame_min=4096,
    prefers_amqp_1=False,
    anonymous_login=False,
    amqp_0_8=True,
    max_message_size=128 * MIB,
    delivery_mode_above_2=False,
    sender_checked_first=True,
    replies_leave_at_once=True,
    unknown_exchange_type_error=CommandInvalid,
    newer_exchange_types=frozenset(),
    queue_consumer_timeout=False,
    transient_nonexclusive_queues=True,
    server_name_prefix=False,
    queue_mode_refused=False,
    master_locator_refused=False,
    master_locator_must_be_text=True,
    max_topic_hashes=None,
    exact_header_numbers=False,
    direct_reply_bindings_refused=False,
    global_qos=True,
    recover_without_requeue=False,
    consumer_timeout=DefaultTimeout(1_800_000),
    consumer_timeout_cancels=False,
    quorum_delivery_limit=None,
    delivery_limit_checked=False,
    get_shows_count_0=True,
    nack_counts_delivery=True,
    letters_show_rejections=False,
    quorum_priorities="none",
    quorum_takeover_by_priority=False,
    quorum_returns_by_age=False,
    quorum_relaxed_redeclare=False,
    classic_leader_locator=False,
    stream_filters=False,
    stream_filters_refused=False,
    failover_argument=True,
    stream_rejects=False,
    delayed_retry=False,
    last_death_headers=False,
    x_death_as_table=True,
    continues_client_x_death=True,
    keeps_cc_with_dlrk=False,
    access_texts_with_verb=False,
    texts_of_4=False,
    untyped_is_classic=False,
    passive_declare_needs_permission=False,
    import_skips_dangling_bindings=True,
)
_V3_13 = replace(
    _V3_10,
    name="rabbitmq-3.13",
    version="3.13.7",
    delivery_mode_above_2=True,
    exact_header_numbers=True,
    unknown_exchange_type_error=PreconditionFailed,
    queue_consumer_timeout=True,
    get_shows_count_0=False,
    stream_filters=True,
    stream_rejects=True,
    x_death_as_table=False,
    last_death_headers=True,
    keeps_cc_with_dlrk=True,
    access_texts_with_verb=True,
    import_skips_dangling_bindings=False,
)
_V4_2 = replace(
    _V3_13,
    name="rabbitmq-4.2",
    version="4.2.1",
    frame_min=8192,
    prefers_amqp_1=True,
    anonymous_login=True,
    amqp_0_8=False,
    max_message_size=16 * MIB,
    sender_checked_first=False,
    replies_leave_at_once=False,
    newer_exchange_types=frozenset({"x-local-random"}),
    server_name_prefix=True,
    master_locator_must_be_text=False,
    quorum_delivery_limit=20,
    letters_show_rejections=True,
    quorum_priorities="two-levels",
    quorum_takeover_by_priority=True,
    quorum_returns_by_age=True,
    classic_leader_locator=True,
    untyped_is_classic=True,
    stream_filters_refused=True,
    failover_argument=False,
    continues_client_x_death=False,
    texts_of_4=True,
)
_V4_0 = replace(_V4_2, frame_min=4096)
"""The 4.2 profile for a 4.0 tag. Projects pin that version for clients with 4,096-byte frames."""
_V4_3 = replace(
    _V4_2,
    name="rabbitmq-4.3",
    version="4.3.5",
    newer_exchange_types=frozenset({"x-local-random", "x-modulus-hash"}),
    transient_nonexclusive_queues=False,
    queue_modes_removed=True,
    master_locator_refused=True,
    max_topic_hashes=2,
    direct_reply_bindings_refused=True,
    global_qos=False,
    consumer_timeout_cancels=True,
    nack_counts_delivery=False,
    quorum_requeues_to_tail=False,
    letters_keep_counts=True,
    quorum_priorities="strict",
    delayed_retry=True,
    delayed_message_plugin=False,
    passive_declare_needs_permission=True,
)

PROFILES = {profile.name: profile for profile in (_V3_10, _V3_13, _V4_2, _V4_3)}
"""The built-in profiles, by name."""
DEFAULT = "rabbitmq-4.2"
NEWEST = _V4_3
_FLOATING_TAG = re.compile(r"(\S+/)?rabbitmq|latest|alpine|management(-alpine)?|4(-[\w.-]+)?")


def get_profile(name: str | Profile = DEFAULT) -> Profile:
    """Return the named profile, or `name` itself if it is already a `Profile`.

    Raises a `ValueError` that lists the valid names if the name is unknown.
    """
    if isinstance(name, Profile):
        return name
    try:
        return PROFILES[name]
    except KeyError:
        known = ", ".join(PROFILES)
        raise ValueError(f"unknown profile {name!r}; choose one of {known}") from None


def profile_for_version(text: str) -> Profile:
    """Return the closest profile for a RabbitMQ version or image tag, such as `3.13-management`.

    `3` means the newest release of that major version. `4`, and a tag without a version, mean the
    default profile. Raises `ValueError` for any other text.
    """
    tag = text.partition("@")[0].rpartition(":")[2]
    if _FLOATING_TAG.fullmatch(tag):
        return PROFILES[DEFAULT]
    match = re.fullmatch(r"([34])(?:\.([0-9]{1,3})(?:\.[0-9]+)?)?(-[\w.-]+)?", tag)
    if match is None:
        raise ValueError(
            f"expected one of {', '.join(PROFILES)}, or a version or image tag of RabbitMQ 3 or 4"
        )
    major, minor = match[1], match[2]
    if (major, minor) == ("4", "0"):
        return _V4_0
    # A profile also covers the releases since the previous profile.
    series = [each for each in PROFILES.values() if each.version.startswith(f"{major}.")]
    newer = (each for each in series if minor and int(each.version.split(".")[1]) >= int(minor))
    return next(newer, series[-1])


def parse_profile(text: str) -> Profile:
    """Return the profile for a value of `--profile`: a name, a version or an image tag."""
    return PROFILES.get(text) or profile_for_version(text)


def profile_option_for(text: str) -> str:
    """Return the value of `--profile` for a version or image tag. Raises `ValueError`."""
    profile = profile_for_version(text)
    return "4.0" if profile is _V4_0 else profile.name


def is_floating(image: str) -> bool:
    """Return whether a RabbitMQ image's name follows the newest release, as `latest` does."""
    tag = image.rpartition("/")[2].partition(":")[2]
    return "@" not in image and _FLOATING_TAG.fullmatch(tag or "latest") is not None


def profile_hint(accepts: Callable[[Profile], object]) -> str:
    """Return a hint naming the newest profile that accepts an operation, or an empty string.

    `accepts` must return a false value or raise `AMQPError` for a profile that rejects it.
    """
    for profile in reversed(PROFILES.values()):
        try:
            accepted = accepts(profile)
        except AMQPError:
            continue
        if accepted:
            return f"the profile {profile.name} accepts it"
    return ""


def with_profile_hint[ErrorT: AMQPError](
    error: ErrorT, accepts: Callable[[Profile], object]
) -> ErrorT:
    """Add a note to `error` that names a profile that would accept the operation, and return it.

    The note appears only in logs and tracebacks; clients receive RabbitMQ's text. See
    `profile_hint`.
    """
    note = profile_hint(accepts)
    if note:
        error.add_note(note)
    return error
