"""pyrabbit2, on RabbitMQ and on MiniBroker."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Any

import pytest

from ...support.installed import require_module
from ...support.servers.rabbitmq import VERSION
from .conftest import wait_for_api

if TYPE_CHECKING:
    from collections.abc import Iterator

    from .conftest import ManagedServer

with warnings.catch_warnings():
    warnings.simplefilter("ignore")  # its source has invalid escape sequences
    api = require_module("pyrabbit2.api")
    http = require_module("pyrabbit2.http")


@pytest.fixture
def client(managed: ManagedServer) -> Iterator[Any]:
    """Yield a client, after creating the virtual host `py`."""
    instance = api.Client(managed.url.removeprefix("http://"), "guest", "guest")
    instance.create_vhost("py")
    instance.set_vhost_permissions("py", "guest", ".*", ".*", ".*")
    yield instance
    instance.delete_vhost("py")


def test_it_declares_binds_publishes_and_gets(client: Any) -> None:
    assert client.is_alive("py")
    client.create_queue("py", "q", durable=True)
    client.create_exchange("py", "e", "topic")
    client.create_binding("py", "e", "q", "k")
    assert "k" in [each["routing_key"] for each in client.get_queue_bindings("py", "q")]
    assert client.publish("py", "e", "k", "hello", properties={"message_id": "1"})
    wait_for_api(lambda: client.get_queue_depth("py", "q") == 1)
    (message,) = client.get_messages("py", "q")
    assert (message["payload"], message["properties"]) == ("hello", {"message_id": "1"})
    assert "q" in [each["name"] for each in client.get_queues("py")]
    client.purge_queue("py", "q")
    client.delete_binding("py", "e", "q", "k")
    client.delete_exchange("py", "e")
    client.delete_queue("py", "q")
    assert "q" not in [each["name"] for each in client.get_queues("py")]


def test_it_deletes_a_binding_with_special_characters(client: Any) -> None:
    client.create_queue("py", "q", durable=True)
    client.create_binding("py", "amq.topic", "q", "a:b/c.*.#")
    _, binding = client.get_queue_bindings("py", "q")
    client.delete_binding("py", "amq.topic", "q", binding["properties_key"])
    assert len(client.get_queue_bindings("py", "q")) == 1


def test_it_manages_users_and_policies(client: Any) -> None:
    client.create_user("ann", "secret", tags="monitoring")
    client.set_vhost_permissions("py", "ann", "^a", "", ".*")
    assert client.get_permission("py", "ann")["configure"] == "^a"
    client.create_policy("py", "p", pattern="^q", definition={"max-length": 5})
    assert client.get_policy("py", "p")["definition"] == {"max-length": 5}
    client.delete_policy("py", "p")
    client.delete_permission("py", "ann")
    client.delete_user("ann")
    assert "ann" not in [each["name"] for each in client.get_users()]
    with pytest.raises(http.HTTPError, match="404"):
        client.get_queue("py", "none")


def test_it_lists_existing_objects(client: Any) -> None:
    assert client.get_whoami()["name"] == "guest"
    assert client.get_overview()["rabbitmq_version"].startswith(f"{VERSION}.")
    assert len(client.get_nodes()) == 1
    assert "py" in client.get_vhost_names()
    assert client.get_cluster_name()["name"]
    for read in (client.get_connections, client.get_channels, client.get_extensions):
        assert isinstance(read(), list)
