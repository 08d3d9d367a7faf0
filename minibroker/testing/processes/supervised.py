"""An application in processes of its own, which a test or a fault can kill and start again."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import PurePath

from ...common.real_time import monotonic
from ...processes.addresses import Subscriptions
from ...processes.group import CAN_FIND_CHILDREN, Command, ProcessGroup, describe_exit
from ...processes.readiness import SHOWN_LINES, Readiness, with_output
from ...processes.sockets import Ports
from ...processes.stopping import STOP_TIMEOUT
from ...processes.table import Process
from ..patches.origins import KIT_THREAD, Origin, current_origin
from ..waiting.deadline import Deadline

RESTART_DELAY = 0.02
"""Seconds before an application is started again, so that a crash loop does not spin."""


@dataclass(slots=True)
class Supervisor:
    """The applications that the test kit runs on one broker."""

    processes: list[ApplicationProcess] = field(default_factory=list)
    restarts_consumers: bool = False
    """Whether a process or a background consumer that exits is started again."""
    on_ready: Callable[[], object] = lambda: None
    """Called when a process that the test has started is ready."""


class ApplicationProcess:
    """A running command, with all processes that it has started. Thread-safe.

    The `broker_process` fixture and `Consumers.process` return it.
    """

    handoffs = None

    def __init__(
        self,
        command: Command,
        readiness: Readiness | None,
        subscriptions: Callable[[], Subscriptions],
        supervisor: Supervisor,
    ) -> None:
        self._command, self._readiness = command, readiness
        self._subscriptions, self._supervisor = subscriptions, supervisor
        self._origin = Origin(None, False, _site_of(command), current_origin().lifetime, self)
        self._lock = threading.RLock()
        """Held while the processes are replaced. Do not acquire it with the broker's lock held."""
        self._group: ProcessGroup | None = None
        self._holders: dict[Ports, int] = {}
        """The process that has opened each connection of the current run."""
        self._is_crashed = self._is_supervised = self._is_exit_expected = False
        self._is_killed_at_close = False
        self._exit_status: int | None = None
        """The exit status, if the application has exited by itself and is not started again."""
        self.is_stopped = False
        self.start_up_seconds = 0.0
        self.ready_time: float | None = None
        """The `monotonic` time at which the application has become ready."""

    # -- for tests

    @property
    def pid(self) -> int:
        """The ID of the command's first process, which changes with each restart."""
        assert self._group is not None
        return self._group.leader.pid

    @property
    def output(self) -> str:
        """The last megabyte of the standard output and standard error of all runs."""
        return self._command.output()

    def is_alive(self) -> bool:
        """Return whether the application is running, or is being started again after a fault."""
        return not self.has_ended

    def kill(self) -> None:
        """Send SIGKILL to all processes, and wait until the broker has closed their connections."""
        self._end(timeout=0)

    def kill_children(self) -> None:
        """Send SIGKILL only to the children of the processes that are connected to the broker.

        This simulates an out-of-memory kill in a process pool, such as Celery's.

        Raises:
            LookupError: There is no such child process. On Windows, none can be found.
        """
        if not self._kill_children():
            raise LookupError(f"the connected processes of {self} have no child processes")

    def restart(self) -> None:
        """Kill the application if it is running, start it again, and wait until it is ready.

        Raises:
            RuntimeError: The application exited, or was not ready in time.
        """
        self.kill()
        self._start()

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the application to exit by itself, which then does not fail the test.

        Args:
            timeout: Maximum time to wait, in seconds. `None` uses the default timeout.

        Returns:
            The exit status, which is negative if a signal has ended the process.

        Raises:
            TimeoutError: The application is still running.
        """
        deadline = Deadline(timeout)
        while not self.has_ended:
            if not deadline.pause():
                text = f"{self} is still running after {deadline.seconds:g} seconds"
                raise TimeoutError(with_output(text, self._command.output(SHOWN_LINES)))
        self._is_exit_expected = True
        assert self._group is not None
        return self._group.leader.wait()

    def stop(self) -> None:
        """Send SIGTERM to all processes, and SIGKILL five seconds later. Wait for their end.

        Raises:
            RuntimeError: The application had exited by itself, with a status other than 0.
        """
        self._end(STOP_TIMEOUT)
        if (error := self.exit_error) is not None and not self._is_exit_expected:
            self._is_exit_expected = True
            raise error

    def __str__(self) -> str:
        return f"the application {self._command}"

    # -- starting and ending

    def _start(self) -> None:
        """Start the command, and wait until it is ready. Raises `OSError` or `NotReady`."""
        if self not in self._supervisor.processes:
            self._supervisor.processes.append(self)
        began = monotonic()
        with self._lock:
            self.is_stopped, self._is_exit_expected, self._exit_status = False, True, None
            group = self._launch()
        if self._readiness is not None:
            self._readiness.wait(group, self._subscriptions)
        self._is_exit_expected, self.ready_time = False, monotonic()
        self.start_up_seconds = self.ready_time - began
        self._supervisor.on_ready()

    def _launch(self) -> ProcessGroup:
        self._is_crashed, self._holders = False, {}
        group = self._group = ProcessGroup(self._command)
        threading.Thread(target=self._watch, args=[group], name=KIT_THREAD, daemon=True).start()
        return group

    def _watch(self, group: ProcessGroup) -> None:
        status = group.leader.wait()
        with self._lock:
            if self.is_stopped or group is not self._group:
                return
            group.stop(0)
            if self._is_crashed or self._is_supervised or self._supervisor.restarts_consumers:
                Deadline(None).pause(RESTART_DELAY)
                with suppress(OSError):  # its program has been deleted
                    self._launch()
                    return
            self._exit_status = status

    def _end(self, timeout: float) -> None:
        with self._lock:
            group = self._group
            if group is None or self.is_stopped:
                return
            if self._exit_status is None and not (self._is_crashed or self._is_supervised):
                with suppress(subprocess.TimeoutExpired):
                    self._exit_status = group.leader.wait(0)
            self.is_stopped = True
        group.stop(timeout)  # without the lock, because a graceful stop may open a connection
        deadline = Deadline(None)
        while self._connected() and deadline.pause():
            pass

    def _close(self) -> None:
        """Stop the application, and unregister it. Raises as `stop` does."""
        try:
            if self._is_killed_at_close:
                self.kill()
            self.stop()
        finally:
            if self in self._supervisor.processes:
                self._supervisor.processes.remove(self)
            self._command.close()

    # -- connections and child processes

    def _claims(self, ports: Ports) -> bool:
        """Return whether a new connection to the broker is the application's."""
        with self._lock:  # it may connect before `_launch` has returned
            holder = None if self._group is None else self._group.holder_of(ports)
            self._holders.pop(ports, None)
            self._holders |= {ports: holder} if holder else {}
            return holder is not None

    def _connected(self) -> set[int]:
        """Return the processes whose connections are open at the broker."""
        found = (self._holders.get(Ports(*ends)) for *ends, _ in self._subscriptions())
        return set(filter(None, found))

    def _children(self) -> list[Process]:
        if self._group is None:
            return []
        return self._group.descendants_of(self._connected())

    def _may_have_children(self) -> bool:
        if self._group is None or CAN_FIND_CHILDREN:
            return bool(self._children())
        return len(self._group.members()) > len(self._connected())

    def _kill_children(self) -> bool:
        if (children := self._children()) and self._group is not None:
            self._group.kill(children)
        return bool(children)

    # -- `origins.SupervisedProcess`

    @property
    def has_ended(self) -> bool:
        """Whether the application has exited and will not be started again."""
        return self.is_stopped or self._exit_status is not None

    @property
    def exit_error(self) -> BaseException | None:
        """The error for an exit with a status other than 0."""
        if not self._exit_status:
            return None
        text = f"{self} {describe_exit(self._exit_status)}"
        return RuntimeError(with_output(text, self._command.output(SHOWN_LINES)))

    def on_acks(self, count: int) -> None:
        """Do nothing, because a real crash does not depend on the client's ack call."""

    def crash(self) -> None:
        """Kill all processes, and start the application again. Does not block."""
        if self._group is not None and not self.has_ended:
            self._is_crashed = True
            self._group.kill()


def _site_of(command: Command) -> str:
    """Return a command without the URLs and directories that may differ in each run."""
    words = command.line.split() if isinstance(command.line, str) else command.line
    return " ".join(PurePath(each).name for each in words if "://" not in each)
