"""The Service Bus emulator in `tests/external`, which fails on request."""

from contextlib import contextmanager

import pytest

from ....support.installed import require_module
from ....support.servers.backends import ServiceBusServer
from .base import HOST, FaultyServer

KEY = "application"


class FaultyServiceBus(FaultyServer):
    causes = {  # noqa: RUF012 -- never changed
        "wrong_credentials": "InvalidSignature",
        "expired_credentials": "ExpiredToken",
        "missing_permission": "Send",
        "full": "maximum entity size",
        "dns_failure": "name resolution",
        "oversized": "exceeds 262144",
    }
    oversized = 2**18 + 1

    def __init__(self, directory):
        require_module("azure.servicebus")
        self._server = server = ServiceBusServer(directory, lock=2)
        self.url = f"azureservicebus://{KEY}:key@{HOST}:{server.port}?UseDevelopmentEmulator=true"

    def __enter__(self):
        if self._server.service:
            pytest.skip("a real service cannot be reconfigured")
        self._server.__enter__()
        return self

    def __exit__(self, *_):
        self._server.close()

    def wrong_credentials(self):
        return self._changed_key("wrong")

    def expired_credentials(self):
        return self._changed_key("expired")

    def missing_permission(self):
        return self._changed_rights({"": ["Listen"]})

    def forbidden_consuming(self, options):
        own = [f"{options['prefix']}-minibroker-{name}" for name in ("facts", "clients")]
        return self._changed_rights({"": ["Send"], **{name: ["Manage"] for name in own}})

    @contextmanager
    def _changed_rights(self, rights):
        self._server.add_key(KEY, rights)
        try:
            yield
        finally:
            self._server.add_key(KEY, {"": ["Manage"]})

    @contextmanager
    def full(self):
        """Fill the application's queues. Each queue has its own quota."""
        self._server.set_full("(?!.*minibroker-).*")
        try:
            yield
        finally:
            self._server.set_full("")

    def drop_connections(self):
        self._server.restart()

    def usage(self, options):
        return {"connections": self._server.count_connections()}

    @contextmanager
    def _changed_key(self, state):
        self._server.set_credentials(KEY, state)
        try:
            yield
        finally:
            self._server.set_credentials(KEY, "valid")
