"""`minibroker serve --history`."""

import pytest

from minibroker.node.options import collect
from minibroker.node.process import BrokerProcess

from .failed_start import startup_error


@pytest.mark.parametrize(
    ("given", "limit"),
    [
        ({}, 10_000),
        ({"history": "500"}, 500),
        ({"history": "0"}, None),
        ({"no_management": "yes"}, None),
        ({"management": "none"}, None),
        ({"management": "none", "history": "500"}, 500),
    ],
)
def test_history_is_on_by_default_with_the_web_ui(given, limit):
    pytest.importorskip("starlette")
    given = {"memory_limit": "off", **given}
    process = BrokerProcess(given, collect(given, {}))
    process.open_broker()
    history = process.broker._message_history
    process.close_broker()
    assert (history and history.limit) == limit


def test_negative_history_is_rejected():
    assert "--history" in startup_error("--history=-1")
