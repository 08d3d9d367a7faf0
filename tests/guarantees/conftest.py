"""The fixtures for the tests of docs/guarantees.md: see test_page.py."""

import pytest

from minibroker import Broker

from ..support.platforms import WINDOWS
from .brokers import KINDS, open_broker


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param


@pytest.fixture
def data(request):
    """Return a data directory whose path is short enough for a Unix socket."""
    return request.getfixturevalue("tmp_path" if WINDOWS else "short_tmp_path") / "data"


@pytest.fixture
def url(kind, data):
    with open_broker(kind, data) as url:
        yield url


@pytest.fixture
def other():
    """Yield the URL of a bridge's other end, which no failure affects."""
    with Broker() as broker:
        yield broker.listen().url
