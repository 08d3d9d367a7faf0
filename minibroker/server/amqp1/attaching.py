"""Handles `attach`: validates the request, creates the link and sends the reply.

Source: AMQP 1.0 part 2, 2.6.3, and part 3, 3.5; RabbitMQ documentation, "AMQP 1.0", "Stream
Filtering" and "Direct Reply-To".
"""

from __future__ import annotations

from functools import partial
from typing import Any

from ...errors import AccessRefused, AMQPError, ConnectionForced, FrameInvalid
from ...model.direct_reply import is_reply_address
from ...model.queues import BaseQueue
from ...wire.amqp1.records import Attach, Coordinator, Detach, Released, Source, Target, record_of
from ...wire.amqp1.values import Array, Described, Symbol
from ...wire.properties import PSEUDO_QUEUE
from .addresses import MANAGEMENT, address_of, place_in, queue_in, queue_named
from .conditions import INVALID_FIELD, NOT_IMPLEMENTED, Refusal, error_record
from .consumer import ConsumerLink
from .filters import choose_filters
from .management import RequestLink, ResponseLink
from .publisher import PublisherLink
from .session import LINKS, SETTLED, UNSETTLED, Link, Session

OUTCOMES = ("accepted", "rejected", "released", "modified")
VOLATILE = "rabbitmq:volatile-queue"
"""The capability with which a dynamic source requests a direct reply-to address."""
TEMPORARY = "temporary-queue"
"""The capability with which a dynamic terminus requests a queue that is deleted with the link."""
WITH_THE_LINK = "link-detach"
NODE_PROPERTIES = {
    Symbol("lifetime-policy"): Described(Symbol("amqp:delete-on-close:list"), []),
    Symbol("supported-dist-modes"): Array([Symbol("move")]),
}
"""The `dynamic-node-properties` reported for a dynamic source or target."""
OF_STREAMS = Array(map(Symbol, ("AMQP_FILTEX_PROP_V1_0", "AMQP_FILTEX_SQL_V1_0")))
"""The capabilities offered on a link that consumes from a stream: filter expressions."""
PRIORITY = "rabbitmq:priority"
FIRST, SECOND = 0, 1
"""`rcv-settle-mode`: the receiver settles immediately, or only after the sender has settled."""


def attach(session: Session, asked: Attach) -> None:
    """Create the requested link, or reject it by attaching and immediately detaching it.

    Raises `AMQPError` only for errors that end the whole session.
    """
    handle = asked.handle
    if handle is None or asked.name is None or asked.role is None:
        raise Refusal(INVALID_FIELD, "attach requires a name, a handle and a role")
    if handle in session.links:
        raise Refusal("amqp:session:handle-in-use", f"handle {handle} is already in use")
    if handle >= LINKS:
        raise FrameInvalid(f"handle {handle} > handle-max {LINKS - 1}")
    session.left.discard(handle)
    answer = Attach(asked.name, handle, not asked.role, asked.snd_settle_mode, FIRST)
    answer.source, answer.target = asked.source, asked.target
    if asked.role:
        answer.max_message_size, answer.initial_delivery_count = asked.max_message_size, 0
    else:
        answer.max_message_size = session.model.max_message_size
    try:
        link = _link(session, asked, answer)
    except ConnectionForced:
        raise
    except AMQPError as error:  # a null terminus signals the rejection (2.6.3)
        setattr(answer, "source" if asked.role else "target", None)
        session.say(answer)
        session.left.add(handle)
        session.say(Detach(handle, closed=True, error=error_record(error)))
        return
    session.links[handle] = link
    session.say(answer)
    link.renew()


def _link(session: Session, asked: Attach, answer: Attach) -> Link:
    """Create the requested link and record its settings in `answer`. Raises `AMQPError`."""
    target, source = _end(asked.target, Target), _end(asked.source, Source)
    if isinstance(target, Coordinator):
        raise Refusal(NOT_IMPLEMENTED, "Transactions not supported")
    if asked.unsettled or asked.incomplete_unsettled:
        raise Refusal(NOT_IMPLEMENTED, "Link recovery not supported")
    if asked.rcv_settle_mode == SECOND and asked.snd_settle_mode != SETTLED:
        raise Refusal(NOT_IMPLEMENTED, "rcv-settle-mode second not supported")
    end = (source or Source()) if asked.role else (target or Target())
    setattr(answer, "source" if asked.role else "target", end)
    if end.address == MANAGEMENT and not end.dynamic:
        answer.snd_settle_mode, answer.properties = SETTLED, asked.properties
        return (ResponseLink if asked.role else RequestLink)(session, asked)
    outcomes = _outcomes(source or Source())
    own = _dynamic(session, asked, end) if end.dynamic else None
    try:
        if isinstance(end, Source):
            end.default_outcome, end.outcomes = Released(), outcomes
            link: Link = _consumer(session, asked, answer, own)
        else:
            link = _publisher(session, asked, end)
    except AMQPError:
        session.delete_dynamic(own)
        raise
    link.own_queue = own
    return link


def _end(value: object, kind: type[Source | Target]) -> Any:
    if value is None:
        return None
    found = record_of(value)
    if isinstance(found, kind | Coordinator):
        return found
    raise Refusal(INVALID_FIELD, f"invalid {kind.__name__.lower()}: {found}")


def _publisher(session: Session, asked: Attach, target: Target) -> Link:
    if target.address is None:
        return PublisherLink(session, asked)
    if not isinstance(target.address, str):
        raise Refusal(INVALID_FIELD, f"bad address {target.address!r:.300}")
    place, model = place_in(target.address), session.model
    model.connection.access.check("write", "exchange", place.exchange)
    if model.vhost.declarations.exchange(place.exchange).internal:
        raise AccessRefused(
            f"forbidden to publish to internal exchange '{place.exchange}' in vhost "
            f"'{model.vhost.name}'"
        )
    if place.exchange:
        return PublisherLink(session, asked, place)
    if is_reply_address(place.routing_key):
        model.declare_queue(place.routing_key, passive=True)
        return PublisherLink(session, asked, place)
    return PublisherLink(session, asked, place, queue_named(model.vhost, place.routing_key))


def _consumer(session: Session, asked: Attach, answer: Attach, own: BaseQueue | None) -> Link:
    tag, model, source = str(asked.handle), session.model, answer.source
    answer.snd_settle_mode = SETTLED if asked.snd_settle_mode == SETTLED else UNSETTLED
    if (
        own is not None and not own.stores_messages
    ):  # a direct reply-to address already has its consumer
        return ConsumerLink(session, asked, model.consumers[tag])
    name = queue_in(source.address)
    model.connection.access.check("read", "queue", name)
    is_stream = queue_named(model.vhost, name).kind == "stream"
    answer.offered_capabilities = OF_STREAMS if is_stream else None
    log = partial(session.log, "filter refused")  # the client only sees the filter omitted
    filters = choose_filters(source.filter or {}, is_stream, model.vhost.wall_clock, log)
    source.filter, arguments = filters.taken or None, filters.arguments
    priority = (asked.properties or {}).get(PRIORITY)
    if type(priority) is int:  # RabbitMQ ignores integers of any other width
        arguments["x-priority"] = priority
    model.consume(name, tag=tag, arguments=arguments, credited=True)
    return ConsumerLink(session, asked, model.consumers[tag], filters.matches)


def _dynamic(session: Session, asked: Attach, end: Source | Target) -> BaseQueue:
    """Create a temporary queue or direct reply-to address, and set it as the terminus address.

    Raises `AMQPError` if the terminus requests neither.
    """
    model = session.model
    kinds = end.capabilities if end.address is None and isinstance(end.capabilities, Array) else ()
    is_fleeting = end.expiry_policy == WITH_THE_LINK and not end.durable and not end.timeout
    queue: BaseQueue | None
    if VOLATILE in kinds and asked.role and is_fleeting and asked.snd_settle_mode == SETTLED:
        model.consume(PSEUDO_QUEUE, tag=str(asked.handle), no_ack=True)
        queue, model.reply_queue = (
            model.reply_queue,
            None,
        )  # a channel has one reply address; a session, many
        assert queue is not None
    elif TEMPORARY in kinds:
        queue = model.vhost.queues[model.declare_queue(durable=True, exclusive=True).queue]
    else:
        raise Refusal(
            NOT_IMPLEMENTED,
            f"Dynamic {type(end).__name__.lower()} not supported: it must have no address, "
            f"and its capabilities array must contain '{TEMPORARY}', or '{VOLATILE}' with "
            f"expiry policy '{WITH_THE_LINK}' and snd-settle-mode 'settled'",
        )
    end.address, end.dynamic_node_properties = address_of(queue.name), NODE_PROPERTIES
    end.durable, end.expiry_policy, end.timeout = 0, WITH_THE_LINK, 0
    return queue


def _outcomes(source: Source) -> Array:
    known = Array(Symbol(f"amqp:{each}:list") for each in OUTCOMES)
    asked = known if source.outcomes is None else source.outcomes
    if not isinstance(asked, Array) or any(each not in known for each in asked):
        raise Refusal(NOT_IMPLEMENTED, f"Outcomes not supported: {asked!r:.300}")
    return asked
