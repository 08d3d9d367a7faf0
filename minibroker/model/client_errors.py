"""The recent channel errors, connection errors and failed logins of a broker's clients."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from itertools import count
from typing import Literal, NamedTuple

from .naming import storable_text

type ErrorKind = Literal["login", "connection", "channel", "passive"]
"""`passive` is the expected answer to a declaration with which a client checks an object."""
MAX_GROUPS = 100
"""The number of groups per kind, so that frequent errors of one kind evict no other kind."""


class Client(NamedTuple):
    """A client, without the port and connection number that change when it reconnects."""

    protocol: str
    user: str
    vhost: str | None = None
    """`None` if the client has not opened a virtual host."""
    name: str = ""
    host: str = ""


@dataclass(slots=True)
class ErrorGroup:
    """The repetitions of one error for one user and host. Times are in Unix milliseconds."""

    number: int
    kind: ErrorKind
    client: Client
    """The client of the last repetition."""
    text: str
    exchange: str | None
    """The exchange of the message that the error refused, if there is such a message."""
    first_time: int
    last_time: int = 0
    count: int = 0
    has_other_names: bool = False
    """Whether clients with other names had the error too. Many libraries generate the name."""
    discarded: int = 0
    """The number of publishes that were discarded because the error had closed their channel."""


def client_name(properties: Mapping[str, object]) -> str:
    """Return the name that a client gave its connection, or else the name of its library."""
    name = properties.get("connection_name") or properties.get("product")
    return name if isinstance(name, str) else ""


class ClientErrors:
    """A bounded log of errors, with repetitions grouped. Requires the broker's lock."""

    def __init__(self, now: Callable[[], int]) -> None:
        self.now = now
        self._numbers = count(1)
        self._groups: dict[ErrorKind, dict[tuple[Client, str], ErrorGroup]] = {}
        """The groups of each kind, least recently repeated first."""

    def add(
        self, kind: ErrorKind, client: Client, text: str, exchange: str | None = None
    ) -> ErrorGroup:
        """Record an error, and return its group. `text` must not contain a password."""
        client = client._replace(user=storable_text(client.user), name=storable_text(client.name))
        text, time = storable_text(text), self.now()
        groups = self._groups.setdefault(kind, {})
        key = client._replace(name=""), text
        group = groups.pop(key, None)
        if group is None:
            group = ErrorGroup(next(self._numbers), kind, client, text, None, time)
        if exchange is not None:
            group.exchange = storable_text(str(exchange))
        group.has_other_names |= client.name != group.client.name
        group.client, group.last_time = client, time
        group.count += 1
        groups[key] = group
        if len(groups) > MAX_GROUPS:
            del groups[next(iter(groups))]
        return group

    def newest_first(self) -> list[ErrorGroup]:
        """Return the groups of all kinds, by the time of their last repetition."""
        found = [group for groups in self._groups.values() for group in groups.values()]
        return sorted(found, key=lambda group: (group.last_time, group.number), reverse=True)

    def forget(self, vhost: str) -> None:
        """Discard a virtual host's errors, so that a new one of the same name lacks them."""
        self.discard(lambda client: client.vhost == vhost)

    def discard(self, selects: Callable[[Client], bool]) -> None:
        """Discard the errors of the selected clients."""
        for groups in self._groups.values():
            for key in [each for each in groups if selects(each[0])]:
                del groups[key]
