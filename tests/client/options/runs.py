"""Running an entry point in a thread, with connection attempts that fail on request."""

import threading
from time import monotonic
from urllib.parse import urlencode

from minibroker_client.settings.options import OPTIONS

from ...support.waiting import TIMEOUT, wait_until
from .entry_points import BRIDGES, ENTRY_POINTS, REQUIRE_RECOVER

DATA_LOCATIONS = {"prefix", "region", "envelope", *(each.name for each in OPTIONS if each.envelope)}
"""The options that the URLs of SQS, MongoDB, Service Bus and NATS reject."""
SPELLINGS = "url", "transport_options"


def spelled(spelling, url, tested, **others):
    """Return a URL and transport options, one of which has the `tested` options."""
    others = {name: value for name, value in others.items() if name not in tested}
    if spelling == "url" and tested:
        return f"{url}{'&' if '?' in url else '?'}{urlencode(tested)}", others
    return url, {**others, **tested}


def quick_retries(entry):
    """Return the options with which an entry point reconnects without a noticeable delay."""
    delays = {} if entry in BRIDGES else {"interval_start": 0.001, "interval_step": 0}
    return delays | ({"recover": True} if entry in REQUIRE_RECOVER else {})


class Run:
    """One run of an entry point. Its broker is behind `proxy`."""

    connection = producer = loop = None
    error = None
    """The exception that ended the entry point."""

    def __init__(self, entry, proxy=None):
        self.entry, self.proxy = entry, proxy
        self.link_settings = {"interval_start": 0.001, "interval_step": 0}
        self.started, self.stopping = threading.Event(), threading.Event()
        self.attempts = []
        """The start times of the connection attempts since the outage began."""
        self.failures = self._planned_failures = 0
        self._in_outage = self._freezes = False
        self._thread = threading.Thread(target=self._main, daemon=True)

    def start(self, url, options, failures=0, freezes=False):
        """Start the entry point. In its outage, `failures` attempts fail or the server freezes."""
        self.url, self.options = url, options
        self._planned_failures, self._freezes = failures, freezes
        self._thread.start()
        return self

    def _main(self):
        try:
            ENTRY_POINTS[self.entry](self)
        except Exception as error:  # noqa: BLE001 -- checked by the test
            self.error = error

    def begin_outage(self):
        if self._planned_failures or self._freezes:
            self.proxy.discarding = self._freezes
            self.cut(self._planned_failures)

    def cut(self, failures):
        self.attempts, self.failures, self._in_outage = [], failures, True
        self.proxy.cut()
        return self

    def on_attempt(self):
        if self._in_outage:
            self.attempts.append(monotonic())
            if len(self.attempts) <= self.failures:
                raise ConnectionRefusedError("the test refuses this attempt")

    def wait(self, condition):
        """Wait for a condition, and fail if the entry point ends first."""
        wait_until(lambda: condition() or not self._thread.is_alive())
        if not condition():
            raise AssertionError(f"{self.entry} has ended") from self.error
        return self

    def wait_for_recovery(self):
        return self.wait(lambda: len(self.attempts) > self.failures and self.started.is_set())

    def wait_for_error(self):
        self._thread.join(TIMEOUT)
        assert self.error is not None
        return self.error

    def stop(self):
        self.stopping.set()
        self.failures = 0
        if self.proxy is not None and self.proxy.discarding:
            self.proxy.cut_and_resume()
        if self.entry == "drain_events" and self.connection is not None:
            self.connection.close()
        if self._thread.is_alive():
            self._thread.join(TIMEOUT)
        if self.connection is not None:
            self.connection._pool = None
            self.connection.close()
        assert not self._thread.is_alive()
