"""Calls, replies and their errors."""

import asyncio
import json
import pickle
from dataclasses import dataclass

import pytest

from minibroker_client import Connection, JobClient, Queue, RemoteError, aio
from minibroker_client.exceptions import (
    AccessRefused,
    ConnectionLost,
    DecodeError,
    EncodeError,
    MessageNacked,
    PreconditionFailed,
)

from ...support.waiting import TIMEOUT, wait_until
from .flavours import fail, publish, take_all

TOO_LARGE = (16 << 20) + 1


@dataclass
class Order:
    amount: int


def echo(body):
    return body


@pytest.mark.integration
def test_values_keep_their_type(serve, rpc):
    serve(echo)
    for value in (None, 0, "", "é", b"", bytes(range(256)) * 4096, {"image": b"\xff"}, [1.5]):
        assert rpc.call("jobs", value) == value


@pytest.mark.integration
def test_model_is_sent_and_the_reply_is_validated(broker, serve, rpc):
    serve(echo)
    assert rpc.call("jobs", Order(25), result_type=Order) == Order(25)
    with pytest.raises(DecodeError, match="amount"):
        rpc.call("jobs", {}, result_type=Order)
    rpc.send("orders", Order(7))
    broker.assert_queue("orders", bodies=[{"amount": 7}])


@pytest.mark.integration
def test_reply_uses_the_serializer_of_the_request(broker, serve, channel):
    channel.declare_queue("replies", durable=True)
    serve(lambda body: [body])
    for serializer in ("msgpack", "json", "text", "raw"):
        publish(broker, "a", serializer=serializer, reply_to="replies")
    broker.settle()
    types = [each.content_type for each in take_all(broker, "replies")]
    assert types == ["application/x-msgpack", *["application/json"] * 3]


@pytest.mark.integration
def test_headers_reach_the_handler(serve, rpc):
    serve(lambda message: message.headers["tenant"], pass_message=True)
    assert rpc.call("jobs", 1, headers={"tenant": "a"}, timeout=None) == "a"


@pytest.mark.integration
def test_threads_share_a_client_which_leaves_nothing_behind(broker, serve, rpc, pool):
    worker = serve(lambda number: -number, concurrency=4)
    assert list(pool.map(lambda n: -rpc.call("jobs", n), range(100))) == list(range(100))
    rpc.close()
    worker.stop()
    assert set(broker.vhosts["/"].queues) == {"jobs", "jobs.dead"}
    assert broker.lint() == []


@pytest.mark.integration
def test_tasks_share_a_client_in_one_event_loop_after_another(broker, serve):
    serve(echo, concurrency=4)
    rpc = aio.JobClient(broker.url)

    async def main():
        return await asyncio.gather(*(rpc.call("jobs", number) for number in range(100)))

    assert asyncio.run(main()) == asyncio.run(main()) == list(range(100))


@pytest.mark.integration
def test_error_of_the_last_attempt_is_raised(broker, serve, rpc):
    attempts = iter(range(1, 9))
    serve(lambda _: fail(next(attempts)), retries=2, backoff=0)
    with pytest.raises(RemoteError, match=r"^ValueError: cannot process 3$") as caught:
        rpc.call("jobs", 1)
    assert pickle.loads(pickle.dumps(caught.value)).type_name == "ValueError"
    broker.assert_queue("jobs.dead", ready=1)


def test_listed_exception_class_is_raised(broker, serve, flavour):
    serve(fail)
    with pytest.raises(ValueError, match=r"^cannot process 1$"):
        flavour.rpc(broker, raises=[ValueError]).call("jobs", 1)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("make", "error"), [(object, EncodeError), (lambda: bytes(TOO_LARGE), PreconditionFailed)]
)
def test_body_that_cannot_be_sent_fails_only_its_own_call(serve, rpc, make, error):
    serve(lambda body: body or make(), retries=3)
    with pytest.raises(error):
        rpc.call("jobs", make())
    with pytest.raises(RemoteError, match=error.__name__):
        rpc.call("jobs", None)
    assert rpc.call("jobs", 1) == 1


@pytest.mark.integration
def test_late_reply_is_dropped_and_a_queued_request_expires(broker, serve, rpc, gate):
    serve(gate)
    while not (gate.received and broker.messages("jobs")):  # a busy machine needs more calls
        with pytest.raises(TimeoutError, match=r"no reply from queue 'jobs' within 0\.05 seconds"):
            rpc.call("jobs", "late", timeout=0.05)
    broker.clock.advance(1)
    broker.assert_queue("jobs", ready=0)
    gate.open()
    assert rpc.call("jobs", "next") == "next"


@pytest.mark.integration
def test_timeout_names_its_cause(broker, rpc):
    def cause():
        with pytest.raises(TimeoutError) as caught:
            rpc.call("jbos", 1, timeout=0.05)
        return str(caught.value)

    wait_until(lambda: "the queue does not exist" in cause())
    broker.kill()
    wait_until(lambda: "cannot connect" in cause())


@pytest.mark.integration
def test_call_waits_for_the_first_worker(broker, serve, rpc, pool):
    call = pool.submit(rpc.call, "jobs", 1)
    wait_until(broker.published)
    serve(echo)
    assert call.result(TIMEOUT) == 1


def test_full_queue_rejects_the_call(rpc, channel):
    Queue("jobs", max_length=0, queue_arguments={"x-overflow": "reject-publish"})(channel).declare()
    with pytest.raises(MessageNacked):
        rpc.call("jobs", 1)


@pytest.mark.integration
@pytest.mark.parametrize("keep", [True, False])
def test_request_is_resent_only_if_the_restarted_broker_lost_it(broker, serve, rpc, pool, keep):
    serve(echo).stop()
    serve(echo, "ping")
    call = pool.submit(rpc.call, "jobs", 1)
    wait_until(lambda: broker.messages("jobs"))
    rpc.call("ping", 0)  # so the client has read the request's confirm
    broker.kill(keep=keep)
    broker.restart()
    rpc.call("ping", 0)
    received = []
    serve(lambda body: received.append(body) or "done")
    assert call.result(TIMEOUT) == "done"
    broker.settle()
    assert received == [1]


@pytest.mark.integration
@pytest.mark.parametrize("broker", ["rabbitmq-4.2"], indirect=True)
@pytest.mark.parametrize("durable", [True, False])
def test_request_is_resent_only_if_its_queue_is_not_durable(broker, serve, rpc, pool, durable):
    queue, received = Queue("jobs", durable=durable, max_priority=3), []
    serve(echo, queue).stop()
    serve(echo, "ping")
    call = pool.submit(rpc.call, "jobs", 1)
    wait_until(lambda: broker.messages("jobs"))
    rpc.call("ping", 0)  # so the client has read the request's confirm
    broker.kill()
    broker.restart()
    with Connection(broker) as connection:
        queue(connection.default_channel).declare()
    rpc.call("ping", 0)
    serve(received.append, queue)
    call.result(TIMEOUT)
    broker.settle()
    assert received == [1]


@pytest.mark.integration
def test_unreachable_reply_queue_is_replaced(broker, serve, rpc):
    serve(lambda message: message.reply_to, pass_message=True)
    first = rpc.call("jobs", 1)
    broker.settle()
    broker.faults.on("publish", queue=first).nack()
    broker.kill()
    broker.restart()
    assert rpc.call("jobs", 2) != first


def test_close_fails_pending_calls_and_their_replies_are_dropped(broker, serve, rpc, gate, pool):
    serve(gate)
    call = pool.submit(rpc.call, "jobs", 1)
    gate.wait_for(1)
    rpc.close()
    assert isinstance(call.exception(TIMEOUT), ConnectionLost)
    gate.open()
    assert rpc.call("jobs", 2) == 2
    broker.assert_queue("jobs.dead", ready=0)


def test_rejected_login_fails_the_call_but_not_the_next(broker, serve, rpc):
    serve(echo)
    broker.faults.refuse_logins(times=1)
    with pytest.raises(AccessRefused):
        rpc.call("jobs", 1)
    assert rpc.call("jobs", 1) == 1


@pytest.mark.parametrize("timeout", [0, -1, float("nan")])
def test_invalid_timeout_is_rejected(rpc, timeout):
    with pytest.raises(ValueError, match="timeout must be"):
        rpc.call("jobs", 1, timeout=timeout)


class NotFoundError(LookupError):
    pass


class UnknownOrderError(NotFoundError):
    pass


def find_order(number):
    raise UnknownOrderError(f"there is no order {number}")


def test_expected_error_is_only_sent_to_the_caller(broker, serve, flavour, caplog):
    serve(find_order, raises=LookupError, retries=3)
    with pytest.raises(NotFoundError, match="no order 7") as caught:
        flavour.rpc(broker.url, raises=[LookupError, NotFoundError]).call("jobs", 7)
    assert caught.value.__cause__.type_name == "UnknownOrderError"
    broker.settle()
    broker.assert_queue("jobs.dead", ready=0)
    assert not [each for each in caplog.records if each.name == "minibroker_client.workers"]


def test_expected_error_without_a_caller_is_a_failure(broker, serve, rpc):
    serve(find_order, raises=[LookupError])
    rpc.send("jobs", 7)
    broker.settle()
    broker.assert_dead_lettered("jobs")


def test_unexpected_subclass_stays_a_remote_error(broker, serve, flavour):
    serve(find_order)
    with pytest.raises(RemoteError):
        flavour.rpc(broker.url, raises=[LookupError]).call("jobs", 7)


@pytest.mark.parametrize(
    ("for_call", "for_handler", "codecs"),
    [("zlib", None, ["gzip", "gzip"]), (None, "lz4", ["", "lz4"]), (None, None, ["", ""])],
)
def test_requests_and_replies_are_compressed(broker, serve, rpc, for_call, for_handler, codecs):
    serve(lambda body: body, Queue("jobs", max_priority=5), compression=for_handler)
    assert rpc.call("jobs", [0] * 99, compression=for_call, priority=5) == [0] * 99
    request, reply = broker.published()
    used = [(each.properties.headers or {}).get("compression", "") for each in (request, reply)]
    assert [each.removeprefix("application/x-") for each in used] == codecs
    assert request.properties.priority == 5


def test_handler_can_forward_the_headers_of_a_compressed_message(broker, serve, rpc):
    with JobClient(broker.url) as client:
        serve(lambda each: client.send("next", [2], headers=each.headers), pass_message=True)
        serve((received := []).append, "next")
        rpc.send("jobs", [1], compression="zlib")
        wait_until(lambda: received == [[2]])


class FormattingError(Exception):
    def __init__(self, number):
        super().__init__(f"there is no order {number}")


@pytest.mark.parametrize(
    "error", [FormattingError(7), json.JSONDecodeError("invalid", "{", 1)], ids=repr
)
def test_listed_class_keeps_its_text_whatever_its_constructor(broker, serve, flavour, error):
    def handle(_):
        raise error

    serve(handle, raises=type(error))
    with pytest.raises(type(error)) as caught:
        flavour.rpc(broker.url, raises=[type(error)]).call("jobs", 7)
    assert str(caught.value) == str(error)
