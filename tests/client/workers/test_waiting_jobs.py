"""Listing and cancelling jobs with an `RpcClient`."""

import asyncio
import secrets
import shutil
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest

from minibroker import Broker
from minibroker.server.amqp import handshake
from minibroker.storage.segments.segment import is_segment
from minibroker.testing import TestBroker
from minibroker_client import RpcClient, aio
from minibroker_client.exceptions import AccessRefused, ConnectionLost, NotSupported
from minibroker_client.workers.rpc import waiting_jobs

from ...support.servers.shared import shared_server
from .flavours import fail, take_all

SHARED = pytest.param("shared", marks=pytest.mark.integration)


@pytest.fixture
def url(request, tmp_path):
    """Return a broker's URL. All but `memory` and `kit` store their data in `tmp_path / "data"`."""
    kind, data = request.param, tmp_path / "data"
    with ExitStack() as stack:
        if kind in {"file", "shared"}:
            yield data.as_uri() + ("?shared=true" if kind == "shared" else "")
        elif kind == "memory":
            yield f"memory://{secrets.token_hex(4)}"
        elif kind == "kit":
            yield stack.enter_context(TestBroker(strict=True)).url
        else:
            broker = stack.enter_context(Broker(data=data, fsync="never"))
            server = None if kind == "object" else broker.listen("127.0.0.1")
            yield server.url.replace("amqp", kind) if server else broker


def ids(rpc, queue="jobs"):
    return [job.message_id for job in rpc.delayed_jobs(queue)]


@pytest.mark.parametrize(
    "url", ["file", SHARED, "object", "memory", "kit", "minibroker", "amqp"], indirect=True
)
def test_jobs_are_listed_by_due_time_and_cancelled(url, monkeypatch):
    monkeypatch.setattr(waiting_jobs, "FIRST_PAGE_SIZE", 1)
    large = secrets.token_bytes(300_000)
    with RpcClient(url) as rpc:
        assert (ids(rpc), rpc.cancel("jobs", "a")) == ([], False)
        rpc.send("jobs", large, delay=timedelta(days=60), message_id="c")
        rpc.send("jobs", {"n": 1}, delay=4096, message_id="a", headers={"to": "x"}, priority=9)
        rpc.send("jobs", "text", delay=8192, message_id="b", compression="zlib")
        rpc.send("jobs", "again", message_id="a")
        ready = rpc.send("jobs", "ready")
        rpc.send("jobs.other", 0, delay=4096, message_id="a")
        a, b, c = rpc.delayed_jobs("jobs")
        assert (a.message_id, a.body, a.headers) == ("a", {"n": 1}, {"to": "x"})
        assert (b.body, c.body) == ("text", large)
        assert abs(c.due - b.due - timedelta(days=60, seconds=-8192)) < timedelta(minutes=1)
        assert [rpc.cancel("jobs", each) for each in ("a", "a", "c")] == [True, False, True]
        assert rpc.cancel("jobs", ready)
        assert (ids(rpc), ids(rpc, "jobs.other"), take_all(url, "jobs")) == (["b"], ["a"], [])


@pytest.mark.parametrize("url", ["file", SHARED, "minibroker"], indirect=True)
def test_cancellation_is_stored_before_it_is_reported(url, tmp_path):
    with RpcClient(url) as rpc:
        due = datetime.now(UTC) + timedelta(hours=1)
        for name in ("kept", "delayed"):
            rpc.send("jobs", 0, delay=3600, message_id=name)
        rpc.send("jobs", 0, message_id="ready")
        assert rpc.cancel("jobs", "delayed")
        assert rpc.cancel("jobs", "ready")
        shutil.copytree(tmp_path / "data", tmp_path / "killed", ignore=all_but_segments)
    with Broker(data=tmp_path / "killed") as broker, RpcClient(broker) as rpc:
        (job,) = rpc.delayed_jobs("jobs")
        assert (job.message_id, take_all(broker, "jobs")) == ("kept", [])
        assert abs(job.due - due) < timedelta(minutes=1)


def all_but_segments(_directory, names):
    return [name for name in names if not is_segment(name)]


def test_asyncio_client_lists_and_cancels(broker):
    async def main():
        async with aio.RpcClient(broker.url) as rpc:
            sent = await rpc.send("jobs", 1, delay=2)
            assert [job.message_id async for job in rpc.delayed_jobs("jobs")] == [sent]
            assert await rpc.cancel("jobs", sent)

    asyncio.run(main())
    broker.clock.advance(2)
    assert take_all(broker, "jobs") == []


def test_retry_is_cancelled(serve, rpc, broker):
    attempts = []
    serve(lambda body: attempts.append(body) or fail(body), retries=1, backoff=10)
    sent = rpc.send("jobs", 1)
    broker.settle()
    assert rpc.cancel("jobs", sent)
    broker.clock.advance(10)
    assert attempts == [1]


def test_running_job_is_not_reported_as_cancelled(serve, rpc, gate):
    serve(gate)
    rpc.send("jobs", 1, message_id="twice")
    rpc.send("jobs", 2, message_id="twice", delay=2)
    gate.wait_for(1)
    assert not rpc.cancel("jobs", "twice")


def test_lost_reply_is_not_reported_as_a_missing_job(broker, monkeypatch):
    cancel_job = broker.contents.cancel_job

    def cancel_and_disconnect(*args, **options):
        monkeypatch.undo()
        cancel_job(*args, **options)
        broker.connections()[-1].close()

    with RpcClient(broker.url) as rpc:
        sent = rpc.send("jobs", 1)
        monkeypatch.setattr(broker.contents, "cancel_job", cancel_and_disconnect)
        with pytest.raises(ConnectionLost, match="may have succeeded"):
            rpc.cancel("jobs", sent)


def test_read_permission_is_required_for_the_work_queue_only():
    with Broker() as broker:
        broker.add_user("ann", password="secret")
        broker.set_permissions("ann", configure="", write="", read="^jobs$")
        url = broker.listen("127.0.0.1").url.replace("guest:guest@", "")
        with RpcClient(url.replace("//", "//ann:secret@")) as rpc:
            assert (ids(rpc), rpc.cancel("jobs", "a")) == ([], False)
            with pytest.raises(AccessRefused, match="'mail'"):
                rpc.delayed_jobs("mail")
            with pytest.raises(AccessRefused, match="'mail'"):
                rpc.cancel("mail", "a")


@pytest.mark.parametrize(
    ("kind", "text"),
    [("older", "Upgrade the broker"), ("rabbitmq", "RabbitMQ .* cannot"), ("redis", "redis://")],
)
def test_other_brokers_and_backends_are_not_supported(kind, text, broker, monkeypatch):
    monkeypatch.setattr(handshake, "job_features", lambda _: "")
    url = broker.url if kind == "older" else shared_server(kind).url
    with RpcClient(url) as rpc:
        with pytest.raises(NotSupported, match=text):
            rpc.delayed_jobs("jobs")
        with pytest.raises(NotSupported, match=text):
            rpc.cancel("jobs", "a")
