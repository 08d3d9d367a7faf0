"""asyncio socket connections: heartbeats, TLS, replies and a broker that stops reading."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import pytest
import trustme

from minibroker import Broker
from minibroker.model.flow_control import MEMORY
from minibroker.server.tls import server_context
from minibroker.wire.amqp.constants import HEARTBEAT_FRAME
from minibroker_client import aio
from minibroker_client.aio.shells import sockets
from minibroker_client.aio.shells.sockets import Answer, ReadingSwitch
from minibroker_client.exceptions import (
    ConnectionLost,
    MessageReturned,
    PublisherBlocked,
    RecoverableConnectionError,
)
from minibroker_client.network.nonblocking import readable
from minibroker_client.network.protocol.shell import PendingAnswer
from minibroker_client.transport.steps import resolve

from ...support.proxy import Proxy, serve_fixed_reply
from ...support.waiting import async_wait_until
from ..network.test_aborting import StallingProxy
from .running import run_async


@pytest.mark.integration
def test_missed_heartbeats_reveal_a_silent_broker(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        connection = await aio.connect(proxy.url(scheme), heartbeat=1)
        channel = await connection.channel()
        proxy.discarding = True
        with pytest.raises(ConnectionLost, match="heartbeats were missed"):
            await channel.declare_queue("q")
        await connection.close()

    run_async(test)


@pytest.mark.integration
def test_heartbeats_keep_an_idle_connection(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        async with aio.connect(proxy.url(scheme), heartbeat=1) as connection:
            await asyncio.sleep(2.7)
            channel = await connection.channel()
            await channel.declare_queue("q")

    run_async(test)


@pytest.mark.integration
def test_connecting_to_a_silent_server_times_out(scheme: str) -> None:
    async def test() -> None:
        listener, port = serve_fixed_reply(b"")
        with listener, pytest.raises(TimeoutError, match=r"did not answer within 0.1 seconds"):
            await aio.connect(f"{scheme}://127.0.0.1:{port}", connect_timeout=0.1)

    run_async(test)


def test_a_blocked_publisher_waits_or_times_out(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    async def test() -> None:
        async with aio.connect(proxy.url(scheme)) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            gate, guard = real_broker._model.flow_control, real_broker._model.lock
            with guard:
                gate.block(MEMORY, lambda: "")
            first = asyncio.ensure_future(channel.publish("", "q", b"1"))
            shell: Any = connection._shell
            await async_wait_until(lambda: shell.protocol.blocked is not None)
            with pytest.raises(PublisherBlocked, match="low on memory"):
                await channel.publish("", "q", b"2", timeout=0.01)
            second = asyncio.ensure_future(channel.publish("", "q", b"3"))
            with guard:
                gate.unblock(MEMORY)
            await asyncio.gather(first, second)
            assert (await channel.declare_queue("q", passive=True)).declared.message_count == 2

    run_async(test)


@pytest.mark.integration
def test_large_bodies_and_a_full_socket(proxy: Proxy, scheme: str) -> None:
    async def test() -> None:
        async with aio.connect(proxy.url(scheme)) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            bodies = [bytes([number]) * 2_000_000 for number in range(8)]
            await asyncio.gather(*(channel.publish("", "q", body) for body in bodies))
            got = []
            async for message in queue:
                message.ack()
                got.append(message.body)
                if len(got) == 8:
                    break
            assert got == bodies

    run_async(test)


@pytest.mark.integration
def test_tls_is_checked(real_broker: Broker, tmp_path: Path, scheme: str) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert("localhost")
    cert, key, ca = (str(tmp_path / name) for name in ("cert.pem", "key.pem", "ca.pem"))
    certificate.cert_chain_pems[0].write_to_path(cert)
    certificate.private_key_pem.write_to_path(key)
    authority.cert_pem.write_to_path(ca)

    async def test() -> None:
        with real_broker.listen(tls=server_context(cert, key)) as server:
            url = f"{scheme}s://localhost:{urlsplit(server.url).port}/"
            async with aio.connect(url, ssl={"ca_certs": ca}) as connection:
                await (await connection.channel()).declare_queue("q")
            with pytest.raises(ssl.SSLCertVerificationError, match=f"{scheme}s://localhost"):
                await aio.connect(url)

    run_async(test)


def test_a_unix_socket(real_broker: Broker, short_tmp_path: Path, scheme: str) -> None:
    async def test() -> None:
        with real_broker.listen(unix=str(short_tmp_path / "s")) as server:
            url = server.url if scheme == "amqp" else server.native_url
            async with aio.connect(url) as connection:
                await connection.channel()

    run_async(test)


@pytest.mark.parametrize("first_call", ["read", "write"])
def test_a_return_that_precedes_the_end_of_the_connection_is_raised(
    real_broker: Broker, short_tmp_path: Path, scheme: str, first_call: str
) -> None:
    async def test() -> None:
        path = str(short_tmp_path / "s")
        with real_broker.listen(unix=path) as server:
            connection = await aio.connect(f"{scheme}+unix://{path}")
            channel = await connection.channel()
            shell: Any = connection._shell
            shell.transport.pause_reading()
            publishing = asyncio.ensure_future(channel.publish("", "nowhere", b"", mandatory=True))
            # Check on every event-loop iteration, because a timed poll would resume too late.
            while not readable(shell._fd):
                await asyncio.sleep(0)
            server.close(0)
        if first_call == "read":
            shell.transport.resume_reading()
        else:  # on a Unix socket, the first write after the close fails
            shell.transport.write(HEARTBEAT_FRAME)
        with pytest.raises(MessageReturned):
            await publishing
        await connection.close()

    run_async(test)


@pytest.mark.integration
def test_a_blocked_publisher_fails_when_the_connection_closes(
    proxy: Proxy, scheme: str, real_broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sockets, "CLOSE_TIMEOUT", 0.1)

    async def test() -> None:
        gate, guard = real_broker._model.flow_control, real_broker._model.lock
        for close_it in (True, False):
            connection = await aio.connect(proxy.url(scheme))
            channel = await connection.channel()
            with guard:
                gate.block(MEMORY, lambda: "")
            first = asyncio.create_task(channel.publish("", "q", b"1"))
            shell: Any = connection._shell
            await async_wait_until(lambda shell=shell: shell.protocol.blocked is not None)
            second = asyncio.create_task(channel.publish("", "q", b"2"))
            await asyncio.sleep(0)
            if close_it:
                await connection.close()
            else:
                proxy.cut()
            for each in (first, second, channel.publish("", "q", b"3")):
                with pytest.raises(RecoverableConnectionError):
                    await each
            await connection.close()
            with guard:
                gate.unblock(MEMORY)

    run_async(test)


@pytest.mark.integration
def test_closing_does_not_wait_for_a_silent_broker(
    proxy: Proxy, scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sockets, "CLOSE_TIMEOUT", 0.1)

    async def test() -> None:
        connection = await aio.connect(proxy.url(scheme))
        channel = await connection.channel()
        proxy.discarding = True
        sending = asyncio.create_task(channel.publish("", "q", bytes(50_000_000)))
        await asyncio.sleep(0)
        await connection.close()
        with pytest.raises(RecoverableConnectionError):
            await sending

    run_async(test)


@pytest.mark.integration
def test_closing_ends_in_time_though_the_broker_reads_nothing_more(
    real_broker: Broker, scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sockets, "CLOSE_TIMEOUT", 0.1)

    async def test() -> None:
        with (
            real_broker.listen() as server,
            StallingProxy(urlsplit(server.url).port or 0) as proxy,
        ):
            connection = await aio.connect(proxy.url(scheme))
            channel = await connection.channel(confirm=False)
            proxy.stopped = True
            sending = asyncio.ensure_future(channel.publish("", "q", bytes(64 << 20)))
            shell: Any = connection._shell
            await async_wait_until(lambda: shell.transport.get_write_buffer_size() > 0)
            shell._end(ConnectionLost("the broker closed it"))  # simulates connection.close
            await connection.close()
            with pytest.raises(ConnectionLost):
                await sending
            proxy.stopped = False

    run_async(test)


def answer(pending: PendingAnswer, timeout: float | None = None) -> Answer:
    return Answer(pending, timeout, ReadingSwitch(lambda: 0.0), SimpleNamespace(blocked=None))


def test_a_reply_can_be_awaited_before_or_after_it_arrives() -> None:
    async def main() -> None:
        pending = PendingAnswer("queue.declare")
        task = asyncio.ensure_future(resolve(answer(pending)))
        await asyncio.sleep(0)
        pending.succeed(5)
        assert await task == 5
        assert await answer(pending) == 5
        assert await resolve(7) == 7

    asyncio.run(main())


def test_a_missing_reply_times_out() -> None:
    async def main() -> None:
        with pytest.raises(TimeoutError, match=r"queue.declare: no answer within 0.01 seconds"):
            await answer(PendingAnswer("queue.declare"), 0.01)

    asyncio.run(main())


def test_cancelling_a_wait_does_not_affect_the_reply() -> None:
    async def main() -> None:
        pending = PendingAnswer("queue.declare")
        task = asyncio.ensure_future(resolve(answer(pending)))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        pending.succeed(1)
        assert pending.result() == 1

    asyncio.run(main())
