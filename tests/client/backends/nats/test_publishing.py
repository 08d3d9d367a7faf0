from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.nats import streams
from minibroker_client.backends.nats.streams import stream_names

from ..drivers import declare, outgoing

if TYPE_CHECKING:
    from minibroker_client.backends.nats import NatsDriver

    from .conftest import PlainClient


def test_rejected_messages_do_not_affect_the_rest_of_the_batch(
    driver: NatsDriver,
) -> None:
    large = b"x" * (driver.features.max_message_size + 1)
    batch = [outgoing(b"1"), outgoing(large), outgoing(b"2"), outgoing(b"3", "nowhere")]
    answer = driver.put(batch)
    assert [each.place for each in answer.refused] == [1, 3]
    assert "max_payload is" in answer.refused[0].reason
    assert "does not exist" in answer.refused[1].reason
    assert [each.message.body for each in driver.lease([("q", 9)], 1)] == [b"1", b"2"]


def test_put_returns_the_current_topology_version(
    driver: NatsDriver,
) -> None:
    before = driver.put([outgoing()]).version
    driver.topology.add("key", "value")
    assert driver.put([outgoing()]).version == driver.topology.version() != before


def test_a_full_stream_rejects_messages_temporarily(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    names = stream_names("small", driver.prefix)
    settings = {"subjects": [names.subject], "retention": "workqueue", "max_msgs": 1}
    plain_client.call(plain_client.stream.add_stream(name=names.stream, discard="new", **settings))
    declare(driver, "small")
    [refused] = driver.put([outgoing(b"1", "small"), outgoing(b"2", "small")]).refused
    assert (refused.place, refused.full) == (1, True)
    assert "maximum messages exceeded" in refused.reason


def test_a_delay_longer_than_the_retention_is_rejected(
    driver: NatsDriver, plain_client: PlainClient
) -> None:
    names = stream_names("short", driver.prefix)
    settings = {"subjects": [names.subject], "retention": "workqueue", "max_age": 60}
    plain_client.call(plain_client.stream.add_stream(name=names.stream, **settings))
    declare(driver, "short")
    batch = [outgoing(queue="short")._replace(delay=delay) for delay in (0, 59_999, 60_000)]
    [refused] = driver.put(batch).refused
    assert refused.place == 2
    assert "deletes messages in queue 'short' after 60 s" in refused.reason


@pytest.mark.parametrize(("silent", "reasons"), [(2, []), (9, ["queue 'q' has no leader in NATS"])])
def test_a_publish_is_retried_during_a_leader_change(
    driver: NatsDriver, monkeypatch: pytest.MonkeyPatch, silent: int, reasons: list[str]
) -> None:
    monkeypatch.setattr(streams, "RETRY_DELAYS", (0.0, 0.0, 0.0))
    wire = driver._wire
    ask, left = wire.request_all, [silent]

    async def answered(requests: Any) -> Any:
        if requests[0][0].startswith("$JS") or not left[0]:
            return await ask(requests)
        left[0] -= 1
        no_responders = SimpleNamespace(headers={"Status": "503"}, reply="", data=b"")
        return [no_responders for _ in requests]

    monkeypatch.setattr(wire, "request_all", answered)
    refused = driver.put([outgoing(b"1")]).refused
    assert [(each.reason, each.full) for each in refused] == [(reason, True) for reason in reasons]
    assert driver.size("q") == 1 - len(reasons)
