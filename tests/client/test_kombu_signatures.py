"""The client's signatures compared with Kombu's. Every difference must be deliberate."""

from __future__ import annotations

import importlib
import inspect
from typing import TYPE_CHECKING, Any

import pytest

import minibroker_client
from minibroker_client import common, mixins, pools, simple
from minibroker_client.connection import ConnectionPool

kombu = pytest.importorskip("kombu")
for module in ("common", "mixins", "pools", "simple"):
    importlib.import_module(f"kombu.{module}")

if TYPE_CHECKING:
    from collections.abc import Callable

MESSAGE_PROPERTIES = {
    "correlation_id", "reply_to", "message_id", "type", "timestamp", "user_id", "app_id",
    "cluster_id", "MessageGroupId", "MessageDeduplicationId", "DelaySeconds", "delay_seconds",
    "message_attributes",
}  # fmt: skip
EXCHANGE_KEYWORDS = {
    "arguments", "durable", "passive", "auto_delete", "delivery_mode", "no_declare",
}  # fmt: skip
QUEUE_KEYWORDS = {
    "queue_arguments", "binding_arguments", "consumer_arguments", "durable", "exclusive",
    "auto_delete", "no_ack", "alias", "no_declare", "expires", "message_ttl", "max_length",
    "max_length_bytes", "max_priority", "dead_letter_exchange", "dead_letter_routing_key",
}  # fmt: skip
# Parameters that only old brokers and Kombu's other transports need.
CONNECTION_OMITTED = {"insist", "uri_prefix", "credential_provider"}

# Each case has our function, Kombu's function, the Kombu-only parameters and our extra parameters.
# Our signatures spell out Kombu's `**kwargs`.
CASES: list[tuple[Callable[..., Any], Callable[..., Any], set[str], set[str]]] = [
    (
        minibroker_client.Producer.publish,
        kombu.Producer.publish,
        {"properties"},
        MESSAGE_PROPERTIES,
    ),
    (minibroker_client.Producer.__init__, kombu.Producer.__init__, set(), set()),
    (minibroker_client.Consumer.__init__, kombu.Consumer.__init__, set(), set()),
    (minibroker_client.Consumer.qos, kombu.Consumer.qos, set(), set()),
    (
        minibroker_client.Exchange.__init__,
        kombu.Exchange.__init__,
        {"kwargs"},
        EXCHANGE_KEYWORDS,
    ),
    (minibroker_client.Exchange.declare, kombu.Exchange.declare, set(), set()),
    (minibroker_client.Exchange.bind_to, kombu.Exchange.bind_to, {"kwargs"}, set()),
    (minibroker_client.Exchange.unbind_from, kombu.Exchange.unbind_from, set(), set()),
    (minibroker_client.Exchange.publish, kombu.Exchange.publish, set(), set()),
    (
        minibroker_client.Exchange.Message,
        kombu.Exchange.Message,
        {"kwargs"},
        {"priority", "content_type", "content_encoding", "headers"},
    ),
    (minibroker_client.Queue.__init__, kombu.Queue.__init__, {"kwargs"}, QUEUE_KEYWORDS),
    (minibroker_client.Queue.declare, kombu.Queue.declare, set(), set()),
    (minibroker_client.Queue.queue_declare, kombu.Queue.queue_declare, set(), set()),
    (minibroker_client.Queue.bind_to, kombu.Queue.bind_to, set(), set()),
    (minibroker_client.Queue.get, kombu.Queue.get, set(), set()),
    (minibroker_client.Queue.consume, kombu.Queue.consume, set(), set()),
    (minibroker_client.Queue.delete, kombu.Queue.delete, set(), set()),
    (minibroker_client.binding.__init__, kombu.binding.__init__, set(), set()),
    (
        minibroker_client.Connection.__init__,
        kombu.Connection.__init__,
        {*CONNECTION_OMITTED, "kwargs"},
        set(),
    ),
    (
        minibroker_client.Connection.ensure_connection,
        kombu.Connection._ensure_connection,
        set(),
        set(),
    ),
    (minibroker_client.Connection.ensure, kombu.Connection.ensure, set(), {"jitter", "timeout"}),
    (minibroker_client.Connection.autoretry, kombu.Connection.autoretry, set(), set()),
    (minibroker_client.Connection.as_uri, kombu.Connection.as_uri, {"getfields"}, set()),
    (
        minibroker_client.Connection.drain_events,
        kombu.Connection.drain_events,
        {"kwargs"},
        {"timeout"},
    ),
    (minibroker_client.Connection.SimpleQueue, kombu.Connection.SimpleQueue, set(), set()),
    (minibroker_client.Connection.Pool, kombu.Connection.Pool, {"kwargs"}, set()),
    (minibroker_client.Message.__init__, kombu.Message.__init__, {"kwargs"}, set()),
    (minibroker_client.Message.ack_log_error, kombu.Message.ack_log_error, set(), set()),
    (simple.SimpleQueue.__init__, kombu.simple.SimpleQueue.__init__, set(), set()),
    (simple.SimpleQueue.put, kombu.simple.SimpleQueue.put, set(), set()),
    (simple.SimpleQueue.get, kombu.simple.SimpleQueue.get, set(), set()),
    (common.maybe_declare, kombu.common.maybe_declare, set(), set()),
    (common.eventloop, kombu.common.eventloop, set(), set()),
    (common.drain_consumer, kombu.common.drain_consumer, set(), set()),
    (common.itermessages, kombu.common.itermessages, set(), set()),
    (common.collect_replies, kombu.common.collect_replies, set(), set()),
    (common.send_reply, kombu.common.send_reply, set(), set()),
    (common.Broadcast.__init__, kombu.common.Broadcast.__init__, set(), set()),
    (common.insured, kombu.common.insured, set(), set()),
    (pools.set_limit, kombu.pools.set_limit, set(), set()),
    (ConnectionPool.acquire, kombu.connection.ConnectionPool.acquire, set(), set()),
    (ConnectionPool.resize, kombu.connection.ConnectionPool.resize, set(), set()),
    (mixins.ConsumerMixin.consume, kombu.mixins.ConsumerMixin.consume, set(), set()),
]


def case_id(value: Any) -> str:
    """Return a test ID that is identical in every pytest-xdist worker."""
    return value.__qualname__ if callable(value) else " ".join(sorted(value))[:60]


@pytest.mark.parametrize(("ours", "theirs", "gone", "new"), CASES, ids=case_id)
def test_parameters_match_kombus_except_for_deliberate_differences(
    ours: Callable[..., Any], theirs: Callable[..., Any], gone: set[str], new: set[str]
) -> None:
    parameters = inspect.signature(ours).parameters
    mine, kombus = list(parameters), list(inspect.signature(theirs).parameters)
    assert set(kombus) - set(mine) == gone
    assert set(mine) - set(kombus) == new
    placed = [name for name in mine if parameters[name].kind is not inspect.Parameter.KEYWORD_ONLY]
    assert [name for name in placed if name in kombus] == [
        name for name in kombus if name in placed
    ]


def test_positional_arguments_are_kombus_wherever_both_have_them() -> None:
    for ours, theirs in (
        (minibroker_client.Producer.publish, kombu.Producer.publish),
        (minibroker_client.Consumer.__init__, kombu.Consumer.__init__),
        (minibroker_client.Queue.__init__, kombu.Queue.__init__),
        (minibroker_client.Exchange.__init__, kombu.Exchange.__init__),
    ):
        mine = [
            name
            for name, parameter in inspect.signature(ours).parameters.items()
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD
        ]
        kombus = [
            name
            for name, parameter in inspect.signature(theirs).parameters.items()
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD
        ]
        assert mine[: len(kombus)] == kombus


MODULES = [
    "common", "compression", "connection", "entity", "exceptions", "message", "messaging", "mixins",
    "pools", "serialization", "simple",
]  # fmt: skip


@pytest.mark.parametrize("name", MODULES)
def test_modules_are_named_as_in_kombu(name: str) -> None:
    importlib.import_module(f"minibroker_client.{name}")


def test_message_attributes_match_kombus() -> None:
    ours, theirs = set(dir(minibroker_client.Message)), set(dir(kombu.Message))
    assert {name for name in theirs - ours if not name.startswith("_")} == set()
    assert "_reraise_error" in ours
