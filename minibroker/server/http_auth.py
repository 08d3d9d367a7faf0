"""The client of a service that authenticates and authorizes users over HTTP.

Source: RabbitMQ documentation, "Access Control", and the requests of RabbitMQ 4.2's
`rabbitmq_auth_backend_http`.
"""

from __future__ import annotations

import base64
import hashlib
import http.client
import io
import socket
import ssl
import threading
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Literal, NamedTuple, cast
from urllib.parse import unquote_to_bytes, urljoin, urlsplit

from ..common.real_time import monotonic
from .event_log import logger

CHECKS = ("user", "vhost", "resource", "topic")
MAX_ANSWER = 16 << 10
"""Maximum size in bytes of a response's body."""
MAX_CACHED = 10_000
"""Maximum number of answers in a service's cache. The oldest one is dropped first."""
MAX_REDIRECTS = 3
MAX_TIMEOUT = 86_400
_REDIRECTS = {"GET": {301, 302, 303, 307, 308}, "POST": {307, 308}}
"""The status codes after which a request is repeated with the same method."""


class Answer(NamedTuple):
    """The outcome of one check."""

    is_allowed: bool
    tags: tuple[str, ...] = ()
    error: str = ""
    """The reason if the service did not decide. It quotes neither request nor response."""


class _ServiceError(Exception):
    """The service's response is not an answer."""


@dataclass(frozen=True, slots=True)
class HttpAuth:
    """An authentication backend like `rabbitmq_auth_backend_http`, for `ServerSettings`. Immutable.

    The service responds to each check with `allow` or `deny`. Anything else denies access.

    Args:
        user_path: The URL that checks a login. User tags may follow its `allow`.
        vhost_path: The URL that checks access to a virtual host.
        resource_path: The URL that checks access to a queue or exchange.
        topic_path: The URL that checks a routing key of a topic exchange.
        method: `"GET"` sends the parameters in the URL, and `"POST"` as a form.
        request_timeout: Seconds that the service has to answer.
        connection_timeout: Seconds allowed for connecting to the service.
        tls: A client-side SSL context for `https` URLs. `None` trusts the system's CAs.
        cache_ttl: Seconds for which all clients reuse an answer, as with
            `rabbitmq_auth_backend_cache`. 0 disables this cache.
        cache_refusals: Whether `deny` is cached too. Errors never are.

    Raises:
        ValueError: A value is invalid. The message names it.
    """

    user_path: str = field(repr=False)
    vhost_path: str = field(repr=False)
    resource_path: str = field(repr=False)
    topic_path: str = field(repr=False)
    method: Literal["GET", "POST"] = "GET"
    request_timeout: float = 15.0
    connection_timeout: float = 15.0
    tls: ssl.SSLContext | None = field(default=None, compare=False)
    cache_ttl: float = 0.0
    cache_refusals: bool = False
    _cache: dict[bytes, tuple[float, Answer]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    def __post_init__(self) -> None:
        for check in CHECKS:
            if not _is_valid_url(getattr(self, f"{check}_path")):
                raise ValueError(f"{check}_path must be an http:// or https:// URL in ASCII")
        if self.method not in _REDIRECTS:
            raise ValueError(f"method must be 'GET' or 'POST', not {self.method!r}")
        for name in ("request_timeout", "connection_timeout"):
            if not getattr(self, name) > 0:
                raise ValueError(f"{name} must be more than 0")

    def _ask(self, check: str, query: str) -> Answer:
        """Return the answer to a check with these encoded parameters. Blocks. Thread-safe."""
        key = hashlib.sha256(f"{check}?{query}".encode()).digest()  # stores no password
        expiry, answer = self._cache.get(key, (0.0, None))
        if answer is not None and monotonic() < expiry:
            return answer
        try:
            answer = _parse(check, self._fetch(getattr(self, f"{check}_path"), query))
        except (_ServiceError, OSError, http.client.HTTPException, ValueError) as error:
            # The text of the other exceptions may quote the request.
            is_safe = isinstance(error, _ServiceError | OSError)
            reason = str(error) if is_safe else f"invalid HTTP ({type(error).__name__})"
            logger.warning("the request to auth_http.%s_path failed: %s", check, reason)
            return Answer(False, error=reason)
        if self.cache_ttl > 0 and (answer.is_allowed or self.cache_refusals):
            with _cache_lock:
                self._cache.pop(key, None)
                if len(self._cache) >= MAX_CACHED:
                    del self._cache[next(iter(self._cache))]
                self._cache[key] = monotonic() + self.cache_ttl, answer
        return answer

    def _fetch(self, url: str, query: str) -> bytes:
        """Return the body of a successful response. Redirects must stay on the same origin."""
        parts, body = urlsplit(url), query if self.method == "POST" else None
        headers = {"Connection": "close"}
        if body is None:
            parts = parts._replace(query=f"{parts.query}&{query}".lstrip("&"))
        else:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        login, _, host = parts.netloc.rpartition("@")
        if login:
            headers["Authorization"] = f"Basic {base64.b64encode(unquote_to_bytes(login)).decode()}"
        origin = f"{parts.scheme}://{host}"
        url = parts._replace(netloc=host, path=parts.path or "/", fragment="").geturl()
        deadline = monotonic() + min(self.request_timeout, MAX_TIMEOUT)
        for _ in range(MAX_REDIRECTS + 1):
            with closing(self._connect(parts.scheme, host, deadline)) as connection:
                connection.request(self.method, url.removeprefix(origin), body, headers)
                reader = cast("socket.socket", _TimedReader(connection.sock, deadline))
                with http.client.HTTPResponse(reader) as response:
                    response.begin()
                    if response.status not in _REDIRECTS[self.method]:
                        return _body_of(response)
                    url = urljoin(url, response.getheader("location", ""))
            if not url.startswith(f"{origin}/"):
                raise _ServiceError("redirected to another scheme, host or port")
        raise _ServiceError(f"more than {MAX_REDIRECTS} redirects")

    def _connect(self, scheme: str, host: str, deadline: float) -> http.client.HTTPConnection:
        timeout = min(self.connection_timeout, _time_left(deadline))
        if scheme == "http":
            return http.client.HTTPConnection(host, timeout=timeout)
        return http.client.HTTPSConnection(host, timeout=timeout, context=self.tls or _system_tls())


_cache_lock = threading.Lock()
_system_tls = cache(ssl.create_default_context)


class _TimedReader(io.RawIOBase):
    """Reads a socket until a deadline. A socket's own timeout restarts with every byte."""

    def __init__(self, sock: socket.socket, deadline: float) -> None:
        self._socket, self._deadline = sock, deadline

    def makefile(self, _: str) -> io.BufferedReader[_TimedReader]:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._socket.settimeout(_time_left(self._deadline))
        return self._socket.recv_into(buffer)


def _time_left(deadline: float) -> float:
    if (left := deadline - monotonic()) <= 0:
        raise TimeoutError("timed out")
    return left


def _is_valid_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_address = bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return has_address and parts.scheme in {"http", "https"} and url.isascii() and " " not in url


def _body_of(response: http.client.HTTPResponse) -> bytes:
    if response.status not in {200, 201}:
        raise _ServiceError(f"HTTP status {response.status}")
    body = response.read(MAX_ANSWER + 1)
    if len(body) > MAX_ANSWER or response.length:
        raise _ServiceError(f"the response is incomplete or longer than {MAX_ANSWER} bytes")
    return body


def _parse(check: str, body: bytes) -> Answer:
    text = body.decode(errors="replace").lower().strip(" ")
    word, *tags = text.split(" ")
    if word == "deny":
        return Answer(False)
    if check == "user" and word.rstrip() == "allow":
        if tags and not text.isprintable():
            logger.warning("a tag from auth_http.user_path has no effect: it has a line break")
        return Answer(True, tuple(filter(None, tags)))
    if text != "allow":  # The body is not shown, because an error page may quote the password.
        raise _ServiceError(f"{_mistake(text)}; expected 'allow' or 'deny'")
    return Answer(True)


def _mistake(text: str) -> str:
    if text.strip() in {"allow", "deny"}:
        return "the response has a line break"
    return "the response has further characters" if "allow" in text[:8] else "unknown response"
