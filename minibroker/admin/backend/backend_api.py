"""The requests of the commands, handled on a backend with the HTTP API's bodies and responses."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from minibroker_client import exceptions
from minibroker_client.backends.core.queue import BackendQueue
from minibroker_client.backends.core.scan import BATCH_SIZE, Scan, ready_range
from minibroker_client.backends.core.stored_queue import BackendEntry
from minibroker_client.transport.base import Listener, Returned

from ... import errors
from ...common.advice import UsageWarning
from ...management.errors import ApiError
from ...management.from_json import JsonObject
from ...management.message_filter import MessageFilter
from ...management.message_rows import RowFormat
from ...management.publishing import payload_of
from ...management.request import DEFAULT_EXCHANGE
from ...management.routes.messages import peeked_row, properties_of
from ...management.to_json import Row, as_json
from ...model.contents import PeekedMessage
from ...model.exchanges.delayed import DelayedExchange, with_delay_negated
from ...model.message import Message, build_message
from ...model.origin import origin_of
from ..api import Api, RequestRejected, Unreachable
from .jobs import JOB_ACTIONS
from .moving import move, requeue
from .session import NAMESPACE_HINT, Reports, Session


class BackendApi(Api):
    """Stands in for a broker's HTTP API. Each request has its own client connection."""

    is_backend = True
    missing_queue_text = (
        "queue {name!r} does not exist, so the message was dropped; " + NAMESPACE_HINT
    )
    no_route_text = (
        "exchange {exchange!r} has no route to a queue for routing key {name!r}, so the message "
        "was dropped"
    )

    def __init__(self, url: str, options: Mapping[str, str], reports: Reports) -> None:
        """Store the URL and the transport options, whose values are text."""
        self._url, self._options, self._reports = url, options, reports

    @contextmanager
    def _session(self, **defaults: str) -> Iterator[Session]:
        with (
            _command_errors(self._reports),
            closing(Session(self._url, defaults | dict(self._options), self._reports)) as session,
        ):
            yield session

    def request(self, method: str, *names: str, body: Any = None, **_: Any) -> Any:
        """Handle the request of a command. Raises the errors of `Api.request`."""
        # A job command finds nothing in new tables, so a wrong URL or prefix must not create any.
        defaults = {"create": "false"} if method == "POST" and names[-1] in JOB_ACTIONS else {}
        with self._session(**defaults) as session:
            if method == "GET":
                return _list_queues(session)
            name, action = names[2:]
            return ACTIONS[action](session, name, dict(body or {}))

    def max_body_size(self, other_bytes: int) -> int:
        """Return the size of the largest body that the backend accepts."""
        with self._session() as session:
            return session.backend.driver.features.max_message_size


@contextmanager
def _command_errors(reports: Reports) -> Iterator[None]:
    """Convert the client's errors to those of `Api`, and each warning to a notice."""
    try:
        with warnings.catch_warnings(action="always", category=UsageWarning):
            warnings.showwarning = lambda message, *_, **__: reports.notice(message)
            yield
    except ImportError as error:
        raise Unreachable(str(error)) from None
    except (exceptions.ConnectionException, errors.ConnectionException) as error:
        raise Unreachable(f"the connection to the backend failed: {_reason(error)}") from None
    except (exceptions.MiniBrokerClientError, errors.MiniBrokerError, ApiError) as error:
        raise RequestRejected(_reason(error)) from None
    except KeyboardInterrupt:
        raise RequestRejected("interrupted") from None


def _reason(error: Exception) -> str:
    """Return an error's text without its AMQP method and reply code."""
    reply = error.reply_text if isinstance(error, exceptions.AMQPError | errors.AMQPError) else ""
    text = reply or str(error)
    code, _, rest = text.partition(" - ")
    return rest if rest and code.isupper() else text


def _list_queues(session: Session) -> list[Row]:
    for name in session.options.get("predefined_queues") or ():
        session.find(name)
    if session.backend.kombu.uses_envelope:
        session.notice(
            "queues that only Kombu programs have declared are not listed, but work by name"
        )
    queues = [each for _, each in sorted(session.vhost.queues.items())]
    if not queues and not session.has_declarations:
        raise RequestRejected("queues cannot be listed with create=false: none are declared")
    if not queues and not session.backend.kombu.is_active:
        session.notice(f"no queues are declared; {NAMESPACE_HINT}")
    return [_queue_row(session, queue) for queue in queues if isinstance(queue, BackendQueue)]


def _queue_row(session: Session, queue: BackendQueue) -> Row:
    declaration = queue.declaration
    low = high = None
    try:
        low, high = ready_range(queue)
    except errors.ChannelException as error:
        session.notice(f"cannot count the messages of queue {queue.name!r}: {error.__cause__}")
    return {
        "name": queue.name,
        "vhost": "/",
        "type": queue.settings.kind,
        "durable": declaration.durable,
        "exclusive": declaration.exclusive,
        "auto_delete": declaration.auto_delete,
        "arguments": as_json(declaration.arguments),
        "messages_ready": low if low == high else None,
        **({} if low == high else {"messages_ready_range": [low, high]}),
        "messages_unacknowledged": None,
        "messages": None,
        "consumers": None,
    }


def _peek(session: Session, name: str, body: Row) -> Row:
    """Return the first matching messages of a queue, as the broker's `peek` endpoint does."""
    count, criteria = body["count"], MessageFilter.from_fields(body)
    if count < 1:
        raise ValueError(f"count must be at least 1, not {count}")
    found: list[BackendEntry] = []
    with Scan(session.backend, session.queue(name)) as scan:
        while len(found) < count and (
            batch := scan.next_batch(BATCH_SIZE if criteria else count - len(found))
        ):
            found += [entry for entry in batch if criteria.matches(entry.lease.message)]
        _report_peek(session, scan, len(found) - count)
    shown, vhost = RowFormat.from_fields(JsonObject(body)), session.vhost
    rows = [peeked_row(_peeked(each), shown, vhost) | {"number": None} for each in found[:count]]
    page: Row = {"messages": rows, "next": None, "scanned": scan.scanned}
    return page | {"undated": 0} if criteria.query else page


def _report_peek(session: Session, scan: Scan, surplus: int) -> None:
    if scan.scanned:
        limit = scan.queue.settings.delivery_limit
        toward = "" if limit is None else f", toward the queue's delivery limit of {limit}"
        session.notice(
            f"on a backend, a peek counts as a delivery{toward}: {scan.scanned} fetched, requeued "
            "and now marked as redelivered"
        )
    if remaining := scan.remaining() + max(surplus, 0):
        advice = "raise --count" if surplus >= 0 else "they cannot be leased together with these"
        session.notice(f"about {remaining} more messages follow; {advice}")


def _peeked(entry: BackendEntry) -> PeekedMessage:
    message = entry.lease.message
    return PeekedMessage(
        entry.seq,
        "ready",
        message.exchange,
        message.routing_key,
        message.properties,
        message.body,
        len(message.body),
        entry.redelivered,
        entry.deliveries,
        expires_in=None if entry.expires is None else entry.expires - entry.queue.vhost.now(),
        origin=origin_of(message, entry.queue.vhost),
    )


def _publish(session: Session, exchange: str, body: Row) -> Row:
    request, key = JsonObject(body), body["routing_key"]
    if exchange == DEFAULT_EXCHANGE:
        exchange = ""
        session.find(key)
    properties = properties_of(request)
    message = build_message(exchange, key, properties, payload_of(request))
    if _is_dropped_by_delayed_exchange(session, message):
        return {"routed": False}
    returned: list[Returned] = []
    channel = session.connection.channel(Listener(returned.append))
    # Without confirms, the call still waits for the backend, and a rejection includes the reason.
    channel.publish(exchange, key, message.body, properties, mandatory=True)
    session.connection.reader.handle_events()
    return {"routed": not returned}


def _is_dropped_by_delayed_exchange(session: Session, message: Message) -> bool:
    """Check the route of a delayed message, which is routed at once and never returned."""
    exchange = session.vhost.exchanges.get(message.exchange)
    is_delayed = isinstance(exchange, DelayedExchange) and exchange.would_hold(message)
    return is_delayed and not session.backend.topology.routes(with_delay_negated(message))


def _purge(session: Session, name: str, _body: Row) -> Row:
    return {"count": session.queue(name).purge()}


ACTIONS: dict[str, Callable[[Session, str, Row], Row]] = {
    "peek": _peek,
    "move": move,
    "requeue": requeue,
    "requeue-plan": partial(requeue, dry_run=True),
    "publish": _publish,
    "contents": _purge,
    **JOB_ACTIONS,
}
"""The handler for the last segment of each request's path."""
