"""Only a leaked socket that we can fix causes a warning, and the warning names its origin."""

import socket

import pytest

from .installed import require_module


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening


def test_socket_that_a_library_leaks_is_closed_without_a_warning(listener, recwarn):
    transport = require_module("amqp.transport").TCPTransport(
        f"127.0.0.1:{listener.getsockname()[1]}"
    )
    transport.connect()
    with listener.accept()[0] as peer, peer.makefile("rb") as stream:
        del transport
        assert stream.read().startswith(b"AMQP")  # returns at the end of the stream
    assert not recwarn.list


def test_any_other_leaked_socket_is_reported_with_its_line_and_test(listener):
    origin = r"opened at .*test_socket_leaks\.py:\d+ in .*::test_any_other_leaked_socket"
    with pytest.warns(ResourceWarning, match=origin):
        socket.create_connection(listener.getsockname())
