"""The errors that requests are answered with, in RabbitMQ's words.

Source: RabbitMQ's `rabbit_mgmt_util` (3.10), and a running one for what its errors look like.
"""

from __future__ import annotations

from typing import TypeVar

from ..errors import AMQPError, ConnectionException

T = TypeVar("T")


class Refused(Exception):
    """A request that is answered with an error: a status, its name and the reason."""

    def __init__(self, status: int, error: str, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.error = error
        self.reason = reason


def bad_request(reason: str) -> Refused:
    """What was asked for makes no sense."""
    return Refused(400, "bad_request", reason)


def not_found() -> Refused:
    """There is no such thing."""
    return Refused(404, "Object Not Found", "Not Found")


def or_not_found(found: T | None) -> T:
    """The result of a search. Raises Refused if it is None."""
    if found is None:
        raise not_found()
    return found


def not_authorised(reason: str) -> Refused:
    """The user may not do that; 401 and never 403, as RabbitMQ has it."""
    return Refused(401, "not_authorised", reason)


def refusal_of(error: AMQPError) -> Refused:
    """What AMQP would have closed a channel with, told over HTTP."""
    if error.reply_code == 404:
        return Refused(404, "not_found", str(error))
    if error.reply_code == 403:
        return not_authorised(str(error))
    if isinstance(error, ConnectionException):
        return bad_request(f"{error.reply_code} {error}")
    return bad_request(str(error))
