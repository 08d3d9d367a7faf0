"""Messages published during a queue's deletion, or by a client that has not seen the deletion."""

from __future__ import annotations

import secrets
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pymongo
import pytest
from bson import ObjectId

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client import exceptions
from minibroker_client.backends.core.topology import entity_key
from minibroker_client.backends.mongodb import mongodb_driver, transport

from ...transport.clients import TransportClient
from ..drivers import bodies, lease, outgoing, put

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver


@pytest.fixture
def options() -> dict[str, Any]:
    return {}


@pytest.fixture
def clients(address: Address, options: dict[str, Any]) -> Iterator[tuple[Any, Any]]:
    """Yield a client that published to `kept` and `q`, and one that had already deleted `q`."""
    own = {**options, "messages_collection": f"t{secrets.token_hex(6)}"}
    address = replace(address, options={**address.options, **own})
    late: Any = TransportClient(transport, address)
    other = TransportClient(transport, address)
    with closing(late.connection), closing(other.connection):
        driver = late.connection.backend.driver
        driver.features = replace(driver.features, refresh=3600)
        for name in ("q", "kept"):
            late.channel.call(QueueDeclare(name))
        other.channel.call(QueueDelete("q"))
        for name in ("q", "kept"):
            late.channel.publish("", name, b"late", late.channel.properties({}))
        yield late, other


@pytest.mark.parametrize("closes", [False, True])
def test_late_messages_are_removed_when_the_client_sees_the_deletion_or_closes(
    clients: Any, closes: bool, caplog: pytest.LogCaptureFixture
) -> None:
    late, other = clients
    if closes:
        late.connection.close()
    else:
        late.channel.call(QueueDeclare("kept"))
    assert other.channel.call(QueueDeclare("q")).message_count == 0
    assert other.channel.call(QueueDeclare("kept")).message_count == 1
    assert caplog.text.count("another client has deleted queue") == 1


def test_nothing_is_removed_from_a_redeclared_queue(clients: Any) -> None:
    late, other = clients
    other.channel.call(QueueDeclare("q", arguments={"x-max-priority": 1}))
    late.channel.publish("", "q", b"in time", late.channel.properties({}))
    late.channel.call(QueueDeclare("kept"))
    late.connection.close()
    assert other.channel.call(QueueDeclare("q", passive=True)).message_count == 2


@pytest.mark.parametrize("options", [{"envelope": "kombu"}])
def test_late_messages_stay_if_kombu_may_have_redeclared_the_queue(clients: Any) -> None:
    """A Kombu declaration leaves no trace in the database."""
    late, other = clients
    late.channel.call(QueueDeclare("kept"))
    late.connection.close()
    assert other.channel.call(QueueDeclare("q")).message_count == 1


def test_cleanup_is_skipped_if_the_server_is_unreachable(
    clients: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    late, _ = clients
    late.channel.call(QueueDeclare("mine", exclusive=True))
    for name in ("mine", "kept"):
        late.channel.publish("", name, b"", late.channel.properties({}))
    waits: list[object] = []

    def wait_in_vain(*_: Any, **__: Any) -> None:
        waits.append(None)
        raise pymongo.errors.ServerSelectionTimeoutError("no server")

    monkeypatch.setattr(pymongo.cursor.Cursor, "_refresh", wait_in_vain)
    with pytest.raises(exceptions.ConnectionForced, match="no server"):
        late.channel.get("kept")
    assert len(waits) == 1


@pytest.mark.parametrize("options", [{}, {"envelope": "kombu"}], ids=["own", "kombu"])
def test_deleting_a_long_queue_keeps_messages_published_after_a_redeclare(
    open_driver: OpenDriver, options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    collection = f"t{secrets.token_hex(6)}"
    one, other = (open_driver(messages_collection=collection, **options) for _ in range(2))
    put(one, b"1", b"2", b"3", b"4", b"5")
    one.clock.offset_ms += 60_000  # a minute later
    other.clock.offset_ms += 120_000
    coming = other.format.documents([outgoing(b"new")])
    if options:
        coming[0]["_id"] = ObjectId.from_datetime(datetime.now(UTC) + timedelta(minutes=2))
    delete = one.messages.delete_many

    def declared_meanwhile(*arguments: Any) -> Any:
        if coming:
            other.topology.add(entity_key("q", "q"), "{}")
            other.messages.insert_one(coming.pop())
        return delete(*arguments)

    monkeypatch.setattr(mongodb_driver, "UPDATE_BATCH_SIZE", 2)
    monkeypatch.setattr(one.messages, "delete_many", declared_meanwhile)
    one.delete("q")
    assert bodies(lease(other)) == [b"new"]
