"""Transport options: who reads them, and who is told of those that nobody reads."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from minibroker_client import Connection, aio
from minibroker_client.bridge import BridgeLink
from minibroker_client.exceptions import UsageWarning
from minibroker_client.settings.options import NUMBERS, checked_options, resolved
from minibroker_client.transport import register


def told(url: str, options: dict[str, Any]) -> list[str]:
    with warnings.catch_warnings(record=True) as seen:
        warnings.simplefilter("always")
        Connection(url, transport_options=options).clone()
    assert all(each.filename == __file__ for each in seen)
    return [str(each.message) for each in seen]


def test_a_misspelled_option_is_told_once_with_what_was_meant() -> None:
    assert told("memory://", {"confirm_publsh": True}) == [
        "unknown transport option 'confirm_publsh'; did you mean 'confirm_publish'?"
    ]
    assert told("redis://", {"confirm-publish": True, "leese": 1, "colour": 2}) == [
        "unknown transport option 'confirm-publish'; did you mean 'confirm_publish'?",
        "unknown transport option 'leese'; did you mean 'lease'?",
        "unknown transport option 'colour'",
    ]
    with pytest.warns(UsageWarning, match="did you mean 'recover'") as seen:
        aio.connect("amqp://localhost", transport_options={"recovers": True})
    assert seen[0].filename == __file__
    with pytest.raises(ValueError, match="did you mean 'fsync'"):
        BridgeLink(source="file:a", queue="q", target="memory://b", exchange="",
                   source_options={"fsnyc": "never"})  # fmt: skip


def test_one_program_may_have_the_options_of_all_its_systems() -> None:
    options = {"lease": 5, "fsync": "never", "login_method": "PLAIN", "visibility_timeout": 3600,
               "polling_interval": 1, "global_keyprefix": "app:"}  # fmt: skip
    assert told("memory://", options) == []


def test_options_of_kombu_do_what_they_mean_or_say_why_not() -> None:
    connection = Connection(
        "redis://", transport_options={"socket_connect_timeout": 3, "visibility_timeout": 7}
    )
    address = connection.parameters.address(connection.transport_options)
    assert (address.connect_timeout, address.options["lease"]) == (3, 7)
    assert resolved({"visibility_timeout": 3600})["lease"] == 30
    assert resolved({"visibility_timeout": 3600, "lease": 60})["lease"] == 60
    assert resolved({"peek_lock_seconds": 60})["lease"] == 60
    assert told("sqs://", {"wait_time_seconds": 5}) == [
        "Kombu's transport option 'wait_time_seconds' is ignored: the client waits for messages "
        "without polling"
    ]
    prefix = {"queue_name_prefix": "app-"}
    assert told("sqs://", prefix) == [
        "the transport option 'queue_name_prefix' is ignored without envelope='kombu'"
    ]
    assert told("sqs://", {**prefix, "envelope": "kombu"}) == []


@pytest.mark.parametrize("name", sorted(NUMBERS))
def test_a_number_may_be_a_text_and_what_is_none_is_refused_at_once(name: str) -> None:
    assert Connection("memory://", transport_options={name: " 3\n"}).transport_options[name] == 3
    for wrong in ("3s", "-1", "nan"):
        with pytest.raises(
            ValueError, match=f"{name} must be a non-negative number, got '{wrong}'"
        ):
            Connection("memory://", transport_options={name: wrong})


@pytest.mark.parametrize("name", ["confirm_publish", "create", "deduplicate", "recover", "ssl"])
def test_yes_and_no_may_be_texts_and_another_word_is_refused(name: str) -> None:
    def read(value: str) -> object:
        connection = Connection("sqs://", transport_options={name: value})
        return connection.ssl if name == "ssl" else connection.transport_options[name]

    assert [read(each) for each in ("True", " yes\n", "1")] == [True] * 3
    assert [read(each) for each in ("FALSE", "no", "0", "")] == [False] * 4
    with pytest.raises(ValueError, match=f"{name} must be true or false, got 'ture'"):
        read("ture")


def test_the_values_of_another_transports_options_are_its_own() -> None:
    options = {"create": "lazily", "credit": "auto", "recover": "no"}
    assert checked_options(options, ["carrier-pigeon"]) == {**options, "recover": False}


@pytest.mark.parametrize("where", [Path("shop"), b"amqp://localhost"])
def test_a_url_that_is_no_text_is_named(where: Any) -> None:
    with pytest.raises(TypeError, match="a broker URL must be a str, such as"):
        Connection(where)


@pytest.mark.parametrize("name", ["heartbeat", "connect_timeout"])
def test_seconds_of_a_connection_are_read_alike_wherever_they_stand(name: str) -> None:
    def ways(value: Any) -> list[Callable[[], Connection]]:
        return [
            partial(Connection, "memory://", **{name: value}),
            partial(Connection, "memory://", transport_options={name: value}),
            partial(Connection, f"memory://?{name}={value}"),
        ]

    assert [getattr(make(), name) for make in ways("2.5")] == [2.5] * 3
    for make in ways(-1):
        with pytest.raises(ValueError, match=f"{name} must be .* got '?-1"):
            make()


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"confirm_window": -1}, "confirm_window must be .* got -1"),
        ({"buffer": "outbox"}, "buffer must be True or a dict .* got 'outbox'"),
        ({"buffer": {"max_bytes": "64MB"}}, "max_bytes must be .* got '64MB'"),
        ({"buffer": {"max_messages": None}}, "max_messages must be .* got None"),
    ],
)
def test_what_would_fail_a_later_publish_is_refused_at_once(options: Any, said: str) -> None:
    with pytest.raises(ValueError, match=said):
        Connection("memory://", transport_options=options)


def test_a_transport_of_somebody_else_reads_what_it_likes() -> None:
    register("theirs", "minibroker_client.transport.memory")
    assert told("theirs://", {"colour": "red"}) == []
