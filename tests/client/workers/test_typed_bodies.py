"""`body_type` and `result_type`, from the caller to the handler and back."""

from dataclasses import dataclass
from threading import get_ident
from uuid import UUID

import pytest

from minibroker_client import Connection, JobClient
from minibroker_client.exceptions import DecodeError, RemoteError

from ...support.waiting import wait_until

pydantic = pytest.importorskip("pydantic", exc_type=ImportError)  # Wine 8 cannot load it


@dataclass
class Order:
    amount: int


class Receipt(pydantic.BaseModel, strict=True):
    id: UUID


def charge(order):
    return [Receipt(id=UUID(int=order.amount))]


def publish_untyped(broker, body):
    with Connection(broker.url) as connection:
        channel = connection.default_channel
        channel.basic_publish(channel.prepare_message(body), exchange="", routing_key="jobs")


@pytest.mark.parametrize("serializer", [None, "msgpack"])
def test_models_are_sent_and_returned(serve, rpc, serializer):
    serve(charge, body_type=Order)
    result = rpc.call("jobs", Order(5), result_type=list[Receipt], serializer=serializer)
    assert result == [Receipt(id=UUID(int=5))]


def test_annotation_alone_converts_nothing(serve, rpc, gate):
    def handle(order: Order):
        gate.received.append(order)

    serve(handle)
    rpc.send("jobs", Order(5))
    gate.wait_for(1)
    assert gate.received == [{"amount": 5}]


def test_invalid_body_is_dead_lettered_at_once_with_the_reason(serve, rpc, broker):
    serve(charge, body_type=Order, retries=3)
    with pytest.raises(RemoteError, match=r"(?s)not a valid Order: .*amount") as caught:
        rpc.call("jobs", {"amount": "many"})
    [dead] = broker.messages("jobs.dead")
    assert dead.headers["x-attempts"] == 1
    assert dead.headers["x-exception-message"] == caught.value.message


def test_invalid_result_raises_in_the_caller(serve, rpc):
    serve(lambda body: body)
    with pytest.raises(DecodeError, match="not a valid Receipt") as caught:
        rpc.call("jobs", {}, result_type=Receipt)
    assert caught.value.__cause__.errors()[0]["loc"] == ("id",)


def test_invalid_result_of_a_nested_call_is_not_logged(serve, rpc, broker, caplog):
    serve(lambda _: {"id": "hunter2"}, "receipts")
    serve(lambda _: rpc.call("receipts", {}, result_type=Receipt))
    with pytest.raises(RemoteError, match="not a valid Receipt"):
        rpc.call("jobs", {})
    assert "hunter2" not in caplog.text + str(broker.messages("jobs.dead")[0].headers)


@pytest.mark.parametrize("flavour", ["blocking"], indirect=True)
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (b'\xef\xbb\xbf {"amount": 5}', Order(5)),
        (b"21", 21),
        (b"[1]", "[1]"),
        (b"abcd", b"abcd"),
        (str(UUID(int=1)).encode(), UUID(int=1)),
    ],
)
def test_body_without_content_type_is_read_as_the_type(serve, broker, body, expected):
    received = []
    serve(received.append, body_type=type(expected))
    publish_untyped(broker, body)
    wait_until(lambda: received)
    assert received == [expected]


@pytest.mark.parametrize("timeout", [None, 60])
def test_validators_run_on_the_handler_thread(serve, rpc, timeout):
    class Checked(pydantic.BaseModel):
        thread: int = pydantic.Field(default_factory=get_ident)

    serve(lambda body: body.thread == get_ident(), body_type=Checked, timeout=timeout)
    assert rpc.call("jobs", {})


def test_message_has_the_validated_payload_and_its_id(broker, serve):
    seen, client = [], JobClient("memory://unused")
    serve(
        lambda each: seen.append((each.message_id, each.payload)),
        body_type=set[int],
        pass_message=True,
    )
    client.url = broker.url
    with client:
        sent = [client.send("jobs", body) for body in ([1], ["invalid"])]
    broker.settle()
    assert seen == [(sent[0], {1})]
