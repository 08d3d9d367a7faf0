"""One lease call takes at most `MAX_PREFETCH_BYTES` from a queue, or one larger message."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker_client.backends.mongodb import mongodb_driver
from minibroker_client.remote.driver import DriverError

from ..drivers import bodies, lease, outgoing, put

if TYPE_CHECKING:
    from .conftest import OpenDriver

LIMIT = 100_000
LARGE = b"x" * 35_000
"""Two of these fit into the limit, also in base64."""
UNKNOWN_OPERATOR = {"size": {"$unknown": "$$ROOT"}}


@pytest.fixture(autouse=True)
def small_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mongodb_driver, "MAX_PREFETCH_BYTES", LIMIT)


def test_large_messages_behind_small_ones_are_leased_in_bounded_batches(
    in_each_format: OpenDriver,
) -> None:
    driver = in_each_format()
    put(driver, b"1", b"2", *[LARGE] * 5, b"3")
    batches = [bodies(lease(driver)) for _ in range(3)]
    assert batches == [[b"1", b"2", LARGE, LARGE], [LARGE, LARGE], [LARGE, b"3"]]


def test_a_message_over_the_limit_is_leased_alone_and_in_order(in_each_format: OpenDriver) -> None:
    driver = in_each_format()
    huge = b"x" * 2 * LIMIT
    put(driver, b"1", huge, b"2")
    batches = [lease(driver) for _ in range(3)]
    assert [bodies(each) for each in batches] == [[b"1"], [huge], [b"2"]]
    assert [each.deliveries for [each] in batches] == [0, 0, 0]


def test_the_limit_applies_to_documents_with_a_body_of_any_type(in_each_format: OpenDriver) -> None:
    driver = in_each_format()
    ready = {"queue": "q", "until": 0, "token": ""}
    values = [LARGE.decode(), {"a": LARGE.decode()}, [LARGE], 7]
    field = "payload" if driver.format.expiry_field == "payload" else "body"
    driver.messages.insert_many(
        [{**ready, "seq": at, field: each} for at, each in enumerate(values)]
    )
    assert [len(lease(driver)) for _ in range(2)] == [2, 2]


def test_the_limit_applies_to_expired_messages(in_each_format: OpenDriver) -> None:
    driver = in_each_format()
    driver.put([outgoing(LARGE)._replace(expires=5)] * 3)
    expired = driver.lease_expired("q", 10, 5)
    assert (len(expired.leased), expired.next_expiry) == (2, 5)


def test_leasing_works_on_a_server_that_cannot_report_sizes(
    open_driver: OpenDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mongodb_driver, "DOCUMENT_SIZE", UNKNOWN_OPERATOR)
    driver = open_driver()
    put(driver, b"1", b"2", b"3")
    assert [bodies(lease(driver, 2)) for _ in range(2)] == [[b"1", b"2"], [b"3"]]


def test_a_later_server_error_does_not_disable_the_limit(
    open_driver: OpenDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = open_driver()
    put(driver, *[LARGE] * 5)
    lease(driver)
    monkeypatch.setattr(mongodb_driver, "DOCUMENT_SIZE", UNKNOWN_OPERATOR)
    with pytest.raises(DriverError):
        lease(driver)
