"""The `Message` class and its death history."""

from __future__ import annotations

from minibroker import PLAIN, Message, Properties
from minibroker.model.message import Death, ExtendedMessage


def test_a_plain_message_has_no_extended_fields() -> None:
    message = Message("x", "k", PLAIN, b"body")
    assert (message.ttl, message.extra_keys, message.deaths) == (None, (), ())
    marked = ExtendedMessage("x", "k", PLAIN, b"body")
    assert (marked.ttl, marked.extra_keys, marked.deaths) == (None, (), ())
    assert isinstance(marked, Message)


def test_the_extended_fields_are_ttl_extra_keys_and_deaths() -> None:
    death = Death("q", "expired", "x", ("k",), 1_000)
    marked = ExtendedMessage("x", "k", PLAIN, b"", 5, ("cc",), (death,))
    assert (marked.ttl, marked.extra_keys, marked.deaths) == (5, ("cc",), (death,))


def test_the_headers_of_a_message_without_any_are_an_empty_table() -> None:
    assert Message("x", "k", PLAIN, b"").headers == {}
    assert Message("x", "k", Properties(headers={"n": 1}), b"").headers == {"n": 1}


def test_with_headers_returns_a_new_message() -> None:
    message = Message("x", "k", Properties("text/plain", headers={"n": 1, "m": 1}), b"body")
    more = message.with_headers({"n": 2})
    assert more.headers == {"n": 2, "m": 1}
    assert (more.exchange, more.routing_key, more.body) == ("x", "k", b"body")
    assert more.properties.content_type == "text/plain"
    assert message.headers == {"n": 1, "m": 1}


def test_persistent_means_delivery_mode_2() -> None:
    assert Message("", "q", Properties(delivery_mode=2), b"").persistent
    assert not Message("", "q", Properties(delivery_mode=1), b"").persistent
    assert not Message("", "q", PLAIN, b"").persistent


def test_the_repr_of_a_message_does_not_show_its_body() -> None:
    message = Message("x", "k", PLAIN, b"secret")
    assert repr(message) == "<Message exchange='x' routing_key='k' 6 bytes>"
    assert repr(ExtendedMessage("x", "k", PLAIN, b"")).startswith("<ExtendedMessage ")


def test_a_repeated_death_only_increments_the_count() -> None:
    death = Death("q", "expired", "x", ("k", "cc"), 1_000, "60", count=2)
    again = death.incremented()
    assert again.count == 3
    assert death.count == 2
    for name in ("queue", "reason", "exchange", "routing_keys", "time", "original_expiration"):
        assert getattr(again, name) == getattr(death, name)
