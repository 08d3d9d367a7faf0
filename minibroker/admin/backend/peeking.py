"""`minibroker peek` on a backend, which leases messages and requeues them."""

from __future__ import annotations

from minibroker_client.backends.core.scan import BATCH_SIZE, Scan
from minibroker_client.backends.core.stored_queue import RemoteEntry

from ...management.from_json import JsonObject
from ...management.message_filter import MessageFilter
from ...management.message_rows import RowFormat
from ...management.routes.messages import peeked_row
from ...management.to_json import Row
from ...model.contents import PeekedMessage
from ...model.origin import origin_of
from .session import Session


def peek(session: Session, name: str, body: Row) -> Row:
    """Return the first matching messages of a queue, as the broker's `peek` endpoint does."""
    count, criteria = body["count"], MessageFilter.from_fields(body)
    if count < 1:
        raise ValueError(f"count must be at least 1, not {count}")
    found: list[RemoteEntry] = []
    with Scan(session.remote, session.queue(name)) as scan:
        while len(found) < count and (
            batch := scan.next_batch(BATCH_SIZE if criteria else count - len(found))
        ):
            found += [entry for entry in batch if criteria.matches(entry.lease.message)]
        _report(session, scan, len(found) - count)
    shown, vhost = RowFormat.from_fields(JsonObject(body)), session.vhost
    rows = [peeked_row(_peeked(each), shown, vhost) | {"number": None} for each in found[:count]]
    page: Row = {"messages": rows, "next": None, "scanned": scan.scanned}
    return page | {"undated": 0} if criteria.query else page


def _report(session: Session, scan: Scan, surplus: int) -> None:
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


def _peeked(entry: RemoteEntry) -> PeekedMessage:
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
