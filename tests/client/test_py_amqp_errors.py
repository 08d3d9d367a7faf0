"""If py-amqp is imported, broker errors can be caught by its class names, as with Kombu."""

from __future__ import annotations

import pickle
import sys

import pytest

from minibroker_client import Channel, Connection
from minibroker_client.exceptions import AMQPError, NotFound, error_for_code

amqp = pytest.importorskip("amqp")


def test_an_error_is_caught_by_either_name(channel: Channel) -> None:
    with pytest.raises(amqp.NotFound):
        channel.get("nowhere")
    with pytest.raises(NotFound) as caught:
        channel.get("nowhere")
    error = caught.value
    assert (error.code, error.reply_code, error.method) == (404, 404, "basic.get")
    assert (error.method_name, type(error).__name__) == ("Basic.get", "NotFound")
    assert str(error).startswith("basic.get: (404) NOT_FOUND - no queue 'nowhere'")
    assert isinstance(error, Connection.channel_errors)


@pytest.mark.parametrize("code", sorted(amqp.exceptions.ERROR_MAP))
def test_each_reply_code_has_both_classes(code: int) -> None:
    error = error_for_code(code, "text", "queue.declare")
    assert isinstance(error, amqp.exceptions.ERROR_MAP[code])
    assert isinstance(error, AMQPError)
    copy = pickle.loads(pickle.dumps(error))
    assert (str(copy), copy.code, copy.method) == (str(error), code, "queue.declare")


def test_the_client_does_not_import_py_amqp(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "amqp.exceptions")
    error = error_for_code(404, "text")
    assert type(error) is NotFound
    assert "amqp.exceptions" not in sys.modules
