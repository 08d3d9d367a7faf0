"""Why something is refused, in the words of AMQP 1.0.

Source: AMQP 1.0 part 2, 2.8.15 to 2.8.18; RabbitMQ's `rabbit_amqp_session` for which one it sends.
"""

from __future__ import annotations

from typing import Any

from ... import errors
from ...wire.amqp1.records import Error

INTERNAL_ERROR = "amqp:internal-error"
INVALID_FIELD = "amqp:invalid-field"
NOT_ALLOWED = "amqp:not-allowed"
NOT_IMPLEMENTED = "amqp:not-implemented"
PRECONDITION_FAILED = "amqp:precondition-failed"

CONDITIONS: dict[type, str] = {
    errors.AccessRefused: "amqp:unauthorized-access",
    errors.ChannelInvalid: "amqp:illegal-state",
    errors.FrameInvalid: "amqp:connection:framing-error",
    errors.NotAllowed: NOT_ALLOWED,
    errors.NotFound: "amqp:not-found",
    errors.NotImplementedByBroker: NOT_IMPLEMENTED,
    errors.PreconditionFailed: PRECONDITION_FAILED,
    errors.ResourceLocked: "amqp:resource-locked",
    errors.SyntaxInvalid: "amqp:decode-error",
    errors.UnexpectedFrame: "amqp:illegal-state",
}
"""By what the model raises; all else is an internal error."""


class Refusal(errors.FrameInvalid):
    """A frame is refused with a condition that AMQP 0-9-1 has no reply code for."""

    def __init__(self, condition: str, text: str, info: dict[str, Any] | None = None) -> None:
        super().__init__(text)
        self.condition = condition
        self.info = info
        """What the client is told besides."""


def too_large(size: int, most: int) -> Refusal:
    """The refusal of a message of `size` bytes."""
    text = f"message size ({size} bytes) > maximum message size ({most} bytes)"
    return Refusal("amqp:link:message-size-exceeded", text)


def error_record(error: errors.AMQPError) -> Error:
    """What a client is told of an error."""
    if isinstance(error, Refusal):
        return Error(error.condition, str(error), error.info)
    if isinstance(error, errors.ConnectionForced):
        return Error(INTERNAL_ERROR, f"Connection forced: {error}")
    conditions = (CONDITIONS[kind] for kind in type(error).__mro__ if kind in CONDITIONS)
    return Error(next(conditions, INTERNAL_ERROR), str(error))
