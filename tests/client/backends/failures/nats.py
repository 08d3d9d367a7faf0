"""A real NATS server that fails on request, by reloading its configuration."""

import json
import signal
from contextlib import ExitStack, closing, contextmanager

from ....support.waiting import TIMEOUT
from ..nats.conftest import ConfiguredServer, PlainClient
from .base import HOST, FaultyServer

USER = "application"
FILLER = "filler"


class FaultyNats(FaultyServer):
    causes = {  # noqa: RUF012 -- never changed
        "wrong_credentials": "Authorization Violation: check the user and password",
        "expired_credentials": "Authorization Violation",
        "missing_permission": "permissions violation for publish",
        "full": "resource limits exceeded for account",
        "dns_failure": "name resolution",
        "oversized": "larger than configured max size 1048576",
    }
    oversized = 2**20 + 1

    def __init__(self, directory):
        self._server = ConfiguredServer(directory)
        self.url = f"nats://{USER}:secret@{HOST}:{self._server.port}"

    def __enter__(self):
        self._configure()
        with ExitStack() as stack:
            stack.enter_context(self._server)
            url = f"nats://admin:secret@127.0.0.1:{self._server.port}"
            self._admin = stack.enter_context(closing(PlainClient(url)))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def wrong_credentials(self):
        return self._changed(password="other")

    def expired_credentials(self):
        """Remove the user. Only a JWT has an expiry time: see test_credentials.py."""
        return self._changed(user="other")

    def missing_permission(self):
        return self._changed(permissions={"publish": {"allow": ["$JS.>", "$KV.>"]}})

    def forbidden_consuming(self, options):
        return self._changed(permissions={"publish": {"deny": ["$JS.API.CONSUMER.MSG.>"]}})

    @contextmanager
    def full(self):
        """Fill the account so far beyond its limit that draining a queue makes no room."""
        self._admin.call(self._admin.stream.add_stream(name=FILLER, subjects=[FILLER]))
        self._admin.publish(FILLER, bytes(100_000))
        try:
            with self._changed(max_file=50_000):
                yield
        finally:
            self._admin.call(self._admin.stream.delete_stream(FILLER))

    def drop_connections(self):
        with self.wrong_credentials():
            pass

    def usage(self, options):
        account = self._admin.call(self._admin.stream.account_info())
        reply = self._admin.call(self._admin.client.request("$SYS.REQ.ACCOUNT.PING.CONNZ", b"", 9))
        return {
            "streams": account.streams,
            "consumers": account.consumers,
            "connections": json.loads(reply.data)["data"]["total"],
        }

    def _configure(self, max_file=-1, **user):
        users = [{"user": name, "password": "secret"} for name in ("admin", USER)]
        users[1] |= user
        self._server.configure(
            accounts={"A": {"jetstream": {"max_file": max_file}, "users": users}}
        )

    def _reload(self, **settings):
        self._configure(**settings)
        self._server.running.send_signal(signal.SIGHUP)
        self._server.running.wait_for("Reloaded server configuration", TIMEOUT)

    @contextmanager
    def _changed(self, **settings):
        self._reload(**settings)
        try:
            yield
        finally:
            self._reload()
