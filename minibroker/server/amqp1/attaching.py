"""What a client asks for when it attaches a link, and the answer.

Source: AMQP 1.0 part 2, 2.6.3, and part 3, 3.5; RabbitMQ documentation, "AMQP 1.0", "Stream
Filtering" and "Direct Reply-To".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from ...errors import AccessRefused, AMQPError, ConnectionForced
from ...model.direct_reply import is_reply_address
from ...wire.amqp1.records import Attach, Coordinator, Detach, Released, Source, Target, record_of
from ...wire.amqp1.values import Array, Symbol
from ...wire.properties import PSEUDO_QUEUE
from .addresses import MANAGEMENT, address_of, place_in, queue_in
from .conditions import INVALID_FIELD, NOT_IMPLEMENTED, Refusal, error_record
from .consumer import SETTLED, ConsumerLink
from .conversion import to_field
from .filters import Matches, choose_filters
from .management import RequestLink, ResponseLink
from .publisher import PublisherLink
from .session import LINKS, Link, Session

OUTCOMES = ("accepted", "rejected", "released", "modified")
VOLATILE = "rabbitmq:volatile-queue"
"""A dynamic source with this capability is a direct reply-to address."""
TEMPORARY = "temporary-queue"
"""A dynamic source or target with this one is a new queue, which goes with the link."""
PRIORITY = "rabbitmq:priority"
FIRST, SECOND = 0, 1
"""`rcv-settle-mode`: the receiver settles at once, or waits for the sender to do so."""


def attach(session: Session, asked: Attach) -> None:
    """Make the link that a client asks for, or refuse it. Raises what ends the whole session."""
    handle = asked.handle
    if handle is None or asked.name is None or asked.role is None:
        raise Refusal(INVALID_FIELD, "attach without a name, a handle or a role")
    if handle in session.links:
        raise Refusal("amqp:session:handle-in-use", f"handle {handle} has a link already")
    if handle >= LINKS:
        raise Refusal("amqp:resource-limit-exceeded", f"handle {handle} > handle-max {LINKS - 1}")
    session.left.discard(handle)
    answer = Attach(
        asked.name,
        handle,
        not asked.role,
        asked.snd_settle_mode,
        FIRST,
        properties=asked.properties,
    )
    try:
        link = _link(session, asked, answer)
    except ConnectionForced:
        raise
    except AMQPError as error:  # a link without an end is a refusal (2.6.3)
        session.say(Attach(asked.name, handle, not asked.role, initial_delivery_count=0))
        session.left.add(handle)
        session.say(Detach(handle, closed=True, error=error_record(error)))
        return
    session.links[handle] = link
    session.say(answer)
    link.renew()


def _link(session: Session, asked: Attach, answer: Attach) -> Link:
    """The link that is asked for; what it is like goes into `answer`. Raises AMQPError."""
    target, source = _end(asked.target, Target), _end(asked.source, Source)
    if isinstance(target, Coordinator):
        raise Refusal(NOT_IMPLEMENTED, "Transactions not supported")
    if asked.unsettled or asked.incomplete_unsettled:
        raise Refusal(NOT_IMPLEMENTED, "Link recovery not supported")
    if asked.rcv_settle_mode == SECOND and asked.snd_settle_mode != SETTLED:
        raise Refusal(NOT_IMPLEMENTED, "rcv-settle-mode second not supported")
    if not asked.role:
        answer.source, answer.target = source, target or Target()
        answer.max_message_size = session.model.max_message_size
        return _incoming(session, asked, answer.target)
    answer.source, answer.target = source or Source(), target
    answer.max_message_size, answer.initial_delivery_count = asked.max_message_size, 0
    if answer.source.address == MANAGEMENT:
        return ResponseLink(session, asked)
    link = _consumer(session, asked, answer.source)
    answer.snd_settle_mode = SETTLED if link.settled else 0
    return link


def _end(value: object, kind: type[Source | Target]) -> Any:
    if value is None:
        return None
    found = record_of(value)
    if isinstance(found, kind | Coordinator):
        return found
    raise Refusal(INVALID_FIELD, f"{kind.__name__.lower()} may not be {found}")


def _incoming(session: Session, asked: Attach, target: Target) -> Link:
    if target.dynamic:
        target.address = _temporary_queue(session, target)
    if target.address == MANAGEMENT:
        return RequestLink(session, asked)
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
    queue = None
    if is_reply_address(place.routing_key) and not place.exchange:
        model.declare_queue(place.routing_key, passive=True)
    elif not place.exchange:
        queue = model.vhost.declarations.queue(place.routing_key, model.connection)
    return PublisherLink(session, asked, place, queue, bool(target.dynamic))


def _consumer(session: Session, asked: Attach, source: Source) -> ConsumerLink:
    source.default_outcome = Released()
    source.outcomes = _outcomes(source)  # first: a refusal must not leave a consumer behind
    tag, model = str(asked.handle), session.model
    matches: tuple[Matches, ...] = ()
    if source.dynamic and VOLATILE in _capabilities(source):
        model.consume(PSEUDO_QUEUE, tag=tag, no_ack=True)
        assert model.reply is not None
        source.address = address_of(model.reply.name)
    else:
        if source.dynamic:
            source.address = _temporary_queue(session, source)
        queue = queue_in(source.address)
        found = model.vhost.queues.get(queue)
        is_stream = found is not None and found.kind == "stream"
        log = partial(session.log, "filter refused")  # the client only hears that it is not there
        filters = choose_filters(source.filter or {}, is_stream, model.vhost.wall, log)
        source.filter = filters.taken or None
        arguments, matches = filters.arguments, filters.matches
        priority = (asked.properties or {}).get(PRIORITY)
        if priority is not None:
            arguments["x-priority"] = to_field(priority)
        model.consume(queue, tag=tag, arguments=arguments, credited=True)
    return ConsumerLink(session, asked, model.consumers[tag], matches)


def _capabilities(end: Source | Target) -> Sequence[str]:
    found = end.capabilities or ()
    return (found,) if isinstance(found, str) else found


def _temporary_queue(session: Session, end: Source | Target) -> str:
    """The address of a new queue for a dynamic end. Raises Refusal if it asks for another kind."""
    if TEMPORARY not in _capabilities(end):
        raise Refusal(NOT_IMPLEMENTED, f"Dynamic {type(end).__name__.lower()} not supported: {end}")
    name = session.model.declare_queue(exclusive=True, auto_delete=isinstance(end, Source)).queue
    return address_of(name)


def _outcomes(source: Source) -> Array:
    known = Array(Symbol(f"amqp:{each}:list") for each in OUTCOMES)
    wanted = source.outcomes
    if wanted is None:
        return known
    asked = Array(map(Symbol, [wanted] if isinstance(wanted, str) else wanted))
    if other := [str(each) for each in asked if each not in known]:
        raise Refusal(NOT_IMPLEMENTED, f"Outcomes not supported: {', '.join(other)}")
    return asked
