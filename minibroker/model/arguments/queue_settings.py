"""Validation of a queue declaration, and parsing of its arguments into settings.

Only new queues are validated. For an existing queue, RabbitMQ checks equivalence
(`check_equivalent_queue`) before it validates any value.
"""

from __future__ import annotations

from ...errors import AMQPError, InternalError, PreconditionFailed
from ...wire.fields import Table, type_name
from ..profile import Profile, with_profile_hint
from .checks import Check, begins_with_number, parse_age, reject_queue_mode, reject_queue_version_1
from .formatting import invalid_argument
from .settings import KINDS, Overflow, QueueDeclaration, QueueKind, QueueSettings
from .table import QUEUE_ARGUMENTS, queue_arguments_for

MAX_NAME_PREFIX = 64
"""Maximum length of `x-name-prefix`, in UTF-8 bytes."""

_STREAM_SIZES: dict[str, tuple[int, int, str]] = {
    "x-stream-max-segment-size-bytes": (
        0,
        3_000_000_000,
        "Exceeded max value for x-stream-max-segment-size-bytes",
    ),
    "x-stream-filter-size-bytes": (16, 255, "Invalid value for  x-stream-filter-size-bytes"),
}

_WITHOUT_QUEUE_MODES: dict[str, Check] = {
    "x-queue-mode": reject_queue_mode,
    "x-queue-version": reject_queue_version_1,
}
_AFTER_QUEUE_MODES: dict[str, Check] = _WITHOUT_QUEUE_MODES | {"x-queue-mode": lambda _: None}
_FIELDS = {
    name: field
    for name in QUEUE_ARGUMENTS
    if (field := name[2:].replace("-", "_")) in QueueSettings.__slots__
}
"""The `QueueSettings` field for each argument that has an effect."""


def parse_queue(declaration: QueueDeclaration, profile: Profile) -> QueueSettings:
    """Validate the declaration of a new queue and return its settings.

    Raises:
        PreconditionFailed: A value is invalid, or the queue type does not support an argument or a
            property. The text is RabbitMQ's.
        InternalError: The profile forbids a deprecated feature, or RabbitMQ also fails on the value
            with 541.
    """
    try:
        return _parse_queue(declaration, profile)
    except AMQPError as error:
        with_profile_hint(error, lambda other: _parse_queue(declaration, other))
        raise


def _parse_queue(declaration: QueueDeclaration, profile: Profile) -> QueueSettings:
    arguments = declaration.arguments
    if not arguments:
        _check_transient(declaration, profile)
        return QueueSettings()
    _check_dead_letter_exchange(declaration)
    _check_value(declaration, "x-queue-type")
    kind = declaration.kind
    _check_values(declaration, kind, profile)
    _check_transient(declaration, profile)
    if kind == "classic":
        _check_master_locator(declaration, profile)
    else:
        _check_replicated(declaration, kind)
    if kind == "stream":
        _check_stream_sizes(arguments, profile)
    parse_name_prefix(declaration, profile)
    return settings_from_declaration(declaration, profile)


def parse_name_prefix(declaration: QueueDeclaration, profile: Profile) -> str | None:
    """Return the `x-name-prefix` for a server-named queue, or None for the default prefix.

    Raises `PreconditionFailed` if the prefix is not a string or exceeds 64 bytes (semantics.md 28).
    """
    if not profile.server_name_prefix or "x-name-prefix" not in declaration.arguments:
        return None
    prefix = declaration.arguments["x-name-prefix"]
    if not isinstance(prefix, str):
        reason = f"{{unacceptable_type,{type_name(prefix)}}}"
        raise invalid_argument("x-name-prefix", str(declaration), reason)
    if len(prefix.encode()) > MAX_NAME_PREFIX:
        raise invalid_argument("x-name-prefix", str(declaration), "name_prefix_too_long")
    return prefix or None


def _check_dead_letter_exchange(declaration: QueueDeclaration) -> None:
    # RabbitMQ's channel validates this argument first, with a different error text.
    name = declaration.arguments.get("x-dead-letter-exchange", "")
    if not isinstance(name, str):
        raise PreconditionFailed(
            f"invalid type '{type_name(name)}' for arg 'x-dead-letter-exchange' in {declaration}"
        )


def _check_value(declaration: QueueDeclaration, key: str, instead: Check | None = None) -> None:
    check = instead or QUEUE_ARGUMENTS[key].check
    if check is None or key not in declaration.arguments:
        return
    value = declaration.arguments[key]
    if key == "x-max-age" and isinstance(value, str) and not begins_with_number(value):
        raise InternalError(f"x-max-age of {declaration} is not a valid age: '{value}'")
    reason = check(value)
    if key == "x-dead-letter-routing-key" and "x-dead-letter-exchange" not in declaration.arguments:
        reason = reason or "routing_key_but_no_dlx_defined"
    if reason is not None:
        raise invalid_argument(key, str(declaration), reason)


def _check_values(declaration: QueueDeclaration, kind: QueueKind, profile: Profile) -> None:
    supported = queue_arguments_for(kind, profile)
    checks = _AFTER_QUEUE_MODES if profile.queue_modes_removed else {}
    checks = _WITHOUT_QUEUE_MODES if profile.queue_mode_refused else checks
    for key in QUEUE_ARGUMENTS:
        if key in supported and (key != "x-delivery-limit" or profile.delivery_limit_checked):
            _check_value(declaration, key, checks.get(key))
    known = {name for other in KINDS for name in queue_arguments_for(other, profile)}
    for key in declaration.arguments:
        if key in known and key not in supported:
            raise PreconditionFailed(
                f"invalid arg '{key}' for {declaration} of queue type rabbit_{kind}_queue"
            )


def _check_transient(declaration: QueueDeclaration, profile: Profile) -> None:
    if not (profile.transient_nonexclusive_queues or declaration.durable or declaration.exclusive):
        raise _deprecated_feature_error("transient_nonexcl_queues")


def _check_master_locator(declaration: QueueDeclaration, profile: Profile) -> None:
    locator = declaration.arguments.get("x-queue-master-locator", "")
    if profile.master_locator_refused and "x-queue-master-locator" in declaration.arguments:
        raise _deprecated_feature_error("queue_master_locator")
    if profile.master_locator_must_be_text and not isinstance(locator, str):
        raise InternalError(f"x-queue-master-locator of {declaration} is not a string: {locator!r}")


def _deprecated_feature_error(feature: str) -> InternalError:
    return InternalError(
        f"Feature `{feature}` is deprecated.\nBy default, this feature is not permitted anymore."
    )


def _check_replicated(declaration: QueueDeclaration, kind: QueueKind) -> None:
    """Reject properties that quorum queues and streams cannot have, in RabbitMQ's order."""
    if declaration.server_named or not declaration.name:
        raise PreconditionFailed(
            f"Cannot declare a server-named queue for type rabbit_{kind}_queue"
        )
    for invalid, name in (
        (declaration.auto_delete, "auto-delete"),
        (declaration.exclusive, "exclusive-owner"),
        (not declaration.durable, "non-durable"),
    ):
        if invalid:
            error = PreconditionFailed(f"invalid property '{name}' for {declaration}")
            error._is_invalid_property = True
            raise error


def _check_stream_sizes(arguments: Table, profile: Profile) -> None:
    for key, (smallest, largest, text) in _STREAM_SIZES.items():
        size = arguments.get(key, smallest)
        wrong = not isinstance(size, int) or not smallest <= size <= largest
        if wrong and is_known_argument(key, profile):
            raise PreconditionFailed(text)


def settings_from_declaration(declaration: QueueDeclaration, profile: Profile) -> QueueSettings:
    """Build settings from a declaration that was validated earlier, possibly before a restart.

    Never raises, even if the broker now runs with a different profile.
    """
    given = {
        name: declaration.arguments[key]
        for key, name in _FIELDS.items()
        if key in declaration.arguments and is_known_argument(key, profile)
    }
    settings = QueueSettings(kind=declaration.kind, explicit_fields=frozenset(given))
    for name, value in given.items():
        setattr(settings, name, value)
    if settings.max_age is not None:
        settings.max_age = parse_age(str(settings.max_age))
    if settings.kind == "quorum":
        if "delivery_limit" not in given:
            settings.delivery_limit = profile.quorum_delivery_limit
        elif not isinstance(settings.delivery_limit, int) or settings.delivery_limit < 0:
            settings.delivery_limit = None
        settings.overflow = quorum_overflow(settings.overflow)
    if not isinstance(settings.consumer_timeout, int):  # not validated up to RabbitMQ 4.2
        settings.consumer_timeout = None
    return settings


def is_known_argument(key: str, profile: Profile) -> bool:
    """Return whether a profile recognizes a queue argument."""
    if key == "x-consumer-timeout":
        return profile.queue_consumer_timeout
    since = QUEUE_ARGUMENTS[key].profile_flag
    return not since or getattr(profile, since) is True


def has_effect(key: str) -> bool:
    """Return whether an argument changes how a named queue behaves, in a profile that has it."""
    return key in _FIELDS or key == "x-queue-type"


def quorum_overflow(overflow: Overflow) -> Overflow:
    """Return the effective overflow mode of a quorum queue.

    RabbitMQ accepts `reject-publish-dlx`, logs that it is invalid, and uses `drop-head` instead
    (`rabbit_quorum_queue:overflow`).
    """
    return "drop-head" if overflow == "reject-publish-dlx" else overflow
