"""What differs between RabbitMQ versions, as one table of data.

Nothing else in the broker looks at a version: a rule that changed is a field here. Sources are the
numbered lines of the semantics page, and RabbitMQ's own (`deps/rabbit/src`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Literal, TypeVar

from ..errors import AMQPError, CommandInvalid, PreconditionFailed

Refusal = TypeVar("Refusal", bound=AMQPError)

MIB = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """One RabbitMQ version as its clients see it. Unchanging, so shared between threads.

    To build one of your own use `dataclasses.replace` on one of `PROFILES`.
    """

    name: str
    """By which `Broker(profile=...)` finds it, such as "rabbitmq-4.2"."""
    product: str
    """Announced to clients: Kombu and Celery choose their prefetch mode by it (13)."""
    version: str
    """The version that is announced to clients."""

    frame_min: int
    """Bytes of a frame that everybody takes: the limit before tuning, and the least that may be
    negotiated (3, 5)."""
    prefers_amqp_1: bool
    """Whether AMQP 1.0 is spoken (1)."""
    anonymous_login: bool
    """Whether clients of AMQP may log in without a name, by the mechanism `ANONYMOUS` (8)."""
    amqp_0_8: bool
    """Whether AMQP 0-8 is spoken, too (1)."""
    max_message_size: int
    """Bytes of body; a longer one is refused (20)."""
    delivery_mode_above_2: bool
    """Whether a delivery mode that is neither 1 nor 2 is taken, as transient, instead of refused
    (60)."""

    sender_checked_first: bool
    """Whether a publish is refused for its topic or its user before its other properties are read,
    so that the keys in `CC` and `BCC` need no topic permission (56, 119)."""
    replies_leave_at_once: bool
    """Whether a direct reply goes out when it is published, also in a transaction, counts as
    unroutable for `mandatory`, and does not use up its delivery tag (117)."""

    unknown_exchange_type_error: type[AMQPError]
    """The error for an exchange type that does not exist (42)."""
    newer_exchange_types: frozenset[str]
    """Types of exchanges besides those that every version has, or has with a plugin (42)."""
    queue_consumer_timeout: bool
    """Whether `x-consumer-timeout` of a queue means anything (87)."""
    transient_nonexclusive_queues: bool
    """Whether a queue may be neither durable nor exclusive; a 541 otherwise (43)."""
    server_name_prefix: bool
    """Whether `x-name-prefix` shapes the names that the broker makes for queues: an addition of
    MiniBroker's, which no RabbitMQ has (28)."""
    queue_mode_refused: bool
    """Whether `x-queue-mode` and `x-queue-version` 1 are refused instead of ignored (44)."""
    master_locator_refused: bool
    """Whether `x-queue-master-locator` is refused, with 541, instead of ignored (44)."""
    master_locator_must_be_text: bool
    """Whether one that is no text ends the connection, with 541."""
    max_topic_hashes: int | None
    """How many words `#` a binding key of a topic exchange may have, None for any number (45)."""
    exact_header_numbers: bool
    """Whether a headers exchange tells 1 from 1.0, and reads the timestamps of a message, but not
    those of a binding, as milliseconds (49)."""
    direct_reply_bindings_refused: bool
    """Whether binding a direct reply-to address is refused as such, with 403 (55)."""

    global_qos: bool
    """Whether `qos(global=true)` is one limit for the channel; per consumer otherwise (77)."""
    recover_without_requeue: bool
    """Whether `recover(requeue=false)` exists; a 540 otherwise (75)."""
    consumer_timeout: int
    """Milliseconds that a delivery may stay unacked, where nothing else says (87)."""
    consumer_timeout_cancels: bool
    """Whether the timeout is for quorum queues only, whose consumers may have their own, and
    cancels the consumer, instead of closing the channel whatever the queue (87)."""

    quorum_delivery_limit: int | None
    """How often an entry of a quorum queue comes back by default, None without limit (74)."""
    delivery_limit_checked: bool
    """Whether a delivery limit that is no integer is refused; no RabbitMQ looks at it, and such a
    queue has none."""
    get_shows_count_0: bool
    """Whether what `get` takes from a quorum queue has `x-delivery-count` the first time (73)."""
    nack_counts_delivery: bool
    """Whether `nack` with requeue counts towards that limit as `reject` does (73)."""
    letters_show_rejections: bool
    """Whether a quorum queue delivers a dead letter as redelivered, and with `x-delivery-count`,
    if quorum queues have rejected it (110)."""
    quorum_priorities: Literal["none", "two-levels", "strict"]
    """Priorities in quorum queues: none, 5 and above before the rest two to one, or 32 levels in
    strict order (113)."""
    quorum_takeover_by_priority: bool
    """Whether the single active consumer of a quorum queue is that of the highest priority instead
    of the first that came (86)."""
    quorum_returns_by_age: bool
    """Whether what a closed channel held comes back to a quorum queue by the age of its consumers,
    and then what `get` took; otherwise that first, and then by consumer tag (71)."""
    quorum_relaxed_redeclare: bool
    """Whether a quorum queue may be declared again as a classic one (31; RabbitMQ's setting
    `quorum_relaxed_checks_on_redeclaration`, which is off by default)."""
    classic_leader_locator: bool
    """Whether classic queues have `x-queue-leader-locator`; a 406 otherwise."""
    stream_filters: bool
    """Whether streams have arguments for filters, and their consumers; unknown otherwise."""
    stream_filters_refused: bool
    """Whether consumers of other queues are refused for those arguments."""
    failover_argument: bool
    """Whether `x-cancel-on-ha-failover` is checked, and for classic queues only; unknown otherwise
    (139)."""
    stream_rejects: bool
    """Whether `nack` and `reject` of a stream's entry count as an ack; a 540 otherwise."""
    delayed_retry: bool
    """Whether quorum queues take `x-delayed-retry-type`, `-min` and `-max` (113b)."""

    last_death_headers: bool
    """Whether dead-lettering writes `x-last-death-*` (106)."""
    x_death_as_table: bool
    """Whether the history is the header alone: entries that are added to it or counted up have
    their fields by name, and the others change their order each time (105)."""
    continues_client_x_death: bool
    """Whether an `x-death` header that a client publishes is read and counted on (107)."""
    keeps_cc_with_dlrk: bool
    """Whether the CC header survives dead-lettering with a routing key of its own (103)."""

    access_texts_with_verb: bool
    """Whether refusals say which access was refused: "read access to ..." (118)."""
    texts_of_4: bool
    """Whether refusals name the kinds of queues in the words of 4.x."""
    untyped_is_classic: bool
    """Whether a queue or a virtual host that names no type is given "classic": it is compared so
    when it is declared again, and the HTTP API says so."""
    passive_declare_needs_permission: bool
    """Whether a passive declare needs any one of the three permissions (120)."""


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
    consumer_timeout=1_800_000,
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
_V4_3 = replace(
    _V4_2,
    name="rabbitmq-4.3",
    version="4.3.5",
    newer_exchange_types=frozenset({"x-local-random", "x-modulus-hash"}),
    transient_nonexclusive_queues=False,
    queue_mode_refused=True,
    master_locator_refused=True,
    max_topic_hashes=2,
    direct_reply_bindings_refused=True,
    global_qos=False,
    consumer_timeout_cancels=True,
    nack_counts_delivery=False,
    quorum_priorities="strict",
    delayed_retry=True,
    passive_declare_needs_permission=True,
)

PROFILES = {profile.name: profile for profile in (_V3_10, _V3_13, _V4_2, _V4_3)}
"""The profiles by name."""
DEFAULT = "rabbitmq-4.2"


def get_profile(name: str | Profile = DEFAULT) -> Profile:
    """The profile of that name; a Profile is returned as it is.

    Raises ValueError that lists the known names.
    """
    if isinstance(name, Profile):
        return name
    try:
        return PROFILES[name]
    except KeyError:
        known = ", ".join(PROFILES)
        raise ValueError(f"no profile {name!r}; there are {known}") from None


def taken_by(takes: Callable[[Profile], object]) -> str:
    """Which profile takes what another one refuses, in words: the newest; "" where none does.

    `takes` returns something false, or raises AMQPError, for a profile that refuses it as well.
    """
    for profile in reversed(PROFILES.values()):
        try:
            taken = takes(profile)
        except AMQPError:
            continue
        if taken:
            return f"the profile {profile.name} takes it"
    return ""


def noted(error: Refusal, takes: Callable[[Profile], object]) -> Refusal:
    """The error, with a note which profile takes what it refuses, if one does; see `taken_by`.

    The note is for logs and tracebacks: on the wire goes what RabbitMQ says.
    """
    note = taken_by(takes)
    if note:
        error.add_note(note)
    return error
