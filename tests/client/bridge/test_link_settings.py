"""Link settings: defaults, invalid values, misspelled names and conflicts."""

from __future__ import annotations

import sys
from typing import Any

import pytest

from minibroker_client.bridge import BridgeLink, LinkError
from minibroker_client.lifecycle.reconnect import Backoff
from minibroker_client.transport import register
from minibroker_client.transport.base import Capabilities

DEFAULTS: dict[str, Any] = {
    "source": "memory://a", "queue": "q", "target": "memory://b", "exchange": "e",
}  # fmt: skip
NAMED = {**DEFAULTS, "name": "up", "exchange": ""}


def test_the_default_name_is_derived_from_queue_exchange_and_urls() -> None:
    named = BridgeLink(**DEFAULTS)
    assert named.name.startswith("q->e-")
    assert named.name == BridgeLink(**DEFAULTS).name
    assert BridgeLink(**{**DEFAULTS, "exchange": ""}).name.startswith("q->default-")
    assert named.name != BridgeLink(**{**DEFAULTS, "target": "memory://c"}).name
    assert BridgeLink(**DEFAULTS, name="up").name == "up"


class NoConfirmTransport:
    """A transport without publisher confirms."""

    default_port = None
    capabilities = Capabilities(exchange_types=frozenset({"direct"}))


transport = NoConfirmTransport()


def test_a_target_without_confirms_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "unconfirming", sys.modules[__name__])
    register("unconfirming", "unconfirming")
    assert BridgeLink(**{**DEFAULTS, "source": "unconfirming://a"}).queue == "q"
    with pytest.raises(
        LinkError, match="to: unconfirming://a/+ does not support publisher confirms"
    ):
        BridgeLink(**{**DEFAULTS, "target": "unconfirming://a"})


@pytest.mark.parametrize(
    ("setting", "value", "error_text"),
    [
        ("name", 3, "name must be a string, got 3"),
        ("queue", "", "queue must be a queue name, got ''"),
        ("queue", None, "queue must be a queue name, got None"),
        ("exchange", None, "exchange must be an exchange name, got None"),
        ("routing_key", 5, "routing_key must be a string, got 5"),
        ("source", "", "from must be a URL, got ''"),
        ("source", 7, "from must be a URL, got 7"),
        ("target", "nonsense://x", "to: no transport for URL scheme 'nonsense'"),
        ("routing_keys", ["a"], "routing_keys must be a table, got ['a']"),
        ("routing_keys", {"a": 1}, "routing_keys must be a table of strings, got {'a': 1}"),
        ("match_headers", 1, "match_headers must be a table, got 1"),
        ("queue_arguments", 1, "queue_arguments must be a table, got 1"),
        ("deny_headers", "x-a", "deny_headers must be a list of strings, got 'x-a'"),
        ("opposite", [1], "opposite must be a list of strings, got [1]"),
        ("allow_headers", 5, "allow_headers must be a list of strings, got 5"),
        ("opposite", None, "opposite must be a list of strings, got None"),
        (
            "bindings",
            {"e": [1]},
            "bindings must be a table of strings or lists of strings, got {'e': [1]}",
        ),
        ("declare", 1, "declare must be true, false or a list of 'from' and 'to', got 1"),
        ("source", [7], "from must be a URL, got [7]"),
        ("rate", 0, "rate must be greater than 0, got 0"),
        ("rate", "fast", "rate must be a non-negative number, got 'fast'"),
        ("lag_interval", 0, "lag_interval must be greater than 0, got 0"),
        ("burst", 0.5, "burst must be a number of at least 1, got 0.5"),
        ("confirm_window", 0, "confirm_window must be an integer of at least 1, got 0"),
        ("confirm_window", 1.5, "confirm_window must be an integer of at least 1, got 1.5"),
        ("interval_max", -1, "interval_max must be a non-negative number, got -1"),
        ("jitter", 2, "jitter must be between 0 and 1, got 2"),
        ("jitter", True, "jitter must be a non-negative number, got True"),
        ("unroutable", "burn", "unroutable must be one of retry, drop, dead-letter, got 'burn'"),
        ("unfit", "", "unfit must be one of retry, drop, dead-letter, got ''"),
    ],
)
def test_an_invalid_setting_is_reported_with_its_value(
    setting: str, value: object, error_text: str
) -> None:
    with pytest.raises(LinkError, match="^link ") as caught:
        BridgeLink(**{**DEFAULTS, setting: value})
    assert error_text in str(caught.value)


def test_burst_defaults_to_a_tenth_of_the_rate() -> None:
    assert BridgeLink(**DEFAULTS, rate=50)._burst_size() == 5
    assert BridgeLink(**DEFAULTS, rate=2)._burst_size() == 1
    assert BridgeLink(**DEFAULTS, rate=2, burst=9)._burst_size() == 9


def test_retry_delays_follow_the_settings() -> None:
    link = BridgeLink(
        **DEFAULTS, interval_start=1, interval_step=2, interval_max=4, jitter=0
    )  # fmt: skip
    waits = iter(Backoff(link._retry_settings()).next_delay, None)
    assert [next(waits) for _ in range(4)] == [1, 3, 4, 4]


@pytest.mark.parametrize(
    ("settings", "error_text"),
    [
        (
            {"interval_start": 9, "interval_max": 5},
            "interval_start (9) must not exceed interval_max (5)",
        ),
        (
            {"declare": False, "bindings": {"e": "k"}},
            "bindings cannot be used with declare = false",
        ),
        ({"queue_arguments": {"x-max-lenght": 1}}, "'x-max-lenght'; did you mean 'x-max-length'?"),
        ({"queue_arguments": {"max_length": 1}}, "'max_length'; did you mean 'x-max-length'?"),
        ({"queue_arguments": {"x-overflow": "reject"}}, "invalid arg 'x-overflow' for queue 'q'"),
        ({"queue_arguments": {"x-queue-type": "stream"}}, "a stream cannot be a source"),
        (
            {"queue_arguments": {"x-dead-letter-exchange": ""}, "unfit": "dead-letter"},
            "dead-lettered messages would return to 'q'",
        ),
        ({"target_options": {"sssl": True}}, "to: unknown transport option 'sssl'"),
        ({"source_options": {"colour": 1}}, "from: unknown transport option 'colour'"),
        (
            {"target": "amqps://h/", "target_options": {"ssl": {"ca_cert": "x"}}},
            "to: unknown TLS option 'ca_cert'; did you mean 'ca_certs'?",
        ),
    ],
)
def test_conflicting_or_unknown_settings_are_rejected_by_name(
    settings: dict[str, Any], error_text: str
) -> None:
    with pytest.raises(LinkError, match="^link 'up': ") as caught:
        BridgeLink(**{**NAMED, **settings})
    assert error_text in str(caught.value)


@pytest.mark.parametrize(
    "settings",
    [
        {"interval_max": 0.1},
        {"queue_arguments": {"x-plugin": 1, "x-max-length": 9, "x-overflow": "drop-head"}},
        {"target_options": {"lease": 9, "ssl": False}},
        {
            "queue_arguments": {
                "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "unfit",
            },
            "unfit": "dead-letter",
        },
    ],
)  # fmt: skip
def test_valid_combinations_are_accepted(settings: dict[str, Any]) -> None:
    assert BridgeLink(**{**NAMED, **settings}).name == "up"


def test_a_misspelled_setting_gets_a_suggestion() -> None:
    with pytest.raises(TypeError, match="'confirm_windw'; did you mean 'confirm_window'"):
        BridgeLink(**NAMED, confirm_windw=3)
