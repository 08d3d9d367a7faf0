"""A real MongoDB server with authentication, which fails on request."""

import secrets
from contextlib import ExitStack, contextmanager

import pytest

from ....support.installed import require_module
from ....support.servers.backends import MongoServer
from .base import HOST, FaultyServer

USER = "application"
ROLES = [{"role": "readWrite", "db": "jobs"}]


class FaultyMongoDB(FaultyServer):
    causes = {  # noqa: RUF012 -- never changed
        "wrong_credentials": "Authentication failed",
        "expired_credentials": "Authentication failed",
        "missing_permission": "not authorized",
        "full": "User writes blocked",
        "dns_failure": "name resolution",
        "oversized": "larger than|exceeds",
    }
    impossible = {  # noqa: RUF012 -- never changed
        "draining": "a lease is an update, and a full cluster rejects all updates"
    }
    oversized = 2**24

    def __init__(self, directory):
        (key := directory / "key").touch(0o600)
        key.write_text(secrets.token_hex(16))
        options = "--keyFile", str(key), "--setParameter", "enableTestCommands=1"
        self._server = server = MongoServer(directory, *options)
        query = f"authSource=admin&directConnection=true&appName={USER}"
        self.url = f"mongodb://{USER}:secret@{HOST}:{server.port}/jobs?{query}"

    def __enter__(self):
        if self._server.service:
            pytest.skip("a real service cannot be reconfigured")
        client = require_module("pymongo").MongoClient
        with ExitStack() as stack:
            url = stack.enter_context(self._server).url
            with client(url) as first:
                first.admin.command("createUser", "boss", pwd="secret", roles=["root"])
            self._admin = stack.enter_context(client(url, username="boss", password="secret")).admin
            self._create_user()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def wrong_credentials(self):
        return self._changed_user({"pwd": "other"}, {"pwd": "secret"})

    @contextmanager
    def expired_credentials(self):
        """Drop the user, as Atlas does when a temporary user expires."""
        self._admin.command("dropUser", USER)
        try:
            yield
        finally:
            self._create_user()

    def missing_permission(self):
        return self._changed_user({"roles": [{"role": "read", "db": "jobs"}]}, {"roles": ROLES})

    def forbidden_consuming(self, options):
        return self.missing_permission()

    @contextmanager
    def full(self):
        """Block writes, as Atlas does when a dedicated cluster's disk is nearly full."""
        self._admin.command("setUserWriteBlockMode", **{"global": True})
        try:
            yield
        finally:
            self._admin.command("setUserWriteBlockMode", **{"global": False})

    @contextmanager
    def dns_failure(self):
        """Also close each established connection at its next command."""
        commands = ["find", "findAndModify", "insert", "update", "delete", "listIndexes"]
        data = {"failCommands": commands, "closeConnection": True, "appName": USER}
        with super().dns_failure():
            self._admin.command("configureFailPoint", "failCommand", mode="alwaysOn", data=data)
            try:
                yield
            finally:
                self._admin.command("configureFailPoint", "failCommand", mode="off")

    def usage(self, options):
        idle_too = {"$currentOp": {"allUsers": True, "idleConnections": True}}
        found = self._admin.aggregate([idle_too, {"$match": {"appName": USER}}])
        return {"connections": len(list(found))}

    def _create_user(self):
        self._admin.command("createUser", USER, pwd="secret", roles=ROLES)

    @contextmanager
    def _changed_user(self, change, undo):
        self._admin.command("updateUser", USER, **change)
        try:
            yield
        finally:
            self._admin.command("updateUser", USER, **undo)
