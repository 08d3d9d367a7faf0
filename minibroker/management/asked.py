"""One request: how those who answer it read it, and what it is refused with, in RabbitMQ's words.

Source: RabbitMQ's `rabbit_mgmt_util` (3.10), and a running one for what its errors look like.
"""

from __future__ import annotations

import json
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any

from ..errors import AMQPError, ConnectionException, NotAllowed

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from ..broker.broker import Broker
    from ..model.channel import Channel
    from ..model.vhost import VHost
    from .access import Login
    from .node import Shown


class Refused(Exception):
    """A request that is answered with an error: a status, its name and the reason."""

    def __init__(self, status: int, error: str, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.error = error
        self.reason = reason


def bad_request(reason: str) -> Refused:
    """What was asked for makes no sense."""
    return Refused(400, "bad_request", reason)


def not_found() -> Refused:
    """There is no such thing."""
    return Refused(404, "Object Not Found", "Not Found")


def not_authorised(reason: str) -> Refused:
    """The user may not do that; 401 and never 403, as RabbitMQ has it."""
    return Refused(401, "not_authorised", reason)


def refusal_of(error: AMQPError) -> Refused:
    """What AMQP would have closed a channel with, told over HTTP."""
    if error.reply_code == 404:
        return Refused(404, "not_found", str(error))
    if error.reply_code == 403:
        return not_authorised(str(error))
    if isinstance(error, ConnectionException):
        return bad_request(f"{error.reply_code} {error}")
    return bad_request(str(error))


MISSING: Any = object()


@dataclass
class Asked:
    """A request of a user who has logged in."""

    broker: Broker
    shown: Shown
    """How this broker is shown: what all objects have in common."""
    login: Login
    names: Mapping[str, str]
    """What stands in the path where it has braces, decoded."""
    query: Mapping[str, str]
    headers: Mapping[str, str] = field(default_factory=dict)
    """With names in lower case."""
    content: bytes = b""
    from_here: bool = False
    """Whether it comes from this machine, by a name of its own."""

    # -- the body

    @cached_property
    def body(self) -> dict[str, Any]:
        """The object in the body; an empty one where there is no body. Raises Refused."""
        try:
            found = json.loads(self.content) if self.content.strip() else None
        except (ValueError, RecursionError):
            raise bad_request("not_json") from None
        if found is None:
            return {}
        if not isinstance(found, dict):
            raise bad_request("not_json")
        return found

    def ensure_keys(self, *names: str) -> None:
        """Raise Refused that names all keys that the body has to have, and has not."""
        missing = [f"{{key_missing,{name}}}" for name in names if name not in self.body]
        if missing:
            raise bad_request(f"[{','.join(missing)}]")

    def text(self, name: str, default: str = MISSING) -> str:
        """A text of the body. Raises Refused where it is none, or missing without a default."""
        found = self._value(name, default)
        if not isinstance(found, str):
            raise bad_request(f"{name}: a text is wanted, not {found!r:.100}")
        return found

    def flag(self, name: str, default: bool = MISSING) -> bool:
        """True or false, which may be a text (`rabbitmqadmin` sends those)."""
        found = self._value(name, default)
        if isinstance(found, str):
            found = {"true": True, "false": False}.get(found.lower(), found)
        if not isinstance(found, bool):
            raise bad_request(f"{name}: true or false is wanted, not {found!r:.100}")
        return found

    def number(self, name: str, default: int = MISSING) -> int:
        """A whole number, which may be a text."""
        found = self._value(name, default)
        if isinstance(found, str) and found.strip().lstrip("-").isdecimal():
            found = int(found)
        if not isinstance(found, int) or isinstance(found, bool):
            raise bad_request(f"{name}: a whole number is wanted, not {found!r:.100}")
        return found

    def table(self, name: str) -> dict[str, Any]:
        """An object of the body; the empty list is the empty one, as in PHP and Erlang."""
        found = self._value(name, {})
        if found == []:
            return {}
        if not isinstance(found, dict):
            raise bad_request(f"{name}: an object is wanted, not {found!r:.100}")
        return found

    def _value(self, name: str, default: object) -> Any:
        found = self.body.get(name)
        if found is None:
            found = default
        if found is MISSING:
            raise bad_request(f"[{{key_missing,{name}}}]")
        return found

    def asks_for(self, name: str) -> bool:
        """Whether the query says `name=true`."""
        return self.query.get(name, "").lower() == "true"

    # -- virtual hosts

    @property
    def vhost(self) -> VHost:
        """That of the path. Raises Refused: there is none, or the user may not see it."""
        found = self.broker.vhosts.get(self.names["vhost"])
        if found is None:
            raise not_found()
        if not self.may_see(found):
            raise not_authorised("User not authorised to access virtual host")
        return found

    def may_see(self, vhost: VHost) -> bool:
        """Whether the user is told of what is in a virtual host."""
        return self.login.has("monitoring") or self.may_enter(vhost)

    def may_enter(self, vhost: VHost) -> bool:
        """Whether the user has permissions in a virtual host."""
        try:
            self.broker.users.access(self.login.name, vhost.name, self.broker.profile)
        except NotAllowed:
            return False
        return True

    def vhosts(self) -> list[VHost]:
        """The virtual hosts that the request is about: that of the path or of `X-Vhost`, or all
        that the user may see, by name.
        """
        if "vhost" in self.names:
            return [self.vhost]
        only = self.headers.get("x-vhost")
        return [
            each
            for _, each in sorted(self.broker.vhosts.items())
            if self.may_see(each) and only in {None, each.name}
        ]

    # -- what is done in AMQP's words

    @contextmanager
    def channel(self) -> Iterator[Channel]:
        """A channel of the user in the virtual host of the path: what is done there is checked by
        the rules that hold for any client. Raises Refused.
        """
        if self.names["vhost"] not in self.broker.vhosts:
            raise Refused(404, "not_found", "vhost_not_found")
        vhost = self.vhost
        if not self.may_enter(vhost):
            raise not_authorised("User not authorised to access virtual host")
        with self.broker.connect(vhost.name, self.login.name) as connection:
            connection.listed = False
            yield connection.channel()
