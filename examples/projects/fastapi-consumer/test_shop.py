from collections.abc import Iterator

import pytest
from fastapi.testclient import TestClient
from minibroker import ManualClock
from minibroker.testing import TestBroker

from shop import app


@pytest.fixture
def client(broker_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    monkeypatch.setenv("AMQP_URL", broker_url)
    with TestClient(app) as client:
        yield client


@pytest.fixture
def number(client: TestClient) -> str:
    """The number of a newly placed order."""
    return str(client.post("/orders").json()["number"])


def test_unpaid_order_is_cancelled_after_30_minutes(
    broker: TestBroker, broker_clock: ManualClock, client: TestClient, number: str
) -> None:
    broker_clock.advance("29m")
    broker.settle()
    assert client.get(f"/orders/{number}").json() == {"state": "open"}
    broker_clock.advance("1m")
    broker.settle()
    assert client.get(f"/orders/{number}").json() == {"state": "cancelled"}
    assert client.post(f"/orders/{number}/payment").status_code == 409


def test_paid_order_is_not_cancelled(
    broker: TestBroker, broker_clock: ManualClock, client: TestClient, number: str
) -> None:
    client.post(f"/orders/{number}/payment")
    broker_clock.advance("30m")
    broker.settle()
    broker.assert_dead_lettered("orders.open", reason="expired", to="orders.due")
    assert client.get(f"/orders/{number}").json() == {"state": "paid"}


def test_order_fails_while_the_broker_is_down(broker: TestBroker, client: TestClient) -> None:
    broker.kill()
    assert client.post("/orders").status_code == 503
    broker.restart()


def test_order_fails_if_the_broker_nacks_the_message(
    broker: TestBroker, client: TestClient
) -> None:
    broker.faults.after(publish=1).nack()
    assert client.post("/orders").status_code == 503
    broker.assert_queue("orders.open", ready=0)
