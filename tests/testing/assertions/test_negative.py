"""A negative assertion fails for a matching message, and reports criteria that cannot match."""

from __future__ import annotations

import bz2
import gzip
import re
import threading
import zlib

import pytest

from minibroker import Properties
from minibroker.common.advice import UsageWarning

ORDER = b'{"id": 7}'
JSON = "application/json"


@pytest.fixture(autouse=True)
def traffic(channel):
    channel.declare_exchange("shop", "topic")
    channel.declare_queue("refunds", durable=True)
    channel.bind_queue("refunds", "shop", "order.*")
    channel.publish(
        "shop", "order.refund", b"\x08\x07", Properties(content_type="application/protobuf")
    )


POSSIBLY_CORRECT = [
    (lambda it: it.assert_not_published("shop2"), "no exchange 'shop2' .* did you mean 'shop'"),
    (lambda it: it.assert_published("nowhere", times=0), "no exchange 'nowhere' has existed$"),
    (lambda it: it.assert_not_published(body={"id": 7}), "'application/protobuf' cannot be"),
    (lambda it: it.assert_dead_lettered("refunds.eu", times=0), "did you mean 'refunds'"),
]
MISTAKES = [
    (lambda it: it.assert_not_published("nowhere", "order.*"), "is compared literally"),
    (lambda it: it.assert_not_published("refunds"), "'refunds' is a queue: use routing_key="),
    (lambda it: it.assert_not_published("shop", "order.*"), "is compared literally"),
    (lambda it: it.assert_not_published(routing_key="refunds"), "with other routing keys"),
    (lambda it: it.assert_not_published(routing_key=b"order.refund"), "always a string"),
    (lambda it: it.assert_not_published(routing_key=re.compile(r"order")), "as a predicate"),
    (lambda it: it.assert_not_published(body=re.compile(b"7")), "as a predicate"),
    (lambda it: it.assert_not_published(correlation_id=7), "always a string"),
    (lambda it: it.assert_not_published(delivery_mode="2"), "always a number"),
    (lambda it: it.assert_dead_lettered(to="shop", times=0), "'shop' is an exchange"),
]


@pytest.mark.parametrize(("check", "text"), POSSIBLY_CORRECT)
def test_criteria_of_a_possibly_correct_test_only_warn(broker, check, text):
    with pytest.warns(UsageWarning, match=f"can never match: .*{text}") as warned:
        check(broker)
    assert [each.filename for each in warned] == [__file__]


@pytest.mark.parametrize(("check", "text"), MISTAKES)
def test_a_mistake_fails(broker, check, text):
    with pytest.raises(AssertionError, match=f"can never match: .*{text}"):
        check(broker)


@pytest.mark.parametrize(
    ("known", "name", "is_typo"),
    [
        ("invoices", "invoice", True),
        ("invoices", "iinvoices", True),
        ("invoices", "invoises", True),
        ("invoices", "invocies", True),
        ("invoices", "Invoices", True),
        ("billing.events", "biling.events", True),
        ("billing.events", "billing_events", True),
        ("billing.events", "billingevents", True),
        ("invoices", "invoices2", False),
        ("invoices", "voices", False),
        ("invoices", "invoices.a", False),
        ("events.v1", "events.v2", False),
        ("shard12", "shard21", False),
        ("orders.us", "orders.uk", False),
        ("billing.events", "biling.event", False),
    ],
)
@pytest.mark.parametrize(
    "check",
    [
        lambda it, name: it.assert_not_published(name),
        lambda it, name: it.assert_not_published(routing_key=name),
        lambda it, name: it.assert_dead_lettered(name, times=0),
    ],
    ids=["exchange", "routing key", "queue"],
)
def test_name_that_differs_by_one_letter_fails(
    broker, channel, recwarn, check, known, name, is_typo
):
    channel.declare_exchange(known)
    channel.declare_queue(known)
    if is_typo:
        with pytest.raises(AssertionError, match=f"did you mean '{known}'"):
            check(broker, name)
        channel.declare_exchange(name)
        channel.declare_queue(name)
    check(broker, name)


def test_routing_key_may_differ_from_an_unbound_key_at_the_edge_of_a_word(broker, channel):
    for typo in "order.refnud", "order_refund":
        with pytest.raises(AssertionError, match=r"did you mean 'order\.refund'"):
            broker.assert_not_published("shop", typo)
    broker.assert_not_published("shop", "order.refunds")
    channel.bind_queue("refunds", "shop", "order.refund")
    with pytest.raises(AssertionError, match=r"did you mean 'order\.refund'"):
        broker.assert_not_published("shop", "order.refunds")


def test_criteria_that_could_have_matched_are_accepted(broker, channel):
    channel.declare_exchange("gone")
    channel.delete_exchange("gone")
    channel.declare_queue("brief", exclusive=True)
    channel.delete_queue("brief")
    broker.assert_not_published("gone")
    broker.assert_not_published("", "refunds")
    broker.assert_not_published("shop", "order.paid", {"id": 7})
    broker.assert_not_published(routing_key="a queue that the code did not need to declare")
    broker.assert_not_published(lambda name: name.startswith("x"))
    broker.assert_dead_lettered("brief", times=0)


@pytest.mark.parametrize(
    ("body", "properties"),
    [
        (gzip.compress(ORDER, mtime=0), Properties(content_type=JSON, content_encoding="gzip")),
        (
            gzip.compress(ORDER, mtime=0),
            Properties(content_type=JSON, content_encoding="GZIP:UTF-8"),
        ),
        (zlib.compress(ORDER), Properties(content_type=JSON, content_encoding="deflate")),
        (bz2.compress(ORDER), Properties(content_encoding="bzip2")),
        (zlib.compress(ORDER), Properties(headers={"compression": "application/x-gzip"})),
    ],
    ids=["gzip", "Spring", "deflate", "untyped bzip2", "untyped Kombu"],
)
@pytest.mark.parametrize("expected", [{"id": 7}, ORDER, ORDER.decode()], ids=repr)
def test_compressed_body_is_found(broker, channel, body, properties, expected):
    channel.publish("", "orders", body, properties)
    with pytest.raises(AssertionError, match="unexpectedly published"):
        broker.assert_not_published(body=expected)
    assert broker.assert_published(body=body).raw == body


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        (gzip.compress(ORDER, mtime=0), JSON),
        (ORDER, "text/plain"),
        (ORDER, "application/octet-stream"),
    ],
    ids=["unlabelled gzip", "text", "binary"],
)
def test_mislabelled_json_is_found(broker, channel, body, content_type):
    channel.publish("", "orders", body, Properties(content_type=content_type))
    with pytest.raises(AssertionError, match="unexpectedly published"):
        broker.assert_not_published(body={"id": 7})


@pytest.mark.parametrize(
    "check",
    [
        lambda it, within: it.assert_not_published(routing_key="late", within=within),
        lambda it, within: it.assert_published(routing_key="late", times=0, within=within),
        lambda it, within: it.assert_dead_lettered("late", times=0, within=within),
    ],
)
def test_assertion_must_hold_for_the_whole_of_within(broker, channel, check):
    channel.declare_queue("late", arguments={"x-max-length": 0, "x-dead-letter-exchange": "shop"})
    check(broker, 0.01)
    later = threading.Timer(0.05, channel.publish, ["", "late", b"1"])
    later.start()
    with pytest.raises(AssertionError, match="late"):
        check(broker, 60)
    later.join()
