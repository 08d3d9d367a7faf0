"""The HTTP API's error responses, in RabbitMQ's format and wording.

Source: RabbitMQ's `rabbit_mgmt_util` (3.10), and the responses of a running RabbitMQ.
"""

from __future__ import annotations

from ..errors import AMQPError, ConnectionException


class ApiError(Exception):
    """An error response: an HTTP status, an error name and a reason."""

    def __init__(self, status: int, error: str, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.error = error
        self.reason = reason


def bad_request(reason: str) -> ApiError:
    """Return the 400 error for an invalid request."""
    return ApiError(400, "bad_request", reason)


def not_found() -> ApiError:
    """Return the 404 error for a missing object."""
    return ApiError(404, "Object Not Found", "Not Found")


def or_not_found[T](found: T | None) -> T:
    """Return the result of a lookup, or raise a 404 `ApiError` if it is `None`."""
    if found is None:
        raise not_found()
    return found


def not_authorised(reason: str) -> ApiError:
    """Return the error for a forbidden operation. As in RabbitMQ, its status is 401, not 403."""
    return ApiError(401, "not_authorised", reason)


def api_error_of(error: AMQPError) -> ApiError:
    """Convert an AMQP channel or connection error to the equivalent HTTP error."""
    if error.reply_code == 404:
        return ApiError(404, "not_found", str(error))
    if error.reply_code == 403:
        return not_authorised(str(error))
    if isinstance(error, ConnectionException):
        return bad_request(f"{error.reply_code} {error}")
    return bad_request(str(error))
