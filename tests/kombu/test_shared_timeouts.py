"""Operations on a shared directory end in time if its broker stalls, blocks or rejects them."""

from __future__ import annotations

from contextlib import nullcontext
from importlib import import_module
from queue import Empty
from typing import Any

import pytest

from minibroker import Broker, errors
from minibroker.kombu import shared_connection, shared_socket, shared_timeouts
from minibroker.kombu.shared_timeouts import BrokerState, Wait
from minibroker.model.flow_control import MEMORY

from ..support.waiting import TIMEOUT, wait_until

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")
OperationalError: Any = import_module("kombu.exceptions").OperationalError

SHORT = 0.01
LARGE = "x" * (12 << 20)
"""A body that does not fit into the socket's buffers."""


@pytest.fixture
def host(tmp_path, monkeypatch):
    """Yield the directory's broker, which stalls while the test holds its lock."""
    for module in (shared_connection, shared_socket, shared_timeouts):
        monkeypatch.setattr(module, "CHECK_INTERVAL", SHORT)
    monkeypatch.setattr(shared_connection, "CLOSE_TIMEOUT", SHORT)
    with Broker(data=tmp_path, fsync="never") as broker:
        broker.share()
        yield broker


@pytest.fixture(
    params=[True, pytest.param(False, marks=pytest.mark.integration)],
    ids=["confirms", "round trip"],
)
def connection(host, tmp_path, request):
    options = {"confirm_publish": request.param, "blocked_timeout": SHORT, "fsync": "never"}
    with kombu.Connection(f"minibroker+{tmp_path.as_uri()}", transport_options=options) as opened:
        yield opened


@pytest.fixture
def jobs(connection):
    return connection.SimpleQueue("jobs")


OPERATIONS: dict[str, Any] = {
    "get": (lambda jobs: jobs.get(timeout=SHORT), Empty),
    "drain": (lambda jobs: jobs.channel.connection.drain_events(timeout=SHORT), TimeoutError),
    "put": (lambda jobs: jobs.put("a", timeout=SHORT), TimeoutError),
    "confirm": (lambda jobs: jobs.put("a", confirm_timeout=SHORT), TimeoutError),
    "declare": (
        lambda jobs: jobs.put("a", timeout=SHORT, declare=[kombu.Queue("b")]),
        TimeoutError,
    ),
}


@pytest.mark.parametrize("name", OPERATIONS)
def test_timeout_holds_during_a_stall_and_the_channel_recovers(host, jobs, name):
    operation, error = OPERATIONS[name]
    with host._model.lock:
        for _ in range(2):
            with pytest.raises(error):
                operation(jobs)
    assert jobs.channel.queue_declare("later", durable=True).queue == "later"
    jobs.put("a")
    assert jobs.get(timeout=TIMEOUT).payload == "a"


@pytest.mark.integration
def test_timeout_holds_for_a_message_that_fills_the_socket(host, jobs):
    jobs.put("a")
    with host._model.lock, pytest.raises((OSError, exceptions.AMQPError), match="timed out"):
        jobs.put(LARGE, timeout=SHORT)
    jobs.put(LARGE, retry=True)
    assert jobs.producer.channel.queue_purge("jobs") == 2


def test_close_returns_during_a_stall(host, connection, jobs):
    jobs.consumer.consume()
    with host._model.lock:
        jobs.close()
        connection.close()
    wait_until(lambda: not host.connections())


def test_late_confirm_does_not_confirm_the_next_message(host, connection, jobs):
    arguments = {"x-max-length": 0, "x-overflow": "reject-publish"}
    full = connection.SimpleQueue("full", queue_args=arguments)
    jobs.put("a")
    with host._model.lock, pytest.raises(TimeoutError):
        jobs.put("b", timeout=SHORT)
    confirms = connection.transport_options["confirm_publish"]
    with pytest.raises(exceptions.MessageNacked) if confirms else nullcontext():
        full.put("c")


@pytest.mark.parametrize("size", [1, pytest.param(len(LARGE), marks=pytest.mark.integration)])
def test_blocked_publish_fails_with_the_reason_and_is_not_retried(host, connection, jobs, size):
    with host._model.lock:
        host._model.flow_control.block(MEMORY, lambda: "full")
    with pytest.raises(OperationalError, match=r"blocked publishing.*memory"):
        jobs.put(LARGE[:size], retry=True)
    with host._model.lock:
        host._model.flow_control.unblock(MEMORY)
    if size == 1:
        connection.drain_events(timeout=TIMEOUT)  # `connection.unblocked`
    jobs.put("a", retry=True)


def test_blocked_timeout_does_not_apply_inside_a_celery_task():
    app = pytest.importorskip("celery").Celery(set_as_current=False)

    def wait_while_blocked():
        wait = Wait(BrokerState(blocked_timeout=0, blocked_reason="low on disk"), None, None)
        wait._start -= 1
        return wait.next_interval(), wait.next_interval()

    assert all(app.task(wait_while_blocked, shared=False).apply().result)
    with pytest.raises(OperationalError):
        wait_while_blocked()


@pytest.mark.parametrize("operation", ["publish", "ack"])
@pytest.mark.parametrize("closed", ["channel", "connection"])
@pytest.mark.parametrize("error", [errors.ResourceError, errors.InternalError])
def test_storage_error_is_raised_and_not_retried(host, jobs, error, closed, operation):
    jobs.put("a")
    message = jobs.get_nowait()
    [served] = host.connections()
    with host._model.lock:
        close = served.close if closed == "connection" else served.channels[0]._close_with_error
        close(error("no space left"))
    with pytest.raises(exceptions.AMQPError, match="no space left"):
        message.ack() if operation == "ack" else jobs.put("b", retry=True)


@pytest.mark.integration
def test_task_timeout_holds_while_celery_declares_its_reply_queue(host, tmp_path):
    celery = pytest.importorskip("celery")
    url = f"minibroker+{tmp_path.as_uri()}?fsync=never"
    with celery.Celery(broker=url, backend="rpc://", set_as_current=False) as app:
        app.send_task("add")
        with host._model.lock, pytest.raises(OperationalError, match="did not answer"):
            app.send_task("add", timeout=SHORT)
