"""Unsupported features are rejected with an error that names them."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.model.arguments import KINDS
from minibroker.model.arguments.table import QUEUE_ARGUMENTS, Argument
from minibroker.wire.amqp.spec import QueueDeclare, TxSelect
from minibroker_client import exceptions
from minibroker_client.backends.core.unsupported import check_consumer, check_queue
from minibroker_client.blocking.event_sources import event_source
from minibroker_client.remote import Features

from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import FakeClient

    OpenClient = Callable[..., FakeClient]

ALL = Features(priority=True, delivery_count=True)
NONE = Features(priority=False, delivery_count=False)


@pytest.mark.parametrize(
    "argument",
    [
        "x-max-length", "x-max-length-bytes", "x-overflow", "x-single-active-consumer",
        "x-consumer-timeout", "x-delayed-retry-type", "x-delayed-retry-min", "x-delayed-retry-max",
    ],
)  # fmt: skip
def test_an_argument_that_no_backend_enforces_is_rejected(argument: str) -> None:
    text = check_queue(QueueDeclare("jobs", arguments={argument: 1}), ALL)
    assert text is not None
    assert text.startswith(f"queue 'jobs': {argument} is not supported on this backend")


def test_a_consumer_timeout_for_long_jobs_is_accepted() -> None:
    assert check_queue(QueueDeclare("q", arguments={"x-consumer-timeout": 1_800_000}), ALL) is None


def test_a_new_argument_is_rejected_until_it_declares_support(monkeypatch) -> None:
    monkeypatch.setitem(QUEUE_ARGUMENTS, "x-new", Argument("x-new", KINDS, "a new feature"))
    assert "x-new is not supported" in check_queue(QueueDeclare("q", arguments={"x-new": 1}), ALL)


def test_a_stored_queue_with_a_rejected_argument_can_be_declared_without_it(
    open_client: OpenClient, monkeypatch
) -> None:
    plain = {"x-queue-type": "quorum"}
    stored = {**plain, "x-consumer-timeout": 1000, "x-delayed-retry-min": 1000}
    with monkeypatch.context() as patch:
        patch.setattr("minibroker_client.backends.core.channel.check_queue", lambda *_: None)
        earlier = open_client()
        earlier.channel.call(QueueDeclare("q", durable=True, arguments=stored))
        earlier.publish("q")
    found = open_client().channel.call(QueueDeclare("q", durable=True, arguments=plain))
    assert found.message_count == 1


def test_a_stream_is_rejected_and_a_quorum_queue_is_not() -> None:
    text = check_queue(QueueDeclare("q", arguments={"x-queue-type": "stream"}), ALL)
    assert text is not None
    assert "streams are not supported on this backend" in text
    assert check_queue(QueueDeclare("q", arguments={"x-queue-type": "quorum"}), ALL) is None


def test_an_optional_feature_is_rejected_only_where_it_is_missing() -> None:
    assert check_queue(QueueDeclare("q", arguments={"x-delivery-limit": 5}), ALL) is None
    text = check_queue(QueueDeclare("q", arguments={"x-delivery-limit": 5}), NONE)
    assert text is not None
    assert "x-delivery-limit is not supported on this backend" in text


def test_a_max_priority_over_the_backends_limit_is_rejected() -> None:
    assert check_queue(QueueDeclare("q", arguments={"x-max-priority": 255}), ALL) is None
    few = Features(highest_priority=9)
    assert check_queue(QueueDeclare("q", arguments={"x-max-priority": 9}), few) is None
    text = check_queue(QueueDeclare("q", arguments={"x-max-priority": 10}), few)
    assert text == "queue 'q': x-max-priority 10 is not supported on this backend: the maximum is 9"


def test_universally_supported_arguments_are_accepted() -> None:
    arguments = {"x-message-ttl": 1, "x-dead-letter-exchange": "e", "x-redis-layout": "sorted"}
    assert check_queue(QueueDeclare("q", arguments=arguments), NONE) is None


def test_direct_reply_to_and_exclusive_consumers_are_rejected() -> None:
    method = "basic.consume"
    text = check_consumer("amq.rabbitmq.reply-to", False)
    advice = "declare an exclusive reply queue"
    assert text == f"{method}: direct reply-to is not supported on this backend: {advice}"
    text = check_consumer("q", True)
    assert text is not None
    assert text.startswith(f"{method}: an exclusive consumer is not supported on this backend")
    assert check_consumer("q", False) is None


@pytest.mark.parametrize(
    ("attempt", "text"),
    [
        (lambda channel: channel.consume("amq.rabbitmq.reply-to", print), "direct reply-to"),
        (lambda channel: channel.consume("q", print, exclusive=True), "an exclusive consumer"),
        (lambda channel: channel.call(TxSelect()), "transactions are not supported"),
        (lambda channel: channel.call(QueueDeclare("x", auto_delete=True)), "auto_delete"),
        (lambda channel: channel.call(QueueDeclare("x", arguments={"x-expires": 1})), "x-expires"),
    ],
)
def test_an_unsupported_feature_closes_the_channel(
    client: FakeClient, attempt: Callable[[Any], None], text: str
) -> None:
    with pytest.raises(exceptions.NotSupported, match=text):
        attempt(client.channel)
    assert client.channel.closed
    assert not client.connection.closed
    with pytest.raises(exceptions.RecoverableConnectionError):
        attempt(client.channel)


def test_a_feature_that_this_backend_lacks_is_rejected(open_client: OpenClient) -> None:
    client = open_client(replace(FEATURES, delivery_count=False))
    with pytest.raises(exceptions.NotSupported, match="x-delivery-limit"):
        client.channel.call(QueueDeclare("q", arguments={"x-delivery-limit": 1}))
    assert client.driver.pop_calls("declare") == []


def test_a_passive_declaration_ignores_unsupported_arguments(client: FakeClient) -> None:
    found = client.channel.call(QueueDeclare("q", passive=True, arguments={"x-expires": 1}))
    assert found.queue == "q"


def test_a_backend_does_not_offer_to_wake_an_event_loop(client: FakeClient) -> None:
    assert event_source(client.connection, lambda: None) is None
