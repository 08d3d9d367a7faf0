"""Waits on a stalled socket, on systems that report less about it than Linux."""

import asyncio
import socket
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from minibroker_client.aio.shells import stalls
from minibroker_client.network.nonblocking import NonBlockingSocket

from ..support.waiting import TIMEOUT, async_wait_until, wait_until


@pytest.mark.parametrize(("platform", "tls"), [("win32", None), ("darwin", object())])
def test_a_publish_timeout_that_cannot_be_enforced_is_logged(platform, tls, monkeypatch, caplog):
    monkeypatch.setattr(stalls, "sys", SimpleNamespace(platform=platform))
    transport = SimpleNamespace(
        get_write_buffer_size=lambda: 1000, get_extra_info={"sslcontext": tls}.get
    )
    publish = async_wait_until(lambda: "the publish timeout is not enforced" in caplog.text)
    assert asyncio.run(
        stalls.unless_stalled(publish, SimpleNamespace(transport=transport), 0.001, None)
    )


def test_interrupting_a_socket_ends_a_wait_that_has_no_timeout():
    ours, peer = socket.socketpair()
    wakeup, unused = socket.socketpair()
    with closing(NonBlockingSocket(ours)) as wire, peer, wakeup, unused:
        thread = threading.Thread(target=wire.wait_for_input, args=[wakeup.fileno()], daemon=True)
        thread.start()
        wait_until(lambda: wire._waiting)
        wire.interrupt()
        thread.join(TIMEOUT)
        assert not thread.is_alive()
