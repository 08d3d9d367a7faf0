"""Connecting to the process that serves a data directory, and starting or stopping that process."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Collection
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any, Literal

from ..common.directory_options import DirectoryOptions
from ..common.real_time import monotonic
from ..common.unix_sockets import unix_socket
from ..errors import LogError, LogLocked
from . import handshake
from .files import LOCK_FILE, SOCKET_FILE, ServingLock, is_served, is_served_here, read_port
from .launching import Launch

POLL_INTERVAL = 0.01
"""Seconds between connection attempts while a broker is starting or stopping."""
EXCLUSIVE_WAIT = 2.0
"""Seconds to wait for a process that has the directory open without sharing it."""
LAUNCH_WAIT = 5.0
"""Seconds that a connected client waits for the process that it started. The broker closes a socket
that stays silent for much longer.
"""
STOP_TIMEOUT = 30.0
"""Seconds that a broker process has to write its final checkpoint and exit."""
REQUEST_TIMEOUT = 5.0
"""Seconds that a broker has to answer a request to stop."""
FOREIGN_FILES = (
    "no broker is running, and its files belong to another user. Start it as that user, or give "
    "the directory (mode 2770) and its files (mode 660) to a common group"
)


def connect(  # noqa: PLR0913 -- one parameter per storage option
    directory: str | os.PathLike[str],
    service: Literal["broker", "http"] = "broker",
    *,
    fsync: str | None = None,
    compress: str | None = None,
    disk_limit: int | str | None = None,
    disk_free_limit: int | str | None = None,
    drop_oldest: str | Collection[str] | None = None,
    max_message_size: int | str | None = None,
    timeout: float | None = 5,
) -> socket.socket:
    """Connect to the broker of a shared data directory, and start that broker if necessary.

    Args:
        directory: The data directory, which is created if it is missing.
        service: "broker" for AMQP, or "http" for the HTTP API. Neither checks passwords.
        fsync: The weakest acceptable fsync policy. `None` accepts a running broker's policy, and
            starts a new broker with "always".
        compress: "lz4" to enable compression. `None` accepts a running broker's setting.
        disk_limit: The maximum size of the directory, unless the broker has a stricter limit.
        disk_free_limit: The minimum free disk space, unless the broker has a stricter limit.
        drop_oldest: The queues that drop their oldest messages at `disk_limit`.
        max_message_size: The maximum message size, unless the broker has a higher limit.
        timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

    Returns:
        A connected socket, with `timeout` as its timeout.

    Raises:
        LogLocked: Another process has the directory open without sharing it.
        LogError: The broker could not start, or runs an incompatible release. The message gives
            the cause.
        OSError: The directory is not writable.
        TimeoutError: The broker did not answer in time.
        ValueError: An option is invalid.
    """
    options = DirectoryOptions(
        fsync=fsync, compress=compress, disk_limit=disk_limit, disk_free_limit=disk_free_limit,
        drop_oldest=drop_oldest, max_message_size=max_message_size,
    )  # fmt: skip
    return connect_with(directory, service, options, timeout)


def connect_with(
    directory: str | os.PathLike[str],
    service: Literal["broker", "http"],
    options: DirectoryOptions,
    timeout: float | None,
    start_timeout: float = 0,
) -> socket.socket:
    """Connect to a directory's broker as `connect` does, with the options as one record.

    A broker that is still starting has `start_timeout` seconds, if that is longer than `timeout`.
    """
    path = Path(os.path.realpath(directory))
    start = monotonic()
    end = inf if timeout is None else start + timeout
    exclusive_end = min(start + EXCLUSIVE_WAIT, (start + end) / 2)
    start_end = max(end, start + start_timeout)
    request = {"service": service, "installation": handshake.INSTALLATION, **options.to_dict()}
    launch: Launch | None = None
    while True:
        left = (
            None if timeout is None else max(POLL_INTERVAL, min(timeout, start_end - monotonic()))
        )
        sock = try_request(path, request, left)
        if sock is not None:
            if launch is not None:
                _await_launch(launch, sock, min(LAUNCH_WAIT, start_end - monotonic()))
            sock.settimeout(timeout)
            return sock
        if launch is None:
            launch = _launch_unless_served(path, options, exclusive_end)
        if monotonic() >= start_end:
            limit = start_end - start
            raise TimeoutError(f"the broker for {path} did not start within {limit:.3g} seconds")
        if launch is None:
            time.sleep(POLL_INTERVAL)
        elif _has_ended(launch, exclusive_end):
            launch = None


def _launch_unless_served(directory: Path, options: DirectoryOptions, end: float) -> Launch | None:
    try:
        directory.mkdir(parents=True, exist_ok=True)
        return None if is_served(directory) else Launch(directory, options)
    except PermissionError as error:
        if not os.access(directory, os.W_OK | os.X_OK):
            raise PermissionError(error.errno, handshake.NO_ACCESS, error.filename) from None
        if monotonic() < end:
            return None  # the other user's broker may be starting, or restoring its address
        raise PermissionError(error.errno, FOREIGN_FILES, error.filename) from None


def _await_launch(launch: Launch, sock: socket.socket, timeout: float) -> None:
    """Wait until a launch has won or lost the race, while `sock` keeps the winner running.

    A late process would otherwise open the directory after the application has stopped its broker,
    for example to delete or copy it.
    """
    try:
        launch.ended.wait(timeout)
    except BaseException:
        sock.close()
        raise


def _has_ended(launch: Launch, exclusive_end: float) -> bool:
    """Wait briefly for a launch. Raises its error, unless a lock may still be released."""
    try:
        return launch.wait(POLL_INTERVAL)
    except LogLocked as error:
        if monotonic() < exclusive_end:
            return True
        raise not_shared(launch.directory, error) from None


def not_shared(directory: Path, error: LogLocked) -> LogLocked:
    """Return the error for a directory that another process has opened exclusively."""
    holder = f"process {error.process}" if error.process else "another process"
    locked = LogLocked(
        f"{directory} is open in {holder}, which does not share it. Add ?shared=true "
        "to that program's file: URL, or call share() on its Broker"
    )
    locked.process = error.process
    return locked


def stop_if_idle(directory: str | os.PathLike[str]) -> bool:
    """Stop a directory's broker process if it has no clients, and wait until it has closed.

    The process would exit by itself after a few seconds. Call this to delete or copy the directory
    immediately. `minibroker serve` and applications that call `Broker.share` are never stopped.

    Args:
        directory: The data directory.

    Returns:
        Whether a broker process was stopped.
    """
    path = Path(directory)
    with suppress(LogError, OSError):
        if (path / LOCK_FILE).exists() and is_served(path):
            _lock_after_stop(path, "stop-if-idle").release()
            return True
    return False


def take_over(directory: str | os.PathLike[str]) -> ServingLock:
    """Reserve a data directory for a broker that this process is about to open and share.

    A broker process that clients have started is stopped. Its clients then wait for the new broker.

    Args:
        directory: The data directory, which is created if it is missing.

    Returns:
        The lock to pass to `Broker.share`.

    Raises:
        LogLocked: `minibroker serve` or an application is serving the directory.
        OSError: The directory is not writable.
    """
    path = Path(directory)
    path.mkdir(parents=True, exist_ok=True)
    return _lock_after_stop(path, "stop")


def _lock_after_stop(directory: Path, service: str) -> ServingLock:
    """Acquire the serving lock, asking its holder to stop. Raises `LogLocked` if it declines."""
    end = monotonic() + STOP_TIMEOUT
    while True:
        try:
            return ServingLock(directory)
        except LogLocked as locked:
            if is_served_here(directory) or monotonic() >= end:
                raise
            try:
                sock = try_request(directory, {"service": service}, REQUEST_TIMEOUT)
            except LogError, OSError:
                raise locked from None
        if sock is not None:
            sock.close()
        time.sleep(POLL_INTERVAL / 5)  # more often than the clients, which would start a new broker


def try_request(
    directory: Path, request: dict[str, Any], timeout: float | None
) -> socket.socket | None:
    """Connect and perform the handshake. Returns `None` if no broker accepts clients right now."""
    try:
        sock = _dial(directory, timeout)
        if sock is not None:
            try:
                handshake.perform(sock, directory, request)
            except BaseException:
                sock.close()
                raise
    except ConnectionError, FileNotFoundError, BlockingIOError:
        return None
    except TimeoutError:
        raise TimeoutError(f"the broker for {directory} did not answer in time") from None
    return sock


def _dial(directory: Path, timeout: float | None) -> socket.socket | None:
    address: str | tuple[str, int]
    if (directory / SOCKET_FILE).is_socket():
        sock, address = unix_socket(), str(directory / SOCKET_FILE)
    else:
        port = read_port(directory)
        if port is None:
            return None
        with suppress(PermissionError):  # the lock file may belong to another user
            if not is_served(directory):  # the port is stale, and may belong to another program
                return None
        sock, address = socket.socket(), ("127.0.0.1", port)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    try:
        sock.settimeout(timeout)
        sock.connect(address)
    except BaseException:
        sock.close()
        raise
    return sock
