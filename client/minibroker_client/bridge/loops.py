"""Detects links that would forward messages in a loop.

A loop loses messages, because a link deletes any message that has already passed through it.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from graphlib import CycleError, TopologicalSorter
from urllib.parse import parse_qsl, urlencode
from zlib import crc32

from minibroker.wire.amqp.spec import QueueDeclare

from ..connection import Connection
from ..exceptions import ChannelException, NotFound
from ..settings.options import family_of
from ..settings.queries import options_for_urls
from ..transport.base import Connection as TransportConnection
from ..transport.base import Listener
from .link import BridgeLink, LinkError
from .locations import locations_of, mqtt_sessions_of
from .transforms import key_map

_THIS_PROCESS = secrets.token_hex(8)
_BROKERS = frozenset({"amqp", "file", "memory", "minibroker"})
"""The URL schemes that support exclusive queues."""
_IDENTIFYING_OPTIONS = frozenset({
    "domain", "global_keyprefix", "master_name",
    "client_id", "protocol", "retain", "state_expiry",
})  # fmt: skip
"""The URL options that distinguish two ends at one location: namespaces, and MQTT's options."""


def with_opposites(links: Sequence[BridgeLink]) -> list[BridgeLink]:
    """Return the links, with each link's reverse links added to its `opposite` setting.

    A reverse link leads from the link's target to its source. Links within one broker get no
    opposites, because they typically pass messages on to each other.
    """
    routes = [
        (one, _end_identity(one._source_connection()), _end_identity(one._target_connection()))
        for one in links
    ]
    result: list[BridgeLink] = []
    for link, source, target in routes:
        back = [other.name for other, begin, end in routes if begin & target and end & source]
        is_within = {location for location, _ in source} & {location for location, _ in target}
        result.append(replace(link, opposite=[*link.opposite, *(() if is_within else back)]))
    return result


def stamps_of(links: Sequence[BridgeLink]) -> dict[str, str]:
    """Return a short text for each link that distinguishes it from other links of that name.

    Devices often share a configuration, except for the queue from which each reads at the centre.
    A stamp therefore also covers the ends of the link's opposites.
    """

    def ends(link: BridgeLink) -> tuple[object, ...]:
        source, target = link._source_connection(), link._target_connection()
        client_ids = sorted(str(each[0]) for each in mqtt_sessions_of(source))
        urls = source.as_uri(), target.as_uri()  # without secrets: each message has the stamp
        return link.queue, link.exchange, client_ids, urls

    by_name = {link.name: ends(link) for link in links}
    stamps = {}
    for link in links:
        known = [by_name[name] for name in sorted({link.name, *link.opposite} & by_name.keys())]
        stamps[link.name] = f"{crc32(ascii(known).encode()):08x}"
    return stamps


def _end_identity(connection: Connection) -> set[tuple[object, str]]:
    """Return a connection's locations, each paired with the identifying part of its URL query."""
    parameters = connection.parameters
    tuning = options_for_urls(parameters.transport).keys() - _IDENTIFYING_OPTIONS | {"shared"}
    query = urlencode([each for each in parse_qsl(parameters.query) if each[0] not in tuning])
    return {(location, query) for location in locations_of(connection)}


def reject_cycles(links: Sequence[BridgeLink]) -> None:
    """Raise `LinkError` if the links would forward a message back into a queue that
    it came from.
    """
    targets = [(locations_of(link._target_connection()), _feeds(link)) for link in links]
    graph: TopologicalSorter[int] = TopologicalSorter()
    for number, link in enumerate(links):
        source = locations_of(link._source_connection())
        before = [other for other, (to, feeds) in enumerate(targets) if source & to and feeds(link)]
        graph.add(number, *before)
    try:
        graph.prepare()
    except CycleError as error:
        cycle = [links[number] for number in error.args[1][:-1]]
        first = cycle[0]
        location = f"queue {first.queue!r} of {first._source_connection().as_uri()}"
        if len(cycle) == 1:
            text = f"link {first.name!r} forwards"
        else:
            text = f"links {', '.join(repr(each.name) for each in cycle)} form a loop: they forward"
        raise LinkError(f"{text} from {location} back into the same queue") from None


def _feeds(link: BridgeLink) -> Callable[[BridgeLink], bool]:
    """Return a predicate for whether `link` publishes into another link's source queue.

    The predicate assumes that both links use the same broker.
    """
    if _family(link._target_connection()) == "mqtt":
        keeps_keys = link.routing_key is None and not link.routing_keys
        is_relay = keeps_keys and _family(link._source_connection()) == "mqtt"
        # An opposite link deletes only its own subscription's copy.
        return lambda other: is_relay and link.name not in other.opposite
    keys: Iterable[str] = link.routing_keys.values() if link.routing_key is None else ()
    queues = {key_map(link.routing_key, link.routing_keys)(link.queue), *keys}
    return lambda other: not link.exchange and other.queue in queues


def _family(connection: Connection) -> str:
    return family_of(connection.parameters.transport)


def reject_self_loop(connection: TransportConnection, link: BridgeLink, side: str) -> None:
    """Detect a link that forwards into its own source queue under a different URL.

    Comparing URLs cannot detect this. With `side="from"`, declare an exclusive marker queue. With
    `side="to"`, raise `LinkError` if the target has that queue.
    """
    families = {_family(link._source_connection()), _family(link._target_connection())}
    if not (families <= _BROKERS and _feeds(link)(link)):
        return
    marker = f"minibroker-bridge-{_THIS_PROCESS}-{id(link):x}"
    channel = connection.channel(Listener())
    try:
        channel.call(QueueDeclare(marker, exclusive=side == "from", passive=side == "to"))
    except NotFound:
        return
    except ChannelException:
        pass  # source: not permitted to declare it; target: another connection owns it
    else:
        channel.close()
    if side == "to":
        raise LinkError(
            f"the target is the source broker, so messages would loop back into {link.queue!r}"
        )
