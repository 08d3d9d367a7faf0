"""Fixtures that run the client's entry points against a broker on a socket."""

from contextlib import ExitStack

import pytest

from minibroker import Broker
from minibroker.common import advice
from minibroker_client.bridge import forwarding
from minibroker_client.network.amqp import SocketTransport

from ...support.proxy import Proxy
from .runs import Run


@pytest.fixture(autouse=True)
def unlimited_warnings(monkeypatch):
    monkeypatch.setattr(advice, "_warning_counts", {})


@pytest.fixture(scope="module")
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture(scope="module")
def server(broker):
    with broker.listen("127.0.0.1") as server:
        yield server


@pytest.fixture
def new_run(server, monkeypatch):
    """Yield a function that creates a `Run`, which is notified of each attempt on its proxy."""
    runs = {}

    def observed(connect):
        def attempt(transport, address, *arguments):
            if address.port in runs:
                runs[address.port].on_attempt()
            return connect(transport, address, *arguments)

        return attempt

    def create(entry):
        run = Run(entry, stack.enter_context(Proxy(server.port)))
        runs[run.proxy.port] = run
        stack.callback(run.stop)
        return run

    for name in ("connect", "connect_async"):
        monkeypatch.setattr(SocketTransport, name, observed(getattr(SocketTransport, name)))
    monkeypatch.setattr(forwarding, "POLL_INTERVAL", 0.002)
    with ExitStack() as stack:
        yield create
