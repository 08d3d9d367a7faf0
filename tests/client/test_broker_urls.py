"""Parsing and formatting broker URLs."""

from __future__ import annotations

import re
import ssl
import traceback

import pytest

from minibroker_client import Connection, aio, parse_url
from minibroker_client.bridge import BridgeLink
from minibroker_client.network.dialling import tls_context
from minibroker_client.settings.parameters import Parameters

from ..support.platforms import requires


class Embedded:
    def connect(self, vhost: str = "/", user: str = "guest") -> None:
        """Do nothing. The tests only require this method to exist."""


def test_parse_url_returns_kombus_keys() -> None:
    assert parse_url("amqp://me:s%20ecret@Host:5673/v%2Fhost?heartbeat=2.5&connect_timeout=1") == {
        "transport": "amqp", "hostname": "Host", "port": 5673, "userid": "me",
        "password": "s ecret", "virtual_host": "v/host", "heartbeat": 2.5, "connect_timeout": 1.0,
    }  # fmt: skip


@pytest.mark.parametrize(
    ("url", "virtual_host"),
    [("memory://a", None), ("memory://a/", None), ("memory://a//", "/"), ("memory://a/b", "b")],
)
def test_the_path_without_its_first_slash_is_the_virtual_host(
    url: str, virtual_host: str | None
) -> None:
    assert parse_url(url)["virtual_host"] == virtual_host


def test_names_keep_their_case_and_addresses_their_colons() -> None:
    assert parse_url("memory://MyName")["hostname"] == "MyName"
    assert parse_url("memory://")["hostname"] == ""
    assert parse_url("amqp://[::1]:5672/")["hostname"] == "::1"


def test_an_unknown_query_parameter_is_rejected() -> None:
    with pytest.raises(ValueError, match="'colour' in broker URL; available: .*connect_timeout"):
        parse_url("memory://?colour=red")
    with pytest.raises(
        ValueError, match="'ssl_ca_cert' in broker URL; did you mean 'ssl_ca_certs'"
    ):
        parse_url("amqps://h/?ssl_ca_cert=ca.pem")
    with pytest.raises(ValueError, match="heartbeat must be a non-negative number, got 'often'"):
        parse_url("memory://?heartbeat=often")


def test_kombus_tls_query_parameters_are_parsed() -> None:
    url = "rediss://h/0?ssl_cert_reqs=CERT_NONE&ssl_ca_certs=%2Fca.pem&ssl_check_hostname=false"
    assert parse_url(url)["ssl"] == {
        "cert_reqs": ssl.CERT_NONE, "ca_certs": "/ca.pem", "check_hostname": False,
    }  # fmt: skip
    assert (
        tls_context(parse_url("amqps://h?ssl_cert_reqs=none")["ssl"]).verify_mode == ssl.CERT_NONE
    )
    with pytest.raises(
        ValueError, match="ssl_cert_reqs must be required, optional or none, got 'no'"
    ):
        parse_url("amqps://h?ssl_cert_reqs=no")


def test_url_values_override_existing_parameters() -> None:
    given = Parameters("a", "me", "secret", "v", 1)
    changed = given.with_url("memory://you@b/w")
    assert changed == Parameters("b", "you", "secret", "w", 1, transport="memory")
    assert given.with_url("c") == Parameters("c", "me", "secret", "v", 1)


def test_the_password_may_be_a_function() -> None:
    passwords = iter(["one", "two", "three"])
    parameters = Parameters("a", "me", lambda: next(passwords), transport="memory")
    assert parameters.address({}).password == "one"
    assert parameters.address({"x": 1}).password == "two"
    assert parameters.as_uri() == "memory://me:**@a//"
    assert parameters.as_uri(include_password=True) == "memory://me:three@a//"


def test_a_url_round_trips_through_its_parts() -> None:
    for url in ("amqp://me:p%2Fw@host:5672/v", "memory://a//", "memory:////", "amqp://me@h/v%20w"):
        assert Parameters().with_url(url).as_uri(include_password=True) == url
    assert Parameters(None).as_uri() == "amqp:////"
    assert Parameters("a", None, "p").as_uri(mask="x") == "amqp://:x@a//"
    assert (
        Parameters(None, transport="memory", broker=Embedded()).as_uri() == "memory://<Embedded>//"
    )


def test_urls_for_the_same_broker_have_the_same_identity() -> None:
    broker, other = Embedded(), Embedded()
    assert Parameters("a").identity() == Parameters("a", heartbeat=5).identity()
    assert Parameters("a").identity() != Parameters("b").identity()
    assert Parameters(broker=broker).identity() == Parameters(broker=broker).identity()
    assert Parameters(broker=broker).identity() != Parameters(broker=other).identity()


@pytest.mark.parametrize(
    ("typed", "url"),
    [
        ("localhost:5673", "amqp://localhost:5673//"),
        ("ann:p#w@host:1/shop", None),
        ("ann:pw@host:1/shop", "amqp://ann:**@host:1/shop"),
        ("[::1]:5673", "amqp://[::1]:5673//"),
        ("::1", "amqp://[::1]//"),
        ("redis:6379", "amqp://redis:6379//"),
        ("/run/broker.sock", "amqp+unix:///run/broker.sock"),
        ("pyamqp://guest@localhost//", "amqp://guest@localhost//"),
        ("amqp:localhost", None),
        ("amqp:/localhost", None),
        ("memory:", None),
        ("./data", None),
        ("~/data", None),
    ],
)
def test_a_host_without_a_scheme_is_parsed_or_rejected(typed: str, url: str | None) -> None:
    if url is None:
        with pytest.raises(
            ValueError, match="two slashes after its scheme|write %23|data directory, use file:"
        ):
            Connection(typed)
        with pytest.raises(
            ValueError, match="two slashes after its scheme|write %23|data directory, use file:"
        ):
            aio.connect(typed)
    else:
        assert Connection(typed).as_uri() == url


def test_a_semicolon_in_a_password_does_not_split_the_url() -> None:
    connection = Connection("amqp://ann:a;b@one/;amqp://ann:c;d@two/")
    assert connection.parameters.password == "a;b"
    assert connection.alt == ["amqp://ann:a;b@one/", "amqp://ann:c;d@two/"]
    connection.maybe_switch_next()
    connection.maybe_switch_next()
    assert connection.as_uri(include_password=True) == "amqp://ann:a%3Bb@one//"


@pytest.mark.integration
def test_reprs_and_errors_never_show_the_password() -> None:
    url = "amqp://ann:s3cret@localhost:1/v"
    with pytest.warns(UserWarning, match="'password' is ignored: it requires `certfile`$"):
        connection = Connection([url, url], ssl={"password": "s3cret"})
    shown = [
        connection, connection.parameters, connection.parameters.address({}), connection.Pool(),
        connection.Producer(), aio.connect(url),
        BridgeLink(source=url, queue="q", target=url, exchange=""),
    ]  # fmt: skip
    assert "s3cret" not in repr(shown)
    with pytest.raises(OSError, match=r"ann:\*\*@localhost") as refused:
        connection.connect()
    assert "s3cret" not in "".join(traceback.format_exception(refused.value))


UNIX_SOCKETS = requires("Unix sockets")


@pytest.mark.parametrize(
    ("url", "parts"),
    [
        pytest.param(
            "redis+socket:///run/r.sock",
            ("redis", "/run/r.sock", "/", None, None),
            marks=UNIX_SOCKETS,
        ),
        pytest.param(
            "redis+socket:///run/r.sock?virtual_host=3",
            ("redis", "/run/r.sock", "3", None, None),
            marks=UNIX_SOCKETS,
        ),
        pytest.param(
            "redis+socket://:pw@/run/r.sock",
            ("redis", "/run/r.sock", "/", None, "pw"),
            marks=UNIX_SOCKETS,
        ),
        pytest.param(
            "unix:///run/r.sock?db=3&password=p%26w",
            ("redis", "/run/r.sock", "3", None, "p&w"),
            marks=UNIX_SOCKETS,
        ),
        pytest.param(
            "unix://ann@/run/r.sock", ("redis", "/run/r.sock", "/", "ann", None), marks=UNIX_SOCKETS
        ),
        pytest.param(
            "amqp+unix:///run/b.sock?virtual_host=v",
            ("amqp", "/run/b.sock", "v", None, None),
            marks=UNIX_SOCKETS,
        ),
        ("sentinel://:pw@h:26379/2", ("sentinel", "h", "2", None, "pw")),
        ("librabbitmq://h//", ("amqp", "h", "/", None, None)),
        ("SQS://KEY:a%2Fb+c@", ("sqs", "", "/", "KEY", "a/b+c")),
    ],
)
def test_kombu_celery_and_redis_urls_keep_their_meaning(
    url: str, parts: tuple[str | None, ...]
) -> None:
    found = Connection(url).parameters
    assert (
        found.transport, found.hostname, found.virtual_host, found.userid, found.password,
    ) == parts  # fmt: skip
    assert Connection(found.as_uri(include_password=True)).parameters.identity() == found.identity()


def test_failover_urls_may_share_one_scheme() -> None:
    connection = Connection("amqp://me:a@one.example;you:b@two.example:1//;three")
    assert connection.as_uri(include_password=True) == "amqp://me:a@one.example//"
    connection.maybe_switch_next()
    assert connection.as_uri(include_password=True) == "amqp://you:b@two.example:1//"
    connection.maybe_switch_next()  # a bare hostname inherits the rest from the first URL
    assert connection.as_uri(include_password=True) == "amqp://me:a@three//"


@pytest.mark.parametrize(
    ("name", "scheme"),
    [
        ("pyamqp", "amqp"),
        ("librabbitmq", "amqp"),
        ("kombu.transport.memory:Transport", "memory"),
        ("kombu.transport.pyamqp.SSLTransport", "amqps"),
        ("kombu.transport.redis:SentinelTransport", "sentinel"),
        ("kombu.transport.SQS:Transport", "sqs"),
    ],
)
def test_kombus_transport_aliases_are_accepted(name: str, scheme: str) -> None:
    assert Connection(transport=name).parameters.transport == scheme


@pytest.mark.parametrize("scheme", ["confluentkafka", "filesystem", "sqla+sqlite", "zookeeper"])
def test_an_unknown_transport_error_lists_the_available_ones(scheme: str) -> None:
    with pytest.raises(ValueError, match=f"'{re.escape(scheme)}'.* available: amqp://.* sqs://"):
        Connection(f"{scheme}://host")
