"""The failures that every backend is tested with, and the interface of a server that has them."""

import secrets
import socket
from contextlib import contextmanager

import pytest

HOST = "broker.test"
"""A host name that resolves to loopback, in the test process only."""

FAILURES = ("wrong_credentials", "expired_credentials", "missing_permission", "full", "dns_failure")
"""The methods of `FaultyServer` that make every publish fail for a while."""


class Resolver:
    """A replacement for `socket.getaddrinfo` that resolves `HOST`, or fails as in a DNS outage."""

    def __init__(self):
        self.is_failing = False
        self._getaddrinfo = socket.getaddrinfo

    def __call__(self, host, *arguments, **named):
        if host == HOST:
            if self.is_failing:
                raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
            host = "127.0.0.1"
        return self._getaddrinfo(host, *arguments, **named)


class FaultyServer:
    """A dedicated server, and one context manager for each way in which it fails.

    A subclass is a context manager that starts and stops the server. The tests of a module share
    one instance, so each failure must end when its block does.
    """

    url: str
    """The URL of the user that the failures affect, with `HOST` as its host."""
    causes: dict[str, str]
    """A pattern for the error's text, for each of `FAILURES` and for "oversized"."""
    impossible: dict[str, str] = {}  # noqa: RUF012 -- never changed
    """The failures that this backend cannot have, or "draining", each with the reason."""
    oversized: int
    """A body size, in bytes, that exceeds the server's limit."""
    resolver: Resolver

    def options(self):
        """Return the transport options for a namespace that no other test uses."""
        return {"prefix": f"t{secrets.token_hex(6)}"}

    def failing(self, failure):
        """Return the context manager for one of `FAILURES`, or skip the test if there is none."""
        if failure in self.impossible:
            pytest.skip(self.impossible[failure])
        return getattr(self, failure)()

    def wrong_credentials(self):
        """Reject the user's credentials. Established connections may continue."""
        raise NotImplementedError

    def expired_credentials(self):
        """Reject the user's credentials as expired, also on established connections."""
        raise NotImplementedError

    def missing_permission(self):
        """Revoke the user's permission to store messages."""
        raise NotImplementedError

    def forbidden_consuming(self, options):
        """Revoke the user's permission to fetch messages, but not to connect and declare."""
        raise NotImplementedError

    def full(self):
        """Reject new messages for lack of space."""
        raise NotImplementedError

    @contextmanager
    def dns_failure(self):
        """Fail every lookup of `HOST`, and drop the established connections."""
        self.resolver.is_failing = True
        try:
            self.drop_connections()
            yield
        finally:
            self.resolver.is_failing = False

    def drop_connections(self):
        """Close the user's connections, if the server can."""

    def usage(self, options):
        """Return the use of each resource that the server limits, such as `{"consumers": 2}`."""
        raise NotImplementedError
