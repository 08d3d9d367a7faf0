"""The `/management` node, used as RabbitMQ's own clients use it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.server.node_name import node_name
from minibroker.wire.amqp1.frames import frame
from minibroker.wire.amqp1.records import Close, Detach, MessageProperties, Transfer
from minibroker.wire.amqp1.sections import VALUE, read, section
from minibroker.wire.amqp1.values import Described, Symbol, decode

from .amqp1_pair import Client, condition

if TYPE_CHECKING:
    from minibroker import Broker

PAIRED = {Symbol("paired"): True}


class Manager(Client):
    """A client for the `/management` node."""

    def request(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Send a request, and return the status and body of the response."""
        asked = MessageProperties(message_id=1, to=path, subject=method, reply_to="$me")
        message = asked.encoded() + section(VALUE, body)
        self.send(frame(0, Transfer(0, 0, b"", 0, settled=True).encoded() + message))
        self.others = [
            each.record for each in self.received if not isinstance(each.record, Transfer)
        ]
        (self.answer,) = self.bodies()
        found = read(self.answer)
        assert found.properties.correlation_id == 1
        assert found.application == {"http:response": "1.1"}
        value = decode(found.body)[0]
        assert isinstance(value, Described)
        return int(found.properties.subject or 0), value.value


@pytest.fixture
def manager(broker: Broker) -> Manager:
    """Return a management client with both links attached."""
    return paired(Manager(broker))


def paired(client: Manager, **login: bytes) -> Manager:
    client.login(**login)
    client.sender("/management", 0, name="pair", properties=PAIRED, snd_settle_mode=1)
    client.receiver("/management", 1, 100, name="pair", properties=PAIRED)
    client.received.clear()
    return client


def test_a_queue_is_declared_shown_purged_and_deleted(manager: Manager) -> None:
    path = "/queues/a%2Fb"
    asked = {"durable": True, "arguments": {"x-queue-type": "quorum"}}
    status, shown = manager.request("PUT", path, asked)
    assert (status, shown["name"], shown["type"], shown["durable"]) == (201, "a/b", "quorum", True)
    assert manager.request("PUT", path, asked)[0] == 200
    assert manager.request("PUT", path, {"arguments": {}})[0] == 409
    manager.sender(path, 2)
    manager.publish(b"1", 2)
    assert manager.request("GET", path)[1]["message_count"] == 1
    assert manager.request("DELETE", f"{path}/messages") == (200, {"message_count": 1})
    assert manager.request("DELETE", path) == (200, {"message_count": 0})
    assert manager.request("GET", path)[0] == 404


def test_exchanges_are_bound_and_bindings_found(manager: Manager) -> None:
    assert manager.request("PUT", "/exchanges/e", {"type": "headers"}) == (204, None)
    manager.request("PUT", "/queues/q", {})
    binding = {
        "source": "e", "destination_queue": "q", "binding_key": "k%", "arguments": {"a": 1},
    }  # fmt: skip
    assert manager.request("POST", "/bindings", binding) == (204, None)
    status, (found,) = manager.request("GET", "/bindings?src=e&dstq=q&key=k%25")
    assert status == 200
    assert found["location"].startswith("/bindings/src=e;dstq=q;key=k%25;args=")
    assert {key: found[key] for key in binding} == binding
    assert manager.request("DELETE", found["location"]) == (204, None)
    assert manager.request("GET", "/bindings?src=e&dstq=q&key=k%25") == (200, [])
    assert manager.request("DELETE", "/exchanges/e") == (204, None)


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("PUT", "/queues/", {}, 400),
        ("PUT", "/queues/a%0A", {}, 400),
        ("PUT", "/queues/amq.q", {}, 403),
        ("PUT", "/queues/q", {"colour": "red"}, 400),
        ("PUT", "/queues/q", None, 400),
        ("PUT", "/queues/q", {"exclusive": True, "arguments": {"x-queue-type": "quorum"}}, 400),
        ("DELETE", "/queues/q%0A", None, 400),
        ("DELETE", "/queues/q%0A/messages", None, 400),
        ("DELETE", "/exchanges/e%0A", None, 400),
        ("PUT", "/exchanges/e", {"type": "none"}, 400),
        ("DELETE", "/exchanges/amq.topic", None, 403),
        ("POST", "/bindings", {"source": "none", "destination_queue": "none"}, 400),
        ("GET", "/bindings?src=e", None, 400),
        ("DELETE", "/bindings/odd", None, 400),
        ("PATCH", "/queues/q", None, 400),
        ("GET", "/", None, 400),
    ],
)
def test_a_failed_request_gets_an_error_status(
    manager: Manager, method: str, path: str, body: object, status: int
) -> None:
    found, text = manager.request(method, path, body)
    assert (found, type(text)) == (status, str), text


def test_a_request_without_permission_is_forbidden(broker: Broker) -> None:
    broker.add_user("eve", password="secret")
    broker.set_permissions("eve", "/", configure="^mine", write="", read="")
    eve = paired(Manager(broker), response=b"\0eve\0secret")
    assert eve.request("PUT", "/queues/mine", {})[0] == 201
    status, text = eve.request("PUT", "/queues/yours", {})
    assert status == 403
    assert text == "configure access to queue 'yours' in vhost '/' refused for user 'eve'"


@pytest.mark.parametrize("asked", [{"snd_settle_mode": 1}, {"properties": PAIRED}])
def test_management_links_must_be_paired_and_requests_presettled(client, asked):
    client.sender("/management", **asked)
    assert condition(client.expect(Detach).error) == "amqp:invalid-field"


def test_an_endless_request_is_rejected_for_its_size(manager: Manager) -> None:
    piece = frame(0, Transfer(0, 0, b"", 0, settled=True, more=True).encoded() + bytes(100_000))
    for _ in range(200):
        manager.send(piece)
    assert condition(manager.expect(Detach).error) == "amqp:link:message-size-exceeded"


def test_a_request_needs_credit_for_its_response(manager, channel):
    manager.grant(0)
    asked = MessageProperties(to="/queues/q", subject="DELETE", reply_to="$me")
    manager.publish(b"", before=asked.encoded(), settled=True)
    assert condition(manager.expect(Detach).error) == "amqp:precondition-failed"
    assert "q" in channel.vhost.queues


def test_the_queue_and_the_reply_address_of_another_connection_are_shown(manager, channel):
    channel.declare_queue("own", exclusive=True)
    assert manager.request("GET", "/queues/own")[1]["arguments"] == {"x-queue-type": "classic"}
    tag = channel.consume("amq.rabbitmq.reply-to", no_ack=True)
    path = f"/queues/{channel._reply_queue.name}"
    assert manager.request("GET", path)[1]["consumer_count"] == 1
    channel.cancel(tag)
    assert manager.request("GET", path)[0] == 404


@pytest.mark.parametrize("name", ["", "q\n"])
def test_a_binding_applies_only_to_the_queue_that_it_names(manager, name):
    manager.request("PUT", "/queues/q", {})
    binding = {"source": "amq.direct", "destination_queue": name, "binding_key": "k"}
    assert manager.request("POST", "/bindings", binding)[0] == 400


def test_a_queue_is_described_with_two_byte_booleans_and_the_node_name(manager: Manager) -> None:
    _, queue = manager.request("PUT", "/queues/q", {"arguments": {"x-flags": [True]}})
    for encoded in (b"durable\x56\1", b"auto_delete\x56\0", b"exclusive\x56\0", b"\1\x56\1"):
        assert encoded in manager.answer
    assert (queue["leader"], list(queue["replicas"])) == (node_name(), [node_name()])


def test_any_binary_token_is_accepted(manager: Manager) -> None:
    assert manager.request("PUT", "/auth/tokens", b"anything") == (204, None)
    status, text = manager.request("PUT", "/auth/tokens", "secret")
    assert status == 400
    assert "secret" not in text
    assert manager.request("PUT", "/auth/other", b"anything")[0] == 400


def test_a_token_refresh_applies_changed_permissions(broker: Broker) -> None:
    broker.add_user("eve", password="secret")
    broker.set_permissions("eve")
    eve = paired(Manager(broker), response=b"\0eve\0secret")
    eve.request("PUT", "/queues/q", {})
    eve.receiver("/queues/q", 2)
    eve.sender("/queues/q", 3)
    broker.set_permissions("eve", write="", read="")
    assert eve.request("PUT", "/auth/tokens", b"secret") == (204, None)
    (consumer,) = (each for each in eve.others if isinstance(each, Detach))
    eve.publish(b"m", 3)
    for handle, detach in ((2, consumer), (3, eve.expect(Detach))):
        assert (detach.handle, condition(detach.error)) == (handle, "amqp:unauthorized-access")
    broker.clear_permissions("eve")
    assert eve.request("PUT", "/auth/tokens", b"secret") == (204, None)
    assert isinstance(eve.others[-1], Close)
    assert condition(eve.others[-1].error) == "amqp:unauthorized-access"
