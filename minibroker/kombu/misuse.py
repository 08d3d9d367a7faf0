"""Detects a `minibroker://` URL that is used as if it could reach other processes.

A `celery` command is rejected, because it exists to exchange tasks with other processes. Any other
program may still consume its own messages later, so it gets one logged warning. The `warnings`
module is not used, because test suites turn warnings into errors.
"""

from __future__ import annotations

import atexit
import logging
import sys
import threading

from ..broker.broker import Broker
from ..common import forks
from .brokers import brokers

GRACE_PERIOD = 5.0
"""The seconds from the first Celery task until a worker in this process must have received one."""
ADVICE = (
    "minibroker:// and minibroker+memory:// refer to a broker in the memory of one process, which "
    "other processes cannot reach. To share tasks and messages between processes without a "
    "server, use minibroker+file:///path/to/directory in all of them. For a server, use "
    "amqp://host:port/."
)
logger = logging.getLogger(__name__)


class MisuseDetector:
    """Logs a warning if messages are published or expected where no other process can take part."""

    def __init__(self) -> None:
        self._warned = False
        self._timer: threading.Timer | None = None
        forks.on_fork(self._forked)

    def _forked(self, parent: int) -> None:
        """Start again in a forked child, which has its own brokers and no timer thread."""
        self._warned = False
        self._timer = None
        forks.on_fork(self._forked)

    def task_published(self) -> None:
        """Schedule `check_unconsumed`, because a web process may run for days before it exits."""
        if self._timer is None and not _is_test_run():
            self._timer = threading.Timer(GRACE_PERIOD, self.check_unconsumed)
            self._timer.daemon = True
            self._timer.start()

    def check_unconsumed(self) -> None:
        """Warn if a broker has messages and has never delivered one."""
        for broker in brokers.unexposed():
            if queue := _unconsumed_queue(broker):
                self.warn(f"No consumer has received the messages in queue {queue!r}")

    def warn(self, problem: str, *, even_in_tests: bool = False) -> None:
        """Log a warning, unless this process has already logged one."""
        if not self._warned and (even_in_tests or not _is_test_run()):
            self._warned = True
            logger.warning("%s: %s", problem, ADVICE)


def check_celery_command(name: str) -> None:
    """Raise `ValueError` if this process is a `celery` command on the in-process broker `name`."""
    if _is_celery_command() and not (brokers.is_exposed(name) or _is_test_run()):
        raise ValueError(
            f"this celery command would exchange no tasks with other processes: {ADVICE} If it "
            f"needs no other process, call minibroker.kombu.broker({name!r}) in your app's module."
        )


def _is_test_run() -> bool:
    """Return whether pytest is loaded. Tests often publish tasks that are not meant to run."""
    return "pytest" in sys.modules


def _is_celery_command() -> bool:
    """Return whether the program is `celery` or `python -m celery`, not one that embeds Celery."""
    spec = getattr(sys.modules.get("__main__"), "__spec__", None)
    return "celery.__main__" in sys.modules or getattr(spec, "name", "") == "celery.__main__"


def _unconsumed_queue(broker: Broker) -> str | None:
    """Return the name of a queue with messages, unless any queue has delivered a message."""
    with broker._model.lock:
        queues = [queue for vhost in broker.vhosts.values() for queue in vhost.queues.values()]
        if any(each.delivered_manual_ack or each.delivered_auto_ack for each in queues):
            return None
        return next((queue.name for queue in queues if queue.message_count), None)


detector = MisuseDetector()
"""The detector of this process."""

atexit.register(detector.check_unconsumed)
