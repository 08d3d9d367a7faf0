"""`/api/connections`, `/api/channels` and `/api/consumers`, including closing connections."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any

from ...errors import ConnectionForced
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.queues import Consumer
from ...model.statistics import channel_counts
from ...model.vhost import VHost
from ...server.protocol import ServerConnection, server_connection_of
from ...server.sasl import Peer
from ..errors import not_authorised, not_found, or_not_found
from ..lists import detailed, listed, paged
from ..node import Node
from ..permissions import MANAGEMENT, MONITORED_VHOSTS, Permission
from ..request import ApiRequest, Resource
from ..to_json import OMITTED, Fields, Row, as_json, row_of

SHORT_NAMES = {
    "commonName": "CN",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "countryName": "C",
    "stateOrProvinceName": "ST",
    "localityName": "L",
}
"""Abbreviations of the attributes in a certificate's distinguished name."""

# -- Connections


def connection_fields(node: Node) -> Fields[Connection]:
    """Return the fields of a connection. Socket details are omitted for in-process connections."""

    def served(
        get: Callable[[ServerConnection], object], without: object = OMITTED
    ) -> Callable[[Connection], Any]:
        return lambda found: (
            without if (client := server_connection_of(found)) is None else get(client)
        )

    def octets(name: str, get: Callable[[ServerConnection], int]) -> Fields[Connection]:
        return node.with_rates(lambda found: found._address, {name: served(get)})

    return {
        "name": lambda found: found._address,
        "node": lambda _: node.name,
        "vhost": lambda found: found.vhost.name,
        "user": lambda found: found.user,
        "user_who_performed_action": lambda found: found.user,
        "protocol": served(lambda it: it.protocol, "Direct 0-9-1"),
        "type": served(lambda _: "network", "direct"),
        "state": _state,
        "connected_at": lambda found: found._opened_at,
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
            lambda it: it.client_properties.get("connection_name", OMITTED)
        ),
        "auth_mechanism": served(lambda it: it.peer.mechanism),
        "ssl": served(lambda it: it.peer.cipher is not None, False),
        "ssl_cipher": served(lambda it: it.peer.cipher and it.peer.cipher[0], None),
        "ssl_protocol": served(lambda it: it.peer.cipher and it.peer.cipher[1], None),
        "ssl_hash": lambda _: None,
        "ssl_key_exchange": lambda _: None,
        "peer_cert_subject": served(lambda it: _distinguished_name(it.peer, "subject"), None),
        "peer_cert_issuer": served(lambda it: _distinguished_name(it.peer, "issuer"), None),
        "peer_cert_validity": served(lambda it: _validity(it.peer), None),
        **octets("recv_oct", lambda it: it.peer.received),
        "recv_cnt": served(lambda it: it.peer.reads),
        **octets("send_oct", lambda it: it.peer.sent),
        "send_cnt": served(lambda it: it.peer.writes),
        "send_pend": lambda found: len(found.delivery_queue),
    }


def _state(connection: Connection) -> str:
    if not connection.vhost.flow_control.blocked:
        return "running"
    client = server_connection_of(connection)
    return "blocked" if client is None or not client.reading else "blocking"


def _distinguished_name(peer: Peer, field: str) -> str | None:
    """Format a certificate's subject or issuer, such as `CN=guest,O=Example` (RFC 4514)."""
    names = None if peer.certificate is None else peer.certificate.get(field)
    if not isinstance(names, tuple):
        return None
    pairs = [pair for each in reversed(names) for pair in each]
    return ",".join(f"{SHORT_NAMES.get(name, name)}={value}" for name, value in pairs)


def _validity(peer: Peer) -> str | None:
    if peer.certificate is None:
        return None
    return f"{peer.certificate.get('notBefore')} - {peer.certificate.get('notAfter')}"


def connection_details(connection: Connection) -> Row:
    """Return the summary of a connection that is embedded in channel and queue rows."""
    client = server_connection_of(connection)
    address = None if client is None else client.peer.address
    host, port = address or ("", 0)
    return {"name": connection._address, "peer_host": host, "peer_port": port}


def connections_of(vhosts: Iterable[VHost]) -> list[Connection]:
    """Return each virtual host's connections in opening order, except internal management ones."""
    found: list[Connection] = []
    for vhost in vhosts:
        with vhost.lock:
            found += sorted(vhost.connections, key=attrgetter("number"))
    return [each for each in found if each._listed]


def _visible(request: ApiRequest) -> list[Connection]:
    """Return the user's own connections, or all if the user has the `monitoring` tag."""
    found, login = connections_of(request.vhosts()), request.login
    return [each for each in found if login.has("monitoring") or each.user == login.name]


def _find(request: ApiRequest) -> Connection:
    for each in request.broker.connections():
        if each._address == request.names["connection"]:
            return each
    raise not_found()


def _selected(request: ApiRequest) -> list[Connection]:
    """Return the connection that the path names, or the connections of its user."""
    if "connection" in request.names:
        return [_find(request)]
    return [each for each in _visible(request) if each.user == request.names["user"]]


def _ensure_may_see(request: ApiRequest) -> None:
    login = request.login
    if "user" in request.names:
        if request.names["user"] != login.name:
            login.ensure("monitoring")
    elif _find(request).user != login.name and not login.has("monitoring"):
        raise not_authorised("User not authorised to access object")


def _ensure_may_close(request: ApiRequest) -> None:
    _ensure_may_see(request)
    if any(each.user != request.login.name for each in _selected(request)):
        request.login.ensure("administrator")


def _connections(request: ApiRequest) -> object:
    return paged(request, _visible(request), connection_fields(request.node))


def _connection(request: ApiRequest) -> object:
    return detailed(request, _find(request), connection_fields(request.node))


def _connections_of_user(request: ApiRequest) -> object:
    fields = connection_fields(request.node)
    chosen = {name: fields[name] for name in ("name", "node", "vhost", "user")}
    return listed(request, _selected(request), chosen)


def _close(request: ApiRequest) -> None:
    reason = request.headers.get("x-reason", "Closed via management plugin")
    login = request.login  # another user may have connected since the permission was checked
    found = [it for it in _selected(request) if it.user == login.name or login.has("administrator")]
    request.broker._model.close_connections(found, ConnectionForced(reason))


# -- Channels


def channel_name(channel: Channel) -> str:
    """Return a channel's display name: the connection's name and the channel number."""
    return f"{channel.connection._address} ({channel.number})"


def channel_fields(node: Node) -> Fields[Channel]:
    """Return the fields of a channel."""
    return {
        "name": channel_name,
        "number": lambda channel: channel.number,
        "node": lambda _: node.name,
        "vhost": lambda channel: channel.vhost.name,
        "user": lambda channel: channel.connection.user,
        "user_who_performed_action": lambda channel: channel.connection.user,
        "connection_details": lambda channel: connection_details(channel.connection),
        "state": lambda channel: _state(channel.connection),
        "consumer_count": lambda channel: len(channel.consumers),
        "confirm": lambda channel: channel._confirm_mode,
        "transactional": lambda channel: channel._transaction is not None,
        "prefetch_count": lambda channel: channel._prefetch,
        "global_prefetch_count": lambda channel: channel.global_prefetch.limit or 0,
        "messages_unacknowledged": lambda channel: len(channel._unacked),
        "messages_unconfirmed": _unconfirmed,
        "messages_uncommitted": lambda channel: _uncommitted(channel)[0],
        "acks_uncommitted": lambda channel: _uncommitted(channel)[1],
        "message_stats": lambda channel: node.message_stats(
            channel_name(channel), channel_counts(channel)
        ),
    }


def _unconfirmed(channel: Channel) -> int:
    """Return 1 if any confirms are waiting for the next commit, otherwise 0 (a lower bound)."""
    return int(channel.journal is not None and channel in channel.journal.confirms)


def _uncommitted(channel: Channel) -> tuple[int, int]:
    """Return the numbers of messages and acks in the channel's open transaction."""
    transaction = channel._transaction
    if transaction is None:
        return 0, 0
    return len(transaction.published), sum(len(each.entries) for each in transaction.settled)


def channels_of(connections: Iterable[Connection]) -> list[Channel]:
    """Return all channels of the given connections."""
    return [channel for each in connections for channel in each.channels]


def _channels(request: ApiRequest) -> object:
    fields = channel_fields(request.node)
    if "connection" in request.names:
        return listed(request, channels_of([_find(request)]), fields)
    return paged(request, channels_of(_visible(request)), fields)


def _channel(request: ApiRequest) -> object:
    name, channels = request.names["channel"], channels_of(_visible(request))
    channel = or_not_found(next((each for each in channels if channel_name(each) == name), None))
    consumers = consumer_fields(request.node)
    more: Fields[Channel] = {
        "consumer_details": lambda it: [row_of(consumers, each) for each in it.consumers.values()],
        "publishes": lambda _: [],
        "deliveries": lambda _: [],
    }
    return detailed(request, channel, {**channel_fields(request.node), **more})


# -- Consumers


def consumer_fields(node: Node) -> Fields[Consumer]:
    """Return the fields of a consumer."""

    def timeout(consumer: Consumer) -> int:
        own = consumer.settings.timeout
        return node.broker.profile.consumer_timeout if own is None else own

    return {
        "consumer_tag": lambda consumer: consumer.tag,
        "queue": lambda consumer: {
            "name": consumer.queue.name,
            "vhost": consumer.queue.declaration.vhost,
        },
        "ack_required": lambda consumer: not consumer.no_ack,
        "active": lambda consumer: consumer.active,
        "activity_status": _activity,
        "exclusive": lambda consumer: consumer.exclusive,
        "prefetch_count": lambda consumer: consumer.prefetch,
        "arguments": lambda consumer: as_json(consumer.arguments),
        "consumer_timeout": timeout,
        "channel_details": lambda consumer: {
            **connection_details(consumer.channel.connection),
            "name": channel_name(consumer.channel),
            "number": consumer.channel.number,
            "connection_name": consumer.channel.connection._address,
            "node": node.name,
            "user": consumer.channel.connection.user,
        },
    }


def _activity(consumer: Consumer) -> str:
    if not consumer.queue.settings.single_active_consumer:
        return "up"
    return "single_active" if consumer.active else "waiting"


def _consumers(request: ApiRequest) -> object:
    queues = [queue for vhost in request.vhosts() for queue in list(vhost.queues.values())]
    found = [consumer for queue in queues for consumer in queue.consumers.all]
    return listed(request, found, consumer_fields(request.node))


SEE = Permission("management", sees_all="monitoring", check=_ensure_may_see)
CLOSE = Permission("management", sees_all="monitoring", check=_ensure_may_close)
RESOURCES = (
    Resource("/connections", {"GET": _connections}, MONITORED_VHOSTS),
    Resource("/vhosts/{vhost}/connections", {"GET": _connections}, MANAGEMENT),
    Resource("/connections/username/{user}", {"GET": _connections_of_user}, SEE),
    Resource("/connections/username/{user}", {"DELETE": _close}, CLOSE),
    Resource("/connections/{connection}", {"GET": _connection}, SEE),
    Resource("/connections/{connection}", {"DELETE": _close}, CLOSE),
    Resource("/connections/{connection}/channels", {"GET": _channels}, SEE),
    # AMQP 1.0 sessions are not reported.
    Resource("/connections/{connection}/sessions", {"GET": lambda _: []}, SEE),
    Resource("/channels", {"GET": _channels}, MONITORED_VHOSTS),
    Resource("/vhosts/{vhost}/channels", {"GET": _channels}, MANAGEMENT),
    Resource("/channels/{channel}", {"GET": _channel}, MONITORED_VHOSTS),
    Resource("/consumers", {"GET": _consumers}, MONITORED_VHOSTS),
    Resource("/consumers/{vhost}", {"GET": _consumers}, MONITORED_VHOSTS),
)
