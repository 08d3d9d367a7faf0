"""Servers that accept connections but cannot serve: replicas, and clusters without a leader."""

from __future__ import annotations

import asyncio
import secrets
import socket
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

import pymongo
import pytest
import redis

from minibroker_client import Connection, Queue, Worker, aio
from minibroker_client.backends import mongodb, nats
from minibroker_client.backends.redis import transport as redis_transport
from minibroker_client.exceptions import ConnectionForced, OperationalError

from ...support.servers.backends import MongoServer, NatsServer, RedisServer
from ...support.servers.shared import shared_server
from ...support.waiting import TIMEOUT, wait_until
from .namespaces import KINDS, address_of

pytestmark = pytest.mark.integration
TRANSPORTS = {"redis": redis_transport, "mongodb": mongodb.transport, "nats": nats.transport}


@contextmanager
def refusing_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


class DemotableRedis(RedisServer):
    @contextmanager
    def demoted(self):
        with redis.from_url(self.url) as admin, refusing_port() as port:
            admin.replicaof(self.host, port)
            try:
                yield
            finally:
                admin.replicaof("NO", "ONE")


class DemotableMongo(MongoServer):
    @contextmanager
    def demoted(self):
        with pymongo.MongoClient(self.url) as client:
            client.admin.command("replSetStepDown", 600, force=True, secondaryCatchUpPeriodSecs=0)
            try:
                yield
            finally:
                client.admin.command("replSetFreeze", 0)
                wait_until(lambda: client.admin.command("hello")["isWritablePrimary"])


class LeaderlessNats(NatsServer):
    def __init__(self, directory, peer_port):
        super().__init__(directory)
        self._peer = f"nats://{self.host}:{peer_port}"

    def _command(self):
        cluster = ["--cluster_name", "c", "--cluster", f"nats://{self.host}:-1"]
        return [*super()._command(), "-n", "alone", *cluster, "--routes", self._peer]


def local(server):
    if server.service or server.kind not in KINDS:
        pytest.skip("this test requires a local server")
    return server


@pytest.fixture(scope="module", params=[DemotableRedis, DemotableMongo], ids=["redis", "mongodb"])
def server(request, tmp_path_factory):
    with local(request.param(tmp_path_factory.mktemp("server"))) as server:
        yield server


@pytest.fixture
def options():
    return {"prefix": f"t{secrets.token_hex(6)}"}


def attempt(server, **fields):
    """Make one connection attempt, as a client that has several URLs."""
    address = replace(address_of(server.url, {}), has_alternates=True, **fields)
    TRANSPORTS[server.kind].connect(address).close()


def test_a_demoted_server_ends_consumers_and_fails_attempts_but_can_be_inspected(server, options):
    with closing(Connection(server.url, transport_options=options)) as connection:
        connection.Producer().publish(1, routing_key="full", declare=[Queue("full")])
        connection.Consumer(Queue("idle"), callbacks=[print]).consume()
        with server.demoted(), Connection(server.url, transport_options=options) as inspector:
            with pytest.raises(ConnectionForced):
                connection.drain_events(timeout=TIMEOUT)
            with pytest.raises(ConnectionForced):
                attempt(server)
            assert inspector.channel().queue_declare("full", passive=True).message_count == 1
    attempt(server)


def receive_blocking(urls, options, on_consuming):
    got = []
    with (
        Connection(urls, transport_options={**options, "recover": True}) as connection,
        connection.Consumer(Queue("jobs"), callbacks=[lambda body, _: got.append(body)]),
    ):
        on_consuming()
        while not got:
            connection.drain_events(timeout=TIMEOUT)
    return got


def receive_asyncio(urls, options, on_consuming):
    async def receive():
        async with aio.connect(urls, recover=True, transport_options=options) as connection:
            queue = await (await connection.channel()).declare_queue("jobs", durable=True)
            async with queue.iterator() as messages:
                on_consuming()
                return [(await anext(messages)).payload]

    return asyncio.run(asyncio.wait_for(receive(), TIMEOUT))


def receive_in_worker(urls, options, on_consuming):
    got = []
    worker = Worker(urls, transport_options=options)
    worker.handler("jobs")(got.append)
    with worker:
        on_consuming()
        wait_until(lambda: got)
    return got


@pytest.mark.parametrize("receive", [receive_blocking, receive_asyncio, receive_in_worker])
def test_a_consumer_moves_from_a_demoted_server_to_the_next_url(server, options, receive):
    other = shared_server(server.kind).url
    options |= {"interval_start": 0.01, "interval_step": 0}
    urls = f"{server.url};{other}"

    def publish():
        with Connection(other, transport_options=options) as connection:
            connection.Producer().publish("job", routing_key="jobs")

    with ExitStack() as stack:
        # This declares the queue on the other server.
        receive(other, options, publish)
        publish()
        assert "job" in receive(urls, options, lambda: stack.enter_context(server.demoted()))
        assert "job" in receive(urls, options, publish)  # a new client skips the first URL


def publish_blocking(url, options, on_connected):
    with Connection(url, transport_options=options) as connection:
        Queue("jobs")(connection.default_channel).declare()
        on_connected()
        policy = {"timeout": TIMEOUT}
        connection.Producer().publish(1, routing_key="jobs", retry=True, retry_policy=policy)


def publish_asyncio(url, options, on_connected):
    async def publish():
        async with aio.connect(url, recover=True, transport_options=options) as connection:
            channel = await connection.channel()
            await channel.declare_queue("jobs", durable=True)
            on_connected()
            await channel.publish("", "jobs", b"")

    asyncio.run(asyncio.wait_for(publish(), TIMEOUT))


@pytest.mark.parametrize(
    "use", [publish_blocking, publish_asyncio, receive_blocking, receive_asyncio]
)
def test_the_retry_options_apply_if_the_only_server_is_demoted(server, options, use):
    delays = []
    options |= {"max_retries": 2, "interval_start": 0.01, "interval_step": 0}
    options["errback"] = lambda _, delay: delays.append(delay)
    with ExitStack() as stack, pytest.raises((OperationalError, ConnectionForced)):
        use(server.url, options, lambda: stack.enter_context(server.demoted()))
    assert delays == [0.01, 0.01]


PUBLISHER = "ACL SETUSER default -@all +get +hgetall +xadd"
READER = "ACL SETUSER default -@all +@read"
REPLICA = "REPLICAOF 127.0.0.1 {port}"
WRITABLE = "CONFIG SET replica-read-only no"
FULL = "CONFIG SET maxmemory 1"
REDIS_STATES = {
    "full": ([FULL], True),
    "full, publisher": ([FULL, PUBLISHER], True),
    "reader": ([READER], True),
    "writable replica": ([REPLICA, WRITABLE], True),
    "writable replica, publisher": ([REPLICA, WRITABLE, PUBLISHER], True),
    "replica, publisher": ([REPLICA, PUBLISHER], False),
    "replica, reader": ([REPLICA, READER], False),
    "MASTERDOWN": ([REPLICA, WRITABLE, "CONFIG SET replica-serve-stale-data no"], False),
    "NOREPLICAS": (["CONFIG SET min-replicas-to-write 1"], False),
}


@pytest.mark.parametrize("state", REDIS_STATES)
def test_an_attempt_fails_only_if_redis_rejects_all_writes(state, tmp_path):
    commands, serves = REDIS_STATES[state]
    with refusing_port() as port, local(RedisServer(tmp_path)) as server:
        with redis.from_url(server.url) as admin:
            for command in commands:
                admin.execute_command(*command.format(port=port).split())
        if serves:
            attempt(server)
        else:
            with pytest.raises(ConnectionForced, match="replica"):
                attempt(server)


def test_an_attempt_fails_while_jetstream_has_no_leader(tmp_path):
    with (
        refusing_port() as port,
        local(LeaderlessNats(tmp_path, port)) as server,
        pytest.raises(ConnectionForced, match=r"JetStream|within 0\.5 s"),
    ):
        attempt(server, connect_timeout=0.5)
