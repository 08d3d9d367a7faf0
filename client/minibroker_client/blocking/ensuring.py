"""Repeating a call on a new connection or channel, for `Connection.ensure` and `retry=True`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import TYPE_CHECKING, Any

from minibroker.common.signals import reraise_interrupt

from ..exceptions import MiniBrokerClientError, OperationalError
from ..lifecycle.failures import reports_earlier
from .retry import RetryPolicy

if TYPE_CHECKING:
    from ..channel import Channel
    from ..connection import Connection


def call_with_retries(
    connection: Connection, obj: Any, call: Callable[[], Any], policy: RetryPolicy
) -> Any:
    """Repeat a call until it succeeds, the policy is exhausted or the connection is closed.

    `obj.revive(channel)` is called before each retry.
    """
    delays: Iterator[float] | None = None
    end = inf if policy.timeout is None else connection.monotonic() + policy.timeout
    max_retries = inf if policy.max_retries is None else policy.max_retries
    failure: BaseException | None = None
    delay, retries = 0.0, 0
    while True:
        try:
            if failure is not None:  # a loss during recovery counts as another failure
                _recover(connection, obj, failure, policy, delay, retries)
                failure = None  # its traceback refers to this frame
            return call()
        except (
            *policy.retry_errors,
            *connection.recoverable_connection_errors,
            *connection.recoverable_channel_errors,
        ) as error:
            if not isinstance(error, policy.retry_errors):
                reraise_interrupt()
            connection._engine.call_lifecycle().raise_if_closed()
            is_final = _is_final(error, policy)
            if is_final and not isinstance(error, connection.recoverable_connection_errors):
                raise
            if is_final or retries >= max_retries or connection.monotonic() >= end:
                if isinstance(error, policy.retry_errors):
                    raise
                raise _as_operational_error(error) from error
            failure = error
        retries += 1
        delays = delays or policy.intervals()
        delay = max(0.0, min(next(delays), end - connection.monotonic()))
        assert failure is not None
        _report(connection, failure, policy, delay)


def _is_final(error: BaseException, policy: RetryPolicy) -> bool:
    if isinstance(error, policy.retry_errors):
        return reports_earlier(error)
    return isinstance(error, MiniBrokerClientError) and error._is_final


def _as_operational_error(error: BaseException) -> OperationalError:
    final = OperationalError(str(error))
    if isinstance(error, MiniBrokerClientError):
        final.failed_messages = error.failed_messages
    return final


def _report(
    connection: Connection, error: BaseException, policy: RetryPolicy, delay: float
) -> None:
    """Drop a lost connection and call `errback`. An error from `errback` ends the retries."""
    if isinstance(error, connection.recoverable_connection_errors):
        delay = 0
        if not connection.connected:
            connection.maybe_switch_next()
            connection.collect()
    if policy.errback is not None:
        policy.errback(error, delay)


def _recover(
    connection: Connection,
    obj: Any,
    error: BaseException,
    policy: RetryPolicy,
    delay: float,
    retries: int,
) -> None:
    """Reconnect or wait before retry number `retries`, and revive `obj`."""
    if isinstance(error, connection.recoverable_connection_errors):
        connection._engine.reconnect_for_retry(policy, retries)
    else:
        connection.sleep(delay)
    channel = connection.default_channel
    own: Channel | None = getattr(obj, "_channel", None)
    if own is not None and own in connection._engine.open_channels():
        channel = own if own._confirming or own._transactional else channel  # keep the mode
    obj.revive(channel)
    if policy.on_revive is not None:
        policy.on_revive(channel)
