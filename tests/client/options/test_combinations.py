"""Options that conflict with a URL or with each other, and the spelling of URL parameters."""

import pickle
import ssl
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker_client import Connection, aio
from minibroker_client.bridge import BridgeLink
from minibroker_client.bridge.loops import with_opposites
from minibroker_client.bridge.mqtt.settings import settings_of
from minibroker_client.exceptions import ConnectionForced, UsageWarning
from minibroker_client.settings.options import BUILT_IN, OPTIONS
from minibroker_client.settings.queries import SECRETS, options_for_urls

from ...support.platforms import requires
from ...support.servers.shared import shared_server
from .runs import DATA_LOCATIONS

SCHEMES = sorted(BUILT_IN - {"mqtt"})
CA = {"ca_certs": "ca.pem"}
CONTEXT = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def url_for(scheme, query):
    base = Path("unused").absolute().as_uri() if scheme == "file" else f"{scheme}://localhost/"
    return f"{base}?{query}"


def address_of(connection):
    return connection.parameters.address(connection.transport_options)


def link_to(url, transport_options=None):
    options = transport_options or {}
    return BridgeLink(
        source="memory://a", queue="q", target=url, exchange="", target_options=options
    )


@pytest.mark.parametrize(
    ("url", "name", "given", "expected"),
    [
        ("amqp://h?max_retries=1", "max_retries", 2, 1),
        ("amqp://h?heartbeat=1", "heartbeat", 2, 1),
        ("amqp://a?jitter=1;amqp://b?jitter=0", "jitter", 1, 1),
        ("amqp://h?buffer=true", "buffer", False, False),
        ("file:unused?fsync=never", "fsync", "always", "never"),
        ("redis://h?lease=1", "lease", 2, 1),
        ("nats://h?lease=1", "lease", 2, 1),
        ("sqs://h?max_retries=1", "max_retries", 2, 1),
        ("sqs://h?connect_timeout=1", "connect_timeout", 2, 1),
        ("sqs://h?is_secure=false", "ssl", True, True),
        ("amqp://h?ssl_ca_certs=own.pem", "ssl", CA, {"ca_certs": "own.pem"}),
    ],
)
def test_a_conflict_warns_once_and_copies_resolve_it_alike(url, name, given, expected):
    with pytest.warns(UsageWarning, match=repr(name)) as seen:
        connection = Connection(url, transport_options={name: given})
    assert len(seen) == 1
    connection.maybe_switch_next()
    for each in (connection, connection.clone(), pickle.loads(pickle.dumps(connection))):
        address = address_of(each)
        assert getattr(address, name, address.options[name]) == expected


def test_an_option_is_the_default_for_the_urls_that_omit_it():
    connection = Connection("redis://a?lease=1;redis://b", transport_options={"lease": 2})
    assert address_of(connection).options["lease"] == 1
    connection.maybe_switch_next()
    assert address_of(connection).options["lease"] == 2


@pytest.mark.parametrize(
    ("url", "options", "name"),
    [
        ("redis://h?heartbeat=5", {}, "heartbeat"),
        ("memory://?heartbeat=5", {}, "heartbeat"),
        ("file:unused?ssl_ca_certs=ca.pem", {}, "ssl_ca_certs"),
        ("amqps://h?ssl=false", {}, "ssl"),
        ("azureservicebus://a:b@h?ssl_cert_reqs=none", {}, "cert_reqs"),
        ("sqs://h?ssl_check_hostname=false", {}, "check_hostname"),
        ("mongodb://h", {"ssl": {"server_hostname": "db"}}, "server_hostname"),
        ("amqp://h", {"ssl": {"context": CONTEXT, "check_hostname": True}}, "check_hostname"),
        ("nats://h?ssl_keyfile=me.key", {}, "keyfile"),
        ("mongodb://h/?connectTimeoutMS=5", {}, "connectTimeoutMS"),
        (
            "redis://h",
            {"socket_connect_timeout": 1, "connect_timeout": 2},
            "socket_connect_timeout",
        ),
        ("redis://h?visibility_timeout=5", {"lease": 9}, "visibility_timeout"),
        ("azureservicebus://a:b@h?lease=9", {"peek_lock_seconds": 5}, "peek_lock_seconds"),
        ("sqs://h", {"envelope": "kombu", "prefix": "a", "queue_name_prefix": "b"}, "prefix"),
        ("redis://h", {"envelope": None, "sep": ":"}, "sep"),
        ("redis://h?sep=:", {}, "sep"),
        ("redis://h?lease=1&lease=2", {}, "lease"),
    ],
)
def test_an_option_without_effect_in_its_context_warns(url, options, name):
    for create in (Connection, aio.connect, link_to):
        with pytest.warns(UsageWarning, match=repr(name)):
            create(url, transport_options=options)


@pytest.mark.parametrize(
    ("url", "options", "name"),
    [
        ("amqp://h", {"ssl": True, "is_secure": False}, "is_secure"),
        pytest.param(
            "redis+socket:///unused", {"ssl": True}, "ssl", marks=requires("Unix sockets")
        ),
        ("azureservicebus://a:b@h?UseDevelopmentEmulator=true", {"ssl": True}, "ssl"),
        ("sqs://h", {"ssl": {"context": CONTEXT}}, "context"),
        ("mongodb://h", {"ssl": {"ca_cert": "ca.pem"}}, "ca_cert"),
        ("amqp://h", {"ssl": {"context": CONTEXT, **CA}}, "ca_certs"),
        ("amqp://h?ssl=", {}, "ssl"),
        ("redis://h?prefix=", {}, "prefix"),
        ("redis://h?prefix=a&prefix=b", {}, "prefix"),
        ("redis://h?global_keyprefix=a", {}, "global_keyprefix"),
        ("sqs://h", {"sts_role_arn": "arn"}, "sts_role_arn"),
    ],
)
def test_an_option_that_is_unsafe_to_ignore_raises(url, options, name):
    for create in (Connection, aio.connect, link_to):
        with pytest.raises(ValueError, match=repr(name)):
            create(url, transport_options=options)


@requires("Unix sockets")
def test_a_clone_for_another_url_is_checked_again():
    with pytest.raises(ValueError, match="remove 'ssl'"):
        Connection("redis://h", ssl=True).clone(hostname="redis+socket:///unused")


def test_service_bus_prefers_its_own_lease_alias():
    options = {"visibility_timeout": 5, "peek_lock_seconds": 60}
    connection = Connection("azureservicebus://a:b@h", transport_options=options)
    assert address_of(connection).options["lease"] == 60


def test_storage_options_warn_for_a_broker_object_with_a_directory(tmp_path):
    with Broker(data=tmp_path) as broker:
        for name in (each.name for each in OPTIONS if each.schemes == "file"):
            for create in (Connection, aio.connect, link_to):
                with pytest.warns(
                    UsageWarning, match=f"{name!r} is ignored: pass it to the Broker"
                ):
                    create(broker, transport_options={name: "any"})


@pytest.mark.parametrize("scheme", sorted(BUILT_IN))
def test_a_blank_upper_case_or_foreign_parameter_is_reported(scheme):
    create = link_to if scheme == "mqtt" else Connection
    foreign = "lease=1" if scheme == "file" else "fsync=never"
    for query in ("max_retries=", "MAX_RETRIES=1", foreign):
        with pytest.raises((UsageWarning, ValueError), match=repr(query.partition("=")[0])):
            create(url_for(scheme, query))


@pytest.mark.parametrize("scheme", sorted(BUILT_IN))
def test_a_secret_in_a_url_is_reported_without_being_shown(scheme):
    for name in (*SECRETS, *map(str.upper, SECRETS)):
        for create in (Connection, aio.connect, link_to):
            with pytest.raises(ValueError, match=name) as caught:
                create(url_for(scheme, f"{name}=s3cret"))
            assert "s3cret" not in f"{caught.value} {caught.value.__context__}"


@pytest.mark.parametrize("scheme", ["sqs", "mongodb", "azureservicebus", "nats"])
def test_a_url_rejects_an_option_that_would_hide_its_stored_messages(scheme):
    for name in DATA_LOCATIONS:
        with pytest.raises(ValueError, match=f"invalid parameter {name!r}"):
            Connection(url_for(scheme, f"{name}=other"))


@pytest.mark.parametrize("create", [Connection, aio.connect, link_to])
@pytest.mark.parametrize(
    ("url", "name"),
    [("postgresql://h/db", "prefix"), ("redis://h", "prefix"), ("nats://h", "domain")],
)
def test_a_url_and_its_options_must_select_the_same_queues(url, name, create):
    create(f"{url}?{name}=a", transport_options={name: "a"})
    with pytest.raises(ValueError, match=f"{name!r} .* is 'a' in the URL and 'b' in transport_"):
        create(f"{url}?{name}=a", transport_options={name: "b"})


def test_an_ignored_kombu_option_in_a_url_is_rejected_with_the_reason():
    with pytest.raises(ValueError, match="'socket_timeout' .* after 10 seconds"):
        Connection("redis://h?socket_timeout=5")


def test_a_shared_directory_accepts_a_heartbeat():
    assert address_of(Connection("file:unused?heartbeat=5&shared=true")).heartbeat == 5


@pytest.mark.parametrize("scheme", SCHEMES)
def test_as_uri_retains_the_options_in_a_url(scheme):
    omitted = {"heartbeat", "connect_timeout", "socket_connect_timeout"}
    for name, option in options_for_urls(scheme).items():
        query = (
            f"{name}={'a%26+b' if name == 'prefix' else 1}" + "&envelope=kombu" * option.envelope
        )
        with Connection(url_for(scheme, query)) as first, Connection(first.as_uri(True)) as second:
            assert name in omitted or address_of(first) == address_of(second)


def test_enabling_tls_again_retains_the_certificates():
    assert Connection("amqp://h?ssl=true", ssl=CA).ssl == CA
    assert Connection("amqp://h?ssl_certfile=me.pem", ssl=CA).ssl == {**CA, "certfile": "me.pem"}
    assert Connection("sqs://h", ssl=CA, transport_options={"is_secure": True}).ssl == CA


@pytest.mark.parametrize(("text", "value"), [("False", False), ("0", False), ("yes", True)])
def test_ssl_check_hostname_accepts_the_usual_booleans(text, value):
    assert Connection(f"amqp://h?ssl_check_hostname={text}").ssl == {"check_hostname": value}


@pytest.mark.usefixtures("third_party_server")
def test_nats_does_not_silently_connect_without_tls():
    with pytest.raises(ConnectionForced, match="(?i)ssl|tls|secure"):
        Connection(shared_server("nats").url, ssl=True).connect()


@pytest.mark.usefixtures("third_party_server")
def test_sqs_raises_if_boto3_selects_an_endpoint_without_tls(monkeypatch):
    server = shared_server("moto")
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{server.host}:{server.port}")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    with pytest.raises(ValueError, match="http:// endpoint"):
        Connection("sqs://key:secret@/?create=false", ssl=True).connect().close()


@pytest.mark.parametrize("query", ["", "?buffer=true"])
def test_a_bridge_creates_no_outbox(query, tmp_path):
    options = {} if query else {"buffer": {"directory": tmp_path / "outbox"}}
    with pytest.warns(UsageWarning, match="a bridge ignores the option 'buffer'"):
        link = link_to(f"amqp://h{query}", options)
    assert link._target_connection().buffer is None
    assert not any(tmp_path.iterdir())


def test_options_in_urls_do_not_hide_opposite_links():
    up = link_to("amqp://h?connection_name=up")
    down = BridgeLink(source="amqp://h?ssl=true", queue="q", target="memory://a", exchange="")
    assert [each.opposite for each in with_opposites([up, down])] == [[down.name], [up.name]]


def test_an_mqtt_end_accepts_the_options_of_other_transports():
    link = link_to("mqtt://h?ssl_ca_certs=ca.pem&recover=true", {"lease": 5, "ssl": True})
    assert settings_of(address_of(link._target_connection())).ssl == CA


@pytest.mark.parametrize("create", [Connection, aio.connect])
def test_a_jitter_above_one_warns(create):
    with pytest.warns(UsageWarning, match="'jitter' is a fraction"):
        create("amqp://h?jitter=5&recover=true")
