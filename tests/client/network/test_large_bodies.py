"""Large bodies and large properties over real sockets, in the blocking and the asyncio client."""

from __future__ import annotations

import ssl
from urllib.parse import urlsplit

import pytest
import trustme

from minibroker import Broker
from minibroker.common.file_urls import file_url
from minibroker_client import Connection, aio

from ...support.waiting import TIMEOUT
from ..aio.running import run_async

PATTERN = bytes(range(251)) * 13_000


def round_trip(url, options, bodies, properties):
    """Publish and consume messages with the blocking client."""
    with Connection(url, **options) as connection, connection.SimpleQueue("q") as queue:
        for body in bodies:
            queue.put(body, **properties)
        return [queue.get(timeout=TIMEOUT) for _ in bodies]


def async_round_trip(url, options, bodies, properties):
    """Publish and consume messages with the asyncio client."""

    async def run():
        async with aio.connect(url, **options) as connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("q")
            for body in bodies:
                await channel.publish("", "q", body, properties)
            received = []
            async for message in queue:
                received.append(message)
                if len(received) == len(bodies):
                    break
            return received

    return run_async(run)


@pytest.fixture
def endpoint(request, short_tmp_path):
    """Yield the URL and the connection options of a broker, for a URL scheme or "shared"."""
    scheme, options, tls = request.param, {}, None
    if scheme == "shared":
        with Broker(data=short_tmp_path / "data", fsync="never") as broker:
            broker.share()
            yield f"{file_url(str(short_tmp_path / 'data'))}?shared=true", options
        return
    if scheme.endswith("s"):
        authority, tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        authority.issue_cert("localhost").configure_cert(tls)
        authority.cert_pem.write_to_path(short_tmp_path / "ca.pem")
        options = {"ssl": {"ca_certs": str(short_tmp_path / "ca.pem")}}
    with Broker() as broker, broker.listen(tls=tls) as server:
        yield f"{scheme}://localhost:{urlsplit(server.url).port}/", options


both_clients = pytest.mark.parametrize("send", [round_trip, async_round_trip])


@both_clients
@pytest.mark.parametrize(
    "endpoint",
    [
        "minibroker",
        *(
            pytest.param(each, marks=pytest.mark.integration)
            for each in ("amqp", "minibrokers", "shared")
        ),
    ],
    indirect=True,
)
def test_large_bodies_arrive_unchanged(send, endpoint):
    large = [PATTERN[:size] for size in (65_535, 65_536, 300_000, (1 << 20) - 8, 3 << 20)]
    bodies = [b"small", *large, large[-1][::-1], b"small"]
    assert [each.body for each in send(*endpoint, bodies, {})] == bodies


@both_clients
@pytest.mark.parametrize("endpoint", ["minibroker", "shared"], indirect=True)
def test_properties_may_take_nearly_1_mib(send, endpoint):
    headers = {"text": "x" * ((1 << 20) - 200)}
    (message,) = send(*endpoint, [b"body"], {"headers": headers})
    assert message.headers == headers


@both_clients
def test_bodies_that_exceed_the_credit_keep_arriving(send):
    bodies = [PATTERN[number : number + 2000] for number in range(5)]
    with Broker() as broker, broker.listen() as server:
        received = send(server.native_url, {"transport_options": {"credit": 1000}}, bodies, {})
    assert [each.body for each in received] == bodies
