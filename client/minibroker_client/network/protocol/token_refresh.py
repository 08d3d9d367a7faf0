"""Replacing an OAuth 2 token on an open connection before it expires.

RabbitMQ closes the connection if it rejects the secret in `connection.update-secret`, but accepts
a token that has already expired. A result of the password function is therefore sent only if it
is a JWT that expires later than the current one.

The schedule does not depend on the broker's reply, which can be delayed indefinitely: a broker
does not read from a blocked connection, and an idle or overloaded client does not read either.

Times are Unix times, like the `exp` claim, so that a refresh is not late after a system suspend.
"""

from __future__ import annotations

import json
import logging
from base64 import urlsafe_b64decode
from collections.abc import Callable
from math import inf, isnan
from typing import TYPE_CHECKING

from ..dialling import masked_url
from .shell import PendingAnswer

if TYPE_CHECKING:
    from .connection import ProtocolConnection

logger = logging.getLogger(__name__)
REFRESH_MARGIN = 180.0
"""Seconds before its expiry at which a long-lived token is replaced. Libraries that cache tokens
typically start to return a new one four or five minutes before the expiry.
"""
MIN_DELAY = 1.0
"""The shortest time between two calls of the password function, in seconds."""
MAX_DELAY = 30.0
"""The longest time between two retries, and between two checks of the clock, in seconds."""
CALL_TIMEOUT = 10.0
"""Seconds after which a running call counts as failed. Its result is still used if it arrives."""
MAX_RUNNING_CALLS = 3
"""The limit on concurrent calls, because a call that hangs cannot be cancelled."""


def token_expiry(password: object) -> float | None:
    """Return a JWT's `exp` claim (RFC 7519, 4.1.4), without verifying the signature.

    Returns infinity for a JWT that does not expire, and `None` for anything that is not a JWT.
    """
    if not isinstance(password, str):
        return None
    try:
        _, payload, _ = password.encode().split(b".")
        expiry = json.loads(urlsafe_b64decode(payload + b"==")).get("exp", inf)
        return None if type(expiry) not in {int, float} or isnan(expiry) else float(expiry)
    except AttributeError, OverflowError, RecursionError, ValueError:
        return None


class TokenRefresh:
    """Decides when to call the password function of one connection, and sends the new token.

    The shell calls `poll` after `delay` seconds, and whenever a call has completed. It must do so
    from one thread, and then write the connection's output.
    """

    def __init__(
        self,
        connection: ProtocolConnection,
        start_call: Callable[[], PendingAnswer],
        clock: Callable[[], float],
    ) -> None:
        """Schedule the first refresh, if the connection logged in with an expiring JWT.

        `start_call` starts a call of the password function without waiting for its result.
        """
        self._connection = connection
        self._start_call = start_call
        self._clock = clock
        self._calls: list[PendingAnswer] = []
        """The calls whose results have not been handled yet."""
        self._awaited: PendingAnswer | None = None
        """The running call, if any, that times out at `_due`."""
        expiry = token_expiry(connection.address.password)
        self._expiry = inf if expiry is None else expiry
        self._due = self._refresh_time(clock())

    def delay(self) -> float:
        """Return the seconds until `poll` is due, or infinity if there is nothing left to do."""
        if self._expiry == inf or self._connection.closed:
            return inf
        return min(max(0.0, self._due - self._clock()), MAX_DELAY)

    def poll(self) -> None:
        """Handle the calls that have completed or timed out, and start a call if one is due."""
        if self._expiry == inf or self._connection.closed:
            return
        now = self._clock()
        for call in [each for each in self._calls if each.done]:
            self._calls.remove(call)
            self._handle_result(call, now)
        if now < self._due:
            return
        if self._awaited is not None or len(self._calls) >= MAX_RUNNING_CALLS:
            self._retry(f"has not returned within {CALL_TIMEOUT:g} seconds", now)
            return
        self._due = now + CALL_TIMEOUT
        self._awaited = self._start_call()
        self._calls.append(self._awaited)

    def _handle_result(self, call: PendingAnswer, now: float) -> None:
        expiry = token_expiry(call.value)
        if expiry is not None and expiry > self._expiry:
            self._connection.update_secret(call.value)
            self._expiry, self._awaited = expiry, None
            self._due = self._refresh_time(now)
        elif call is not self._awaited:
            return  # its timeout has already been reported, or another call has succeeded
        elif call.error is not None:
            # The exception's message is omitted, because it may quote a token or a client secret.
            self._retry(f"raised {type(call.error).__name__}", now)
        elif expiry is None:
            self._retry("did not return a JWT", now)
        else:
            self._retry("returned a token that expires no later than the current one", now)

    def _retry(self, problem: str, now: float) -> None:
        delay, left = self._retry_delay(now), self._expiry - now
        self._awaited, self._due = None, now + delay
        logger.warning(
            "cannot refresh the token for %s: the password function %s. The current token %s; "
            "retrying in %.0f seconds",
            masked_url(self._connection.address), problem,
            f"expires in {left:.0f} seconds" if left > 0 else "has expired", delay,
        )  # fmt: skip

    def _refresh_time(self, now: float) -> float:
        halfway = (now + self._expiry) / 2
        return max(halfway, self._expiry - REFRESH_MARGIN, now + self._retry_delay(now))

    def _retry_delay(self, now: float) -> float:
        """Return a delay that shrinks as the expiry approaches, and grows again afterwards."""
        return min(max(abs(self._expiry - now) / 2, MIN_DELAY), MAX_DELAY)
