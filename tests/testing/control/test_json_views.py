"""JSON representations of broker objects."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from decimal import Decimal
from typing import TYPE_CHECKING

import pytest

from minibroker.testing import TestBroker
from minibroker.testing.control import views
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.core.local import LocalConnection
    from minibroker.wire.fields import Table

ARGUMENTS: Table = {
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "dead",
    "x-expires": 9000,
}


def test_every_field_value_has_a_json_form() -> None:
    moment = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
    shown = views.value_view(
        {
            "bytes": b"\0\xff",
            "time": moment,
            "far": FarTimestamp(1 << 50),
            "decimal": Decimal("1.50"),
            "nan": float("nan"),
            "float": 0.5,
            "list": [1, (True, None)],
            "table": {"x": bytearray(b"a")},
        }
    )
    assert json.loads(json.dumps(shown, allow_nan=False)) == {
        "bytes": {"base64": "AP8="},
        "time": "2026-01-02T03:04:05+00:00",
        "far": 1 << 50,
        "decimal": "1.50",
        "nan": "nan",
        "float": 0.5,
        "list": [1, [True, None]],
        "table": {"x": {"base64": "YQ=="}},
    }


def test_time_is_shown_in_milliseconds_up_to_the_year_9999() -> None:
    assert views.iso_time(1_767_225_600_007) == "2026-01-01T00:00:00.007+00:00"
    assert views.iso_time(1 << 60) is None


@pytest.fixture
def connection() -> Iterator[LocalConnection]:
    """Yield a connection with an unacked message, routed from exchange `e` to queue `q`."""
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_exchange("e", "topic", durable=True)
        channel.declare_exchange("f", "fanout")
        channel.declare_queue("dead")
        channel.declare_queue("q", arguments=ARGUMENTS)
        channel.bind_queue("q", "e", "a.#", {"x": 1})
        channel.bind_exchange("f", "e", "b")
        properties = Properties(content_type="text/plain", headers={"n": 1}, message_id="7")
        channel.publish("e", "a.b", b"\xff", properties, mandatory=True)
        channel.consume("q", tag="tag")
        yield connection


def broker_of(connection: LocalConnection) -> TestBroker:
    assert isinstance(connection._broker_ref, TestBroker)
    return connection._broker_ref


def test_published_message_is_shown_with_its_queues(connection: LocalConnection) -> None:
    broker = broker_of(connection)
    (published,) = map(views.published_view, broker.published())
    assert published == {
        "exchange": "e",
        "routing_key": "a.b",
        "properties": {"content_type": "text/plain", "message_id": "7"},
        "headers": {"n": 1},
        "body": None,
        "body_base64": "/w==",
        "size": 1,
        "time": broker.clock.now(),
        "queues": ["q"],
        "refused": [],
        "unroutable": False,
        "mandatory": True,
        "by": f"channel 1 of {connection.name}",
    }


def test_queued_and_dead_lettered_messages_are_shown(
    connection: LocalConnection,
) -> None:
    broker = broker_of(connection)
    (held,) = map(views.queued_view, broker.unacked("q"))
    assert (held["body_base64"], held["redelivered"], held["expires"]) == ("/w==", False, None)
    connection.channels[0].reject(1, requeue=False)
    (dead,) = map(views.dead_letter_view, broker.dead_letters())
    assert (dead["queue"], dead["reason"], dead["to"]) == ("q", "rejected", ["dead"])
    assert (dead["dead_lettered"], dead["time"]) == (True, broker.clock.now())


def test_queues_and_connections_are_shown(connection: LocalConnection) -> None:
    assert views.queue_view(connection.vhost.queues["q"]) == {
        "name": "q",
        "type": "classic",
        "durable": False,
        "exclusive": False,
        "auto_delete": False,
        "arguments": ARGUMENTS,
        "ready": 0,
        "unacked": 1,
        "consumers": 1,
    }
    consumer = {"tag": "tag", "queue": "q", "no_ack": False, "prefetch": 0}
    channel = {"number": 1, "unacked": 1, "confirms": False, "consumers": [consumer]}
    assert views.connection_view(connection) == {
        "name": connection.name,
        "user": "guest",
        "vhost": "/",
        "channels": [channel],
    }


def test_exchanges_and_bindings_are_shown(connection: LocalConnection) -> None:
    assert list(views.bindings_view(connection.vhost)) == [
        {
            "source": "e",
            "destination": "q",
            "destination_type": "queue",
            "routing_key": "a.#",
            "arguments": {"x": 1},
        },
        {
            "source": "e",
            "destination": "f",
            "destination_type": "exchange",
            "routing_key": "b",
            "arguments": {},
        },
    ]
    assert views.exchange_view(connection.vhost.exchanges["e"]) == {
        "name": "e",
        "type": "topic",
        "durable": True,
        "auto_delete": False,
        "internal": False,
        "arguments": {},
    }
