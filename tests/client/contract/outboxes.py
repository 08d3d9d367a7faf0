"""A program with a publish buffer, for the outbox tests of both clients."""

from __future__ import annotations

import pytest

from .clients import TIMEOUT

BOUNDED = {"x-max-length": 1, "x-overflow": "reject-publish"}
ONE_TRANSPORT = pytest.mark.parametrize("endpoint", ["memory"], indirect=True)
IN_MEMORY_TOO = pytest.mark.parametrize("store", [{}, {"directory": None}], ids=["disk", "memory"])


def numbered(count):
    return [b"%d" % number for number in range(count)]


class Program:
    """One run of a program. `store` has buffer options, and the keywords are transport options."""

    def __init__(self, client, endpoint, directory, store=None, **options):
        buffer = {"directory": str(directory), "fsync": "never", **(store or {})}
        self.client = client
        self.connection = client.connect(endpoint, buffer=buffer, **options)
        self.channel = self.connection.default_channel()
        self.buffer = self.connection.real.buffer
        self.close = self.connection.close

    def publish(self, *bodies):
        for body in bodies:
            self.channel.publish("", "q", body)

    def flush(self, timeout=TIMEOUT):
        """Wait for all confirms, and return the number of messages that are still stored."""
        self.client.call(self.connection.real.wait_for_confirms, timeout)
        return len(self.buffer)
