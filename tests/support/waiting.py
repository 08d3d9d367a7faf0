"""Polling for a condition that another thread, task or process makes true.

Prefer an event or a manual clock where the code under test offers one.
"""

import asyncio
from time import monotonic, sleep

TIMEOUT = 100
"""Seconds before a wait fails. It is long so that a busy machine does not fail a test."""
MIN_INTERVAL, MAX_INTERVAL = 0.001, 0.05


def wait_until(condition, description=None, *, timeout=TIMEOUT):
    """Call `condition` until it returns a true value, and return that value.

    Args:
        condition: A function without arguments.
        description: The expected event, for the failure message. A function is called on failure.
        timeout: Maximum time to wait, in seconds.

    Raises:
        AssertionError: The timeout expired.
    """
    intervals = _intervals(description, timeout)
    while not (result := condition()):
        sleep(next(intervals))
    return result


async def async_wait_until(condition, description=None, *, timeout=TIMEOUT):  # noqa: ASYNC109 -- as above
    """Run the event loop until `condition` returns a true value. See `wait_until`."""
    intervals = _intervals(description, timeout)
    while not (result := condition()):
        await asyncio.sleep(next(intervals))
    return result


def _intervals(description, timeout):
    # The interval grows with the wait, so a short wait ends promptly and a long one is cheap.
    start = monotonic()
    while (elapsed := monotonic() - start) < timeout:
        yield min(max(elapsed / 10, MIN_INTERVAL), MAX_INTERVAL)
    expected = description() if callable(description) else description or "the condition"
    raise AssertionError(f"timed out after {timeout} s while waiting for {expected}")
