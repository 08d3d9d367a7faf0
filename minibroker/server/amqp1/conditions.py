"""Maps broker errors to AMQP 1.0 error conditions.

Source: AMQP 1.0 part 2, 2.8.15 to 2.8.18; RabbitMQ's `rabbit_amqp_session` for the choice of
condition.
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
RESOURCE_LIMIT_EXCEEDED = "amqp:resource-limit-exceeded"
MAX_DESCRIPTION = 1000
"""Error descriptions are cut off after this many characters, because they may quote a message."""

CONDITIONS: dict[type, str] = {
    errors.AccessRefused: "amqp:unauthorized-access",
    errors.ChannelInvalid: "amqp:illegal-state",
    errors.CommandInvalid: NOT_ALLOWED,
    errors.FrameInvalid: "amqp:connection:framing-error",
    errors.NotAllowed: NOT_ALLOWED,
    errors.NotFound: "amqp:not-found",
    errors.NotImplementedByBroker: NOT_IMPLEMENTED,
    errors.PreconditionFailed: PRECONDITION_FAILED,
    errors.ResourceError: RESOURCE_LIMIT_EXCEEDED,
    errors.ResourceLocked: "amqp:resource-locked",
    errors.SyntaxInvalid: "amqp:decode-error",
    errors.UnexpectedFrame: "amqp:illegal-state",
}
"""Conditions by the model's exception type. Any other error is an internal error."""


class ConditionError(errors.FrameInvalid):
    """An error with an explicit AMQP 1.0 condition, for cases that have no 0-9-1 reply code."""

    def __init__(self, condition: str, text: str, info: dict[str, Any] | None = None) -> None:
        super().__init__(text)
        self.condition = condition
        self.info = info
        """The `info` map of the error sent to the client."""

    @property
    def _protocol_name(self) -> str:
        return self.condition


def too_large(size: int, max_size: int) -> ConditionError:
    """Return the error for a message of `size` bytes that exceeds the maximum size."""
    text = f"message size ({size} bytes) > maximum message size ({max_size} bytes)"
    return ConditionError("amqp:link:message-size-exceeded", text)


def error_record(error: errors.AMQPError) -> Error:
    """Convert an exception to the AMQP 1.0 `error` record sent to the client."""
    text = str(error)[:MAX_DESCRIPTION]
    if isinstance(error, ConditionError):
        return Error(error.condition, text, error.info)
    if isinstance(error, errors.ConnectionForced):
        return Error(INTERNAL_ERROR, f"Connection forced: {text}")
    conditions = (CONDITIONS[kind] for kind in type(error).__mro__ if kind in CONDITIONS)
    return Error(next(conditions, INTERNAL_ERROR), text)
