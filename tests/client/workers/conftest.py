from concurrent.futures import ThreadPoolExecutor

import pytest

from minibroker.testing import TestBroker
from minibroker_client.workers.jobs import reports

from .flavours import Flavour, Gate


@pytest.fixture
def broker(request):
    profile = getattr(request, "param", "rabbitmq-4.3")
    with TestBroker(profile=profile, strict=True, expected_errors=BaseException) as broker:
        yield broker


@pytest.fixture
def pool():
    with ThreadPoolExecutor(16) as pool:
        yield pool


@pytest.fixture(params=["blocking", "asyncio"])
def flavour(request, broker, pool):
    with Flavour(request.param) as flavour:
        yield flavour


@pytest.fixture
def gate(flavour):
    gate = Gate()
    yield gate
    gate.open()


@pytest.fixture
def quick_reports(monkeypatch):
    monkeypatch.setattr(reports, "REPORT_INTERVAL", 0.005)


@pytest.fixture
def serve(flavour, broker):
    """Return a function that starts a worker with one handler."""

    def start(function, queue="jobs", concurrency=1, **options):
        worker = flavour.worker(broker.url, concurrency=concurrency)
        worker.handler(queue, **options)(function)
        worker.start()
        return worker

    return start


@pytest.fixture
def rpc(flavour, broker):
    return flavour.rpc(broker.url)
