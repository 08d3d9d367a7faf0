"""Queues and leases in a MongoDB collection."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import bson
import pytest

from minibroker_client import Connection, exceptions
from minibroker_client.backends.mongodb import FEATURES, MongoDriver
from minibroker_client.remote.driver import MIB, Outgoing

from ..drivers import bodies, declare, lease, outgoing, put
from ..leases_contract import LeasesContract
from .conftest import expire_leases

if TYPE_CHECKING:
    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver

    Pair = tuple[MongoDriver, MongoDriver]


class TestLeasesInMongoDB(LeasesContract):
    """The lease contract, on MongoDB."""

    expire_leases = staticmethod(expire_leases)


def test_messages_are_leased_in_publish_order(driver: MongoDriver) -> None:
    expected = [b"%d" % number for number in range(20)]
    for body in expected:
        put(driver, body)
    assert bodies(lease(driver)) == expected


def test_delayed_and_delay_requeued_messages_are_not_leased_early(pair: Pair) -> None:
    one, other = pair
    put(one, b"back")
    one.nack(lease(one), 3_600_000)
    one.put([outgoing(b"later", delay=3_600_000), outgoing(b"now")])
    assert other.size("q") == 1
    assert bodies(lease(other)) == [b"now"]
    other.messages.update_many({"token": ""}, {"$set": {"until": 1}})
    assert bodies(lease(other)) == [b"back", b"later"]


def test_higher_priorities_come_first_also_after_a_requeue(open_driver: OpenDriver) -> None:
    driver = open_driver()
    declare(driver, arguments={"x-max-priority": 9})
    driver.put([outgoing(b"%d" % priority, priority=priority) for priority in (1, 9, 5, 200)])
    leased = lease(driver, 2)
    assert bodies(leased) == [b"9", b"200"]
    driver.nack(leased[1:])
    assert bodies(lease(driver)) == [b"200", b"5", b"1"]


def test_a_batch_ack_reports_only_the_lost_leases(pair: Pair) -> None:
    one, other = pair
    put(one, b"0", b"1", b"2")
    leased = lease(one)
    one.messages.update_one({"_id": leased[1].token[0]}, {"$set": {"until": 1}})
    [current] = lease(other)
    assert one.renew(leased) == [leased[1]]
    assert one.ack(leased) == [leased[1]]
    assert other.ack([current]) == []


def test_deleting_a_queue_removes_only_its_own_messages(
    driver: MongoDriver,
) -> None:
    declare(driver, "r")
    driver.put([outgoing(b"0"), outgoing(b"1"), outgoing(b"kept", "r")])
    leased = lease(driver, 1)
    driver.delete("q")
    assert driver.ack(leased) == leased
    assert bodies(driver.lease([("q", 5), ("r", 5)], 0)) == [b"kept"]


def test_declaring_again_changes_nothing(pair: Pair) -> None:
    one, other = pair
    put(one, b"kept")
    declare(other)
    assert bodies(lease(other)) == [b"kept"]


def test_a_document_of_another_program_is_leased(driver: MongoDriver) -> None:
    document = {"_id": "theirs", "queue": "q", "seq": 1, "order": 0, "until": 0, "token": "",
                "body": "text"}  # fmt: skip
    driver.messages.insert_one(document)
    [leased] = lease(driver)
    assert (leased.message.body, leased.message.properties.content_type) == (b"text", "text/plain")
    assert driver.ack([leased]) == []


def test_a_body_over_the_document_limit_is_rejected_without_side_effects(
    address: Address,
) -> None:
    url = f"mongodb://{address.hostname}:{address.port}/?{address.query}"
    with Connection(url, transport_options=dict(address.options)) as connection:
        queue = connection.SimpleQueue("q")
        channel = connection.channel()._usable_transport
        record, body = channel.properties({}), b"x" * (FEATURES.max_message_size + 1)
        with pytest.raises(exceptions.PreconditionFailed, match="larger than configured max size"):
            channel.publish("", "q", body, record)
        queue.put("small")
        message = queue.get(timeout=5)
        assert message.payload == "small"
        message.ack()


@pytest.mark.sample(1)
@pytest.mark.parametrize("options", [{}, {"envelope": "kombu"}])
def test_the_largest_accepted_message_can_be_leased_and_only_a_larger_one_is_rejected(
    open_driver: OpenDriver, options: dict[str, Any]
) -> None:
    driver = open_driver(messages_collection=f"t{secrets.token_hex(6)}", **options)
    body = b"x" * driver.features.max_message_size

    def with_header(size: int) -> Outgoing:
        return outgoing(body, headers={"h": "x" * size})

    room = 16 * MIB - len(bson.encode(driver.format.documents([with_header(0)])[0]))
    refused = driver.put([with_header(room), outgoing(b"small"), with_header(room - 1024)]).refused
    assert [each.place for each in refused] == [0]
    assert "exceeds MongoDB's document limit" in refused[0].reason
    assert len(driver.put([with_header(2 * room)]).refused) == 1
    assert [len(each) for each in bodies(lease(driver) + lease(driver))] == [5, len(body)]


def test_a_client_that_loses_the_race_for_the_head_leases_the_next_messages(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = pair
    put(one, b"0", b"1", b"2")
    update = one.messages.update_many

    def too_late(*arguments: Any) -> Any:
        monkeypatch.undo()
        lease(other, 2)
        return update(*arguments)

    monkeypatch.setattr(one.messages, "update_many", too_late)
    assert bodies(lease(one, 2)) == [b"2"]


def test_a_lease_lasts_as_long_as_its_holder_asked(in_each_format: OpenDriver) -> None:
    holder, other = in_each_format(lease=600), in_each_format(lease=1)
    put(holder, b"work")
    lease(holder)
    other.clock.offset_ms += 500_000  # the server's clock advances
    assert (other.size("q"), lease(other)) == (0, [])
    other.clock.offset_ms += 101_000
    assert (other.size("q"), bodies(lease(other))) == (1, [b"work"])


@pytest.mark.parametrize("rule", ["validator", "unique index"])
def test_documents_that_the_server_rejects_are_reported_and_the_rest_are_stored(
    open_driver: OpenDriver, rule: str
) -> None:
    driver = open_driver()
    put(driver, b"bad")
    if rule == "validator":
        changes = {"validator": {"body": {"$ne": b"bad"}}, "validationLevel": "moderate"}
        driver.messages.database.command("collMod", driver.messages.name, **changes)
    else:
        driver.messages.create_index("body", unique=True)
    batch = [b"bad", b"1", b"bad", b"2", b"bad", b"bad"]
    refused = driver.put([outgoing(body) for body in batch]).refused
    assert [(each.place, each.full) for each in refused] == [(at, False) for at in (0, 2, 4, 5)]
    assert all(each.reason.startswith("MongoDB rejected the message: ") for each in refused)
    assert bodies(lease(driver)) == [b"bad", b"1", b"2"]
