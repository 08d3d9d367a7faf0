"""Waits until an application that has just been started is ready for its test."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import cache

from ..common.control_traffic import is_control_queue
from ..common.real_time import monotonic
from .addresses import Subscriptions
from .group import ProcessGroup, describe_exit
from .sockets import Ports
from .stopping import POLL_INTERVAL

CONSUMER_QUIET, PUBLISHER_QUIET = 0.1, 2.0
"""Seconds in which an application may add a further consumer, and its first one."""
NOTICE_AFTER = 8.0
SHOWN_LINES = 40
BEFORE_OUTPUT = ". Its output:\n"


class NotReady(RuntimeError):
    """An application has exited or has timed out during its start."""


@dataclass(slots=True)
class Readiness:
    """The condition under which an application is ready.

    If it names a queue or a port, nothing else is required.
    """

    queues: Collection[str] = ()
    """The queues that the application must consume from."""
    ports: Collection[int] = ()
    """The TCP ports that the application must listen on."""
    must_consume: bool = False
    """Whether it must have a consumer. Otherwise, an application that only connects is ready."""
    timeout: float = 120.0
    on_delay: Callable[[str], object] | None = None
    """Receives a description of the unmet condition, once, if the start takes long."""

    def wait(self, group: ProcessGroup, subscriptions: Callable[[], Subscriptions]) -> None:
        """Block until an application is ready. Raises `NotReady`."""
        holder_of = cache(group.holder_of)
        start = changed_at = monotonic()
        previous: list[set[str]] = []
        notify = self.on_delay
        while True:
            status = group.leader.poll()
            own = [set(queues) for *ends, queues in subscriptions() if holder_of(Ports(*ends))]
            if own != previous:
                previous, changed_at = own, monotonic()
            if not (goal := self._unmet(group, own, monotonic() - changed_at)):
                return
            if status is not None:
                hint = "" if status else "; it must stay in the foreground"
                raise _not_ready(group, f"{describe_exit(status)}, and did not {goal}{hint}")
            if monotonic() > start + self.timeout:
                raise _not_ready(group, f"did not {goal} within {self.timeout:g} seconds")
            if notify is not None and monotonic() > changed_at + NOTICE_AFTER:
                notify(f"waiting for {group.command} to {goal}")
                notify = None
            time.sleep(POLL_INTERVAL)

    def _unmet(self, group: ProcessGroup, connections: list[set[str]], quiet: float) -> str:
        """Return the next step that the application must take, or ""."""
        consumed = set[str]().union(*connections)
        if self.queues or self.ports:
            others = ", ".join(sorted(repr(it) for it in consumed if not is_control_queue(it)))
            hint = f" (it consumes from {others})" * bool(others)
            goals = [f"consume from queue {it!r}{hint}" for it in self.queues if it not in consumed]
            closed = (each for each in self.ports if not group.holder_of(Ports(each)))
            return " or ".join([*goals, *(f"listen on port {each}" for each in closed)])
        if not connections:
            return "connect to the broker"
        if not all(map(is_control_queue, consumed)):
            return "" if quiet >= CONSUMER_QUIET else "keep its consumers"
        return "" if quiet >= PUBLISHER_QUIET and not self.must_consume else "start consuming"


def with_output(text: str, output: str) -> str:
    """Return a sentence about a command, followed by the command's output."""
    return f"{text}{BEFORE_OUTPUT}{output}" if output else f"{text}, and wrote no output"


def _not_ready(group: ProcessGroup, text: str) -> NotReady:
    return NotReady(with_output(f"{group.command} {text}", group.command.output(SHOWN_LINES)))
