"""Runs the test command once for `--explore`, with a fresh broker and fresh applications."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any

from ..common.real_time import monotonic
from ..processes.addresses import subscriptions_of
from ..processes.foreground import CannotRun, shell_status
from ..processes.group import Command, ProcessGroup, describe_exit
from ..processes.readiness import SHOWN_LINES, NotReady, with_output
from ..testing import TestBroker
from ..testing.explore import ending, outages
from ..testing.explore.evidence import Run
from ..testing.explore.trial import Trial
from ..testing.explore.watchdog import RerunLimit
from ..testing.patches.origins import Origin
from ..testing.processes.supervised import ApplicationProcess
from .description import Container
from .server_thread import ServerThread
from .setup.sequence import running_broker

POLL_INTERVAL = 0.05
FAILURE_LINES = 25
"""The lines of the test's output in a report."""


class CommandRunner:
    """Runs one test command repeatedly. A failure to start raises only in the first run."""

    def __init__(
        self,
        given: Mapping[str, Any],
        container: Container,
        line: Sequence[str],
        new_server: Callable[[], ServerThread],
    ) -> None:
        self._new_server = new_server
        self._given, self._container, self._line = given, container, line
        self._usual_duration: float | None = None
        self.status, self.failure = 0, ""
        """The exit status and a description of the last failure."""

    def run(self, trial: Trial) -> Run:
        """Run the test. The `reports` of the result are the commands, with their output.

        Raises:
            OptionError: An option is invalid, or a script has failed.
            StartupError: The broker did not start.
            NotReady: An application did not start.
            CannotRun: The test command did not start.
        """
        run, is_rerun = Run(trial, is_command=True), self._usual_duration is not None
        with ExitStack() as stack:
            server = stack.enter_context(self._new_server())
            setup = running_broker(server, self._given, self._container, is_rerun)
            environment = stack.enter_context(setup)
            self._reset(environment)
            broker = server.broker
            broker.faults.clients.default_origin = Origin(is_test=True)
            trial.attach(broker)
            stack.callback(trial.detach)
            began = monotonic()
            try:
                processes = self._start_applications(broker, run, environment, stack)
            except NotReady as error:
                if not is_rerun:
                    raise
                run.failures.append(str(error))
                return run
            self._test(run, environment)
            for each in processes if trial.target is None else ():  # otherwise it is a finding
                if status := each._exit_status:
                    run.failures.append(str(each.exit_error))
                    self.status, self.failure = self.status or 1, f"{each} {describe_exit(status)}"
            if trial.reference is None:
                self._usual_duration = monotonic() - began
        return run

    def _reset(self, environment: Mapping[str, str]) -> None:
        if not self._given["reset"]:
            return
        with closing(Command(self._given["reset"], environment)) as command:
            group = ProcessGroup(command)
            try:
                status = group.leader.wait()
            finally:
                group.stop()
        if status:
            text = f"--reset {command} {describe_exit(status)}"
            raise NotReady(with_output(text, command.output(SHOWN_LINES)))

    def _start_applications(
        self, broker: TestBroker, run: Run, environment: Mapping[str, str], stack: ExitStack
    ) -> list[ApplicationProcess]:
        subscriptions = partial(subscriptions_of, broker._model)
        processes = []
        for each in self._given["app"]:
            run.reports.append(command := Command(each.line, environment))
            process = ApplicationProcess(
                command, each.readiness, subscriptions, broker.faults.clients.supervisor
            )
            processes.append(process)
            stack.callback(_close, process)
            process._start()
            process._is_supervised = run.trial.options.supervised
        return processes

    def _test(self, run: Run, environment: Mapping[str, str]) -> None:
        trial = run.trial
        trial.begin()
        outages.begin(trial, time.sleep)
        with closing(Command(self._line, environment)) as command:
            run.reports.append(command)
            try:
                group = ProcessGroup(command)
            except OSError as error:
                raise CannotRun(self._line[0], error) from None
            try:
                reason = self._wait(group, run)
            finally:
                group.stop()
        status, trial.end.test_output = group.leader.returncode, command.output()
        self.status, self.failure = shell_status(status), f"{command} {describe_exit(status)}"
        if reason or status:
            output = command.output(FAILURE_LINES)
            run.failures.append("\n".join([output, reason or self.failure]).strip("\n"))
        ending.finish(trial, bool(run.failures), time.sleep)

    def _wait(self, group: ProcessGroup, run: Run) -> str:
        """Wait for the test to exit. If it must be ended instead, return the reason."""
        usual = self._usual_duration
        limit = None if usual is None else RerunLimit(run, usual)
        while True:
            with suppress(subprocess.TimeoutExpired):
                group.leader.wait(POLL_INTERVAL)
                return ""
            if limit is not None and (reason := limit.check()):
                ending.interrupt(run.trial)
                return reason


def _close(process: ApplicationProcess) -> None:
    with suppress(RuntimeError):  # the run has recorded the exit
        process._close()
