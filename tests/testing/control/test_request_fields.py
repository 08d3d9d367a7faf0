"""Parsing request fields, and the errors for invalid ones."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from minibroker.testing.control import HttpError
from minibroker.testing.control.routing import Request


def request(**fields: object) -> Request:
    return Request("", fields)


def test_fields_are_read_by_type() -> None:
    parsed = request(a="x", b=1.5, c=3, d=True, e={"x": 1}, vhost="shop")
    assert (parsed.string("a"), parsed.number("b"), parsed.integer("c")) == ("x", 1.5, 3)
    assert (parsed.boolean("d"), parsed.table("e"), parsed.vhost) == (True, {"x": 1}, "shop")
    assert parsed.has("a")


def test_numbers_in_a_query_are_parsed_from_strings() -> None:
    assert request(a="1.5").number("a") == 1.5
    assert request(a="7").integer("a") == 7


def test_missing_field_has_its_default() -> None:
    parsed = request(a=None)
    assert (parsed.string("a", "x"), parsed.number("a", 2), parsed.integer("b", 3)) == ("x", 2, 3)
    assert (parsed.boolean("a"), parsed.table("a"), parsed.vhost, parsed.has("a")) == (
        False,
        {},
        "/",
        False,
    )


@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (lambda: request().string("a"), "'a' is required"),
        (lambda: request(a=1).string("a"), "'a' must be a string, got 1"),
        (lambda: request(a="x").number("a"), "'a' must be a number, got 'x'"),
        (lambda: request(a=-1).number("a"), "'a' must be a non-negative number, got -1"),
        (lambda: request(a="nan").number("a"), "'a' must be a non-negative number, got nan"),
        (lambda: request(a=True).number("a"), "'a' must be a number, got True"),
        (lambda: request(a=1.5).integer("a"), "'a' must be an integer, got 1.5"),
        (lambda: request(a="inf").integer("a"), "'a' must be a non-negative number, got inf"),
        (lambda: request(a="yes").boolean("a"), "'a' must be true or false, got 'yes'"),
        (lambda: request(a=[]).table("a"), "'a' must be an object, got []"),
        (lambda: request(a="{}").table("a"), "'a' must be an object in the request body, got '{}'"),
        (
            lambda: request(body="a", body_json=1).message_body(),
            "only one body field is allowed, got body and body_json",
        ),
        (lambda: request(body_base64="é").message_body(), "'body_base64' is not valid base64: "),
        (lambda: request(body_base64="abc").message_body(), "'body_base64' is not valid base64: "),
        (lambda: request(body=1).message_body(), "'body' must be a string, got 1"),
    ],
)
def test_a_wrong_field_is_named_with_its_value(read: Callable[[], object], expected: str) -> None:
    with pytest.raises(HttpError) as caught:
        read()
    assert caught.value.status == 400
    assert expected in str(caught.value)


def test_a_body_is_text_or_bytes_or_json() -> None:
    assert request().message_body() is None
    assert request(body="ä").message_body() == "ä".encode()
    assert request(body_base64="AP8=").message_body() == b"\0\xff"
    assert request(body_json={"a": [1]}).message_body() == b'{"a": [1]}'
    assert request(body_json=None).message_body() == b"null"
