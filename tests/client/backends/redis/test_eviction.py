"""A Redis server that may evict queues refuses publishes, but can still be drained."""

from __future__ import annotations

import asyncio
import secrets

import pytest

from minibroker_client import Connection, Exchange, JobClient, Queue, Worker, aio
from minibroker_client.backends.core import publish_check
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.exceptions import PublisherRefused

from ....support.servers.kinds import create_server
from ....support.waiting import TIMEOUT, wait_until
from ..fake import Clock

ADVICE = "maxmemory-policy allkeys-lru .* Set maxmemory-policy to noeviction"


@pytest.fixture(scope="module", params=["redis", "valkey"])
def server(third_party_server, tmp_path_factory, request):
    with create_server(request.param, tmp_path_factory.mktemp("eviction")) as server:
        if server.service:
            pytest.skip("a real service is not reconfigured")
        yield server


@pytest.fixture
def admin(server):
    with pytest.importorskip("redis").Redis(server.host, server.port) as admin:
        yield admin
        configure(admin, "noeviction", 0)
        admin.flushall()


def configure(admin, policy="allkeys-lru", limit="1gb"):
    admin.config_set("maxmemory-policy", policy)
    admin.config_set("maxmemory", limit)


def url_of_user(server, admin, rule):
    name = secrets.token_hex(4)
    admin.execute_command("ACL", "SETUSER", name, "on", ">secret", "~*", "+@all", rule)
    return f"redis://{name}:secret@{server.host}:{server.port}/0"


@pytest.mark.parametrize("confirm_publish", [None, True, False])
@pytest.mark.parametrize("arguments", [{}, {"retry": True}, {"timeout": TIMEOUT}], ids=str)
def test_publishing_raises_until_the_policy_is_corrected(server, admin, confirm_publish, arguments):
    configure(admin)
    options = {"confirm_publish": confirm_publish}
    with Connection(server.url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q")
        with pytest.raises(PublisherRefused, match=ADVICE):
            queue.put("refused", **arguments)
        configure(admin, "noeviction")
        queue.put("accepted", **arguments)
        assert queue.get(timeout=TIMEOUT).payload == "accepted"


def test_asyncio_and_job_clients_raise_without_access_to_config(server, admin):
    async def publish():
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            await channel.declare_queue("q", durable=True)
            await channel.default_exchange.publish("refused", routing_key="q")

    configure(admin)
    url = url_of_user(server, admin, "-config")
    with pytest.raises(PublisherRefused, match=ADVICE):
        asyncio.run(publish())
    with JobClient(url) as client, pytest.raises(PublisherRefused, match=ADVICE):
        client.send("q", "refused")


@pytest.mark.parametrize(("policy", "limit"), [("allkeys-lfu", 0), ("volatile-lru", "1gb")])
def test_a_server_that_cannot_evict_queues_accepts_publishes(server, admin, policy, limit):
    configure(admin, policy, limit)
    with Connection(server.url) as connection:
        connection.SimpleQueue("q").put("accepted")


def test_a_user_without_access_to_info_can_publish(server, admin):
    with Connection(url_of_user(server, admin, "-info")) as connection:
        connection.SimpleQueue("q").put("accepted")


def test_a_running_publisher_notices_a_changed_policy(server, admin, monkeypatch):
    monkeypatch.setattr(publish_check, "time", clock := Clock())
    with Connection(server.url) as connection:
        queue = connection.SimpleQueue("q")
        queue.put("accepted")
        configure(admin)
        clock.seconds += publish_check.CHECK_INTERVAL
        with pytest.raises(PublisherRefused):
            queue.put("refused")


def test_a_consumer_can_ack_and_dead_letter(server, admin):
    dying = Queue("q", dead_letter_exchange="graves", dead_letter_routing_key="dead")
    with Connection(server.url) as connection:
        dead = connection.SimpleQueue(Queue("dead", Exchange("graves"), "dead"))
        queue = connection.SimpleQueue(dying)
        queue.put("poison")
    configure(admin)
    with Connection(server.url) as connection:
        queue, dead = connection.SimpleQueue(dying), connection.SimpleQueue(dead.queue)
        message = queue.get(timeout=TIMEOUT)
        with pytest.raises(PublisherRefused):
            queue.put("refused")
        message.reject()
        dead.get(timeout=TIMEOUT).ack()


def test_a_worker_can_retry_dead_letter_and_reply(server, admin):
    worker = Worker(server.url)
    worker.handler("q", retries=1, backoff=0.01)(lambda body: {"good": "done"}[body])
    with Connection(server.url) as connection:
        queue, replies = connection.SimpleQueue("q"), connection.SimpleQueue("replies")
        queue.put("poison")
        queue.put("good", reply_to="replies")
        configure(admin)
        with worker:
            assert replies.get(timeout=TIMEOUT).payload == "done"
            dead = connection.SimpleQueue(Queue("q.dead", no_declare=True))
            assert dead.get(timeout=TIMEOUT).payload == "poison"


def test_a_bridge_forwards_its_messages_once_the_policy_is_corrected(server, admin, tmp_path):
    source = f"file://{tmp_path}"
    link = BridgeLink(
        name="up", source=source, queue="q", target=server.url, exchange="", interval_start=0.01
    )
    configure(admin)
    with Connection(source) as near, Connection(server.url) as far:
        near.SimpleQueue("q").put("kept")
        queue = far.SimpleQueue("q")
        with Bridge(link) as bridge:
            wait_until(lambda: "allkeys-lru" in (bridge.health()["up"].last_error or ""))
            configure(admin, "noeviction")
            assert queue.get(timeout=TIMEOUT).payload == "kept"


def test_an_asyncio_outbox_keeps_its_messages_in_order(server, admin, tmp_path):
    async def publish():
        options = {"buffer": {"directory": str(tmp_path)}}
        async with aio.connect(server.url, transport_options=options) as connection:
            channel = await connection.channel()
            for number in range(2):
                await channel.default_exchange.publish(number, routing_key="q", timeout=0.05)
            configure(admin, "noeviction")
            return [(await asyncio.to_thread(queue.get, timeout=TIMEOUT)).payload for _ in range(2)]

    configure(admin)
    with Connection(server.url) as reader:
        queue = reader.SimpleQueue("q")
        assert asyncio.run(publish()) == [0, 1]


def test_an_outbox_sends_its_messages_once_the_policy_is_corrected(server, admin, tmp_path):
    options = {"buffer": {"directory": str(tmp_path)}}
    configure(admin)
    with Connection(server.url, transport_options=options) as connection:
        queue = connection.SimpleQueue("q")
        queue.put("kept", timeout=0.05)
        configure(admin, "noeviction")
        connection.wait_for_confirms(timeout=TIMEOUT)
        assert queue.get(timeout=TIMEOUT).payload == "kept"
