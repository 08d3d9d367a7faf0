"""Connecting to Redis: URLs, options, Unix sockets and Sentinel."""

from __future__ import annotations

import os
import socket
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest
import redis

from minibroker_client import Connection, exceptions
from minibroker_client.backends.redis import RedisDriver, clients, master, transport
from minibroker_client.exceptions import OperationalError
from minibroker_client.remote.driver import DriverError
from minibroker_client.transport import get_transport

from ....support.platforms import skip_under_wine
from ....support.ports import free_ports
from ....support.servers.backends import RedisServer
from ..drivers import bodies, declare, put
from .conftest import lease

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from minibroker_client.transport.base import Address

    from .conftest import OpenDriver


@pytest.fixture
def client_arguments(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Record the arguments passed to redis-py, and prevent it from connecting."""
    recorded: dict[str, Any] = {}

    class Recorder(redis.Redis):
        def __init__(self, **named: Any) -> None:
            recorded.update(named)
            super().__init__(**named)

    monkeypatch.setattr(redis, "Redis", Recorder)
    monkeypatch.setattr(master, "execute", lambda _, *commands: [{}] * len(commands))
    return recorded


class SocketRedis(RedisServer):
    """Redis that also listens on a Unix socket."""

    def _command(self) -> Sequence[str | Path]:
        return [*super()._command(), "--unixsocket", self.directory / "r.sock"]


class Sentinel(RedisServer):
    """A Redis Sentinel that monitors the given masters, each a name with a port."""

    ready = "Sentinel ID is"

    def __init__(self, directory: Path, **masters: int) -> None:
        directory.mkdir()
        super().__init__(directory)
        self.masters = masters

    def _command(self) -> Sequence[str | Path]:
        config = self.directory / "sentinel.conf"
        lines = [f"sentinel monitor {name} {self.host} {port} 1\n" for name, port in
                 self.masters.items()]  # fmt: skip
        config.write_text(f"port {self.port}\nbind {self.host}\n{''.join(lines)}")
        return [self._program(), config, "--sentinel"]


@pytest.fixture
def server(third_party_server: None, short_tmp_path: Path) -> Iterator[SocketRedis]:
    with SocketRedis(short_tmp_path) as server:
        if server.service:
            pytest.skip("a real service has its own addresses")
        yield server


def round_trip(url: str, **options: Any) -> Any:
    """Publish and consume a message, and return its payload."""
    with Connection(url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q")
        queue.put("hello")
        message = queue.get(timeout=10)
        message.ack()
        return message.payload


def test_both_schemes_select_this_transport() -> None:
    assert get_transport("redis") is transport
    assert get_transport("rediss") is transport
    assert transport.default_port == 6379


@pytest.mark.parametrize(("virtual_host", "number"), [("/", 0), ("", 0), ("3", 3), ("/3", 3)])
def test_the_virtual_host_is_the_number_of_the_database(
    address: Address, client_arguments: dict[str, Any], virtual_host: str, number: int
) -> None:
    RedisDriver(replace(address, virtual_host=virtual_host)).close()
    assert client_arguments["db"] == number


@pytest.mark.parametrize("name", ["orders", "-1", "1.5"])
def test_a_non_numeric_virtual_host_is_rejected_by_name(address: Address, name: str) -> None:
    with pytest.raises(ValueError, match=f"database number, .* not '{name}'"):
        RedisDriver(replace(address, virtual_host=name))


def test_databases_are_isolated(address: Address, open_driver: OpenDriver) -> None:
    first = open_driver()
    declare(first)
    other = RedisDriver(replace(address, virtual_host="1"))
    declare(other)
    put(other, b"in 1")
    assert lease(first) == []
    assert bodies(lease(other)) == [b"in 1"]
    other.client.flushdb()
    other.close()


def test_credentials_and_connect_timeout_are_passed_to_redis_py(
    address: Address, client_arguments: dict[str, Any]
) -> None:
    RedisDriver(replace(address, userid="me", password="secret", connect_timeout=7)).close()
    assert (client_arguments["username"], client_arguments["password"]) == ("me", "secret")
    assert client_arguments["socket_connect_timeout"] == 7
    assert "ssl" not in client_arguments


@pytest.mark.parametrize(
    ("scheme", "ssl", "expected"),
    [
        ("rediss", False, {"ssl": True, "ssl_check_hostname": True}),
        ("valkeys", False, {"ssl": True, "ssl_check_hostname": True}),
        ("valkey", False, {}),
        ("redis", True, {"ssl": True, "ssl_check_hostname": True}),
        (
            "rediss",
            {"ca_certs": __file__, "ssl_check_hostname": False},
            {"ssl": True, "ssl_ca_certs": __file__, "ssl_check_hostname": False},
        ),
    ],
)
def test_tls_is_enabled_by_the_scheme_or_the_option_and_accepts_settings(
    address: Address,
    client_arguments: dict[str, Any],
    scheme: str,
    ssl: Any,
    expected: dict[str, Any],
) -> None:
    RedisDriver(replace(address, transport=scheme, ssl=ssl)).close()
    assert {
        name: value for name, value in client_arguments.items() if name.startswith("ssl")
    } == expected


def test_the_lease_and_prefix_options_are_applied(open_driver: OpenDriver) -> None:
    driver = open_driver(lease="2.5")
    assert driver.lease_seconds == 2.5
    assert open_driver().lease_seconds == 30
    declare(driver)
    assert driver.client.exists(f"{driver.prefix}:{{q}}")


def test_an_unreachable_server_raises_driver_error(address: Address) -> None:
    nowhere = replace(address, port=free_ports(1)[0])
    with pytest.raises(DriverError, match="^Redis: "):
        RedisDriver(nowhere)
    url = f"redis://127.0.0.1:{nowhere.port}/0"
    with pytest.raises(exceptions.ConnectionForced, match="Redis"), Connection(url) as connection:
        connection.connect()


def test_a_unix_socket_url_may_use_celerys_or_redis_pys_form(server: SocketRedis) -> None:
    path = os.path.relpath(server.directory / "r.sock", "/")
    for form in ("redis+socket:///{}?virtual_host=3", "unix:///{}?db=3", "redis+unix:///{}?db=3"):
        assert round_trip(form.format(path)) == "hello"
    redis = pytest.importorskip("redis")
    with redis.Redis(host=server.host, port=server.port, db=3) as client:
        assert client.dbsize() > 0


def test_sentinel_selects_the_master(server: SocketRedis, tmp_path: Path) -> None:
    with Sentinel(tmp_path / "one", main=server.port) as one:
        url = f"sentinel://{one.host}:{one.port}"
        assert round_trip(f"{url}/3") == "hello"
        assert round_trip(url, master_name="main", sentinel_kwargs={}) == "hello"
        # If a Sentinel does not respond, the client tries the next one.
        assert round_trip(f"sentinel://{one.host}:1;{url}") == "hello"
        with pytest.raises(OperationalError, match="No master found for 'other'"):
            round_trip(url, master_name="other", max_retries=0)
    with Sentinel(tmp_path / "two", a=server.port, b=server.port + 1) as two:
        with pytest.raises(ValueError, match="monitors a, b: select a master with .*'master_name'"):
            round_trip(f"sentinel://{two.host}:{two.port}")
        assert round_trip(f"sentinel://{two.host}:{two.port}", master_name="a") == "hello"


@pytest.mark.integration
@skip_under_wine("Wine 8 rejects the TCP keepalive options that redis-py sets")
def test_the_publish_timeout_covers_connecting_to_a_server_that_does_not_reply(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(clients, "SOCKET_TIMEOUT", 3600)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        connection = Connection(f"redis://127.0.0.1:{silent.getsockname()[1]}/0")
        with pytest.raises(OperationalError, match="Timeout"):
            connection.Producer().publish("hello", routing_key="q", timeout=0.1)
