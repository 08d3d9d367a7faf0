"""Connection timeouts and retries, which also apply to the first connection."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Channel, Connection, Queue, pools
from minibroker_client.connection import ConnectionPool
from minibroker_client.exceptions import OperationalError

from ..support.platforms import requires

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker_client.transport.base import Address

REFUSED = 0.0
SILENT = float("inf")


class Network:
    """A simulated clock and hosts that refuse connections, time out or accept them."""

    def __init__(self) -> None:
        self.now = 0.0
        self.tried: list[tuple[str | None, float]] = []
        """The hostname and time of each connection attempt."""
        self.fails_after: dict[str | None, float] = {}
        """Seconds until an attempt fails, by hostname. Unlisted hosts accept connections."""
        self.available_at = float("inf")
        """The time from which all hosts accept connections."""

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def connection(self, url: str = "memory://a", **settings: Any) -> Connection:
        """Return a connection that uses this network."""
        connection = Connection(url, **settings)
        self.attach(connection)
        return connection

    def attach(self, connection: Connection) -> None:
        """Make an existing connection use this network and its clock."""
        connection.sleep = self.sleep
        connection.monotonic = lambda: self.now
        own: Any = type(connection)._transport_of
        simulated: Any = partial(_SimulatedTransport, self)
        connection._transport_of = lambda scheme: simulated(own(scheme))
        connection._engine.transport = connection._transport_of("memory")

    def time_to_fail(self, call: Callable[[], Any]) -> float:
        """Assert that a call fails to connect, and return its duration in simulated seconds."""
        start = self.now
        with pytest.raises((OperationalError, OSError)):
            call()
        return round(self.now - start, 3)


class _SimulatedTransport:
    def __init__(self, network: Network, real: Any) -> None:
        self.network, self.real = network, real
        self.capabilities = real.capabilities

    def connect(self, address: Address) -> Any:
        network = self.network
        network.tried.append((address.hostname, round(network.now, 3)))
        fails_after = network.fails_after.get(address.hostname)
        if fails_after is None or network.now >= network.available_at:
            return self.real.connect(address)
        assert address.connect_timeout is not None
        network.now += min(fails_after, address.connect_timeout)
        raise TimeoutError("silent") if fails_after else ConnectionRefusedError("refused")


@pytest.fixture
def network() -> Network:
    return Network()


@pytest.fixture
def down(network: Network) -> Network:
    network.fails_after["a"] = REFUSED
    return network


@pytest.mark.parametrize(
    ("policy", "seconds"),
    [
        ({"max_retries": 2, "interval_start": 0.1, "interval_step": 0}, 0.2),
        ({"max_retries": 10, "interval_start": 1, "interval_step": 0}, 10),
        ({"max_retries": 3, "interval_start": 1, "interval_step": 2, "interval_max": 9}, 9),
        ({"max_retries": 0}, 0),
    ],
)
def test_a_retry_policy_applies_to_the_first_connection(
    down: Network, policy: dict[str, Any], seconds: float
) -> None:
    connection = down.connection()
    producer = connection.Producer()
    assert seconds == down.time_to_fail(
        lambda: producer.publish(1, routing_key="q", retry=True, retry_policy=policy)
    )
    assert len(down.tried) == policy["max_retries"] + 1
    assert seconds == down.time_to_fail(connection.autoretry(print, **policy))


def test_transport_options_configure_connection_retries(down: Network) -> None:
    def time_to_fail(**options: Any) -> float:
        return down.time_to_fail(lambda: down.connection(transport_options=options).default_channel)

    many_retries = {"max_retries": 10, "interval_start": 1, "interval_step": 0}
    assert time_to_fail(**many_retries) == 10
    assert time_to_fail(**many_retries, connect_retries_timeout=3) == 3
    assert time_to_fail(connect_retries_timeout=12) == 12
    assert time_to_fail(interval_start=0.1) == time_to_fail() == 5


def test_connect_timeout_applies_per_attempt_and_by_default_overall(
    network: Network,
) -> None:
    network.fails_after["a"] = SILENT
    for seconds in (0.5, 7):
        connection = network.connection(connect_timeout=seconds)
        assert network.time_to_fail(lambda: connection.default_channel) == seconds  # noqa: B023 -- called in this iteration
        assert network.time_to_fail(connection.connect) == seconds
    policy: dict[str, Any] = {"max_retries": 2, "interval_start": 1, "interval_step": 0}
    connection = network.connection(connect_timeout=2)
    assert network.time_to_fail(lambda: connection.ensure_connection(**policy)) == 2 + 1 + 2 + 1 + 2


@pytest.mark.parametrize("how", [REFUSED, SILENT])
@pytest.mark.parametrize("seconds", [1, 12])
@pytest.mark.parametrize("retry", [False, True])
def test_the_timeout_of_a_publish_bounds_the_first_connection(
    network: Network, how: float, seconds: float, retry: bool
) -> None:
    network.fails_after["a"] = how
    producer = network.connection().Producer()
    time_to_fail = network.time_to_fail(
        lambda: producer.publish(1, routing_key="q", timeout=seconds, retry=retry)
    )
    assert seconds <= time_to_fail <= seconds + 0.25


def test_connection_time_is_deducted_from_the_publish_timeout(
    down: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    given: list[Any] = []
    monkeypatch.setattr(Channel, "_publish_record", lambda _, *args: given.append(args[-2]))
    down.available_at = 3
    with down.connection(transport_options={"interval_start": 4}) as connection:
        connection.Producer().publish(1, routing_key="q", timeout=10)
    assert given == [6]


def test_a_broker_that_starts_during_retries_gets_the_message_once(down: Network) -> None:
    down.available_at = 7
    policy = {"max_retries": 20, "interval_start": 1, "interval_step": 0}
    with down.connection() as connection:
        delays: list[float] = []
        producer = connection.Producer()
        producer.publish(
            "late", routing_key="q", declare=[Queue("q")], retry=True,
            retry_policy={**policy, "errback": lambda _, wait: delays.append(wait)},
        )  # fmt: skip
        assert delays == [1] * 7
        assert connection.SimpleQueue("q").qsize() == 1


@pytest.mark.parametrize("how", [REFUSED, SILENT])
def test_each_alternate_is_tried_within_the_policy(network: Network, how: float) -> None:
    network.fails_after.update(a=how, b=how)
    uses: tuple[Callable[[Connection], Any], ...] = (
        lambda connection: connection.default_channel,
        lambda connection: connection.connect(),
        lambda connection: connection.ensure_connection(timeout=3),
        lambda connection: connection.ensure_connection(max_retries=0),
        lambda connection: connection.Producer().publish(1, exchange="amq.direct", timeout=3),
        lambda connection: connection.Producer().publish(
            1, exchange="amq.direct", retry=True, retry_policy={"max_retries": 1}
        ),
    )
    for use in uses:
        network.tried.clear()
        with network.connection("memory://a;memory://b;memory://c") as connection:
            use(connection)
            assert [host for host, _ in network.tried] == ["a", "b", "c"]


def test_producers_from_a_pool_and_simple_queues_connect_by_the_same_rules(
    down: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    policy = {"max_retries": 2, "interval_start": 0.5, "interval_step": 0}
    connection = down.connection()
    real_new = ConnectionPool.new

    def new(pool: ConnectionPool) -> Connection:
        created = real_new(pool)
        down.attach(created)
        return created

    monkeypatch.setattr(ConnectionPool, "new", new)
    with pools.producers[connection].acquire(block=True) as producer:
        assert (
            down.time_to_fail(
                lambda: producer.publish(1, routing_key="q", retry=True, retry_policy=policy)
            )
            == 1
        )
    pools.reset()
    down.available_at = down.now
    with connection.SimpleQueue("q") as queue:
        connection.collect()
        down.available_at = float("inf")
        assert down.time_to_fail(lambda: queue.put(1, retry=True, retry_policy=policy)) == 1


@pytest.fixture(autouse=True)
def _reset_pools() -> Iterator[None]:
    yield
    pools.reset()


@pytest.mark.parametrize(
    "url",
    ["file:///var/a;b", pytest.param("amqp+unix:///run/a%3Bb", marks=requires("Unix sockets"))],
)
def test_a_copy_of_a_connection_keeps_a_path_with_a_semicolon(url: str) -> None:
    connection = Connection(url)
    assert (connection.clone().hostname, connection.clone().alt) == (connection.hostname, [])
