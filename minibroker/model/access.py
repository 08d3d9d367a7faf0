"""What one connection may do.

Source: RabbitMQ documentation, "Access Control"; `rabbit_access_control` and
`rabbit_auth_backend_internal` for the texts and how patterns match (118 to 120).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from ..errors import AccessRefused
from .profile import Profile, get_profile, noted

Verb: TypeAlias = Literal["configure", "write", "read"]
Kind: TypeAlias = Literal["queue", "exchange"]

MEMO_SIZE = 4096
"""Names that an `Access` remembers as allowed before it starts again."""


def _compiled(what: str, pattern: str) -> re.Pattern[str]:
    try:
        return re.compile(pattern or "^$")  # an empty pattern matches nothing that has a name
    except re.error as error:
        raise ValueError(f"{what} permission {pattern!r} is no pattern: {error}") from None


@dataclass(slots=True, eq=False)
class Permissions:
    """What a user may do in a virtual host: one regular expression per verb. Unchanging.

    A pattern matches anywhere in a name, the empty one matches nothing. Raises ValueError that
    names a pattern that is no regular expression.
    """

    configure: str
    """Names that may be declared and deleted."""
    write: str
    """Names that may be published to, and bound as a destination."""
    read: str
    """Names that may be consumed from, and bound as a source."""
    _patterns: dict[Verb, re.Pattern[str]] = field(init=False, repr=False)

    def __post_init__(self) -> None:
        self._patterns = {
            "configure": _compiled("configure", self.configure),
            "write": _compiled("write", self.write),
            "read": _compiled("read", self.read),
        }

    def allows(self, verb: Verb, name: str) -> bool:
        """Whether the pattern for `verb` matches `name`."""
        return self._patterns[verb].search(name) is not None


@dataclass(slots=True, eq=False)
class TopicPermissions:
    """Which routing keys a user may use with one topic exchange. Unchanging.

    In a pattern `{username}`, `{vhost}` and `{client_id}` stand for the connection's own; they
    are taken literally, whatever characters are in them. Raises ValueError that names a pattern
    that is no regular expression.
    """

    exchange: str
    write: str
    """Routing keys of messages that may be published."""
    read: str
    """Binding keys that may be bound."""

    def __post_init__(self) -> None:
        for verb, pattern in (("write", self.write), ("read", self.read)):
            _compiled(f"topic {verb}", _expanded(pattern, {}))

    def allows(self, verb: Verb, routing_key: str, variables: dict[str, str]) -> bool:
        """Whether the pattern for `verb` matches `routing_key`, after expansion."""
        pattern = self.write if verb == "write" else self.read
        expanded = _expanded(pattern, variables)
        return _compiled(f"topic {verb}", expanded).search(routing_key) is not None


def _expanded(pattern: str, variables: dict[str, str]) -> str:
    for name in ("username", "vhost", "client_id"):
        pattern = pattern.replace(f"{{{name}}}", re.escape(variables.get(name, f"{{{name}}}")))
    return pattern


class Access:
    """What a user may do in a virtual host, as one connection sees it. Not thread-safe.

    Whoever changes permissions makes a new one. What was allowed is remembered, so that a check
    costs a lookup; `restricted` is all that publishing reads where there are no permissions.
    """

    def __init__(
        self,
        user: str,
        vhost: str,
        profile: Profile,
        permissions: Permissions | None,
        topics: Iterable[TopicPermissions] = (),
        client_id: str | None = None,
    ) -> None:
        self.restricted = True
        """False only for `UNRESTRICTED`: everything is allowed."""
        self.user = user
        self.vhost = vhost
        self.permissions = permissions
        """None: no permission in this virtual host at all."""
        self.topics = {topic.exchange: topic for topic in topics}
        self._profile = profile
        self._variables = {"username": user, "vhost": vhost}
        if client_id is not None:
            self._variables["client_id"] = client_id
        self._allowed: set[tuple[str, ...]] = set()

    def check(self, verb: Verb, kind: Kind, name: str) -> None:
        """Refuse what may not be done. Raises AccessRefused.

        `configure`: declaring and deleting. `write`: publishing, and being bound as a destination.
        `read`: consuming, getting, purging, and being bound as a source.
        """
        if not self.allows(verb, name):
            raise self._refused(verb, f"{kind} '{name or 'amq.default'}'")

    def check_passive(self, kind: Kind, name: str) -> None:
        """Declaring passively, which in newer profiles needs any of the three permissions (120).

        Raises AccessRefused.
        """
        if not self._profile.passive_declare_needs_permission:
            return
        if not any(self.allows(verb, name) for verb in ("configure", "write", "read")):
            error = self._refused("configure", f"{kind} '{name or 'amq.default'}'")
            raise noted(error, lambda other: not other.passive_declare_needs_permission)

    def check_topic(self, verb: Verb, exchange: str, routing_key: str) -> None:
        """Publishing to ("write") or binding from ("read") a topic exchange (119).

        An exchange without topic permissions takes every routing key. Raises AccessRefused.
        """
        topic = self.topics.get(exchange)
        if topic is None or ("topic", verb, exchange, routing_key) in self._allowed:
            return
        if not topic.allows(verb, routing_key, self._variables):
            raise self._refused(verb, f"topic '{routing_key}' in exchange '{exchange}'")
        self._remember("topic", verb, exchange, routing_key)

    def allows(self, verb: Verb, name: str) -> bool:
        """Whether something may be done with a queue or an exchange."""
        if not self.restricted or (verb, name) in self._allowed:
            return True
        # The default exchange, and only it, has no name (118).
        if self.permissions is None or not self.permissions.allows(verb, name or "amq.default"):
            return False
        self._remember(verb, name)
        return True

    def _remember(self, *what: str) -> None:
        if len(self._allowed) >= MEMO_SIZE:
            self._allowed.clear()
        self._allowed.add(what)

    def _refused(self, verb: Verb, what: str) -> AccessRefused:
        begin = f"{verb} access" if self._profile.access_texts_with_verb else "access"
        return AccessRefused(
            f"{begin} to {what} in vhost '{self.vhost}' refused for user '{self.user}'"
        )


UNRESTRICTED = Access("", "", get_profile(), None)
"""The access of a connection whose broker has no users."""
UNRESTRICTED.restricted = False
