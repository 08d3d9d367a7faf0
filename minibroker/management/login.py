"""Who may send a request: the user and its tags, the machine, and the web page that it comes from.

A browser sends requests of any page to a broker on the same machine, with the password that it
remembers for it, or with the well-known one of `guest`. So requests of other pages are refused (the
header `Origin`, W3C's `Sec-Fetch-Site`), and a request does not count as local if it calls this
machine by a name that anybody could have given it (DNS rebinding).

Source: RabbitMQ documentation, "Management Plugin", section "Access and Permissions".
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, TypeAlias
from urllib.parse import urlsplit

from starlette.requests import HTTPConnection

from ..server.sockets import is_loopback
from .refusals import Refused, bad_request, not_authorised

if TYPE_CHECKING:
    from ..broker.broker import Broker

Tag: TypeAlias = Literal["management", "policymaker", "monitoring", "administrator"]

TAGS: dict[Tag, tuple[set[str], str]] = {
    "management": ({"policymaker", "monitoring", "administrator"}, "Not management user"),
    "policymaker": ({"administrator"}, "User not authorised to access object"),
    "monitoring": ({"administrator"}, "Not monitor user"),
    "administrator": (set(), "Not administrator user"),
}
"""For each tag: the other tags that include it, and what a user without it is told."""
LOCAL = (".localhost", ".local", ".internal", ".test", ".home.arpa")
"""The ends of names that no public server can have (RFC 6761, 6762, 8375, ICANN for `internal`)."""


@dataclass(slots=True)
class Login:
    """A user who has logged in; without a name, nobody."""

    name: str = ""
    tags: frozenset[str] = frozenset()

    def has(self, tag: Tag) -> bool:
        """Whether the user has a tag, or one that includes it."""
        return tag in self.tags or not self.tags.isdisjoint(TAGS[tag][0])

    def ensure(self, tag: Tag) -> None:
        """Raise Refused for a user without a tag."""
        if not self.has(tag):
            raise not_authorised(TAGS[tag][1])


def credentials(header: str | None) -> tuple[str, bytes]:
    """The name and password in a header `Authorization` (RFC 7617). Raises Refused."""
    if header is None:
        raise Refused(401, "", "")
    scheme, _, encoded = header.partition(" ")
    if scheme.lower() != "basic":
        raise _unknown()
    with suppress(binascii.Error, UnicodeDecodeError):
        name, colon, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
        if colon:
            return name.decode(), password
    raise bad_request("the header Authorization cannot be read")


def log_in(broker: Broker, name: str, password: bytes, from_here: bool) -> Login:
    """The user with this name and password; some have to be on this machine. Raises Refused."""
    users = broker.users
    with broker.model.guard:
        is_right = users.verify(name, password)
        may_come = from_here or name not in users.loopback
        users.attempts["http", is_right and may_come] += 1
        if not is_right:
            raise _unknown()
        if not may_come:
            raise not_authorised("User can only log in via localhost")
        user = users.by_name.get(name)
        # Without users there is `guest` alone, who may do everything.
        login = Login(name, frozenset({"administrator"}) if user is None else user.tags)
    login.ensure("management")
    return login


def _unknown() -> Refused:
    return Refused(401, "not_authorized", "Not_Authorized")


def ensure_own_page(headers: Mapping[str, str], origins: Collection[str]) -> None:
    """Raise Refused for a request of a page that is neither ours nor one of `origins`."""
    origin = headers.get("origin")
    if origin is None:
        # An image or a script of another page has none; a link that somebody follows is harmless.
        elsewhere = headers.get("sec-fetch-site") in {"cross-site", "same-site"}
        if elsewhere and headers.get("sec-fetch-mode") != "navigate":
            raise _forbidden("another web page")
    elif origin not in origins and urlsplit(origin).netloc != headers.get("host"):
        raise _forbidden(f"the web page {origin}")


def _forbidden(who: str) -> Refused:
    return Refused(403, "forbidden", f"{who} may not use this API; `origins` names those that may")


def is_from_here(request: HTTPConnection) -> bool:
    """Whether a request comes from this machine, and calls it by an address or its own name."""
    return is_loopback(request.client) and _is_own_name(request.headers.get("host", ""))


def _is_own_name(host: str) -> bool:
    try:
        name = (urlsplit(f"//{host}").hostname or "").rstrip(".")
    except ValueError:
        return False
    if "." not in name and ":" not in name:
        return True  # in the public domain name system each name has a dot
    try:
        ipaddress.ip_address(name)
    except ValueError:
        own = socket.gethostname().lower()
        return name.endswith(LOCAL) or name in {own, socket.getfqdn(own).lower()}
    return True
