"""Listening sockets: their addresses, bind errors and URLs."""

from __future__ import annotations

import errno
import socket
from contextlib import closing
from pathlib import Path

import pytest

from minibroker.core.listeners import Listener
from minibroker.server import sockets
from minibroker.server.sockets import is_loopback, listen_on_host, listen_on_unix_socket, url_of


def close_all(listening: list[socket.socket]) -> None:
    for each in listening:
        each.close()


def has_ipv6() -> bool:
    """Return whether this machine has the address ::1."""
    try:
        with closing(socket.socket(socket.AF_INET6)) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


def test_localhost_is_both_addresses_with_one_port() -> None:
    listening = listen_on_host("localhost", 0)
    addresses = [each.getsockname()[0] for each in listening]
    ports = {each.getsockname()[1] for each in listening}
    close_all(listening)
    assert addresses == (["127.0.0.1", "::1"] if has_ipv6() else ["127.0.0.1"])
    assert len(ports) == 1


def test_a_star_is_every_address() -> None:
    for host in ("*", ""):
        listening = listen_on_host(host, 0)
        urls = [url_of(each, tls=False) for each in listening]
        close_all(listening)
        assert urls[0].startswith("amqp://127.0.0.1:")
        assert all(url.startswith("amqp://[::1]:") for url in urls[1:])


def test_a_name_or_an_address_is_looked_up() -> None:
    listening = listen_on_host("127.0.0.1", 0)
    assert [each.getsockname()[0] for each in listening] == ["127.0.0.1"]
    close_all(listening)
    with pytest.raises(OSError, match="."):
        listen_on_host("no such host!", 0)


def test_a_port_in_use_is_an_error_and_no_socket_stays_open() -> None:
    first = listen_on_host("localhost", 0)
    port = first[0].getsockname()[1]
    with pytest.raises(OSError, match=".") as caught:
        listen_on_host("localhost", port)
    assert caught.value.errno == errno.EADDRINUSE
    close_all(first)
    close_all(listen_on_host("localhost", port))


def test_a_port_in_use_on_only_the_second_address_is_an_error_too() -> None:
    if not has_ipv6():
        pytest.skip("this machine has no ::1")
    for _ in range(10):
        taken = listen_on_host("::1", 0)
        port = taken[0].getsockname()[1]
        with pytest.raises(OSError, match="."):
            listen_on_host("localhost", port)
        try:
            close_all(listen_on_host("127.0.0.1", port))
        except OSError:  # another test's client is using the port
            continue
        finally:
            close_all(taken)
        return
    pytest.fail("the first address stays taken")


class FailingListen:
    """A replacement for `_listen` that fails a given number of times for one address family."""

    def __init__(self, number: int, failures: int, family: int) -> None:
        self.number, self.failures, self.family = number, failures, family
        self.original = sockets._listen

    def __call__(self, family, *arguments):
        if family == self.family and self.failures:
            self.failures -= 1
            raise OSError(self.number, "refused")
        return self.original(family, *arguments)


def test_another_free_port_is_tried_when_one_is_not_free_everywhere(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if not has_ipv6():
        pytest.skip("this machine has no ::1")
    monkeypatch.setattr(sockets, "_listen", FailingListen(errno.EADDRINUSE, 3, socket.AF_INET6))
    listening = listen_on_host("localhost", 0)
    assert len(listening) == 2
    close_all(listening)
    monkeypatch.setattr(sockets, "_listen", FailingListen(errno.EADDRINUSE, 1000, socket.AF_INET6))
    with pytest.raises(OSError, match="refused"):
        listen_on_host("localhost", 0)


def test_an_unavailable_address_family_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "_listen", FailingListen(errno.EADDRNOTAVAIL, 1, socket.AF_INET6))
    listening = listen_on_host("localhost", 0)
    assert [each.family for each in listening] == [socket.AF_INET]
    close_all(listening)
    monkeypatch.setattr(sockets, "_listen", FailingListen(errno.EADDRNOTAVAIL, 1, socket.AF_INET))
    with pytest.raises(OSError, match="refused"):
        listen_on_host("localhost", 0)


# -- Unix sockets


def test_a_unix_socket_listens_at_its_path(short_tmp_path: Path) -> None:
    path = short_tmp_path / "s"
    with (
        closing(listen_on_unix_socket(str(path))) as listening,
        closing(socket.socket(socket.AF_UNIX)) as peer,
    ):
        peer.connect(str(path))
        assert url_of(listening, tls=False) == f"amqp+unix://{path}"


def test_a_socket_path_in_use_is_an_error(short_tmp_path: Path) -> None:
    path = str(short_tmp_path / "s")
    with closing(listen_on_unix_socket(path)):
        with pytest.raises(OSError, match=".") as caught:
            listen_on_unix_socket(path)
        assert caught.value.errno == errno.EADDRINUSE


def test_a_stale_socket_path_is_taken_over(short_tmp_path: Path) -> None:
    path = str(short_tmp_path / "s")
    listen_on_unix_socket(path).close()
    assert Path(path).is_socket()
    listen_on_unix_socket(path).close()


def test_a_file_that_is_not_a_socket_is_left_alone(short_tmp_path: Path) -> None:
    path = short_tmp_path / "s"
    path.write_text("mine")
    with pytest.raises(OSError, match="."):
        listen_on_unix_socket(str(path))
    assert path.read_text() == "mine"


# -- Addresses and URLs


def test_a_url_says_whether_it_is_encrypted() -> None:
    (listening,) = listen_on_host("127.0.0.1", 0)
    port = listening.getsockname()[1]
    assert url_of(listening, tls=False) == f"amqp://127.0.0.1:{port}"
    assert url_of(listening, tls=True) == f"amqps://127.0.0.1:{port}"
    listening.close()


@pytest.mark.semantics(11)
@pytest.mark.parametrize(
    ("peer", "expected"),
    [
        (("127.0.0.1", 5), True),
        (("127.8.8.8", 5), True),
        (("::1", 5, 0, 0), True),
        (("::ffff:127.0.0.1", 5, 0, 0), True),
        (("::ffff:10.0.0.1", 5, 0, 0), False),
        (("fe80::1%eth0", 5, 0, 2), False),
        (("10.0.0.1", 5), False),
        (("0.0.0.0", 5), False),
        (("nonsense", 5), False),
        ("", True),
        (None, True),
        (b"\0abstract", True),
    ],
)
def test_loopback_peers_are_recognized(peer: object, expected: bool) -> None:
    assert is_loopback(peer) is expected


def test_without_unix_socket_support_tcp_works_and_unix_sockets_fail(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Simulate Windows, which has no `socket.AF_UNIX`."""
    monkeypatch.setattr(sockets, "AF_UNIX", None)
    monkeypatch.setattr("minibroker.common.unix_sockets.AF_UNIX", None)
    monkeypatch.delattr(socket, "AF_UNIX", raising=False)
    [listening] = listen_on_host("127.0.0.1", 0)
    with closing(listening):
        assert Listener.of(listening, "amqp").address == "127.0.0.1"
        assert url_of(listening, tls=False) == f"amqp://127.0.0.1:{listening.getsockname()[1]}"
    with pytest.raises(OSError, match="Python does not support Unix sockets on this system"):
        listen_on_unix_socket(str(tmp_path / "s"))
