"""A real Redis server that fails on request."""

from contextlib import ExitStack, contextmanager

from ....support.installed import require_module
from ....support.servers.backends import RedisServer, ValkeyServer
from .base import HOST, FaultyServer

USER = "application"


class FaultyRedis(FaultyServer):
    server_type = RedisServer
    causes = {  # noqa: RUF012 -- never changed
        "wrong_credentials": "invalid username-password pair",
        "expired_credentials": "user is disabled",
        "missing_permission": "permission",
        "full": "Redis is full",
        "dns_failure": "name resolution",
        "oversized": "proto-max-bulk-len",
    }
    oversized = 2**20 + 1

    def __init__(self, directory):
        self._server = self.server_type(directory)
        self.url = f"redis://{USER}:secret@{HOST}:{self._server.port}/0"

    def __enter__(self):
        with ExitStack() as stack:
            stack.enter_context(self._server)
            self._admin = stack.enter_context(require_module("redis").from_url(self._server.url))
            self._admin.config_set("proto-max-bulk-len", "1mb")
            self._set_user("on >secret ~* &* +@all")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def wrong_credentials(self):
        return self._changed_user("resetpass >other", "resetpass >secret")

    @contextmanager
    def expired_credentials(self):
        with self._changed_user("off", "on"):
            self.drop_connections()
            yield

    def missing_permission(self):
        return self._changed_user("-xadd", "+xadd")

    def forbidden_consuming(self, options):
        return self._changed_user("-xreadgroup", "+xreadgroup")

    @contextmanager
    def full(self):
        self._admin.config_set("maxmemory", 1)
        try:
            yield
        finally:
            self._admin.config_set("maxmemory", 0)

    def drop_connections(self):
        self._admin.client_kill_filter(user=USER)

    def usage(self, options):
        return {"connections": sum(each["user"] == USER for each in self._admin.client_list())}

    @contextmanager
    def _changed_user(self, rules, undo):
        self._set_user(rules)
        try:
            yield
        finally:
            self._set_user(undo)

    def _set_user(self, rules):
        self._admin.execute_command("ACL", "SETUSER", USER, *rules.split())


class FaultyValkey(FaultyRedis):
    server_type = ValkeyServer
