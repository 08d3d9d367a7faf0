"""A real Mosquitto that fails on request."""

import os
import signal
import subprocess
from contextlib import ExitStack, closing, contextmanager

from ....support.installed import require_command
from ....support.servers.backends import MosquittoServer
from ....support.waiting import TIMEOUT, wait_until
from ...bridge.mqtt.conftest import MqttPeer
from .base import HOST, FaultyServer

USER = "application"
SESSIONS = "$SYS/broker/clients/total"


class ConfiguredMosquitto(MosquittoServer):
    """Mosquitto with a password file, an ACL file and additional settings."""

    settings = ()

    def _command(self):
        command = super()._command()
        files = [f"{name}_file {self.directory / name}" for name in ("password", "acl")]
        with (self.directory / "mosquitto.conf").open("a", encoding="utf-8") as file:
            file.write("\n".join([*files, "sys_interval 1", *self.settings, ""]))
        return command


class FaultyMosquitto(FaultyServer):
    """Anonymous clients are exempt from the failures of credentials and permissions."""

    causes = {  # noqa: RUF012 -- never changed
        "wrong_credentials": "refused the connection: Not authorized",
        "expired_credentials": "refused the connection: Not authorized",
        "missing_permission": "topic '.*': Not authorized",
        "full": "connection to .* was lost",  # Mosquitto gives no reason
        "dns_failure": "name resolution",
        "oversized": "too large",
    }
    oversized = 5000

    def __init__(self, directory):
        self.mosquitto = ConfiguredMosquitto(directory)
        self.url = f"mqtt://{USER}:secret@{HOST}:{self.mosquitto.port}/"

    def __enter__(self):
        self._set_password(USER, "secret")
        self._set_access("readwrite")
        self.mosquitto.__enter__()
        return self

    def __exit__(self, *_):
        self.mosquitto.close()

    def wrong_credentials(self):
        return self._changed_password(USER, "other")

    def expired_credentials(self):
        return self._changed_password("other", "secret")

    @contextmanager
    def missing_permission(self):
        self._set_access("deny")
        self._reload()
        try:
            yield
        finally:
            self._set_access("readwrite")
            self._reload()

    @contextmanager
    def full(self):
        self.resolver.is_failing = True  # until another client has the only connection
        # That client stays until the restart. Between the reload and the restart, Mosquitto 2.0.11
        # would discard the messages for a session that it has restored from disk.
        with ExitStack() as stack, self.configured("max_connections 1"):
            stack.enter_context(closing(MqttPeer(self.mosquitto)))
            self.resolver.is_failing = False
            yield

    @contextmanager
    def configured(self, *settings):
        """Run the server with additional settings. It keeps its sessions when it restarts."""
        self.mosquitto.settings = settings
        self.drop_connections()
        try:
            yield
        finally:
            self.mosquitto.settings = ()
            self.drop_connections()

    def drop_connections(self):
        self._reload()  # Mosquitto misses a SIGTERM that arrives before its main loop runs
        self.mosquitto.stop()
        self.mosquitto.start()

    def usage(self, options):
        with closing(MqttPeer(self.mosquitto)) as peer:
            # Both values are retained, so wait for statistics that include this client.
            peer.subscribe("$SYS/broker/uptime")
            wait_until(lambda: any(not each.retain for each in peer.messages))
            peer.subscribe(SESSIONS)
            [total, *_] = wait_until(lambda: [m for m in peer.messages if m.topic == SESSIONS])
        return {"sessions": int(total.payload) - 1}

    @contextmanager
    def _changed_password(self, user, password):
        self._set_password(user, password)
        self._reload()
        try:
            yield
        finally:
            self._set_password(USER, "secret")
            self._reload()

    def _set_password(self, user, password):
        path = self.mosquitto.directory / "password"
        command = [require_command("mosquitto_passwd"), "-c", "-b", path, user, password]
        subprocess.run(command, check=True)

    def _set_access(self, access):
        rules = f"topic readwrite #\ntopic read $SYS/#\nuser {USER}\ntopic {access} #\n"
        (self.mosquitto.directory / "acl").write_text(rules, encoding="utf-8")

    def _reload(self):
        os.kill(self.mosquitto.pid, signal.SIGHUP)
        self.mosquitto._process().wait_for("Reloading config", TIMEOUT)
