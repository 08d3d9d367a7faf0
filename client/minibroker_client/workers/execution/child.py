"""One child process, as the worker's event loop uses it."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection
from multiprocessing.util import Finalize
from queue import SimpleQueue

from minibroker.common.green import new_queue

from ...exceptions import WorkerCrashed
from ..common import CHILD_NAME, GRACE
from ..stopping.signals import STOP_SIGNALS
from .child_main import main
from .frozen import name_main_script


class Child:
    """A spawned process with pipes of its own, so that its death cannot affect another child.

    Threads read and write the pipes, because not every event loop can do that on every platform.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._outgoing: SimpleQueue[bytes | None] = new_queue()
        self._incoming: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._is_program_exiting = False
        self.ended, self.withdrawn = asyncio.Event(), asyncio.Event()
        self.calls = 0
        self.is_dismissed = False
        """Whether the worker has ended the process, which is then no crash."""
        context = multiprocessing.get_context("spawn")  # forking a process with threads is unsafe
        their_requests, requests = context.Pipe(duplex=False)
        replies, their_replies = context.Pipe(duplex=False)
        # A daemon process could not start children of its own.
        self._process = context.Process(
            target=main, args=(their_requests, their_replies), name=CHILD_NAME, daemon=False
        )
        with their_requests, their_replies:
            self._spawn()
        # Runs before `multiprocessing` joins its processes, if a program never stops its worker.
        self._finalizer = Finalize(None, self._kill_at_exit, exitpriority=0)
        for target, pipe in ((self._write, requests), (self._read, replies)):
            threading.Thread(target=target, args=[pipe], name="child-pipe", daemon=True).start()

    def send(self, request: bytes) -> None:
        """Send a request without blocking."""
        self._outgoing.put(request)

    async def receive(self) -> bytes:
        """Return the next reply, or raise `WorkerCrashed` if the process has ended."""
        if (reply := await self._incoming.get()) is None:
            raise WorkerCrashed(self.describe_exit())
        return reply

    def describe_exit(self) -> str:
        """Return a sentence about how the process has ended."""
        name, code = f"child process {self._process.pid}", self._process.exitcode
        if code is not None and code < 0:
            return f"{name} was killed by signal {-code} ({signal.strsignal(-code)})"
        return f"{name} exited with code {code}"

    def kill(self) -> None:
        """Kill the process and, except on Windows, the processes that it has started."""
        if self.ended.is_set():
            return  # its ID may have been reused
        self._process.kill()
        if sys.platform != "win32" and self._process.pid:
            with suppress(ProcessLookupError, PermissionError):  # the group has no live member
                os.killpg(self._process.pid, signal.SIGKILL)

    async def close(self) -> None:
        """Let the process exit, or kill it if that takes too long."""
        self._outgoing.put(None)
        try:
            await self._wait_for_exit()
        finally:
            self.kill()
        await self._wait_for_exit()

    async def _wait_for_exit(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(GRACE):
                await self.ended.wait()

    def _spawn(self) -> None:
        if getattr(sys, "frozen", False):
            name_main_script()
        with ExitStack() as stack:
            if sys.platform != "win32":  # the child inherits the mask, and so survives a Ctrl-C
                resource_tracker.ensure_running()  # its first call resets the mask
                mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
                stack.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
            self._process.start()

    def _kill_at_exit(self) -> None:
        self._is_program_exiting = True  # this death must not count as a failed attempt
        self.kill()

    def _write(self, pipe: Connection) -> None:
        with pipe, suppress(OSError):  # `_read` reports the child's death
            while (request := self._outgoing.get()) is not None:
                pipe.send_bytes(request)
                del request

    def _read(self, pipe: Connection) -> None:
        with pipe, suppress(EOFError, OSError):
            while True:
                pipe.poll(None)  # unlike the read, this lets other greenlets run
                self._notify(self._incoming.put_nowait, pipe.recv_bytes())
        self._outgoing.put(None)
        self._process.join(GRACE)
        self.kill()
        self._process.join()
        self._finalizer.cancel()
        self._notify(self.ended.set)
        self._notify(self._incoming.put_nowait, None)

    def _notify(self, callback: Callable[..., object], *args: object) -> None:
        if not self._is_program_exiting:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(callback, *args)
