"""Repeating a call on a new connection or channel.

`Connection.ensure` and `retry=True` follow a retry policy. Calls on a shared directory need none.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from math import inf
from typing import Any

from minibroker.common.signals import reraise_interrupt

from ..exceptions import MiniBrokerClientError, OperationalError
from ..lifecycle.channel import ChannelLifecycle
from ..lifecycle.failures import reports_earlier
from ..transport.deadlines import current_deadline, time_until
from .engine import Engine, Lifecycle
from .interface import PublicConnection
from .retry import RetryPolicy

MAX_RECONNECTS = 10
"""The number of times that one call reconnects. The call itself may be what ends the broker."""
logger = logging.getLogger(__name__)


def call_by_policy(engine: Engine, obj: Any, call: Callable[[], Any], policy: RetryPolicy) -> Any:
    """Make a call, and retry it according to a policy. See `Connection.ensure`."""
    retried = partial(_call_with_retries, engine, obj, call, policy)
    return engine.call_in_scope(retried, policy.timeout, policy)


def _call_with_retries(
    engine: Engine, obj: Any, call: Callable[[], Any], policy: RetryPolicy
) -> Any:
    """Repeat a call until it succeeds, the policy is exhausted or the connection is closed.

    `obj.revive(channel)` is called before each retry.
    """
    connection = engine.connection
    delays: Iterator[float] | None = None
    end = inf if policy.timeout is None else connection.monotonic() + policy.timeout
    max_retries = inf if policy.max_retries is None else policy.max_retries
    failure: BaseException | None = None
    delay, retries = 0.0, 0
    while True:
        try:
            if failure is not None:  # a loss during recovery counts as another failure
                _recover(engine, obj, failure, policy, delay, retries)
                failure = None  # its traceback refers to this frame
            return call()
        except (
            *policy.retry_errors,
            *connection.recoverable_connection_errors,
            *connection.recoverable_channel_errors,
        ) as error:
            if not isinstance(error, policy.retry_errors):
                reraise_interrupt()
            engine.call_lifecycle().raise_if_closed()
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
    connection: PublicConnection, error: BaseException, policy: RetryPolicy, delay: float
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
    engine: Engine,
    obj: Any,
    error: BaseException,
    policy: RetryPolicy,
    delay: float,
    retries: int,
) -> None:
    """Reconnect or wait before retry number `retries`, and revive `obj`."""
    connection = engine.connection
    if isinstance(error, connection.recoverable_connection_errors):
        engine.reconnect_for_retry(policy, retries)
    else:
        connection.sleep(delay)
    channel = engine.channel_hooks.for_retry(obj)
    obj.revive(channel)
    if policy.on_revive is not None:
        policy.on_revive(channel)


def call_with_reconnects[T](
    engine: Engine,
    lifecycle: Lifecycle,
    call: Callable[[], T],
    on: ChannelLifecycle | None = None,
    timeout: float | None = None,
) -> T:
    """Repeat a call on a new transport connection for as long as it fails by losing the old one."""
    connection = engine.connection
    for _ in range(MAX_RECONNECTS):
        transport, raw = lifecycle.transport, None if on is None else on.transport
        try:
            return call()
        except connection.recoverable_connection_errors as error:
            reraise_interrupt()
            # The channel is checked too, because another thread may be restoring it.
            is_lost = transport is None or transport.closed or (raw is not None and raw.lost)
            if lifecycle.closed or not is_lost or reports_earlier(error):
                raise
            logger.info("the connection was lost, reconnecting: %s", error)
        limit = time_until(current_deadline.get()) if timeout is None else timeout
        if limit is not None:  # even a short timeout must allow a new broker process to start
            limit = max(limit, connection.parameters.connect_timeout or 0)
        engine.reconnect(lifecycle, limit)
    return call()
