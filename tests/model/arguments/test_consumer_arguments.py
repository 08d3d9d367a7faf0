"""Parsing of consumer arguments into settings."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import InternalError, PreconditionFailed
from minibroker.model.arguments import ConsumerSettings, parse_consumer
from minibroker.model.profile import Profile, get_profile

if TYPE_CHECKING:
    from minibroker.model.arguments import QueueKind
    from minibroker.wire.fields import FieldValue, Table

V4_2, V4_3 = get_profile("rabbitmq-4.2"), get_profile("rabbitmq-4.3")


def parse(
    arguments: Table | None, kind: QueueKind = "classic", profile: Profile = V4_2
) -> ConsumerSettings:
    return parse_consumer(arguments, "q", "/", kind, profile)


def error_text(key: str, value: FieldValue, kind: QueueKind = "classic") -> str:
    with pytest.raises(PreconditionFailed) as caught:
        parse({key: value}, kind, V4_3)
    return str(caught.value)


@pytest.mark.parametrize("arguments", [None, {}, {"x-mine": [1]}])
def test_a_consumer_without_arguments_has_the_defaults(
    arguments: dict[str, FieldValue] | None,
) -> None:
    assert parse(arguments) == ConsumerSettings(0, None, None)


@pytest.mark.semantics(80)
@pytest.mark.parametrize("priority", [10, -10, 0, 2**40])
def test_a_priority_is_any_integer(priority: int) -> None:
    assert parse({"x-priority": priority}).priority == priority


@pytest.mark.parametrize(
    ("value", "name"),
    [("1", "longstr"), ({}, "table"), ([], "array"), (None, "void"), (1.0, "double"),
     (True, "bool")],
)  # fmt: skip
def test_a_non_integer_priority_is_rejected(value: FieldValue, name: str) -> None:
    assert error_text("x-priority", value) == (
        f"invalid arg 'x-priority' for queue 'q' in vhost '/': \"expected integer, got {name}\""
    )


@pytest.mark.semantics(87)
def test_quorum_consumers_accept_their_own_timeout_from_4_3_on() -> None:
    own: Table = {"x-consumer-timeout": 60_000}
    assert parse(own, kind="quorum", profile=V4_3).timeout == 60_000
    assert parse(own, kind="quorum").timeout is None
    assert parse(own, kind="classic").timeout is None
    with pytest.raises(PreconditionFailed, match="queue type rabbit_classic_queue") as caught:
        parse(own, kind="classic", profile=V4_3)
    assert caught.value.log_text.endswith("; the profile rabbitmq-4.2 accepts it")
    assert error_text("x-consumer-timeout", -1, "quorum").endswith("{value_negative,-1}")
    assert error_text("x-consumer-timeout", "1", "quorum").endswith(
        '"expected integer, got longstr"'
    )


@pytest.mark.parametrize(
    ("value", "offset"),
    [
        ("first", "first"),
        ("last", "last"),
        ("next", "next"),
        (0, 0),
        (5_000, 5_000),
        (datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, tzinfo=UTC)),
        ("1h", timedelta(hours=1)),
        ("7D", timedelta(days=7)),
    ],
)
def test_a_stream_offset_is_a_name_a_number_a_timestamp_or_an_age(
    value: FieldValue, offset: object
) -> None:
    settings = parse({"x-stream-offset": value}, kind="stream")
    assert settings.stream_offset == offset


@pytest.mark.parametrize(
    ("value", "term"),
    [("5x", '{longstr,<<"5x">>}'), ("0m", '{longstr,<<"0m">>}')],
)
def test_an_offset_that_is_an_invalid_age_is_rejected(value: FieldValue, term: str) -> None:
    assert error_text("x-stream-offset", value, "stream") == (
        "invalid arg 'x-stream-offset' for queue 'q' in vhost '/': "
        f"{{invalid_stream_offset_arg,{term}}}"
    )


@pytest.mark.parametrize("value", ["soon", "", "m", True, 1.5, None, [1], {}, b"first"])
def test_an_offset_without_a_number_ends_the_connection_as_in_rabbitmq(value: FieldValue) -> None:
    with pytest.raises(
        InternalError, match="x-stream-offset of queue 'q' in vhost '/' is not a valid offset"
    ):
        parse({"x-stream-offset": value}, kind="stream")


@pytest.mark.parametrize(
    ("kind", "key", "value"),
    [
        ("stream", "x-priority", 1),
        ("classic", "x-stream-offset", "first"),
        ("quorum", "x-stream-offset", "nonsense"),
        ("quorum", "x-stream-filter", "a"),
    ],
)
def test_an_argument_for_another_queue_type_is_rejected(
    kind: QueueKind, key: str, value: FieldValue
) -> None:
    assert error_text(key, value, kind) == (
        f"invalid arg '{key}' for queue 'q' in vhost '/' of queue type rabbit_{kind}_queue"
    )


@pytest.mark.semantics(139)
@pytest.mark.parametrize(
    ("kind", "value", "reason"),
    [("classic", 1, "unacceptable_type"), ("quorum", True, "queue type")],
)
def test_cancel_on_ha_failover_is_validated_up_to_3_13(
    kind: QueueKind, value: FieldValue, reason: str
) -> None:
    with pytest.raises(PreconditionFailed, match=reason):
        parse({"x-cancel-on-ha-failover": value}, kind, get_profile("rabbitmq-3.13"))
    parse({"x-cancel-on-ha-failover": value}, kind)


def test_3_13_ignores_a_stream_filter_on_other_queue_types() -> None:
    assert parse({"x-stream-filter": "a"}, profile=get_profile("rabbitmq-3.13")) == parse(None)


def test_x_credit_is_accepted_for_every_queue_type() -> None:
    credit: Table = {"x-credit": {"credit": 1, "drain": False}}
    parse(credit, kind="quorum", profile=get_profile("rabbitmq-3.13"))
    parse(credit, kind="quorum")


def test_errors_name_the_virtual_host() -> None:
    with pytest.raises(PreconditionFailed, match="queue 'q' in vhost 'v'"):
        parse_consumer({"x-priority": "1"}, "q", "v", "classic", V4_2)
