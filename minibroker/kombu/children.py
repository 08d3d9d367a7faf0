"""Detects a child process that publishes to its own in-process broker instead of its parent's.

A forked child inherits `shared_names`. A spawned child, or one from a fork server, inherits only
the pickled `Process` object, so the parent adds a summary of its brokers to that object's settings.

Such a child may also use the same name for a broker of its own, and consume its messages later. A
publish therefore fails only if the parent is evidently waiting for it. Any other loss is certain
only when the child exits.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from multiprocessing import util
from typing import Any

from ..broker.broker import Broker
from ..common import forks
from .brokers import address_of, brokers
from .conversions import HEADERS, exceptions
from .misuse import ADVICE, detector, logger
from .shared_names import fork_error_text

SETTING = "minibroker.kombu"
"""With a process id, the key of that process's summary in `Process._config`."""
EXIT_PRIORITY = -1000
"""Runs the exit check after the finalizers of `multiprocessing`, which flush its queues."""
Destination = tuple[str, str, str]
"""A virtual host, an exchange and, for the default exchange only, a queue."""


class _Summary:
    """Is pickled as a dict with the current `_destinations` of each broker, by name."""

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, ({name: _destinations(each) for name, each in brokers.current().items()},)


def _destinations(broker: Broker) -> dict[Destination, bool]:
    """Return the destinations that have a consumer, and whether its queue never had a message."""
    found: dict[Destination, bool] = {}
    with broker._model.lock:
        for vhost in broker.vhosts.values():
            unused: dict[object, bool] = {}
            for name, queue in vhost.queues.items():
                if queue.consumers:
                    used = (
                        queue.message_count + queue.delivered_manual_ack + queue.delivered_auto_ack
                    )
                    found[vhost.name, "", name] = unused[queue] = not used
            for name, exchange in vhost.exchanges.items():
                bound = [each.destination for each in exchange.bindings] if name else []
                if consumed := [unused[each] for each in bound if each in unused]:
                    found[vhost.name, name, ""] = all(consumed)
    return found


def _current_processes() -> Iterator[tuple[str, Any]]:
    """Yield the name of each loaded process library, and its object for this process."""
    for library in ("billiard", "multiprocessing"):
        if current := getattr(sys.modules.get(f"{library}.process"), "current_process", None):
            yield library, current()


def _starting_library() -> str | None:
    """Return the library that started this process, or `None` in a main process."""
    return next((name for name, each in _current_processes() if each._parent_pid), None)


def _owner_of(name: str) -> tuple[int, Mapping[Destination, bool]] | None:
    """Return the id and the destinations of an ancestor that had a broker with this name."""
    for _, process in _current_processes():
        for key, summary in process._config.items():
            if key[0] == SETTING and isinstance(summary, dict) and name in summary:
                return key[1], summary[name]
    return None


def _is_pool_of_celery_worker(name: str) -> bool:
    """Return whether this process runs tasks for a Celery worker that uses the broker `name`."""
    state = sys.modules.get("celery._state")
    task = state and state.get_current_worker_task()
    if not task or task.request.is_eager or _starting_library() != "billiard":
        return False
    with task.app.connection_for_read() as client:
        is_in_process = client.transport_cls == "minibroker" and not client.transport.can_parse_url
        return is_in_process and address_of(client).name == name


class ChildGuard:
    """Checks the publishes of a child process to one broker, until the child reads from it."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._has_published = False
        self.active = any(
            each._parent_pid or getattr(each, "_inheriting", False)  # still importing `__main__`
            for _, each in _current_processes()
        )
        """Whether publishes must be checked. Channels clear it when they read from a queue."""

    def check_publish(self, vhost: str, exchange: str, routing_key: str, message: Any) -> None:
        """Raise `amqp.exceptions.NotAllowed` if the parent is waiting for a message, or warn."""
        is_task = "task" in (message.properties.get(HEADERS) or ())
        is_result = "correlation_id" in message.properties
        if (is_task or is_result) and _is_pool_of_celery_worker(self._name):
            raise exceptions.NotAllowed(fork_error_text(os.getppid()))
        if brokers.is_private(self._name):
            self.active = False
            return
        owner = _owner_of(self._name)
        if owner is not None:
            is_unused = owner[1].get((vhost, exchange, "" if exchange else routing_key))
            if is_unused or (is_task and is_unused is not None):
                raise exceptions.NotAllowed(fork_error_text(owner[0]))
        if not self._has_published and (library := _starting_library()):
            self._has_published = True
            detector.warn("This child process publishes to its own broker", even_in_tests=True)
            if owner is not None:
                finalize = sys.modules.get(f"{library}.util", util).Finalize
                finalize(None, self._check_exit, exitpriority=EXIT_PRIORITY)

    def _check_exit(self) -> None:
        """Exit with status 1 if the child has only published. Exceptions would be ignored here."""
        current = threading.current_thread()
        is_last = all(each.daemon or each is current for each in threading.enumerate())
        if not self.active or not is_last or brokers.is_private(self._name):
            return
        logger.error("The messages that this child process published are lost: %s", ADVICE)
        error = sys.exception()
        if error is None or (isinstance(error, SystemExit) and not error.code):
            for stream in (sys.stdout, sys.stderr):
                with suppress(AttributeError, OSError, ValueError):
                    stream.flush()
            os._exit(1)


class ChildGuards:
    """The guards of this process, by broker name."""

    def __init__(self) -> None:
        self._guards: dict[str, ChildGuard] = {}
        forks.on_fork(self._forked)

    def _forked(self, parent: int) -> None:
        """Start again in a forked child, which has its own brokers."""
        self._guards = {}
        forks.on_fork(self._forked)

    def get(self, name: str) -> ChildGuard:
        """Return the guard of a broker."""
        return self._guards.get(name) or self._guards.setdefault(name, ChildGuard(name))


def inform_children() -> None:
    """Pass a summary of this process's brokers to the children that it creates from now on."""
    for _, process in _current_processes():
        process._config[SETTING, os.getpid()] = _Summary()


guards = ChildGuards()
"""The guards of this process."""
