"""The client's exceptions: one class per reply code, carrying the broker's reply."""

from __future__ import annotations

import pickle

import pytest

from minibroker import errors
from minibroker_client import Connection, Producer, exceptions
from minibroker_client.exceptions import (
    AMQPError,
    ChannelException,
    ConnectionException,
    MessageNacked,
    MessageReturned,
    MiniBrokerClientError,
    NotFound,
    error_for_code,
)

CODES = [
    (311, "ContentTooLarge"),
    (312, "NoRoute"),
    (313, "NoConsumers"),
    (320, "ConnectionForced"),
    (402, "InvalidPath"),
    (403, "AccessRefused"),
    (404, "NotFound"),
    (405, "ResourceLocked"),
    (406, "PreconditionFailed"),
    (501, "FrameInvalid"),
    (502, "SyntaxInvalid"),
    (503, "CommandInvalid"),
    (504, "ChannelInvalid"),
    (505, "UnexpectedFrame"),
    (506, "ResourceError"),
    (530, "NotAllowed"),
    (540, "NotImplementedByBroker"),
    (541, "InternalError"),
]


@pytest.mark.parametrize(("code", "name"), CODES)
def test_a_reply_code_has_a_class_named_as_in_the_broker(code: int, name: str) -> None:
    error = error_for_code(code, "TEXT", "queue.declare")
    theirs = getattr(errors, name)
    assert isinstance(error, getattr(exceptions, name))
    assert type(error).__name__ == name
    assert (error.reply_code, error.reply_text, error.method) == (code, "TEXT", "queue.declare")
    assert theirs.reply_code == code
    soft = issubclass(theirs, errors.ChannelException)
    assert isinstance(error, ChannelException if soft else ConnectionException)


def test_every_reply_code_of_the_broker_has_a_class() -> None:
    theirs = {
        cls.reply_code
        for cls in vars(errors).values()
        if isinstance(cls, type) and issubclass(cls, errors.AMQPError) and cls.reply_code
    }
    assert theirs == {code for code, _ in CODES}


def test_an_unknown_reply_code_defaults_to_a_connection_error() -> None:
    error = error_for_code(599, "ODD")
    assert type(error) is ConnectionException
    assert error.reply_code == 599
    soft = error_for_code(599, "ODD", default=ChannelException)
    assert type(soft) is ChannelException
    assert ConnectionException.reply_code == 0


def test_str_of_an_error_has_method_code_and_text() -> None:
    text = "NOT_FOUND - no queue 'jobs' in vhost '/'"
    assert str(NotFound(text, "queue.declare")) == f"queue.declare: (404) {text}"
    assert str(NotFound(text)) == f"(404) {text}"
    assert str(exceptions.ConnectionLost("reset by peer")) == "reset by peer"


def test_errors_survive_pickling() -> None:
    for error in (
        error_for_code(404, "NOT_FOUND - x", "basic.get"),
        error_for_code(599, "ODD", "basic.get"),
        MessageNacked("no", 7),
        MessageReturned("body", 312, "NO_ROUTE", "shop", "key"),
    ):
        copy = pickle.loads(pickle.dumps(error))
        assert type(copy) is type(error)
        assert (str(copy), vars(copy)) == (str(error), vars(error))


def test_a_nack_carries_the_publish_sequence_number() -> None:
    assert MessageNacked(delivery_tag=3).delivery_tag == 3
    assert str(MessageNacked()) == "the broker rejected the message"


def test_a_return_carries_the_message_and_where_it_was_sent() -> None:
    message = object()
    error = MessageReturned(message, exchange="shop", routing_key="sold")
    assert error.message is message
    assert str(error) == (
        "(312) NO_ROUTE: message returned by exchange 'shop' with routing key 'sold'"
    )


@pytest.mark.parametrize(
    "name", ["ConnectionForced", "ResourceError", "ConnectionLost", "RecoverableConnectionError"]
)
def test_errors_that_reconnecting_may_fix_are_recoverable(name: str) -> None:
    assert issubclass(getattr(exceptions, name), exceptions.RecoverableConnectionError)


def test_resource_locked_is_recoverable() -> None:
    assert issubclass(exceptions.ResourceLocked, exceptions.RecoverableChannelError)
    assert not issubclass(exceptions.NotFound, exceptions.RecoverableChannelError)


def test_all_client_errors_share_one_base_class() -> None:
    for name in exceptions.__all__:
        thing = getattr(exceptions, name)
        if isinstance(thing, type) and name != "JobCancelled":  # no handler may swallow it
            assert issubclass(thing, MiniBrokerClientError)
    assert exceptions.ChannelError is ChannelException
    assert issubclass(ChannelException, AMQPError)


def test_every_error_has_a_code() -> None:
    assert (NotFound.code, NotFound("x").code) == (404, 404)
    assert error_for_code(599, "ODD").code == 599
    assert (exceptions.OperationalError("x").code, exceptions.EncodeError.code) == (0, 0)
    assert MessageReturned("body").code == 312
    assert exceptions.HttpError(503, "busy").code == 503


def test_an_error_has_py_amqps_attributes() -> None:
    error = error_for_code(404, "NOT_FOUND - x", "queue.declare")
    assert (error.message, error.method_name, error.method_sig) == (
        "NOT_FOUND - x", "Queue.declare", (50, 10),
    )  # fmt: skip
    constructed = exceptions.ChannelError("text", (50, 10), reply_code=312)
    assert (constructed.code, constructed.reply_text, constructed.method) == (
        312,
        "text",
        "queue.declare",
    )
    assert exceptions.ChannelError("text").method_sig is None


def test_error_names_and_hierarchy_match_kombu_and_py_amqp() -> None:
    kombus = pytest.importorskip("kombu.exceptions")
    for name in kombus.__all__:
        assert getattr(exceptions, name)
    for library in (kombus, pytest.importorskip("amqp.exceptions")):
        theirs = {name: each for name, each in vars(library).items() if isinstance(each, type)}
        for name, error in theirs.items():
            ours = getattr(exceptions, name, None)
            if ours is None or not issubclass(error, Exception):
                continue
            for base in error.__mro__[1:]:
                if (
                    base.__module__ == library.__name__
                    and base.__name__ != "RecoverableChannelError"
                ):
                    assert issubclass(ours, getattr(exceptions, base.__name__)), (name, base)


def test_reraise_raises_a_caught_error() -> None:
    try:
        int("x")
    except ValueError as error:
        caught = error
    with pytest.raises(ValueError, match="invalid literal") as raised:
        exceptions.reraise(ValueError, caught, caught.__traceback__)
    assert raised.value is caught


def test_message_returned_is_a_channel_error(
    connection: Connection,
) -> None:
    channel = connection.channel()
    channel.confirm_select()
    try:
        Producer(channel).publish(1, routing_key="nobody", mandatory=True)
    except connection.channel_errors as error:
        assert (error.code, error.method) == (312, "basic.return")
    else:
        pytest.fail("nothing was raised")
    assert not channel.closed
