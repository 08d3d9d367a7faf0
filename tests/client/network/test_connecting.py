"""Opening a socket to an address, with and without TLS."""

from __future__ import annotations

import asyncio
import socket
import ssl
from pathlib import Path

import pytest

from minibroker_client import Connection, aio
from minibroker_client.exceptions import OperationalError, RecoverableConnectionError
from minibroker_client.network.dialling import (
    dial,
    masked_url,
    server_name,
    tls_context,
    tls_files,
    with_context,
)
from minibroker_client.transport.base import Address

from ...support.platforms import set_home


@pytest.mark.parametrize(
    ("address", "url"),
    [
        (Address("amqp"), "amqp://localhost//"),
        (Address("amqp", "h", 5, "me", "secret", "v"), "amqp://me:**@h:5/v"),
        (Address("amqps", "::1", 5, "m@", None, "a/b c"), "amqps://m%40@[::1]:5/a/b%20c"),
        (Address("amqp", "/tmp/s.sock"), "amqp://%2Ftmp%2Fs.sock//"),
    ],
)
def test_an_address_is_shown_without_its_password(address: Address, url: str) -> None:
    assert masked_url(address) == url


def test_a_unix_socket_is_dialled_by_its_path(short_tmp_path: Path) -> None:
    path = str(short_tmp_path / "s.sock")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        dial(Address("amqp", path), 5672, tls=False).close()
    with pytest.raises(OSError, match="cannot connect to amqp://"):
        dial(Address("amqp", str(short_tmp_path / "nobody.sock")), 5672, tls=False)


@pytest.mark.parametrize("scheme", ["amqp+unix", "minibroker+unix", "redis+socket"])
@pytest.mark.parametrize("client", ["blocking", "asyncio"])
def test_a_socket_url_is_rejected_without_unix_sockets(scheme, client, monkeypatch, tmp_path):
    async def connect():
        await aio.connect(url)

    if scheme == "redis+socket":
        pytest.importorskip("redis")
    monkeypatch.setattr("minibroker.common.unix_sockets.AF_UNIX", None)
    url = f"{scheme}:///{tmp_path.as_posix().lstrip('/')}/s"
    errors = OSError, OperationalError, RecoverableConnectionError
    with pytest.raises(errors, match="does not support Unix sockets"):
        Connection(url).connect() if client == "blocking" else asyncio.run(connect())


@pytest.mark.parametrize("path", ["/run/s", "run/s"])
def test_a_windows_socket_path_is_not_a_host_name(monkeypatch, path):
    monkeypatch.setattr("minibroker_client.settings.parameters.absolute_path", "C:{}".format)
    assert Connection(f"amqp+unix://{path}").as_uri().startswith("amqp+unix:///")


def test_an_unknown_login_method_leaves_no_socket_behind() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"amqp://127.0.0.1:{listener.getsockname()[1]}/"
        with pytest.raises(ValueError, match="login_method 'MAGIC'"):
            Connection(url, login_method="MAGIC").connect()
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_errors_keep_their_type_and_gain_context() -> None:
    error = with_context(ConnectionRefusedError(111, "Connection refused"), "to x")
    assert isinstance(error, ConnectionRefusedError)
    assert str(error) == "[Errno 111] to x: Connection refused"
    assert isinstance(with_context(TimeoutError("t"), "to x"), TimeoutError)
    assert str(with_context(OSError("odd"), "to x")) == "to x: odd"
    assert "to x" in str(with_context(ssl.SSLError(1, "bad"), "to x"))


@pytest.mark.integration
def test_the_tls_context_has_pythons_strict_defaults_unless_overridden() -> None:
    context = tls_context(True)
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)
    loose = tls_context({"cert_reqs": ssl.CERT_NONE})
    assert (loose.verify_mode, loose.check_hostname) == (ssl.CERT_NONE, False)
    assert tls_context({"context": loose}) is loose
    with pytest.raises(ValueError, match="unknown TLS option 'colour'"):
        tls_context({"colour": 1})


def test_the_server_name_used_to_verify_the_certificate() -> None:
    assert server_name(Address("amqps", "host")) == "host"
    assert server_name(Address("amqps", "host", ssl={"server_hostname": "other"})) == "other"
    assert server_name(Address("amqps", "/tmp/s.sock")) == "localhost"
    assert server_name(Address("amqps")) == "localhost"


@pytest.mark.parametrize("option", ["ca_certs", "certfile", "keyfile"])
@pytest.mark.parametrize(
    "url", ["amqps://localhost:1", "minibrokers://localhost:1", "rediss://localhost:1"]
)
@pytest.mark.filterwarnings("ignore:the 'ssl' setting 'keyfile' is ignored")
def test_a_missing_tls_file_is_named_with_its_option(url: str, option: str) -> None:
    ssl = {option: "nowhere.pem"}
    expected = f"TLS option {option}: 'nowhere.pem' cannot be read: No such file or directory"
    with pytest.raises(OSError, match=expected), Connection(url, ssl=ssl) as connection:
        connection.connect()

    async def connect() -> None:
        async with aio.connect(url, ssl=ssl):
            pass

    with pytest.raises(OSError, match=expected):
        asyncio.run(connect())


@pytest.mark.integration
def test_an_invalid_certificate_file_is_named_with_its_option(tmp_path: Path) -> None:
    file = tmp_path / "notes.txt"
    file.write_text("no certificate")
    problems = {"ca_certs": "no PEM certificates", "certfile": "cannot load the certificate"}
    for option, problem in problems.items():
        with pytest.raises(ssl.SSLError, match=f"{option} '.*notes.txt': {problem}"):
            tls_context({option: file})


def test_tls_file_paths_may_start_with_a_tilde(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_home(monkeypatch, tmp_path)
    (tmp_path / "ca.pem").write_text("")
    assert tls_files({"ca_certs": "~/ca.pem"}) == {"ca_certs": f"{tmp_path}/ca.pem"}
