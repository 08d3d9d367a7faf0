"""The options of an MQTT source or target, and the link settings that MQTT does not support."""

from __future__ import annotations

from typing import Any

import pytest

from minibroker_client.bridge import Bridge, BridgeLink, LinkError
from minibroker_client.bridge.mqtt.settings import Settings, settings_of

from .conftest import address, address_of

URL = "mqtt://127.0.0.1:1/"


def source(**settings: Any) -> BridgeLink:
    defaults = {"name": "down", "source": URL, "queue": "s/+/t", "target": "memory://m"}
    return BridgeLink(**{**defaults, "exchange": "", **settings})


def target(**settings: Any) -> BridgeLink:
    defaults = {"name": "up", "source": "memory://m", "queue": "q", "target": URL, "exchange": ""}
    return BridgeLink(**{**defaults, **settings})


def source_settings(**settings: Any) -> Settings:
    return settings_of(address_of(source(**settings), "from"))


def target_settings(**settings: Any) -> Settings:
    return settings_of(address_of(target(**settings), "to"))


def test_a_source_has_a_stable_and_unique_client_id() -> None:
    parsed = source_settings()
    assert parsed.client_id == source_settings(confirm_window=7).client_id
    assert parsed.client_id.startswith("minibroker-down-")
    others = [source_settings(name="d/own"), source_settings(queue="s/#")]
    assert len({parsed.client_id, *(other.client_id for other in others)}) == 3
    assert source_settings(source_options={"client_id": "mine"}).client_id == "mine"
    assert (parsed.topic_filter, source_settings(confirm_window=7).window) == ("s/+/t", 14)
    assert source_settings(confirm_window=40000).window == 65535


def test_options_come_from_the_url_or_the_link() -> None:
    by_url = target_settings(target=f"{URL}?protocol=3.1.1&prefix=site/7/&retain=true")
    options = {"protocol": "3.1.1", "prefix": "site/7", "retain": True}
    assert by_url == target_settings(target_options=options)
    assert (by_url.protocol, by_url.prefix, by_url.retain) == ("3.1.1", "site/7", True)
    assert source_settings(source_options={"state_expiry": 60}).state_expiry == 60
    assert source_settings().state_expiry == 2**32 - 1


def test_the_prefix_is_prepended_to_the_filter() -> None:
    assert source_settings(source=f"{URL}?prefix=site").topic_filter == "site/s/+/t"


def test_mqtts_uses_tls() -> None:
    assert target_settings(target="mqtts://127.0.0.1:1/").ssl is True
    assert target_settings(target_options={"ssl": {"ca_certs": "c"}}).ssl == {"ca_certs": "c"}
    assert not target_settings().ssl


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"protocol": 4}, "protocol must be '5' or '3.1.1', got 4"),
        ({"prefix": 7}, "prefix must be a string, got 7"),
        ({"prefix": "a/#"}, "cannot contain '#'"),
        ({"retain": "maybe"}, "retain must be true or false, got 'maybe'"),
        (
            {"state_expiry": -1},
            "state_expiry must be a whole number of seconds up to 4294967295, got -1",
        ),
        ({"ssl": 7}, "ssl must be a boolean or a table, got 7"),
        ({"qos": 2}, "unknown transport option 'qos'"),
    ],
)
def test_an_invalid_option_is_rejected_before_connecting(
    options: dict[str, Any], text: str
) -> None:
    for link, side in ((source, "source_options"), (target, "target_options")):
        with pytest.raises(LinkError, match=text):
            link(**{side: options})


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"queue": "a/#/b"}, "topic filter"),
        ({"queue": "$share/g/a"}, "shared subscription"),
        ({"queue_arguments": {}}, "no queues to declare"),
        ({"unfit": "dead-letter"}, "unfit: an MQTT source does not support dead-lettering"),
        ({"unroutable": "dead-letter"}, "unroutable: an MQTT source"),
        ({"source": f"{URL}vhost"}, "no virtual hosts"),
        ({"source": f"{URL}?colour=red"}, "unknown option 'colour'"),
        (
            {"source": f"{URL}?ssl_ca_cert=x"},
            "'ssl_ca_cert' for mqtt://; did you mean 'ssl_ca_certs'",
        ),
        (
            {"source": f"{URL}?protocol=3.1.1", "match_headers": {"a": 1}},
            "match_headers would filter out and delete every message",
        ),
        ({"source": f"{URL}?retian=1"}, "'retian' for mqtt://; did you mean 'retain'"),
    ],
)
def test_a_source_rejects_unsupported_settings(settings: dict[str, Any], text: str) -> None:
    with pytest.raises(LinkError, match=text):
        source(**settings)


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"exchange": "logs"}, "exchange 'logs': MQTT has no exchanges"),
        ({"confirm_window": 65536}, "at most 65535"),
    ],
)
def test_a_target_rejects_unsupported_settings(settings: dict[str, Any], text: str) -> None:
    with pytest.raises(LinkError, match=text):
        target(**settings)
    assert target_settings(exchange="amq.topic") == target_settings()


def test_bidirectional_links_require_mqtt_5() -> None:
    url = f"{URL}?protocol=3.1.1"
    with pytest.raises(LinkError, match="has no headers"):
        Bridge(source(source=url), target(target=url))
    Bridge(source(source=url), target())


def test_a_connection_without_a_link_is_rejected() -> None:
    with pytest.raises(
        ValueError, match=r"source or target of a bridge, see docs/embedding/bridges\.md"
    ):
        settings_of(address(URL))
