"""Authentication and authorization of HTTP requests, by user, tags, client address and origin.

Any web page can make a browser send requests to a broker on the same machine, using cached
credentials or the well-known `guest` password. Cross-origin requests are therefore rejected, based
on the `Origin` and `Sec-Fetch-Site` headers. To prevent DNS rebinding, a request does not count as
local if its `Host` header is a name that a third party could point at this machine.

Source: RabbitMQ documentation, "Management Plugin", section "Access and Permissions".
"""

from __future__ import annotations

import base64
import ipaddress
import socket
from collections.abc import Container, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Literal
from urllib.parse import urlsplit

from ..core.broker import CoreBroker
from ..model.client_errors import Client
from ..model.users import GUEST, Users, failure_reason
from ..server.login import NOT_FROM_OTHER_SITES, ONLY_FROM_LOCALHOST, chain_login
from ..server.settings import INTERNAL_ONLY, Chain
from ..server.sockets import is_loopback
from .errors import ApiError, bad_request, not_authorised

if TYPE_CHECKING:
    from starlette.requests import HTTPConnection

    from ..server.auth_chain import ChainLogin

type Tag = Literal["management", "policymaker", "monitoring", "administrator"]

TAGS: dict[Tag, tuple[set[str], str]] = {
    "management": ({"policymaker", "monitoring", "administrator"}, "Not management user"),
    "policymaker": ({"administrator"}, "User not authorised to access object"),
    "monitoring": ({"administrator"}, "Not monitor user"),
    "administrator": (set(), "Not administrator user"),
}
"""For each tag, the other tags that imply it and the error text for a user who lacks it."""
LOCAL_SUFFIXES = (".localhost", ".local", ".internal", ".test", ".home.arpa")
"""Domain suffixes that no public server can have (RFC 6761, 6762, 8375; ICANN for `internal`)."""


@dataclass(slots=True)
class Login:
    """An authenticated user. An empty name means that the request is anonymous."""

    name: str = ""
    tags: frozenset[str] = frozenset()
    chain: ChainLogin | None = None
    """The login through `auth_backends`; `None` if only the broker's own users apply."""

    def has(self, tag: Tag) -> bool:
        """Return whether the user has a tag, or another tag that implies it."""
        return tag in self.tags or not self.tags.isdisjoint(TAGS[tag][0])

    def ensure(self, tag: Tag) -> None:
        """Raise `ApiError` unless the user has the tag."""
        if not self.has(tag):
            raise not_authorised(TAGS[tag][1])


def credentials(header: str | None) -> tuple[str, bytes]:
    """Parse the name and password from an `Authorization` header (RFC 7617). Raises `ApiError`."""
    if header is None:
        raise ApiError(401, "", "")
    scheme, _, encoded = header.partition(" ")
    if scheme.lower() != "basic":
        raise _login_failed()
    with suppress(ValueError):
        name, colon, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
        if colon:
            return name.decode(), password
    raise bad_request("malformed Authorization header")


def log_in(  # noqa: PLR0913 -- the request's credentials and origin
    broker: CoreBroker,
    name: str,
    password: bytes,
    is_local: bool,
    backends: Chain = INTERNAL_ONLY,
    ip: str = "",
    vhost: str | None = None,
    is_guest_barred: bool = False,
) -> Login:
    """Authenticate a user. Loopback-only users need a local request. Raises `ApiError`.

    An HTTP backend also receives `ip` and the path's `vhost`, and blocks the calling thread.
    """
    users, chain, reason = broker.users, None, None
    if backends != INTERNAL_ONLY:
        chain = chain_login(broker, backends, ip, may_block=True)
        reason = chain.log_in(name, password, {} if vhost is None else {"vhost": vhost})
    with broker._model.lock:
        verified = users.verify(name, password) if chain is None else reason is None
        allowed = is_local or name not in users.loopback
        is_barred = is_guest_barred and name == GUEST
        users.attempts["http", verified and allowed and not is_barred] += 1
        if not verified:
            _record_failure(broker, name, reason or failure_reason(users, name))
            raise _login_failed()
        if not allowed:
            _record_failure(broker, name, ONLY_FROM_LOCALHOST)
            raise not_authorised("User can only log in via localhost")
        if is_barred:
            _record_failure(broker, name, NOT_FROM_OTHER_SITES)
            raise not_authorised(NOT_FROM_OTHER_SITES)
        login = Login(name, users.tags_of(name) if chain is None else chain.tags, chain)
        if not login.has("management"):
            _record_failure(broker, name, "the user has no management tag")
    login.ensure("management")
    return login


def _record_failure(broker: CoreBroker, name: str, reason: str) -> None:
    broker._model.client_errors.add("login", Client("HTTP", name), reason)


def _login_failed() -> ApiError:
    return ApiError(401, "not_authorized", "Not_Authorized")


def ensure_allowed_origin(headers: Mapping[str, str], origins: Container[str]) -> None:
    """Raise `ApiError` for a cross-origin request, unless its origin is in `origins`."""
    origin = headers.get("origin")
    if origin is None:
        # Images and scripts are loaded without an Origin header. Following a link is harmless.
        elsewhere = headers.get("sec-fetch-site") in {"cross-site", "same-site"}
        if elsewhere and headers.get("sec-fetch-mode") != "navigate":
            raise _forbidden("another origin")
    elif origin not in origins and _host_of(origin) != headers.get("host", ""):
        raise _forbidden(f"origin {origin}")


def _host_of(origin: str) -> str | None:
    try:
        return urlsplit(origin).netloc or None
    except ValueError:
        return None


def _forbidden(origin: str) -> ApiError:
    return ApiError(
        403,
        "forbidden",
        f"requests from {origin} are not allowed; add the origin to management.cors.allow_origins "
        "in rabbitmq.conf (for the HTTP API only), or to `origins` in Python",
    )


def is_local_request(request: HTTPConnection) -> bool:
    """Return whether a request is from loopback and its `Host` is an IP address or local name."""
    return is_loopback(request.client) and _is_local_hostname(request.headers.get("host", ""))


def is_local_origin(origin: str | None) -> bool:
    """Return whether an `Origin` header is absent, or names a page on this machine.

    The origin `null` is not local, because any site can produce it with a sandboxed frame.
    """
    if origin is None or origin == "file://":
        return True
    try:
        name = urlsplit(origin).hostname or ""
        return f".{name}".endswith(".localhost") or ipaddress.ip_address(name).is_loopback
    except ValueError:
        return False


def bars_guest(request: HTTPConnection, users: Users, allowed: Container[str]) -> bool:
    """Return whether a request may be from another website while `guest` has its default password.

    This check applies even if `guest` may log in from other machines.
    """
    origin, host = request.headers.get("origin"), request.headers.get("host", "")
    if users.own_hosts is None or (origin is None and request.scope["type"] == "websocket"):
        return False
    # A browser sends no `Origin` with a GET request to the page's own host.
    pages = [f"http://{host}", f"https://{host}"] if origin is None else [origin]
    if any(each in allowed or is_local_origin(each) for each in pages):
        return False
    name = _name_in(f"//{host}")
    is_own = not is_loopback(request.client) or name in users.own_hosts or _is_local_hostname(host)
    if is_own and _name_in(pages[0]) == name:
        return False
    return not users.has_other_password(GUEST, GUEST.encode())


def _name_in(url: str) -> str | None:
    try:
        return (urlsplit(url).hostname or "").rstrip(".")
    except ValueError:
        return None


def _is_local_hostname(host: str) -> bool:
    if (name := _name_in(f"//{host}")) is None:
        return False
    if "." not in name and ":" not in name:
        return True  # every public DNS name contains a dot
    try:
        ipaddress.ip_address(name)
    except ValueError:
        own = socket.gethostname().lower()
        return name.endswith(LOCAL_SUFFIXES) or name in {own, _qualified(own)}
    return True


@cache
def _qualified(name: str) -> str:
    """Return a host's full name. Cached, because the lookup blocks and precedes the login."""
    return socket.getfqdn(name).lower()
