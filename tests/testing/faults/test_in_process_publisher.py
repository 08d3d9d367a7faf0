"""A default in-process `Connection` learns of a failed publish, as it does over TCP."""

from __future__ import annotations

import pytest

from minibroker_client import Connection
from minibroker_client.exceptions import MessageNacked, RecoverableConnectionError


@pytest.mark.parametrize(
    ("action", "error"), [("nack", MessageNacked), ("lose_publish", RecoverableConnectionError)]
)
def test_discarded_message_raises(broker, action, error):
    getattr(broker.faults.after(publish=1), action)()
    with Connection(broker) as connection, pytest.raises(error):
        connection.SimpleQueue("orders").put(7)
    broker.assert_queue("orders", ready=0)


def test_retry_replaces_a_lost_publish(broker):
    broker.faults.after(publish=1).lose_publish()
    with Connection(broker) as connection:
        connection.SimpleQueue("orders").put(7, retry=True, retry_policy={"interval_start": 0})
        connection.SimpleQueue("orders").put(8)
    broker.assert_queue("orders", bodies=[7, 8])


@pytest.mark.parametrize(
    ("options", "is_reported"), [({}, False), ({"confirm_publish": False}, True)]
)
def test_lint_reports_only_fire_and_forget_as_unconfirmed(broker, options, is_reported):
    with Connection(broker, transport_options=options) as connection:
        connection.SimpleQueue("orders").put(7)
    codes = [each.code for each in broker.lint(also=["unconfirmed-publish"])]
    assert ("unconfirmed-publish" in codes) == is_reported
