"""On every scheme, `ssl=true` verifies the server, and secrets stay out of texts."""

import asyncio
import logging
import socket
import ssl
import threading
import traceback
from contextlib import contextmanager, suppress
from hashlib import blake2b

import pytest
import trustme

from minibroker.cli import main
from minibroker.common.safe_text import safe_message
from minibroker_client import Connection, JobClient, Worker, aio
from minibroker_client.bridge import BridgeLink
from minibroker_client.exceptions import MiniBrokerClientError
from minibroker_client.utils.url import sanitize_url

from ...support.installed import require_module
from ...support.ports import refusing_port

SECRET = "s3cret"
ERRORS = MiniBrokerClientError, OSError, ValueError
LIBRARIES = {
    "mongodb": "pymongo", "nats": "nats", "postgresql": "psycopg", "redis": "redis", "sqs": "boto3",
}  # fmt: skip
URLS_WITH_SECRETS = [
    *(f"{scheme}://me:{SECRET}@HOST" for scheme in ("amqp", "minibroker", *LIBRARIES)),
    f"nats://{SECRET}@HOST",
    f"nats://{SECRET}:@HOST",
    f"mongodb://HOST/?tlsCertificateKeyFilePassword={SECRET}",
    f"mongodb://HOST/?appName=a&TLSCERTIFICATEKEYFILEPASSWORD={SECRET}",
    f"mongodb://HOST/?authMechanism=MONGODB-AWS&authMechanismProperties=AWS_SESSION_TOKEN:{SECRET}",
    f"postgresql://HOST/?sslpassword={SECRET}",
]


def link_to(url, **settings):
    return BridgeLink(source="memory://a", queue="q", target=url, exchange="", **settings)


def connect_blocking(url):
    with Connection(url) as connection:
        connection.connect()


def connect_asyncio(url):
    async def connect():
        await (await aio.connect(url)).close()

    asyncio.run(connect())


def send_job(url):
    with JobClient(url, transport_options={"max_retries": 0}) as client:
        client.send("jobs", 1, timeout=5)


def connect_bridge(url):
    with link_to(url)._target_connection() as connection:
        connection.connect()


CLIENTS = connect_blocking, connect_asyncio, send_job, connect_bridge


def url_at(url, port):
    if library := LIBRARIES.get(url.partition(":")[0]):
        require_module(library)
    return (
        f"{url.replace('HOST', f'127.0.0.1:{port}')}{'&' if '?' in url else '?'}connect_timeout=0.5"
    )


@pytest.fixture(autouse=True)
def aws_region(monkeypatch):
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")


@pytest.mark.parametrize("url", URLS_WITH_SECRETS)
def test_a_repr_shows_no_secret(url):
    options = {"nkeys_seed_str": SECRET, "manager_password": SECRET}
    connection = Connection(url, transport_options=options)
    shown = [
        connection, connection.parameters, connection.parameters.address(options),
        connection.as_uri(), sanitize_url(url), safe_message(url), safe_message(options),
        JobClient(url), Worker(url), link_to(url, target_options={"nkeys_seed_str": SECRET}),
    ]  # fmt: skip
    assert SECRET not in repr(shown)
    assert SECRET in connection.as_uri(include_password=True)


def test_a_parameter_after_a_semicolon_is_not_taken_for_a_host():
    with pytest.raises(ValueError, match="with '&'"):
        Connection(f"mongodb://h/?tls=true;tlsCertificateKeyFilePassword={SECRET}")


def test_masking_does_not_change_the_default_name_of_a_link():
    urls = Connection("memory://a").as_uri() + f"nats://{SECRET}@h//"
    digest = blake2b(urls.encode(), digest_size=4).hexdigest()
    assert link_to(f"nats://{SECRET}@h").name.endswith(digest)


@pytest.mark.sample(4)
@pytest.mark.integration
@pytest.mark.parametrize("connect", CLIENTS)
@pytest.mark.parametrize("url", URLS_WITH_SECRETS)
@pytest.mark.filterwarnings("ignore::UserWarning", "ignore::DeprecationWarning")
def test_errors_and_logs_show_no_secret(url, connect, caplog):
    caplog.set_level(logging.DEBUG, "minibroker_client")
    with refusing_port() as port, pytest.raises(ERRORS) as caught:
        connect(url_at(url, port))
    assert SECRET not in "".join(traceback.format_exception(caught.value)) + caplog.text


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize("url", URLS_WITH_SECRETS)
@pytest.mark.filterwarnings("ignore::UserWarning", "ignore::DeprecationWarning")
def test_commands_show_no_secret(url, capsys):
    with refusing_port() as port, suppress(SystemExit):
        assert main(["list", "queues", "--url", url_at(url, port)])
    output = "".join(capsys.readouterr())
    assert output
    assert SECRET not in output


@contextmanager
def tls_server(scheme, certificate):
    """Yield a port, and a list with the first bytes that each client has sent after a handshake."""
    context, received = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    certificate.configure_cert(context)

    def serve_one(peer):
        peer.settimeout(5)
        if scheme == "nats":
            peer.sendall(b'INFO {"tls_required": true, "max_payload": 1000}\r\n')
        elif scheme == "postgresql":
            peer.recv(8)
            peer.sendall(b"S")
        with context.wrap_socket(peer, server_side=True) as secure:
            received.append(secure.recv(1))

    def serve():
        while not stopping.is_set():
            with suppress(OSError), listener.accept()[0] as peer:
                serve_one(peer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        stopping, thread = threading.Event(), threading.Thread(target=serve)
        thread.start()
        try:
            yield listener.getsockname()[1], received
        finally:
            stopping.set()
            socket.create_connection(listener.getsockname()).close()
            thread.join()


@pytest.mark.integration
@pytest.mark.parametrize("connect", CLIENTS)
@pytest.mark.parametrize("scheme", ["amqp", "minibroker", "mqtt", *LIBRARIES])
def test_ssl_true_sends_nothing_to_an_unverified_server(scheme, connect, tmp_path):
    if scheme == "mqtt" and connect is not connect_bridge:
        pytest.skip("only bridges support MQTT")
    authority, file = trustme.CA(), tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(str(file))
    trust = f"&{'sslrootcert' if scheme == 'postgresql' else 'ssl_ca_certs'}={file}"
    url = f"{scheme}://me:{SECRET}@HOST/?ssl=true" + "&gssencmode=disable" * (
        scheme == "postgresql"
    )
    for name, query, is_valid in (
        ("127.0.0.1", "", False), ("other.test", trust, False), ("127.0.0.1", trust, True),
    ):  # fmt: skip
        with tls_server(scheme, authority.issue_cert(name)) as (port, received), suppress(*ERRORS):
            connect(url_at(url + query, port))
        assert any(received) == is_valid, (name, query)
