"""Kombu's envelope format in Service Bus."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.servicebus.messages import (
    kombu_queue_name,
    unwrap_envelope,
    wrap_in_envelope,
)
from minibroker_client.remote.driver import Leased, Outgoing

from ....support.installed import require_module
from ....support.servers.shared import shared_server
from ..kombu_peers import KombuContract, Peers
from ..namespaces import url_of

if TYPE_CHECKING:
    from collections.abc import Iterator

kombu_transport = require_module("kombu.transport.azureservicebus")
kombu_json = require_module("kombu.utils.json")
MESSAGE = Message("x", "k", Properties(content_type="text/plain", headers={"h": 1}), b"\xffbody")


@given(st.text(), st.text())
def test_a_queue_has_the_name_that_kombu_gives_it(name: str, prefix: str) -> None:
    channel: Any = object.__new__(kombu_transport.Channel)
    assert kombu_queue_name(name, prefix) == channel.entity_name(prefix + name)


def test_kombu_can_read_a_sent_body() -> None:
    sent = wrap_in_envelope(Outgoing("q", MESSAGE, expires=5, delay=7))
    assert (sent.queue, sent.expires, sent.delay) == ("q", 5, 7)
    assert sent.message.properties == Properties(content_type="application/json")
    with require_module("kombu").Connection("memory://") as connection:
        read = connection.default_channel.message_to_python(kombu_json.loads(sent.message.body))
    assert (read.body, read.headers, read.content_type) == (b"\xffbody", {"h": 1}, "text/plain")


def test_a_message_round_trips_through_the_envelope() -> None:
    sent = wrap_in_envelope(Outgoing("q", MESSAGE, expires=5))
    found = unwrap_envelope(Leased("q", None, sent.message, 2))
    assert (found.message.body, found.message.exchange) == (b"\xffbody", "x")
    assert found.message.properties == MESSAGE.properties
    assert (found.deliveries, found.expires) == (2, 5)
    assert unwrap_envelope(Leased("q", None, sent.message, 0, 4)).expires == 4


def test_a_message_without_an_envelope_is_unchanged() -> None:
    found = Leased("q", None, MESSAGE, 1, 2)
    assert unwrap_envelope(found) is found


class Management:
    """A stub for Kombu's HTTPS management client. The emulator creates queues on first use."""

    def create_queue(self, **named: Any) -> None:
        pass


@pytest.fixture
def peers(third_party_server: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Peers]:
    server = shared_server("azureservicebus")
    url, channel = url_of(server), kombu_transport.Channel

    def connects(self: Any) -> None:
        self._connection_string = server.url

    monkeypatch.setattr(channel, "_try_parse_connection_string", connects)
    monkeypatch.setattr(channel, "queue_mgmt_service", Management())
    monkeypatch.setattr(channel, "_size", lambda *_: 0)
    prefix = {"queue_name_prefix": f"t{secrets.token_hex(4)}!"}
    options = {**prefix, "wait_time_seconds": 1}
    peers = Peers(url, "azureservicebus://test:test@localhost", {**prefix, "lease": 5}, options)
    yield peers
    peers.close()


@pytest.mark.filterwarnings("default")  # Kombu's warnings
class TestOnServiceBus(KombuContract):
    """The Kombu interoperability tests, on Service Bus."""
