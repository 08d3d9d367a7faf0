"""Links to Service Bus queues through azure-servicebus, and the sending side.

This module keeps the library from sleeping and from blocking indefinitely. That requires private
APIs of azure-servicebus 7.15, which are used only here and in `receiver`.
"""

from __future__ import annotations

import selectors
import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Any

from ..core.driver import DriverError, Refused
from ..core.shared import import_optional

REQUEST_TIMEOUT = 10.0
"""Seconds to wait for a reply."""
IDLE_TIMEOUT = 60.0
"""Idle seconds after which a link is reopened. The service silently drops it after some minutes."""
THROTTLE_DELAYS = (2.0, 4.0)
"""Seconds to wait before each retry. A throttling service asks for a pause of two seconds
(learn.microsoft.com, "Throttling operations on Azure Service Bus").
"""
MIN_SDK_VERSION = (7, 15)
"""The first library version that waits for the outcome of a settlement."""
NOT_FOUND = 404
DENIED_STATUS_CODES = frozenset({401, 403})
"""The HTTP status codes for missing rights and for an exceeded quota."""
DETACH_CONDITIONS = frozenset({b"amqp:not-found", b"amqp:link:detach-forced"})
"""The errors with which the service closes the links of a deleted queue, and idle links."""
INVALID_MESSAGE_CONDITIONS = frozenset(
    {"amqp:not-allowed", "com.microsoft:argument-error", "com.microsoft:argument-out-of-range"}
)
"""The errors for a message that a queue never accepts, such as one without a required session."""
MAX_PENDING_FRAMES = 100
"""The number of unread frames to search for a detach. A broken socket is readable forever."""


class QueueGone(Exception):
    """The queue does not exist."""


class Azure:
    """The Azure SDK modules, imported when an instance is created."""

    def __init__(self) -> None:
        self.bus = import_optional("azure.servicebus", "azure")
        version = self.bus.__version__
        if tuple(map(int, version.split(".")[:2])) < MIN_SDK_VERSION:
            oldest = ".".join(map(str, MIN_SDK_VERSION))
            raise ImportError(
                f"azureservicebus:// requires azure-servicebus {oldest} or later, found {version}"
            )
        self.errors = import_optional("azure.servicebus.exceptions", "azure")
        self.core = import_optional("azure.core.exceptions", "azure")
        self.amqp = import_optional("azure.servicebus._pyamqp.error", "azure")
        self.outcomes = import_optional("azure.servicebus._pyamqp.outcomes", "azure")
        self.failures = (self.core.AzureError, self.amqp.AMQPException, OSError)

    def call(self, function: Callable[..., Any], *arguments: Any, **kwargs: Any) -> Any:
        """Call a library function, retrying while the service is throttling.

        Raises:
            QueueGone: The queue does not exist.
            DriverError: The call failed for another reason.
        """
        try:
            for pause in THROTTLE_DELAYS:
                with suppress(self.errors.ServiceBusServerBusyError):
                    return function(*arguments, **kwargs)
                time.sleep(pause)
            return function(*arguments, **kwargs)
        except self.errors.MessagingEntityNotFoundError as error:
            raise QueueGone(str(error)) from error
        except self.failures as error:
            cause = getattr(error, "inner_exception", None) or error
            is_gone = getattr(cause, "condition", None) == b"amqp:not-found"
            if is_gone or getattr(cause, "status_code", None) == NOT_FOUND:
                raise QueueGone(str(cause)) from error
            raise DriverError(f"Service Bus: {error}") from error

    def is_denial(self, error: DriverError) -> bool:
        """Return whether a call failed because of missing rights, a quota or a disabled queue."""
        denials = (
            self.errors.ServiceBusAuthenticationError,
            self.errors.ServiceBusAuthorizationError,
            self.errors.ServiceBusQuotaExceededError,
            self.errors.MessagingEntityDisabledError,
        )
        cause = error.__cause__
        status = getattr(cause, "status_code", None)
        return isinstance(cause, denials) or status in DENIED_STATUS_CODES


class Link:
    """A library sender or receiver with its own connection. Thread-safe."""

    def __init__(self, azure: Azure, make: Callable[[], Any]) -> None:
        self.azure = azure
        self._make = make
        self._lock = threading.RLock()  # a signal handler may settle while its thread holds it
        self._endpoint: Any = None
        self._opening: Any = None
        self._transport: Any = None
        """The library's transport. Its socket must be closed here if the connection breaks."""
        self._deadline = inf
        """The deadline for the current reply. The library ignores some replies and would hang."""
        self.last_used = time.monotonic()
        self.connect_timeout: float | None = None
        """The time limit for opening the link next, in seconds. It applies only once."""

    def can_open(self) -> bool:
        """Open the link, and return whether its queue exists and the user has access to it."""
        with self._lock:
            try:
                self._ensure_open()
            except QueueGone:
                return False
            except DriverError as error:
                if not self.azure.is_denial(error):
                    raise
                return False
        return True

    def _ensure_open(self) -> Any:
        """Return the library's sender or receiver, reopening it if it was idle or is broken."""
        now = time.monotonic()
        if self._endpoint is not None and (
            now - self.last_used > IDLE_TIMEOUT or self.is_detached() or not self._is_healthy()
        ):
            self._drop()
        self.last_used = now
        if self._endpoint is None:
            self._endpoint = self._open()
        return self._endpoint

    def _open(self) -> Any:
        endpoint = self._make()
        self._patch_for_fast_open(endpoint)
        # The library waits forever for a server that accepts the connection and stays silent.
        timeout, self.connect_timeout = min(self.connect_timeout or inf, REQUEST_TIMEOUT), None
        timer = threading.Timer(timeout, _shutdown_socket, [endpoint])
        timer.daemon = True
        timer.start()
        try:
            self.azure.call(endpoint.__enter__)
        except BaseException:
            connection = self._opening and self._opening._connection
            if connection is not None:
                _close_socket(connection._transport)
            raise
        finally:
            timer.cancel()
        self._transport = endpoint._handler._connection._transport
        return endpoint

    def _patch_for_fast_open(self, endpoint: Any) -> None:
        """Patch the library to skip its sleep after each of ten handshake frames (0.5 s in all)."""
        create = endpoint._create_handler

        def create_handler(auth: Any) -> None:
            create(auth)
            handler = self._opening = endpoint._handler
            # Disable the keep-alive thread, whose concurrent reads would reorder frames.
            handler._keep_alive_interval = 0
            is_ready = handler.client_ready  # reads one frame

            def client_ready() -> bool:
                deadline = min(time.monotonic() + REQUEST_TIMEOUT, self._deadline)
                while time.monotonic() < deadline:
                    if is_ready():
                        return True
                raise TimeoutError("no reply")

            handler.client_ready = client_ready

        endpoint._create_handler = create_handler

    @property
    def sock(self) -> Any:
        """The link's socket, or `None` if the link is closed or broken."""
        return socket_of(self._endpoint)

    def is_detached(self) -> bool:
        """Return whether the service has closed the link, reading only frames that have arrived."""
        with self._lock:
            if not self.sock:
                return False
            handler = self._endpoint._handler
            with suppress(*self.azure.failures, ValueError):  # the next request reports it
                for _ in range(MAX_PENDING_FRAMES):
                    if not readable([self], 0):
                        break
                    handler._connection.listen(wait=False)
            return is_detached(handler._link)

    def _is_healthy(self) -> bool:
        try:
            return bool(self._endpoint._handler.client_ready())
        except (*self.azure.failures, AttributeError, ValueError):
            return False

    def _drop(self) -> None:
        endpoint, self._endpoint = self._endpoint, None
        if endpoint is None:
            return
        try:
            endpoint.close()
        except (*self.azure.failures, AttributeError, ValueError):
            pass  # already broken
        finally:
            _close_socket(self._transport)

    def close(self) -> None:
        """Close the link. Unsettled messages stay locked. Never raises."""
        with self._lock:
            self._drop()


class Sender(Link):
    """A link that sends to one queue."""

    _detects_duplicates: bool | None = None

    def _open(self) -> Any:
        self._detects_duplicates = None  # the queue may have been recreated with other properties
        return super()._open()

    def detects_duplicates(self, look_up: Callable[[], bool]) -> bool:
        """Return the result of `look_up`, which is cached for as long as the link stays open."""
        with self._lock:
            self._ensure_open()
            if self._detects_duplicates is None:
                self._detects_duplicates = look_up()
            return self._detects_duplicates

    def send(self, messages: Sequence[Any]) -> list[Refused]:
        """Send messages in order, and return the rejections."""
        refused: list[Refused] = []
        with self._lock:
            endpoint = self._ensure_open()
            if len(messages) == 1:  # a batch would double the cost, in both client and service
                self._send(endpoint, messages[0], range(1), refused)
                return refused
            batch, first = None, 0
            for index, message in enumerate(messages):
                if batch is not None and not self._try_add(batch, message):
                    self._send(endpoint, batch, range(first, index), refused)
                    batch = None
                if batch is None:
                    batch, first = self.azure.call(endpoint.create_message_batch), index
                    if not self._try_add(batch, message):  # too large for a batch
                        self._send(endpoint, message, range(index, index + 1), refused)
                        batch = None
            if batch is not None:
                self._send(endpoint, batch, range(first, len(messages)), refused)
        return refused

    def _try_add(self, batch: Any, message: Any) -> bool:
        try:
            batch.add_message(message)
        except self.azure.errors.MessageSizeExceededError:
            return False
        return True

    def _send(self, endpoint: Any, payload: Any, indexes: range, refused: list[Refused]) -> None:
        errors = self.azure.errors
        try:
            self._deadline = time.monotonic() + REQUEST_TIMEOUT
            self.azure.call(endpoint.send_messages, payload, timeout=REQUEST_TIMEOUT)
        except DriverError as error:
            cause = error.__cause__
            full = isinstance(
                cause, (errors.ServiceBusQuotaExceededError, errors.MessagingEntityDisabledError)
            )
            is_invalid = (
                isinstance(cause, errors.MessageSizeExceededError)
                or getattr(cause, "_condition", None) in INVALID_MESSAGE_CONDITIONS
            )
            if not full and not is_invalid:
                self._drop()
                raise
            refused += [Refused(index, str(error), full) for index in indexes]
        finally:
            self._deadline = inf


def is_detached(link: Any) -> bool:
    """Return whether a library link has received a detach that reopening it may resolve."""
    return getattr(link and link._error, "condition", None) in DETACH_CONDITIONS


def readable(links: Sequence[Link], wait: float) -> list[Link]:
    """Return the links that have data to read, waiting up to `wait` seconds for one."""
    ready = []
    with selectors.DefaultSelector() as selector:
        for link in links:
            sock = link.sock
            if sock is None or sock.fileno() < 0 or _has_buffered_data(sock):
                ready.append(link)
            else:
                selector.register(sock, selectors.EVENT_READ, link)
        if ready:
            return ready
        return [key.data for key, _ in selector.select(wait)]


def _has_buffered_data(sock: Any) -> bool:
    """Return whether the TLS layer has decrypted data that has not been read yet."""
    pending = getattr(sock, "pending", None)
    return bool(pending and pending())


def _close_socket(transport: Any) -> None:
    if transport.sock is not None:
        with suppress(OSError):
            transport.sock.close()


def socket_of(endpoint: Any) -> Any:
    """Return the socket of a library sender or receiver, or `None` if it has none."""
    connection = endpoint and endpoint._handler and endpoint._handler._connection
    return connection and connection._transport.sock


def _shutdown_socket(endpoint: Any) -> None:
    """Shut down the socket of a sender or receiver, which wakes any thread blocked on it."""
    sock = socket_of(endpoint)
    if sock is not None:
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
            if sys.platform == "win32":  # pragma: no cover -- there, only closing ends a `recv`
                sock.close()
