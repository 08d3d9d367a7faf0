"""Handles `attach`: validates the request, creates the link and sends the reply.

Source: AMQP 1.0 part 2, 2.6.3, and part 3, 3.5; RabbitMQ documentation, "AMQP 1.0", "Stream
Filtering" and "Direct Reply-To".
"""

from __future__ import annotations

from functools import partial
from typing import Any

from ...errors import AccessRefused, AMQPError, ConnectionForced, FrameInvalid, InternalError
from ...model.access import AnswerPending
from ...model.direct_reply import is_reply_address
from ...model.queues import BaseQueue
from ...wire.amqp1.records import Attach, Coordinator, Detach, Released, Source, Target, record_of
from ...wire.amqp1.values import Array, Described, Symbol
from ...wire.properties import PSEUDO_QUEUE
from .addresses import MANAGEMENT, address_of, find_queue, parse_queue_address, parse_target_address
from .conditions import INVALID_FIELD, NOT_IMPLEMENTED, ConditionError, error_record
from .consumer import ConsumerLink
from .filters import choose_filters
from .management import RequestLink, ResponseLink
from .publisher import PublisherLink
from .session import MAX_LINKS, SETTLED, UNSETTLED, Link, Session

OUTCOMES = ("accepted", "rejected", "released", "modified")
VOLATILE = "rabbitmq:volatile-queue"
"""The capability with which a dynamic source requests a direct reply-to address."""
TEMPORARY = "temporary-queue"
"""The capability with which a dynamic terminus requests a queue that is deleted with the link."""
LINK_DETACH = "link-detach"
NODE_PROPERTIES = {
    Symbol("lifetime-policy"): Described(Symbol("amqp:delete-on-close:list"), []),
    Symbol("supported-dist-modes"): Array([Symbol("move")]),
}
"""The `dynamic-node-properties` reported for a dynamic source or target."""
STREAM_CAPABILITIES = Array(map(Symbol, ("AMQP_FILTEX_PROP_V1_0", "AMQP_FILTEX_SQL_V1_0")))
"""The capabilities offered on a link that consumes from a stream: filter expressions."""
PRIORITY = "rabbitmq:priority"
FIRST, SECOND = 0, 1
"""`rcv-settle-mode`: the receiver settles immediately, or only after the sender has settled."""


def attach(session: Session, request: Attach) -> None:
    """Create the requested link, or reject it by attaching and immediately detaching it.

    Raises `AMQPError` only for errors that end the whole session.
    """
    handle = request.handle
    if handle is None or request.name is None or request.role is None:
        raise ConditionError(INVALID_FIELD, "attach requires a name, a handle and a role")
    if handle in session.links:
        raise ConditionError("amqp:session:handle-in-use", f"handle {handle} is already in use")
    if handle >= MAX_LINKS:
        raise FrameInvalid(f"handle {handle} > handle-max {MAX_LINKS - 1}")
    session.detached_handles.discard(handle)
    answer = Attach(request.name, handle, not request.role, request.snd_settle_mode, FIRST)
    answer.source, answer.target = request.source, request.target
    if request.role:
        answer.max_message_size, answer.initial_delivery_count = request.max_message_size, 0
    else:
        answer.max_message_size = session.model.max_message_size
    try:
        link = _create_link(session, request, answer)
    except ConnectionForced:
        raise
    except AMQPError as error:  # a null terminus signals the rejection (2.6.3)
        session.model.connection._record_error("channel", error)
        setattr(answer, "source" if request.role else "target", None)
        session.send_record(answer)
        session.detached_handles.add(handle)
        session.send_record(Detach(handle, closed=True, error=error_record(error)))
        return
    session.links[handle] = link
    session.send_record(answer)
    link.renew_credit()


def _create_link(session: Session, request: Attach, answer: Attach) -> Link:
    """Create the requested link and record its settings in `answer`. Raises `AMQPError`."""
    target, source = _terminus(request.target, Target), _terminus(request.source, Source)
    if isinstance(target, Coordinator):
        raise ConditionError(NOT_IMPLEMENTED, "Transactions not supported")
    if request.unsettled or request.incomplete_unsettled:
        raise ConditionError(NOT_IMPLEMENTED, "Link recovery not supported")
    if request.rcv_settle_mode == SECOND and request.snd_settle_mode != SETTLED:
        raise ConditionError(NOT_IMPLEMENTED, "rcv-settle-mode second not supported")
    terminus = (source or Source()) if request.role else (target or Target())
    setattr(answer, "source" if request.role else "target", terminus)
    if terminus.address == MANAGEMENT and not terminus.dynamic:
        answer.snd_settle_mode, answer.properties = SETTLED, request.properties
        return (ResponseLink if request.role else RequestLink)(session, request)
    outcomes = _outcomes(source or Source())
    dynamic_queue = _create_dynamic_node(session, request, terminus) if terminus.dynamic else None
    try:
        if isinstance(terminus, Source):
            terminus.default_outcome, terminus.outcomes = Released(), outcomes
            link: Link = _consumer(session, request, answer, dynamic_queue)
        else:
            link = _publisher(session, request, terminus)
    except AMQPError:
        session.delete_dynamic(dynamic_queue)
        raise
    except AnswerPending:
        session.pending_node = dynamic_queue
        raise
    link.dynamic_queue = dynamic_queue
    return link


def _terminus(value: object, kind: type[Source | Target]) -> Any:
    if value is None:
        return None
    found = record_of(value)
    if isinstance(found, kind) or (kind is Target and isinstance(found, Coordinator)):
        return found
    raise ConditionError(INVALID_FIELD, f"invalid {kind.__name__.lower()}: {found}")


def _publisher(session: Session, request: Attach, target: Target) -> Link:
    if target.address is None:
        return PublisherLink(session, request)
    if not isinstance(target.address, str):
        raise ConditionError(INVALID_FIELD, f"bad address {target.address!r:.300}")
    destination, model = parse_target_address(target.address), session.model
    model.connection.access.check("write", "exchange", destination.exchange)
    if model.vhost.declarations.exchange(destination.exchange).internal:
        raise AccessRefused(
            f"forbidden to publish to internal exchange '{destination.exchange}' in vhost "
            f"'{model.vhost.name}'"
        )
    if destination.exchange:
        return PublisherLink(session, request, destination)
    if is_reply_address(destination.routing_key):
        model.declare_queue(destination.routing_key, passive=True)
        return PublisherLink(session, request, destination)
    return PublisherLink(
        session, request, destination, find_queue(model.vhost, destination.routing_key)
    )


def _consumer(
    session: Session, request: Attach, answer: Attach, dynamic_queue: BaseQueue | None
) -> Link:
    tag, model, source = str(request.handle), session.model, answer.source
    answer.snd_settle_mode = SETTLED if request.snd_settle_mode == SETTLED else UNSETTLED
    if (
        dynamic_queue is not None and not dynamic_queue.stores_messages
    ):  # a direct reply-to address already has its consumer
        return ConsumerLink(session, request, model.consumers[tag])
    name = parse_queue_address(source.address)
    model.connection.access.check("read", "queue", name)
    is_stream = find_queue(model.vhost, name).kind == "stream"
    answer.offered_capabilities = STREAM_CAPABILITIES if is_stream else None
    log = partial(session.log, "filter refused")  # the client only sees the filter omitted
    filters = choose_filters(source.filter or {}, is_stream, model.vhost.wall_clock, log)
    source.filter, arguments = filters.accepted or None, filters.arguments
    priority = (request.properties or {}).get(PRIORITY)
    if type(priority) is int:  # RabbitMQ ignores integers of any other width
        arguments["x-priority"] = priority
    try:
        model.consume(name, tag=tag, arguments=arguments, credited=True)
    except InternalError as error:  # RabbitMQ's 0-9-1 reply code for an invalid stream offset
        raise ConditionError(INVALID_FIELD, str(error)) from None
    return ConsumerLink(session, request, model.consumers[tag], filters.matches)


def _create_dynamic_node(session: Session, request: Attach, terminus: Source | Target) -> BaseQueue:
    """Create a temporary queue or direct reply-to address, and set it as the terminus address.

    Raises `AMQPError` if the terminus requests neither.
    """
    model = session.model
    kinds = (
        terminus.capabilities
        if terminus.address is None and isinstance(terminus.capabilities, Array)
        else ()
    )
    expires_with_link = (
        terminus.expiry_policy == LINK_DETACH and not terminus.durable and not terminus.timeout
    )
    queue: BaseQueue | None
    if (
        VOLATILE in kinds
        and request.role
        and expires_with_link
        and request.snd_settle_mode == SETTLED
    ):
        model.consume(PSEUDO_QUEUE, tag=str(request.handle), no_ack=True)
        queue, model._reply_queue = (
            model._reply_queue,
            None,
        )  # a channel has one reply address; a session, many
        assert queue is not None
    elif TEMPORARY in kinds:
        queue, session.pending_node = session.pending_node, None
        if queue is None:
            queue = model.vhost.queues[model.declare_queue(durable=True, exclusive=True).queue]
    else:
        raise ConditionError(
            NOT_IMPLEMENTED,
            f"Dynamic {type(terminus).__name__.lower()} not supported: it must have no address, "
            f"and its capabilities array must contain '{TEMPORARY}', or '{VOLATILE}' with "
            f"expiry policy '{LINK_DETACH}' and snd-settle-mode 'settled'",
        )
    terminus.address, terminus.dynamic_node_properties = address_of(queue.name), NODE_PROPERTIES
    terminus.durable, terminus.expiry_policy, terminus.timeout = 0, LINK_DETACH, 0
    return queue


def _outcomes(source: Source) -> Array:
    known = Array(Symbol(f"amqp:{each}:list") for each in OUTCOMES)
    request = known if source.outcomes is None else source.outcomes
    if not isinstance(request, Array) or any(each not in known for each in request):
        raise ConditionError(NOT_IMPLEMENTED, f"Outcomes not supported: {request!r:.300}")
    return request
