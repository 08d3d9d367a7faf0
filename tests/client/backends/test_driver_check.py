"""A third-party driver is rejected if the client would ignore one of its members."""

from __future__ import annotations

import pytest

from minibroker_client import Connection
from minibroker_client.backends import redis
from minibroker_client.remote import RemoteTransport

from .fake import FEATURES, FakeBackend, FakeDriver


class Wrapper:
    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        return getattr(self.inner, name)

    def lease_expired(self, *arguments):
        return self.inner.lease_expired(*arguments)


@pytest.fixture
def connect(monkeypatch):
    def connect(driver):
        monkeypatch.setattr(redis, "transport", RemoteTransport(lambda _: driver, FEATURES))
        with Connection("redis://127.0.0.1") as connection:
            connection.ensure_connection()  # retries forever after a connection error
            connection.SimpleQueue("jobs").put("job")

    return connect


@pytest.mark.parametrize("name", ["registry", "peers", "missing_queues", "interrupt"])
def test_a_wrapper_must_define_the_optional_members(connect, name):
    driver = FakeDriver(FakeBackend())
    setattr(driver, name, object())
    with pytest.raises(TypeError, match=f"Define `{name}` on the driver itself"):
        connect(Wrapper(driver))
    assert driver.pop_calls("close")


def test_a_wrapper_may_forward_the_required_members(connect):
    backend = FakeBackend()
    connect(Wrapper(FakeDriver(backend)))
    assert len(backend.bodies("jobs")) == 1
