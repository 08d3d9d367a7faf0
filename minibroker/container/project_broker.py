"""The process of `minibroker up`: `serve --compose` with a project's data directory and record."""

from __future__ import annotations

import hashlib
import logging
import os
import signal
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ..admin.projects import Project
from ..node.config import ServeConfig
from ..node.listeners import ready_lines
from ..node.option_error import OptionError
from ..shared.file_events import wait_for_file
from ..storage.segments.segment import is_segment
from .description import Container
from .project_control import LOG, STOP_REQUEST, make_private, summary
from .rabbitmq_tools.client import NodeClient
from .rabbitmq_tools.errors import Failure
from .server_process import ServerProcess
from .setup.run_broker import default_login
from .setup.serving import Supervisor

STOP_CHECK_INTERVAL = 0.25
"""Seconds between checks for the file of `minibroker down`, if the system cannot report it."""
logger = logging.getLogger("minibroker.serve")


class ProjectBroker(Supervisor):
    """One run of a project's broker. The caller holds the project's lock.

    Args:
        given: The command-line values, which include a data directory.
        container: The Compose file's service.
        project: The record, with its variant and that variant's `own_data` already chosen.
        origin: The items of `Project.run` that describe the command.
    """

    def __init__(
        self,
        given: Mapping[str, Any],
        container: Container,
        project: Project,
        origin: Mapping[str, Any],
    ) -> None:
        super().__init__(given, container)
        self._project, self._origin = project, origin
        assert self.own_config.data is not None
        self._data = Path(self.own_config.data).absolute()
        project.data = data = str(self._data)
        self._is_own_data = data == project.own_data.get(project.variant)
        if self._is_own_data:
            make_private(self._data)
        self._is_new = not self._has_data()
        if self._is_new and data not in project.incomplete:
            project.incomplete.append(data)
        self.is_set_up = data not in project.incomplete

    def run(self) -> int:
        """Serve until a signal or `minibroker down` arrives, and return the exit status."""
        self._project.save()
        threading.Thread(target=self._wait_for_stop_request, daemon=True).start()
        try:
            return super().run()
        except OptionError as error:
            if self.is_set_up or not (self._is_own_data and self._has_data()):
                raise
            advice = "to repeat the set-up on an empty broker, run `minibroker down -v` first"
            raise OptionError(f"{error}; {advice}") from None
        finally:
            self._project.run = {}
            self._project.save()

    def _has_data(self) -> bool:
        return any(is_segment(each.name) for each in self._data.glob("*"))

    def _wait_for_stop_request(self) -> None:
        wait_for_file(self._project.folder / STOP_REQUEST, STOP_CHECK_INTERVAL)
        if not self._signals:  # a second signal would kill the broker
            signal.raise_signal(signal.SIGTERM)

    def _announce(self, server: ServerProcess, config: ServeConfig, ready: dict[str, Any]) -> None:
        project = self._project
        user, password, vhost = default_login(config)
        self._check_login(server, user, password, vhost)
        project.vhost = vhost
        lines = [each for each in ready_lines(config, ready) if not each.startswith("management ")]
        lines += [f"management {ready['management']}"] if ready["management"] else []
        lines.append(f"data {project.data}")
        if _is_standard_error(log := project.folder / LOG):
            lines.append(f"log {log}")
        project.incomplete = [each for each in project.incomplete if each != project.data]
        facts = {"pid": os.getpid(), "management": ready["management"], "lines": lines}
        project.run = {**self._origin, **facts}
        project.save()
        print(summary(project), flush=True)

    def _check_login(self, server: ServerProcess, user: str, password: str, vhost: str) -> None:
        """Warn if the configured login has changed, and the stored users do not allow it."""
        project = self._project
        login = f"{project.directory}\0{user}\0{password}\0{vhost}"
        digest = hashlib.sha256(os.fsencode(login)).hexdigest()
        is_unchanged = self._is_new or digest == project.logins.get(str(self._data))
        if is_unchanged or _can_log_in(server, user, password, vhost):
            project.logins[str(self._data)] = digest
            return
        data = "all data with `minibroker down -v`" if self._is_own_data else project.data
        logger.warning(
            "the login has changed since the data was created, so the user %r cannot log in to "
            "the virtual host %r with the configured password. Use the earlier login, set this "
            "one with `minibroker declare user`, `declare vhost` and `declare permissions`, or "
            "delete %s",
            user, vhost, data,
        )  # fmt: skip


def _can_log_in(server: ServerProcess, user: str, password: str, vhost: str) -> bool:
    node = NodeClient(server.node, None)
    try:
        is_valid = node.perform("authenticate", user=user, password=password)
        return bool(is_valid and node.find("permissions", vhost, user))
    except Failure:  # a script has started the node under another name
        return True


def _is_standard_error(file: Path) -> bool:
    return file.exists() and os.path.samestat(os.fstat(2), file.stat())
