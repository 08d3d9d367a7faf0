"""The `timeout` of a publish limits the whole call, and its error says what became of the message.

No test measures time. A timeout that did not apply would let the call wait for good.
"""

import pytest

from minibroker.model.flow_control import MEMORY
from minibroker_client import aio
from minibroker_client.exceptions import NotPublished, PublisherBlocked
from minibroker_client.transport import deadlines

from ...support.waiting import async_wait_until
from ..backends.namespaces import HOWTO_KIND
from ..contract.clients import QUICK_RETRIES, AsyncioClient
from ..contract.endpoints import open_endpoint
from .running import run_async

SHORT = 0.01


@pytest.fixture
def _short_grace(monkeypatch):
    monkeypatch.setattr(deadlines, "REPLY_GRACE", SHORT)


@pytest.fixture
def client():
    client = AsyncioClient()
    yield client
    client.close()


@pytest.mark.parametrize("transport", ["memory", "amqp", "shared", HOWTO_KIND])
@pytest.mark.parametrize("confirm", [True, False])
def test_a_publish_that_times_out_in_an_outage_is_not_sent_later(client, transport, confirm):
    with open_endpoint(transport) as endpoint:
        connection = client.connect(endpoint, recover=True)
        channel = connection.channel(confirm)
        channel.declare_queue("q", durable=True)
        with connection.outage():
            for timeout in (0, SHORT):
                with pytest.raises(NotPublished, match="is lost"):
                    channel.producer("", "q")(b"late", timeout=timeout)
        channel.publish("", "q", b"after", timeout=0)
        connection.close()
        assert endpoint.take_all("q") == [b"after"]


@pytest.mark.usefixtures("_short_grace")
def test_a_sent_message_may_arrive_after_its_timeout(proxy, scheme):
    async def test():
        async with aio.connect(proxy.url(scheme)) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            connection._shell.transport.pause_reading()
            with pytest.raises(TimeoutError, match="may still be delivered") as raised:
                await channel.publish("", "q", b"1", timeout=SHORT)
            assert not isinstance(raised.value, PublisherBlocked)
            connection._shell.transport.resume_reading()
            assert (await channel.get("q")).body == b"1"

    run_async(test)


@pytest.mark.usefixtures("_short_grace")
def test_a_message_that_was_sent_before_an_outage_stays_in_doubt(proxy, scheme):
    async def test():
        options = {"recover": True, **QUICK_RETRIES}
        async with aio.connect(proxy.url(scheme), transport_options=options) as connection:
            channel = await connection.channel()
            proxy.refusing = True
            connection.loop.call_soon(connection._shell.abort)
            with pytest.raises(TimeoutError, match="may still be delivered"):
                await channel.publish("amq.topic", "", b"1", timeout=SHORT)

    run_async(test)


@pytest.mark.usefixtures("_short_grace")
def test_a_blocked_broker_raises_whether_or_not_the_message_was_sent(proxy, scheme, real_broker):
    async def test():
        async with aio.connect(proxy.url(scheme)) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q")
            gate, guard = real_broker._model.flow_control, real_broker._model.lock
            with guard:
                gate.block(MEMORY, lambda: "")
            with pytest.raises(PublisherBlocked, match=r"low on memory.*may still take effect"):
                await channel.publish("", "q", b"1", timeout=0.1)
            with pytest.raises(NotPublished, match="low on memory"):
                await channel.publish("", "q", b"2", timeout=0)
            with guard:
                gate.unblock(MEMORY)
            await async_wait_until(lambda: connection._shell.blocked is None)
            assert await channel.purge_queue("q") == 1

    run_async(test)


@pytest.mark.usefixtures("_short_grace")
def test_the_timeout_covers_declaring_a_vanished_queue(proxy, scheme, real_broker, monkeypatch):
    async def test():
        async with aio.connect(proxy.url(scheme)) as connection, aio.connect(real_broker) as other:
            channel, shell = await connection.channel(), connection._shell
            await channel.declare_queue("q", durable=True)
            await (await other.channel()).delete_queue("q")
            open_channel = shell.channel

            async def open_and_freeze(listener):
                opened = await open_channel(listener)
                shell.transport.pause_reading()
                return opened

            monkeypatch.setattr(shell, "channel", open_and_freeze)
            with pytest.raises(NotPublished):
                await channel.publish("", "q", b"1", timeout=0.1)
            shell.transport.resume_reading()
            assert await channel.purge_queue("q") == 0

    run_async(test)
