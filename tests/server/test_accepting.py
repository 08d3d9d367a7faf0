"""Accepting clients, including when the process has run out of file descriptors."""

from __future__ import annotations

import asyncio
import errno
import os
import socket

import pytest

from minibroker.common import descriptors
from minibroker.common.descriptors import TooManyFiles, ensure_spare_descriptors, explain_error
from minibroker.server import accepting
from minibroker.server.accepting import Acceptor, new_accept_outage

from ..support.platforms import requires, run_on_selector_loop
from ..support.waiting import async_wait_until

ATTEMPTS = 20


class ExhaustedSocket(socket.socket):
    """A listening socket whose next `failures` calls to `accept` fail with EMFILE."""

    failures = 0
    attempts = 0

    def accept(self) -> tuple[socket.socket, object]:
        self.attempts += 1
        if self.failures:
            self.failures -= 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return super().accept()


@pytest.fixture
def listening() -> ExhaustedSocket:
    sock = ExhaustedSocket()
    sock.bind(("127.0.0.1", 0))
    sock.listen()
    return sock


def test_running_out_of_descriptors_is_logged_once_and_accepting_resumes(
    listening: ExhaustedSocket, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(accepting, "RETRY_DELAY", 0.001)
    listening.failures = ATTEMPTS
    protocols: list[asyncio.Protocol] = []

    def connect() -> asyncio.Protocol:
        protocols.append(asyncio.Protocol())
        return protocols[-1]

    async def run() -> None:
        acceptor = Acceptor(listening, connect, new_accept_outage(asyncio.get_running_loop().time))
        clients = [socket.create_connection(listening.getsockname()) for _ in range(3)]
        await async_wait_until(lambda: len(protocols) == len(clients))
        await async_wait_until(lambda: len(caplog.records) > 1)
        for client in clients:
            client.close()
        acceptor.close()
        acceptor.close()
        assert acceptor.sockets == ()
        await asyncio.sleep(0.01)  # let the server close its sockets

    run_on_selector_loop(run())
    begin, end = [record.getMessage() for record in caplog.records]
    resource = pytest.importorskip("resource", reason="Windows has no resource limits")
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    assert f"the limit is {limit} (RLIMIT_NOFILE); raise it with `ulimit -n`" in begin
    assert "accepting connections again" in end


def test_accept_backs_off_between_attempts(listening: ExhaustedSocket) -> None:
    listening.failures = 1000

    async def run() -> None:
        acceptor = Acceptor(listening, asyncio.Protocol, new_accept_outage(lambda: 0.0))
        with socket.create_connection(listening.getsockname()):
            await async_wait_until(lambda: listening.attempts > 0)
            for _ in range(100):
                await asyncio.sleep(0)
        acceptor.close()

    run_on_selector_loop(run())
    assert listening.attempts == 1


def test_a_recurring_outage_is_logged_once_a_minute(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 1000.0
    shortage = new_accept_outage(lambda: now)
    for _ in range(120):
        shortage.begin(TooManyFiles())
        shortage.begin(TooManyFiles())
        now += 0.5
        shortage.end()
        shortage.end()
        now += 0.5
    assert len(caplog.records) == 4


@requires("descriptor limit")
def test_the_last_descriptors_are_reserved_for_storage(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as sock:
        ensure_spare_descriptors(sock.fileno())
        free = os.dup(sock.fileno())
        os.close(free)
        monkeypatch.setattr(
            descriptors, "max_open_files", lambda: free + 1
        )  # one descriptor is left
        with pytest.raises(TooManyFiles):
            ensure_spare_descriptors(sock.fileno())
        monkeypatch.setattr(descriptors, "max_open_files", lambda: None)
        ensure_spare_descriptors(sock.fileno())


def test_errors_caused_by_a_resource_limit_are_explained() -> None:
    assert "fs.file-max" in explain_error(OSError(errno.ENFILE, "Too many open files in system"))
    assert explain_error(OSError(errno.ENOSPC, "full")) == "[Errno 28] full"
    assert explain_error(ValueError("nonsense")) == "nonsense"


def test_a_client_whose_setup_fails_is_disconnected_and_the_next_is_served(
    listening: ExhaustedSocket,
) -> None:
    events: list[str] = []
    protocols: list[asyncio.Protocol] = []

    def connect() -> asyncio.Protocol:
        if not events:
            raise ZeroDivisionError("on purpose")
        protocols.append(asyncio.Protocol())
        return protocols[-1]

    def failed(what: str, error: BaseException) -> None:
        events.append(f"{what}: {error}")

    async def run() -> None:
        acceptor = Acceptor(listening, connect, new_accept_outage(lambda: 0.0), on_error=failed)
        with socket.create_connection(listening.getsockname()) as first:
            await async_wait_until(lambda: bool(events))
            first.settimeout(10)
            assert first.recv(1) == b""
        with socket.create_connection(listening.getsockname()):
            await async_wait_until(lambda: bool(protocols))
        acceptor.close()
        await asyncio.sleep(0.01)  # let the server close its socket

    run_on_selector_loop(run())
    assert events == ["setting up a new client connection: on purpose"]


def test_a_failed_socket_registration_is_retried(
    listening: ExhaustedSocket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accepting, "RETRY_DELAY", 0.001)
    listening.failures = 1
    protocols: list[asyncio.Protocol] = []

    def connect() -> asyncio.Protocol:
        protocols.append(asyncio.Protocol())
        return protocols[-1]

    async def run() -> None:
        loop = asyncio.get_running_loop()
        acceptor = Acceptor(listening, connect, new_accept_outage(loop.time))
        watch, failures = loop.add_reader, [OSError(errno.ENOSPC, "no more watches")] * 2

        def add_reader(descriptor: object, *args: object) -> None:
            if descriptor is listening and failures:
                raise failures.pop()
            watch(descriptor, *args)

        monkeypatch.setattr(loop, "add_reader", add_reader)
        with socket.create_connection(listening.getsockname()):
            await async_wait_until(lambda: bool(protocols))
        assert failures == []
        acceptor.close()
        await asyncio.sleep(0.01)  # let the server close its socket

    run_on_selector_loop(run())
