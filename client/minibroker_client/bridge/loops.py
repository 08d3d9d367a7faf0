"""Keeps messages from going round in a circle.

What goes round is lost in the end: a link deletes a message that has passed it before.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Sequence
from dataclasses import replace
from graphlib import CycleError, TopologicalSorter

from minibroker.wire.amqp.spec import QueueDeclare

from ..connection import Connection
from ..exceptions import ChannelException, NotAllowed, NotFound
from ..settings.options import family_of
from ..transport.base import Connection as TransportConnection
from ..transport.base import Listener
from .link import BridgeLink, LinkError
from .places import places_of
from .transforms import key_map

_THIS_PROCESS = secrets.token_hex(8)
_BROKERS = frozenset({"amqp", "file", "memory", "minibroker"})
"""Schemes with queues that belong to a connection."""


def with_opposites(links: Sequence[BridgeLink]) -> list[BridgeLink]:
    """The links, each with the names of those that go the other way."""
    return [
        replace(link, opposite=[*link.opposite, *(o.name for o in links if link.goes_back(o))])
        for link in links
    ]


def refuse_circles(links: Sequence[BridgeLink]) -> None:
    """`LinkError` when a message comes back into a queue that a link has taken it from."""
    sources = [places_of(link.source_connection()) for link in links]
    targets = [places_of(link.target_connection()) for link in links]
    ways: TopologicalSorter[int] = TopologicalSorter()
    for number, (link, source) in enumerate(zip(links, sources, strict=True)):
        here = [other for other, target in enumerate(targets) if source & target]
        ways.add(number, *(other for other in here if _feeds(links[other], link)))
    try:
        ways.prepare()
    except CycleError as error:
        circle = [links[number] for number in error.args[1][:-1]]
        first = circle[0]
        place = f"queue {first.queue!r} of {first.source_connection().as_uri()}"
        if len(circle) == 1:
            text = f"link {first.name!r} leads"
        else:
            text = f"links {', '.join(repr(each.name) for each in circle)} lead in a circle,"
        raise LinkError(f"{text} from {place} into the same queue") from None


def _feeds(link: BridgeLink, other: BridgeLink) -> bool:
    """Whether what a link publishes comes into another one's queue, if the place is the same."""
    if _family(link.target_connection()) == "mqtt":
        keeps_keys = link.routing_key is None and not link.routing_keys
        return keeps_keys and _family(link.source_connection()) == "mqtt"
    if link.exchange:
        return False
    keys: Iterable[str] = link.routing_keys.values() if link.routing_key is None else ()
    mapped = key_map(link.routing_key, link.routing_keys)
    return other.queue in {mapped(link.queue), *keys}


def _family(connection: Connection) -> str:
    return family_of(connection.parameters.transport)


def refuse_own_queue(connection: TransportConnection, link: BridgeLink, side: str) -> None:
    """`NotAllowed` when the target is the source under another address, which no URL shows.

    The source is marked with an exclusive queue, and the target is asked for that mark.
    """
    families = {_family(link.source_connection()), _family(link.target_connection())}
    if not (families <= _BROKERS and _feeds(link, link)):
        return
    mark = f"minibroker-bridge-{_THIS_PROCESS}-{id(link):x}"
    channel = connection.channel(Listener())
    try:
        channel.call(QueueDeclare(mark, exclusive=side == "from", passive=side == "to"))
    except NotFound:
        return
    except ChannelException:
        pass  # at the source it may not be made, at the target it is another connection's
    else:
        channel.close()
    if side == "to":
        raise NotAllowed(f"it is where the messages come from: they go back into {link.queue!r}")
