"""A NATS connection with pipelined requests. Runs in an event loop.

The library's own requests are awaited one at a time and do not detect a lost connection. This
module sends a whole batch at once, and fails the batch as soon as the connection is lost.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from minibroker.common.extras import incompatible_library

from ...network.dialling import masked_url, server_name, tls_context
from ...remote.driver import DriverError
from ...transport.base import Address
from ..core.shared import import_optional
from .credentials import authorization_hint
from .error_texts import denied_subject, is_login_rejected

type Request = tuple[str, bytes, dict[str, str] | None]
"""A request: subject, body and headers."""


PORT = 4222
REQUEST_TIMEOUT = 10.0
"""Seconds without any reply after which the connection counts as lost."""
PING_INTERVAL = 20
"""Seconds between pings to the server."""
NOT_FOUND = 404
CONFIG_CONFLICT_ERRORS = frozenset({10058, 10148})
"""The error codes for a stream or consumer that already exists with different settings."""
NO_SPACE_ERRORS = frozenset({10002, 10023, 10028, 10047, 10077})
"""The error codes for a full account, server, memory store, disk or stream. Source: nats-server,
server/errors.json.
"""
NO_RESPONDERS = "503"
"""The status of the reply to a request that has no subscriber."""
DOMAIN = re.compile(r"[^\s.*>]*")


class APIError(DriverError):
    """An error reply from the JetStream API."""

    def __init__(self, text: str, code: int, err_code: int) -> None:
        super().__init__(text)
        self.code = code
        """The HTTP-style status, such as 404 for a missing stream."""
        self.err_code = err_code
        """The NATS-specific error code."""


class PermissionDenied(DriverError):
    """The user's permissions do not allow a request. The connection can still be used."""


@dataclass(slots=True, eq=False)
class PendingRequests:
    """A batch of requests that is waiting for its replies."""

    requests: Sequence[Request]
    replies: list[Any]
    remaining: int
    timeout: asyncio.Timeout
    done: asyncio.Future[None]
    denied: PermissionDenied | None = None


class NatsConnection:
    """One NATS connection. It never reconnects. Not thread-safe: use it only in its event loop."""

    def __init__(self, client: Any, domain: str = "") -> None:
        """Create the connection. Raises `ValueError` for an invalid JetStream `domain`."""
        if not DOMAIN.fullmatch(domain):
            raise ValueError(f"the NATS option domain cannot contain spaces, ., * or >: {domain!r}")
        self.client = client
        """The nats-py client."""
        self.domain = domain
        """The JetStream domain. If empty, the server's own JetStream is used."""
        self.api_prefix = f"$JS.{domain}.API" if domain else "$JS.API"
        self.errors: tuple[type[Exception], ...] = (
            import_optional("nats.errors", "nats").Error,
            OSError,
        )
        """The exceptions that nats-py raises."""
        self.lost: DriverError | None = None
        self.disconnect_callbacks: set[Callable[[], object]] = set()
        """Callbacks to run when the connection is lost."""
        self._pending: dict[str, tuple[PendingRequests, int]] = {}
        self._number = 0
        self._inbox = ""
        self._last_error: Exception | None = None
        self._optional_subjects: set[str] = set()
        """The lower-case subjects for which a permissions violation is not fatal."""

    async def open(self, address: Address, login: Mapping[str, Any]) -> None:
        """Connect with the given `login_arguments`, and subscribe to an inbox for replies."""
        if address.ssl and not hasattr(self.client, "_tls_required"):
            cause = ValueError("before 2.17, it can send the password without TLS")
            raise incompatible_library(package="nats-py", tested="2.17", cause=cause)
        seconds = address.connect_timeout or REQUEST_TIMEOUT
        try:
            async with asyncio.timeout(seconds):
                await self.client.connect(
                    **_connect_options(address),
                    **login,
                    # After a reconnect, it would be unknown which requests had arrived.
                    allow_reconnect=False,
                    # Meant for reconnects, but the first connect also retries this often.
                    max_reconnect_attempts=1,
                    reconnect_time_wait=0,
                    connect_timeout=seconds,
                    error_cb=self._on_error,
                    ping_interval=PING_INTERVAL,
                    name="minibroker",
                )
        except TimeoutError:
            text = f"NATS: {masked_url(address)} did not respond within {seconds} s"
            raise DriverError(text) from None
        except self.errors as error:
            text = f"NATS: {masked_url(address)}{_error_suffix(self._last_error or error)}"
            if is_login_rejected(self._last_error or error):
                text += f": {authorization_hint(address)}"
            raise DriverError(text) from error
        self._inbox = self.client.new_inbox()
        # No limits, so that no reply is dropped. There is at most one reply per request.
        replies = await self.client.subscribe(
            f"{self._inbox}.*", cb=self._on_reply, pending_msgs_limit=0, pending_bytes_limit=0
        )
        _check_private_api(self.client, replies)
        # Not `closed_cb`: the library skips it if it cannot write its buffered data.
        self.client._reading_task.add_done_callback(self._on_closed)

    async def subscribe_if_permitted(self, subject: str, callback: Callable[..., Any]) -> None:
        """Subscribe to a subject, and ignore the error if the user's permissions forbid it."""
        self._optional_subjects.add(subject.lower())
        await self.client.subscribe(subject, cb=callback)

    async def _on_error(self, error: Exception) -> None:
        subject = denied_subject(error)
        if subject is None:
            self._last_error = error
            return
        for pending in {pending for pending, _ in self._pending.values()}:
            # A denied request never gets a reply.
            if not pending.done.done() and subject in (one[0].lower() for one in pending.requests):
                pending.denied = PermissionDenied(f"NATS{_error_suffix(error)}")
                pending.done.set_result(None)
                self._optional_subjects.add(subject)
        if subject not in self._optional_subjects:
            self.mark_lost(str(error))

    def _on_closed(self, reading: asyncio.Task[None]) -> None:
        if not reading.cancelled():
            reading.exception()  # otherwise asyncio logs it as never retrieved
        error = self.client.last_error or self._last_error
        self.mark_lost(f"the connection was lost{_error_suffix(error)}")

    def mark_lost(self, text: str) -> DriverError:
        """Mark the connection as lost, wake all waiters, and return the error to raise."""
        if self.lost is None:
            self.lost = DriverError(f"NATS: {text}")
            for pending in {pending for pending, _ in self._pending.values()}:
                if not pending.done.done():
                    pending.done.set_result(None)
            for callback in list(self.disconnect_callbacks):
                callback()
        return self.lost

    def ensure_open(self) -> None:
        """Raise `DriverError` if the connection is lost."""
        if self.lost is not None:
            raise self.lost

    async def request_all(self, requests: Sequence[Request]) -> list[Any]:
        """Send all requests, and return the reply messages in the same order."""
        self.ensure_open()
        if not requests:
            return []
        loop = asyncio.get_running_loop()
        tokens: list[str] = []
        try:
            async with asyncio.timeout_at(loop.time() + REQUEST_TIMEOUT) as timeout:
                count = len(requests)
                done = loop.create_future()
                pending = PendingRequests(requests, [None] * count, count, timeout, done)
                for index, (subject, body, headers) in enumerate(requests):
                    self._number += 1
                    token = f"{self._inbox}.{self._number}"
                    tokens.append(token)
                    self._pending[token] = pending, index
                    await self.client.publish(subject, body, token, headers)
                await pending.done
        except TimeoutError:
            raise self.mark_lost(
                f"no reply within {REQUEST_TIMEOUT} s{_error_suffix(self._last_error)}"
            ) from None
        finally:
            for token in tokens:
                self._pending.pop(token, None)
        self.ensure_open()
        if pending.denied is not None:
            raise pending.denied
        return pending.replies

    async def _on_reply(self, message: Any) -> None:
        pending, index = self._pending.pop(message.subject, (None, 0))
        if pending is None or pending.done.done():
            return
        pending.replies[index] = message
        pending.remaining -= 1
        if pending.remaining:
            pending.timeout.reschedule(asyncio.get_running_loop().time() + REQUEST_TIMEOUT)
        else:
            pending.done.set_result(None)

    async def send(self, subject: str, body: bytes) -> None:
        """Publish a message that expects no reply."""
        self.ensure_open()
        await self.client.publish(subject, body)

    async def api(self, subject: str, body: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Call the JetStream API and return its reply. Raises `APIError` for an error reply."""
        data = b"" if body is None else json.dumps(body).encode()
        [answer] = await self.request_all([(f"{self.api_prefix}.{subject}", data, None)])
        return parse_api_reply(answer, subject)

    async def check_jetstream(self) -> None:
        """Raise `APIError` if JetStream is disabled or the domain cannot be reached."""
        [answer] = await self.request_all([(f"{self.api_prefix}.INFO", b"", None)])
        if self.domain and status_of(answer) == NO_RESPONDERS:
            text = (
                f"NATS: no server responds for the JetStream domain {self.domain!r}. Check the "
                "option domain and the leaf node connection"
            )
            raise APIError(text, 503, 0)
        parse_api_reply(answer, "INFO")

    @property
    def is_clustered(self) -> bool:
        """Whether the server is a member of a cluster."""
        return bool(self.client._server_info.get("cluster"))

    @property
    def jetstream_is_remote(self) -> bool:
        """Whether JetStream requests may pass through a leaf node connection."""
        server = self.client._server_info
        return not server.get("jetstream") or self.domain not in {"", server.get("domain")}

    async def api_or_none(self, subject: str, body: Mapping[str, Any] | None = None) -> Any:
        """Call the JetStream API. Returns `None` if the stream or consumer does not exist."""
        try:
            return await self.api(subject, body)
        except APIError as error:
            if error.code != NOT_FOUND:
                raise
            return None

    async def create(self, subject: str, body: Mapping[str, Any]) -> Any:
        """Create a stream or consumer. Returns `None` if it exists with different settings."""
        try:
            return await self.api(subject, body)
        except APIError as error:
            if error.err_code not in CONFIG_CONFLICT_ERRORS:
                raise
            return None

    async def guarded[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Await a library coroutine, and raise `DriverError` on a timeout or a lost connection."""
        self.ensure_open()
        task = asyncio.ensure_future(coroutine)
        self.disconnect_callbacks.add(task.cancel)
        try:
            return await asyncio.wait_for(task, REQUEST_TIMEOUT)
        except TimeoutError:
            # The library has timeouts of its own, which are shorter.
            raise self.mark_lost(f"no reply in time{_error_suffix(self._last_error)}") from None
        except asyncio.CancelledError:
            self.ensure_open()
            raise
        finally:
            self.disconnect_callbacks.discard(task.cancel)

    async def close(self) -> None:
        """Close the connection."""
        self.mark_lost("the connection is closed")
        async with asyncio.timeout(REQUEST_TIMEOUT / 2):
            await self.client.close()


def status_of(message: Any) -> str:
    """Return the code of a status message, or an empty string for a regular message."""
    headers = message.headers
    return headers.get("Status", "") if headers and not message.reply else ""


def parse_api_reply(answer: Any, operation: str) -> dict[str, Any]:
    """Parse a JetStream reply. Raises `APIError` for an error reply."""
    if status_of(answer) == NO_RESPONDERS:
        raise APIError(f"NATS: {operation}: no responders. Check that JetStream is enabled", 503, 0)
    found: dict[str, Any] = json.loads(answer.data)
    error = found.get("error")
    if error is not None:
        text = f"NATS: {operation}: {error.get('description')}"
        raise APIError(text, error.get("code", 0), error.get("err_code", 0))
    return found


def _check_private_api(client: Any, subscription: Any) -> None:
    """Raise `ImportError` if nats-py lacks one of the private names that the driver uses."""
    try:
        _ = client._reading_task, client._server_info
        _ = client._send_unsubscribe, subscription._id
    except AttributeError as error:
        raise incompatible_library(package="nats-py", tested="2.17", cause=error) from error


def _error_suffix(error: Exception | None) -> str:
    if error is None:
        return ""
    text = str(error) or type(error).__name__
    return ": " + text.removeprefix("nats: ").strip("'")


def _connect_options(address: Address) -> dict[str, Any]:
    host = address.hostname or "localhost"
    if ":" in host:
        host = f"[{host}]"
    options: dict[str, Any] = {"servers": [f"nats://{host}:{address.port or PORT}"]}
    if address.ssl:
        options["tls"] = tls_context(address.ssl)
        options["tls_hostname"] = server_name(address)
    return options
