"""Parsing broker URLs, including ones with unescaped characters."""

from __future__ import annotations

from urllib.parse import quote, unquote

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from minibroker.common.urls import read_url, split_urls, write_url

TEXT = st.text(st.characters(exclude_categories=["Cs", "Cc"]), min_size=1, max_size=12)
SECRET = st.text(st.sampled_from("ab1/?#@:;%&=[]+ é"), min_size=1, max_size=10)


@given(TEXT, TEXT, TEXT)
@example("a:b", "p/?#@:;%41", "/v@x?#")
def test_user_password_and_vhost_round_trip(user: str, password: str, vhost: str) -> None:
    url = write_url("amqp", "host", 5673, vhost, user, quote(password, safe=""))
    parts = read_url(url)
    assert (parts.user, parts.password, parts.vhost) == (user, password, vhost)
    assert (parts.host, parts.port) == ("host", 5673)
    assert split_urls(f"{url};{url}") == [url, url]


@given(SECRET, st.sampled_from(["", ":5673"]), st.sampled_from(["", "/", "/shop"]))
@example("1/2", "", "")
@example("top@secret/#1", "", "/")
@example("x?a=b", "", "/")
def test_unescaped_password_is_parsed_fully_or_rejected_without_being_shown(
    password: str, port: str, path: str
) -> None:
    secret = f"Secret{password}Tail"
    url = f"amqp://ann:{secret}@host{port}{path}"
    try:
        parts = read_url(url)
    except ValueError as error:
        assert "Secret" not in str(error)
        assert "Tail" not in str(error)
        assert "%" in str(error)
        assert error.__context__ is None
    else:
        assert (parts.user, parts.host) == ("ann", "host")
        assert parts.password == unquote(secret)
        assert secret not in repr(parts)


@pytest.mark.parametrize(
    ("url", "what"),
    [
        ("amqp://ann:s#1@localhost/", "write %23 for '#'"),
        ("amqp://ann:s?1@localhost/", "write %3F for '\\?'"),
        ("amqp://ann:12/34@localhost/", "write %2F for '/'"),
        ("amqp://ann:pw@host/team@prod", "in a virtual host, write %40 for '@'"),
        ("amqp://an/n:s@localhost/", "write %2F for '/'"),
        ("amqp://ann:s", "invalid port .expected 0 to 65535"),
        ("amqp://localhost:99999", "invalid port .expected 0 to 65535"),
        ("amqp://ann:50%E4@localhost/", "write %25 for a literal '%'"),
        ("amqp://host/a?b", "write %3F"),
        ("amqp://host#1", "a '#' after its host"),
        ("localhost:5673", "scheme://user:password@host"),
    ],
)
def test_ambiguous_url_is_rejected_with_advice(url: str, what: str) -> None:
    with pytest.raises(ValueError, match=what):
        read_url(url)


@pytest.mark.parametrize(
    ("url", "user", "password", "host", "vhost"),
    [
        ("amqp://ann:p@s:s w%rd@host/v", "ann", "p@s:s w%rd", "host", "v"),
        ("amqp://ann:pw@localhost/team@prod", "ann", "pw", "localhost", "team@prod"),
        ("amqp://127.0.0.1:5672/team@prod", None, None, "127.0.0.1", "team@prod"),
        ("amqp://host/v#1", None, None, "host", "v#1"),
        ("amqp://zoë:ключ@host/größe", "zoë", "ключ", "host", "größe"),
        ("sqs://KEY:a/b+c=@/prefix", "KEY", "a/b+c=", "", "prefix"),
        ("azureservicebus://policy:a/b+c=@space", "policy", "a/b+c=", "space", ""),
        ("memory://client#1/v?", None, None, "client#1", "v?"),
        (" AMQP://host/v\r\n", None, None, "host", "v"),
    ],
)
def test_unambiguous_url_is_accepted(
    url: str, user: str | None, password: str | None, host: str, vhost: str
) -> None:
    parts = read_url(url)
    assert (parts.user, parts.password, parts.host, parts.vhost) == (user, password, host, vhost)


def test_semicolon_in_a_password_or_directory_does_not_split_urls() -> None:
    assert split_urls("amqp://ann:a;b@one/;amqp://ann:c;;d@two/;three") == [
        "amqp://ann:a;b@one/", "amqp://ann:c;;d@two/", "three",
    ]  # fmt: skip
    assert split_urls("file:///jobs;1;file:/jobs;2") == ["file:///jobs;1", "file:/jobs;2"]
    assert split_urls("one;two") == ["one", "two"]
    assert split_urls("amqp://a:b@c;d:e@f//;g") == ["amqp://a:b@c", "d:e@f//", "g"]
    assert split_urls("amqp://one;") == ["amqp://one"]
    assert split_urls("") == [""]
