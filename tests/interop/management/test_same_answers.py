"""The same requests to a RabbitMQ and to MiniBroker: statuses and objects, field by field."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pika
import pytest

from .conftest import until
from .steps import STEPS

if TYPE_CHECKING:
    from collections.abc import Iterator

    from ...management.api_client import Answer
    from .conftest import Managed

OTHERWISE = {
    "cluster_state", "node", "protocols", "ports", "password_hash",  # names and numbers of its own
    "reason",  # in other words
}  # fmt: skip
"""What has another value, of the same type."""
NOT_HERE = {
    "user_who_performed_action",  # who declared an exchange is not kept
    "garbage_collection", "reductions", "reductions_details", "backing_queue_status",  # of Erlang
    "recoverable_slaves", "pending_raft_commands",  # of clusters
}  # fmt: skip
NOT_ALWAYS = {"idle_since"}


def difference(real: Any, ours: Any, at: str = "") -> Iterator[str]:
    """What RabbitMQ says and MiniBroker does not. It may say more."""
    if isinstance(real, dict) and isinstance(ours, dict):
        for name, value in real.items():
            if name in NOT_HERE:
                continue
            if name not in ours:
                yield f"{at}.{name} is missing"
            elif name not in OTHERWISE:
                yield from difference(value, ours[name], f"{at}.{name}")
    elif isinstance(real, list) and isinstance(ours, list) and len(real) == len(ours):
        for number, (theirs, own) in enumerate(zip(real, ours, strict=True)):
            yield from difference(theirs, own, f"{at}[{number}]")
    elif real != ours:
        yield f"{at}: {real!r} there, {ours!r} here"


def said(answer: Answer) -> Any:
    return answer.json if answer.content else None


def test_requests_are_answered_as_rabbitmq_answers_them(real: Managed, ours: Managed) -> None:
    found: list[str] = []
    for method, path, *more in STEPS:
        body, headers = [*more, None, {}][:2] if len(more) < 2 else more
        headers = {name.replace("-", "_"): value for name, value in (headers or {}).items()}
        there, here = (each.ask(method, path, body, **headers) for each in (real, ours))
        step = f"{method} {path} {body or ''}"
        if there.status != here.status:
            found.append(f"{step}: {there.status} there, {here.status} here: {here.content!r}")
        elif there.status != 405:  # RabbitMQ says nothing then
            found += [f"{step}: {each}" for each in difference(said(there), said(here))]
        if there.headers.get("location") != here.headers.get("location"):
            found.append(f"{step}: {here.headers.get('location')} is where it is")
    assert not found, "\n".join(found)


KINDS = {int: "number", float: "number"}
"""A rate of 0 is an integer in some places."""


def shape(value: Any) -> Any:
    """The names of fields, and the types of their values."""
    if isinstance(value, dict):
        return {name: shape(each) for name, each in value.items()}
    if isinstance(value, list):
        return [shape(each) for each in value[:1]]
    return KINDS.get(type(value), type(value).__name__)


@pytest.fixture
def busy(real: Managed, ours: Managed) -> Iterator[None]:
    """On both a client that publishes and consumes."""
    with ExitStack() as closing:
        for each in (real, ours):
            place = pika.ConnectionParameters(
                "127.0.0.1", each.server.port, client_properties={"connection_name": "busy"}
            )
            connection = closing.enter_context(pika.BlockingConnection(place))
            channel = connection.channel()
            channel.queue_declare("busy", exclusive=True)
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=5)
            channel.basic_publish("", "busy", b"x")
            channel.basic_consume("busy", lambda *_: None, consumer_tag="me")
            until(lambda each=each: each.ask.get("/queues/%2F/busy")["message_stats"]["deliver"])
            until(lambda each=each: each.ask.get("/channels")[0]["message_stats"]["confirm"])
            until(lambda each=each: each.ask.get("/connections")[0]["recv_oct"])
            until(lambda each=each: each.ask.get("/consumers"))
        yield


SHOWN = ("/overview", "/queues/%2F", "/queues/%2F/busy", "/connections", "/channels", "/consumers",
         "/vhosts/%2F", "/exchanges/%2F/amq.default", "/nodes", "/users")  # fmt: skip
OF_ERLANG = {
    "release_series_support_status", "sample_retention_policies", "socket_opts", "cowboy_opts",
    "net_ticktime", "config_files", "log_file", "sasl_log_file", "metrics_gc_queue_length",
    "msg_store_", "disk_reads", "disk_writes", "ra_open_file_metrics", "context_switches",
    "mnesia_disk_tx_count", "mnesia_ram_tx_count", "io_", "gc_", "queue_index_",
}  # fmt: skip
OF_CHANNELS = {f"stats.{name}" for name in ("ack", "deliver", "get", "redeliver")}
"""A channel has only their sum, `deliver_get`."""


@pytest.mark.usefixtures("busy")
@pytest.mark.parametrize("path", SHOWN)
def test_objects_have_the_fields_of_rabbitmq(path: str, real: Managed, ours: Managed) -> None:
    there, here = shape(real.ask.get(path)), shape(ours.ask.get(path))
    left_out = OF_ERLANG | NOT_ALWAYS | (OF_CHANNELS if path == "/channels" else set())
    found = [each for each in difference(there, here) if not any(name in each for name in left_out)]
    assert not found, "\n".join(found)
