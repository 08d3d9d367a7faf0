"""Connections, their channels and consumers; closing a connection."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING

from ...model.counts import channel_counts
from ..asked import not_authorised, not_found
from ..lists import LEFT_OUT, Fields, detailed, listed, paged
from ..node import as_json
from ..resource import Resource

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from ...model.channel import Channel
    from ...model.connection import Connection
    from ...model.queues.consumers import Consumer
    from ...server.connection import ServerConnection
    from ...server.sasl import Peer
    from ..asked import Asked
    from ..node import Shown


def _protocol(connection: Connection) -> str:
    return "Direct 0-9-1" if connection.served is None else connection.served.protocol


def _state(connection: Connection) -> str:
    if not connection.vhost.gate.on:
        return "running"
    return "blocked" if connection.served is None or not connection.served.reading else "blocking"


def connection_fields(shown: Shown) -> Fields[Connection]:
    """How a connection is shown. What only a socket has is missing for one within the process."""

    def served(
        get: Callable[[ServerConnection], object], without: object = LEFT_OUT
    ) -> Callable[[Connection], object]:
        return lambda found: without if found.served is None else get(found.served)

    def octets(name: str, get: Callable[[Peer], int]) -> Fields[Connection]:
        def details(found: Connection) -> object:
            if found.served is None:
                return LEFT_OUT
            return shown.rates.details((found.address, name), get(found.served.peer))

        return {name: served(lambda it: get(it.peer)), f"{name}_details": details}

    def tls(place: int) -> Callable[[Connection], object]:
        return served(lambda it: it.peer.cipher and it.peer.cipher[place], None)

    return {
        "name": lambda found: found.address,
        "node": lambda _: shown.node,
        "vhost": lambda found: found.vhost.name,
        "user": lambda found: found.user,
        "user_who_performed_action": lambda found: found.user,
        "protocol": _protocol,
        "type": lambda found: "direct" if found.served is None else "network",
        "state": _state,
        "connected_at": lambda found: found.since,
        "host": served(lambda it: it.peer.own_address and it.peer.own_address[0]),
        "port": served(lambda it: it.peer.own_address and it.peer.own_address[1]),
        "peer_host": served(lambda it: it.peer.address and it.peer.address[0]),
        "peer_port": served(lambda it: it.peer.address and it.peer.address[1]),
        "channels": lambda found: len(found.channels),
        "channel_max": served(lambda it: it.channel_max, 0),
        "frame_max": served(lambda it: it.frame_max, 0),
        "timeout": served(lambda it: it.heartbeats.interval, 0),
        "client_properties": served(lambda it: as_json(it.client_properties), {}),
        "user_provided_name": served(
            lambda it: it.client_properties.get("connection_name", LEFT_OUT)
        ),
        "auth_mechanism": served(lambda it: it.peer.mechanism),
        "ssl": served(lambda it: it.peer.cipher is not None, False),
        "ssl_cipher": tls(0),
        "ssl_protocol": tls(1),
        "ssl_hash": lambda _: None,
        "ssl_key_exchange": lambda _: None,
        "peer_cert_subject": served(lambda it: _distinguished(it.peer, "subject"), None),
        "peer_cert_issuer": served(lambda it: _distinguished(it.peer, "issuer"), None),
        "peer_cert_validity": served(lambda it: _validity(it.peer), None),
        **octets("recv_oct", attrgetter("received")),
        "recv_cnt": served(lambda it: it.peer.reads),
        **octets("send_oct", attrgetter("sent")),
        "send_cnt": served(lambda it: it.peer.writes),
        "send_pend": lambda found: len(found.outbox),
    }


def _distinguished(peer: Peer, whose: str) -> str | None:
    """A name in a certificate, such as `CN=guest,O=Example` (RFC 4514)."""
    names = None if peer.certificate is None else peer.certificate.get(whose)
    if not isinstance(names, tuple):
        return None
    pairs = [pair for each in reversed(names) for pair in each]
    return ",".join(f"{_SHORT.get(name, name)}={value}" for name, value in pairs)


_SHORT = {
    "commonName": "CN",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "countryName": "C",
    "stateOrProvinceName": "ST",
    "localityName": "L",
}


def _validity(peer: Peer) -> str | None:
    if peer.certificate is None:
        return None
    return f"{peer.certificate.get('notBefore')} - {peer.certificate.get('notAfter')}"


# -- channels


def _name(channel: Channel) -> str:
    return f"{channel.connection.address} ({channel.number})"


def connection_details(connection: Connection) -> dict[str, object]:
    """How what belongs to a connection says which one that is."""
    return {"name": connection.address, **_ends(connection)}


def _ends(connection: Connection) -> dict[str, object]:
    address = None if connection.served is None else connection.served.peer.address
    host, port = address or ("", 0)
    return {"peer_host": host, "peer_port": port}


def channel_fields(shown: Shown) -> Fields[Channel]:
    """How a channel is shown."""

    def uncommitted(channel: Channel) -> tuple[int, int]:
        transaction = channel.transaction
        if transaction is None:
            return 0, 0
        acks = sum(len(settlement.entries) for settlement in transaction.settled)
        return len(transaction.published), acks

    def unconfirmed(channel: Channel) -> int:
        """At least one until the next commit, which confirms all."""
        return int(channel.journal is not None and channel in channel.journal.confirms)

    def stats(channel: Channel) -> object:
        return shown.stats(_name(channel), channel_counts(channel)) or LEFT_OUT

    return {
        "name": _name,
        "number": lambda channel: channel.number,
        "node": lambda _: shown.node,
        "vhost": lambda channel: channel.vhost.name,
        "user": lambda channel: channel.connection.user,
        "user_who_performed_action": lambda channel: channel.connection.user,
        "connection_details": lambda channel: connection_details(channel.connection),
        "state": lambda channel: _state(channel.connection),
        "consumer_count": lambda channel: len(channel.consumers),
        "confirm": lambda channel: channel.confirms,
        "transactional": lambda channel: channel.transaction is not None,
        "prefetch_count": lambda channel: channel.prefetch,
        "global_prefetch_count": lambda channel: channel.shared.most or 0,
        "messages_unacknowledged": lambda channel: len(channel.unacked),
        "messages_unconfirmed": unconfirmed,
        "messages_uncommitted": lambda channel: uncommitted(channel)[0],
        "acks_uncommitted": lambda channel: uncommitted(channel)[1],
        "message_stats": stats,
    }


# -- consumers


def consumer_fields(shown: Shown) -> Fields[Consumer]:
    """How a consumer is shown."""

    def timeout(consumer: Consumer) -> int:
        own = consumer.settings.timeout
        return shown.profile.consumer_timeout if own is None else own

    return {
        "consumer_tag": lambda consumer: consumer.tag,
        "queue": lambda consumer: {
            "name": consumer.queue.name,
            "vhost": consumer.queue.declaration.vhost,
        },
        "ack_required": lambda consumer: not consumer.no_ack,
        "active": lambda consumer: consumer.active,
        "activity_status": lambda consumer: "up" if consumer.active else "waiting",
        "exclusive": lambda consumer: consumer.exclusive,
        "prefetch_count": lambda consumer: consumer.prefetch,
        "arguments": lambda consumer: as_json(consumer.arguments),
        "consumer_timeout": timeout,
        "channel_details": lambda consumer: {
            "name": _name(consumer.channel),
            "number": consumer.channel.number,
            "connection_name": consumer.channel.connection.address,
            "node": shown.node,
            "user": consumer.channel.connection.user,
            **_ends(consumer.channel.connection),
        },
    }


# -- what is asked


def _seen(asked: Asked) -> list[Connection]:
    """The connections that the user may see: its own, or with a tag all."""
    found = [each for vhost in asked.vhosts() for each in asked.broker.connections(vhost.name)]
    name = asked.login.name
    return [each for each in found if asked.login.has("monitoring") or each.user == name]


def _connections(asked: Asked) -> object:
    return paged(asked, _seen(asked), asked.shown.fields(connection_fields))


def _find(asked: Asked) -> Connection:
    for each in asked.broker.connections():
        if each.address == asked.names["connection"]:
            if each.user != asked.login.name and not asked.login.has("monitoring"):
                raise not_authorised("User not authorised to access object")
            return each
    raise not_found()


def _connection(asked: Asked) -> object:
    return detailed(asked, _find(asked), asked.shown.fields(connection_fields))


def _close_all(asked: Asked, found: Iterable[Connection]) -> None:
    reason = asked.headers.get("x-reason", "Closed via management plugin")
    for each in found:
        if each.user != asked.login.name:
            asked.login.ensure("administrator")
        asked.broker.close_connection(each.address, f"CONNECTION_FORCED - {reason}")


def _close(asked: Asked) -> None:
    _close_all(asked, [_find(asked)])


def _of_user(asked: Asked) -> list[Connection]:
    return [each for each in _seen(asked) if each.user == asked.names["user"]]


def _users_connections(asked: Asked) -> object:
    chosen: Mapping[str, Callable[[Connection], object]] = {
        name: get
        for name, get in asked.shown.fields(connection_fields).items()
        if name in {"name", "vhost", "user", "node"}
    }
    return listed(asked, _of_user(asked), chosen)


def _channels(asked: Asked) -> object:
    connections = [_find(asked)] if "connection" in asked.names else _seen(asked)
    found = [channel for each in connections for channel in each.channels]
    fields = asked.shown.fields(channel_fields)
    return (
        listed(asked, found, fields) if "connection" in asked.names else paged(asked, found, fields)
    )


def _sessions(asked: Asked) -> object:
    """Those of AMQP 1.0, which is not spoken here."""
    _find(asked)
    return []


def _channel(asked: Asked) -> object:
    for each in _seen(asked):
        for channel in each.channels:
            if _name(channel) == asked.names["channel"]:
                shown = detailed(asked, channel, asked.shown.fields(channel_fields))
                if "columns" in asked.query:
                    return shown
                consumers = [*channel.consumers.values()]
                details = listed(asked, consumers, asked.shown.fields(consumer_fields))
                return {**shown, "consumer_details": details, "publishes": [], "deliveries": []}
    raise not_found()


def _consumers(asked: Asked) -> object:
    found = [
        consumer
        for vhost in asked.vhosts()
        for queue in list(vhost.queues.values())
        for consumer in queue.consumers.all
    ]
    return listed(asked, found, asked.shown.fields(consumer_fields))


RESOURCES = (
    Resource("/connections", {"GET": _connections}),
    Resource("/vhosts/{vhost}/connections", {"GET": _connections}),
    Resource(
        "/connections/username/{user}",
        {"GET": _users_connections, "DELETE": lambda asked: _close_all(asked, _of_user(asked))},
    ),
    Resource("/connections/{connection}", {"GET": _connection, "DELETE": _close}),
    Resource("/connections/{connection}/channels", {"GET": _channels}),
    Resource("/connections/{connection}/sessions", {"GET": _sessions}),
    Resource("/channels", {"GET": _channels}),
    Resource("/vhosts/{vhost}/channels", {"GET": _channels}),
    Resource("/channels/{channel}", {"GET": _channel}),
    Resource("/consumers", {"GET": _consumers}),
    Resource("/consumers/{vhost}", {"GET": _consumers}),
)
