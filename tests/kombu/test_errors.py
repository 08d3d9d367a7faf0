from __future__ import annotations

from importlib import import_module
from typing import Any

import pytest

from minibroker import errors
from minibroker.kombu.conversions import already_closed, as_amqp_error
from minibroker.wire.amqp import spec

exceptions: Any = import_module("amqp.exceptions")
transport: Any = import_module("kombu.transport.pyamqp").Transport

BY_CODE = [
    kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, errors.AMQPError) and kind.reply_code
]


@pytest.mark.parametrize("kind", BY_CODE, ids=[kind.__name__ for kind in BY_CODE])
def test_each_error_has_its_exception_with_code_and_text(kind: type[errors.AMQPError]) -> None:
    made: Any = as_amqp_error(kind("why"), spec.QueueDeclare)
    assert made.reply_code == kind.reply_code
    assert made.reply_text == f"{kind.reply_name} - why"
    assert made.method_name == "Queue.declare"
    soft = issubclass(kind, errors.ChannelException)
    assert isinstance(made, exceptions.ChannelError if soft else exceptions.ConnectionError)
    if kind.reply_code != 312:
        assert type(made) is exceptions.ERROR_MAP[kind.reply_code]


def test_kombu_retries_what_the_broker_could_not_take() -> None:
    for error in (errors.PublisherBlocked("full"), errors.LogError("disk"), None):
        made = already_closed("connection") if error is None else as_amqp_error(error)
        assert isinstance(made, transport.recoverable_connection_errors)
    assert "timed out: full" in str(as_amqp_error(errors.PublisherBlocked("full")))
