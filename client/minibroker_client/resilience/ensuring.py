"""The retry loop behind `Connection.ensure`, which repeats a call on a new connection
or channel.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import TYPE_CHECKING, Any

from ..exceptions import OperationalError
from .retry import RetryPolicy

if TYPE_CHECKING:
    from ..connection import Connection


def call_again(
    connection: Connection, obj: Any, call: Callable[[], Any], policy: RetryPolicy
) -> Any:
    """Call until it does not fail, as often as a policy says; `obj` is revived in between."""
    intervals: Iterator[float] | None = None
    end = inf if policy.timeout is None else connection.monotonic() + policy.timeout
    most = inf if policy.max_retries is None else policy.max_retries
    failed: BaseException | None = None
    wait, retries = 0.0, 0
    while True:
        try:
            if failed is not None:  # what is lost while it comes back is lost once more
                _recover(connection, obj, failed, policy, wait, retries)
                failed = None  # it refers to this frame
            return call()
        except (
            *policy.retry_errors,
            *connection.recoverable_connection_errors,
            *connection.recoverable_channel_errors,
        ) as error:
            if retries >= most or connection.monotonic() >= end:
                if isinstance(error, policy.retry_errors):
                    raise
                raise OperationalError(str(error)) from error
            failed = error
        retries += 1
        intervals = intervals or policy.intervals()
        wait = max(0.0, min(next(intervals), end - connection.monotonic()))
        assert failed is not None
        _tell(connection, failed, policy, wait)


def _tell(connection: Connection, error: BaseException, policy: RetryPolicy, wait: float) -> None:
    """Drop a lost connection, and call `errback`: what that raises ends all attempts."""
    if isinstance(error, connection.recoverable_connection_errors):
        wait = 0
        if not connection.connected:
            connection.maybe_switch_next()
            connection.collect()
    if policy.errback is not None:
        policy.errback(error, wait)


def _recover(
    connection: Connection,
    obj: Any,
    error: BaseException,
    policy: RetryPolicy,
    wait: float,
    retries: int,
) -> None:
    """Do what it takes before a call can be tried again, for the `retries`th time."""
    if isinstance(error, connection.recoverable_connection_errors):
        most = policy.max_retries
        connection.ensure_connection(
            policy.errback, None if most is None else max(most - retries + 1, 1),
            policy.interval_start, policy.interval_step, policy.interval_max,
        )  # fmt: skip
    else:
        connection.sleep(wait)
    channel = connection.default_channel
    own: Any = getattr(obj, "_channel", None)
    if own in connection.open_channels() and (own.confirming or own.transactional):
        channel = own  # the default one may be in neither mode
    obj.revive(channel)
    if policy.on_revive is not None:
        policy.on_revive(channel)
