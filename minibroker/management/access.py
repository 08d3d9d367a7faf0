"""Who sends a request, and what its tags let it see.

Source: RabbitMQ documentation, "Management Plugin", section "Access and Permissions".
"""

from __future__ import annotations

import base64
import binascii
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, TypeAlias

from .asked import Refused, not_authorised

if TYPE_CHECKING:
    from ..broker.broker import Broker

Tag: TypeAlias = Literal["management", "policymaker", "monitoring", "administrator"]

INCLUDED: dict[Tag, frozenset[str]] = {
    "management": frozenset({"management", "policymaker", "monitoring", "administrator"}),
    "policymaker": frozenset({"policymaker", "administrator"}),
    "monitoring": frozenset({"monitoring", "administrator"}),
    "administrator": frozenset({"administrator"}),
}
"""Which tags give what a tag gives."""
REFUSALS: dict[Tag, str] = {
    "management": "Not management user",
    "policymaker": "User not authorised to access object",
    "monitoring": "Not monitor user",
    "administrator": "Not administrator user",
}


@dataclass(slots=True)
class Login:
    """A user who has logged in."""

    name: str
    tags: frozenset[str]

    def has(self, tag: Tag) -> bool:
        """Whether the user has a tag, or one that includes it."""
        return not self.tags.isdisjoint(INCLUDED[tag])

    def ensure(self, tag: Tag) -> None:
        """Raise Refused for a user without a tag."""
        if not self.has(tag):
            raise not_authorised(REFUSALS[tag])


NOBODY = Login("", frozenset())
"""Who did not log in."""


def log_in(broker: Broker, header: str | None, from_here: bool) -> Login:
    """Who sends a header `Authorization`. Raises Refused.

    `from_here` is whether the request comes from this machine, which some users have to.
    """
    if header is None:
        raise Refused(401, "", "")
    scheme, _, said = header.partition(" ")
    if scheme.lower() != "basic":
        raise Refused(401, "not_authorized", "Not_Authorized")
    return identify(broker, *_read(said), from_here)


def identify(broker: Broker, name: str, password: bytes, from_here: bool) -> Login:
    """Who has this name and password. Raises Refused."""
    users = broker.users
    with broker.host.guard:
        is_right = users.verify(name, password)
        may_come = from_here or name not in users.loopback
        users.attempts["http", is_right and may_come] += 1
        if not is_right:
            raise Refused(401, "not_authorised", "Login failed")
        if not may_come:
            raise not_authorised("User can only log in via localhost")
        user = users.by_name.get(name)
        # Without users there is `guest` alone, who may do everything.
        tags = frozenset({"administrator"}) if user is None else user.tags
    login = Login(name, tags)
    login.ensure("management")
    return login


def _read(said: str) -> tuple[str, bytes]:
    """Name and password (RFC 7617)."""
    try:
        name, colon, password = base64.b64decode(said.strip(), validate=True).partition(b":")
        if colon:
            return name.decode(), password
    except (binascii.Error, UnicodeDecodeError):
        pass
    raise Refused(400, "bad_request", "the header Authorization cannot be read")
