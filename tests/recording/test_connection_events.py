"""Connection-level events: opening, closing, blocking and unreadable data."""

from __future__ import annotations

import pytest

from minibroker.recording.events import Blocked, Closed, NotRecorded, Opened, Published, Unblocked
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from .conversation import Conversation, content, greeting


def test_connection_is_opened_on_the_brokers_reply() -> None:
    conversation = Conversation()
    client, server = greeting("test")
    conversation.recorder.received("client", client)
    assert conversation.events == []
    conversation.recorder.received("server", server)
    assert conversation.events == [Opened(1, 0, "client", 0.0, "test", "Test")]


def test_connection_name_is_preferred_over_the_product_name() -> None:
    conversation = Conversation()
    names = {"product": "Test", "connection_name": "orders"}
    conversation.recorder.received("client", b"AMQP\x00\x00\x09\x01")
    conversation.client(spec.ConnectionStartOk(names), spec.ConnectionOpen(), channel=0)
    conversation.server(spec.ConnectionOpenOk(), channel=0)
    assert conversation.last(Opened).client == "orders"


def test_secrets_are_in_no_event() -> None:
    conversation = Conversation()
    client, server = greeting()
    conversation.recorder.received("client", client)
    conversation.recorder.received("server", server)
    assert "dontwritethis" not in repr(conversation.events)


@pytest.mark.parametrize("sender", ["client", "server"])
def test_close_has_its_code_text_and_failed_method(sender: str) -> None:
    conversation = Conversation().open()
    send = conversation.client if sender == "client" else conversation.server
    send(spec.ConnectionClose(540, "no", 60, 40), channel=0)
    assert conversation.events == [Closed(1, 0, sender, 0.0, "/", 540, "no", "basic.publish")]  # type: ignore[arg-type]  # a valid literal
    conversation.recorder.ended("client", "gone")
    assert len(conversation.events) == 1


def test_socket_closed_without_a_handshake_has_code_0() -> None:
    conversation = Conversation().open()
    conversation.recorder.ended("server", "gone")
    conversation.recorder.ended("client", "gone, too")
    assert conversation.events == [Closed(1, 0, "server", 0.0, "/", 0, "gone")]


def test_a_login_that_fails_is_a_close_without_a_virtual_host() -> None:
    conversation = Conversation()
    conversation.server(spec.ConnectionClose(403, "ACCESS_REFUSED"), channel=0)
    assert conversation.events == [Closed(1, 0, "server", 0.0, "", 403, "ACCESS_REFUSED")]


def test_blocking_a_connection_is_recorded() -> None:
    conversation = Conversation().open()
    conversation.server(
        spec.ConnectionBlocked("low on memory"), spec.ConnectionUnblocked(), channel=0
    )
    assert conversation.events == [
        Blocked(1, 0, "server", 0.0, "/", "low on memory"),
        Unblocked(1, 0, "server", 1.0, "/"),
    ]


def test_unreadable_data_stops_the_recording_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    conversation = Conversation().open()
    conversation.publish("e", "k")
    conversation.recorder.received("client", b"\x09" * 8)
    conversation.recorder.received("client", b"\x09" * 8)
    conversation.recorder.received("server", b"\x09" * 8)
    conversation.publish("e", "k")
    conversation.recorder.ended("client", "gone")
    reason = "unknown AMQP 0-9-1 frame type 9"
    assert conversation.events[1:] == [NotRecorded(1, 0, "client", 1.0, "/", reason)]
    assert caplog.messages == [f"connection 1: recording stopped: {reason}"]


def test_the_frame_size_is_limited_as_it_was_negotiated() -> None:
    conversation = Conversation().open()
    conversation.recorder.received(
        "client", content(spec.BasicPublish("e", "k"), bytes(5000), frame_max=8192)
    )
    assert "5008 bytes exceeds the limit of 4096" in conversation.last(NotRecorded).reason


@pytest.mark.parametrize(
    ("bodies", "published", "delivered"),
    [("all", b"x", b"x"), ("published", b"x", None), ("none", None, None)],
)
def test_bodies_are_kept_as_configured(
    bodies: str, published: bytes | None, delivered: bytes | None
) -> None:
    conversation = Conversation(bodies).open()  # type: ignore[arg-type]  # a valid literal
    conversation.publish("e", "k", b"x")
    conversation.recorder.received(
        "server", content(spec.BasicReturn(312, "NO_ROUTE", "e", "k"), b"x")
    )
    first, second = conversation.events
    assert isinstance(first, Published)
    assert (first.body, second.body) == (published, delivered)  # type: ignore[attr-defined]  # `Returned`
    assert (first.size, second.size) == (1, 1)  # type: ignore[attr-defined]  # `Returned`


def test_the_broker_cannot_open_a_channel() -> None:
    conversation = Conversation().open()
    conversation.recorder.received("server", method_frame(7, spec.QueueDeclareOk("q")))
    assert conversation.events == []
