"""Endpoints to list, search, inspect, resend and clear the messages in the history.

RabbitMQ's API has no equivalent.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from ...common.advice import list_choices
from ...common.control_traffic import is_control_exchange
from ...core.refs import Gone, Ref
from ...errors import NotAllowed
from ...history import MessageHistory, Step, Trail
from ...history.trail import STEPS_KEPT_PER_END
from ...history.worker_copies import ends_retry_delay
from ...model.client_errors import Client
from ...model.vhost import VHost
from ..errors import ApiError, bad_request
from ..from_json import is_number
from ..journeys.celery_tasks import attach_reports
from ..journeys.clearing import dismiss_unroutable, remove_journey
from ..journeys.failures import failed_jobs_row, failure_of, refusal_row, report_steps
from ..journeys.outcomes import OUTCOMES, outcomes_of
from ..journeys.search import Matches, Query, changed_since, search, visible_roots
from ..journeys.unknown_results import queues_without_results
from ..journeys.unroutable import explain_unroutable
from ..journeys.visibility import Journey, Viewer
from ..message_content import content_of, preview, typed_headers
from ..message_filter import SEARCH_FIELDS, MessageFilter
from ..permissions import OWN_VHOSTS, Need, Permission
from ..publish_times import publish_time
from ..request import ApiRequest, ApiResponse, Resource
from ..resending import EDIT_FIELDS, resend, resend_target
from ..task_reports import failure_row
from ..tasks import task_of
from ..to_json import Row, as_json

DEFAULT_COUNT, MAX_COUNT = 100, 1000
LIST_FIELDS = (*SEARCH_FIELDS, "queue", "outcome", "control", "count", "before", "after", "since")
MAX_CONTENT = 1 << 20
"""The number of decoded body bytes in a message's details."""
MAX_STEPS = 500
"""The number of steps in a message's details. The middle of a longer journey is left out."""


@dataclass(slots=True)
class Snapshot:
    """The state of the history at one time."""

    trails: list[Trail]
    """Oldest first."""
    revision: int = 0
    evicted: int = 0


def _snapshot(request: ApiRequest, history: MessageHistory | None) -> Snapshot:
    if history is None:
        return Snapshot([])
    history.catch_up()
    with request.broker._model.lock:
        trails = list(history.trails.values())
    attach_reports(history, trails)
    with request.broker._model.lock:
        return Snapshot(list(history.trails.values()), history.changes, history.evicted)


def _viewers(request: ApiRequest) -> dict[str, Viewer]:
    """Return the user's permissions in each requested virtual host."""
    found = {}
    for vhost in request.vhosts():
        with suppress(NotAllowed):
            found[vhost.name] = _viewer(request, vhost)
    return found


def _viewer(request: ApiRequest, vhost: VHost) -> Viewer:
    history = request.broker._message_history
    owners = set() if history is None else history.observer.queue_owners
    return Viewer(vhost, request.access(vhost), request.login.name, owners)


# -- Lists


def _list(request: ApiRequest) -> object:
    viewers, query, history = _viewers(request), _query(request), request.broker._message_history
    count, before, after, since = (
        _number(request, name) for name in ("count", "before", "after", "since")
    )
    count = DEFAULT_COUNT if count is None else count
    if count > MAX_COUNT:
        raise bad_request(f"count must be at most {MAX_COUNT}, not {count}")
    if since is not None and before is not None:
        raise bad_request("since and before cannot be combined")
    now = _snapshot(request, history)
    roots = visible_roots(reversed(now.trails), viewers)
    answer: Row = {
        "enabled": history is not None,
        "instance": request.node.instance,
        "limit": 0 if history is None else history.limit,
        "max_bytes": 0 if history is None else history.max_bytes,
        "stored": len(roots),
        "evicted": now.evicted if _reads_everything(request) else 0,
        "revision": now.revision,
        "last_id": roots[0].number if roots else 0,
    }
    if _hides_control_traffic(request):
        roots = [root for root in roots if not _is_control_traffic(root)]
        answer["hidden"] = answer["stored"] - len(roots)
    if since is not None:
        revisions = changed_since(roots, viewers, since, now.revision)
        found = search(list(revisions), viewers, query)
        last = _page_end(found, count)
        answer |= {"next": last and revisions[last], "skipped": _has_lost_changes(now, since)}
    else:
        older = roots if before is None else [root for root in roots if root.number < before]
        found = search(older, viewers, query)
        last = _page_end(found, count)
        answer["next"] = last and last.number
    if after is not None:
        answer["newer"] = sum(root.number > after for root in found.roots)
    journeys = (viewers[root.vhost].journey(root) for root in found.roots[:count])
    return answer | {
        "matched": len(found.roots),
        "partial": found.stopped_at is not None,
        "messages": [_row(each, query.queue) for each in journeys if each is not None],
    }


def _query(request: ApiRequest) -> Query:
    fields = request.query
    outcome = fields.get("outcome", "")
    if outcome and outcome not in OUTCOMES:
        raise bad_request(
            f"unknown outcome {outcome!r:.100}{list_choices(outcome[:100], OUTCOMES)}"
        )
    return Query(MessageFilter.from_fields(fields), fields.get("queue", ""), outcome)


def _hides_control_traffic(request: ApiRequest) -> bool:
    choice = request.query.get("control") or "show"
    if choice not in {"show", "hide"}:
        raise bad_request(f"control must be show or hide, not {choice!r:.100}")
    return choice == "hide"


def _is_control_traffic(trail: Trail) -> bool:
    """Return whether a message is routine. A refused control message is not."""
    return is_control_exchange(trail.message.exchange) and trail.refusal is None


def _number(request: ApiRequest, name: str) -> int | None:
    text = request.query.get(name, "")
    if text and not is_number(text):
        raise bad_request(f"{name}: expected a non-negative integer, not {text!r:.100}")
    return int(text) if text else None


def _reads_everything(request: ApiRequest) -> bool:
    """Return whether the user may see every message, and therefore how many were evicted."""
    try:
        return all(
            _viewer(request, vhost).reads_all for vhost in list(request.broker.vhosts.values())
        )
    except NotAllowed:
        return False


def _page_end(found: Matches, count: int) -> Trail | None:
    """Return the journey after which the next page starts, or `None` if this page is the last."""
    return found.roots[count - 1] if 0 < count < len(found.roots) else found.stopped_at


def _has_lost_changes(now: Snapshot, since: int) -> bool:
    """Return whether steps after revision `since` were evicted.

    Eviction is oldest first, so any step before the first step of the oldest trail is gone.
    """
    oldest = now.trails[0].steps if now.evicted and now.trails else None
    return bool(oldest and oldest[0].number > since + 1)


def _row(journey: Journey, queue: str = "", with_traceback: bool = False) -> Row:
    """Describe a journey. With `queue`, its outcomes and its failure are those in that queue."""
    trail = journey.first
    message, properties = trail.message, trail.message.properties
    part = journey.within(queue)
    outcome, outcomes = outcomes_of(part)
    return {
        "id": journey.root.number,
        "revision": journey.revision(),
        "vhost": trail.vhost,
        "time": publish_time(trail),
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "payload_bytes": trail.payload_bytes,
        "content_type": properties.content_type,
        "correlation_id": properties.correlation_id,
        "message_id": properties.message_id,
        "queues": journey.queues(),
        "outcome": outcome,
        "outcomes": outcomes,
        "preview": preview(properties, message.body),
        "task": task_of(properties, message.body),
        **({"control": True} if _is_control_traffic(trail) else {}),
        **failure_row(failure_of(part, outcome), with_traceback),
        **failed_jobs_row(part),
        **refusal_row(journey),
    }


def _unknown_results(request: ApiRequest) -> object:
    trails = _snapshot(request, request.broker._message_history).trails
    return [
        {"vhost": name, "queues": queues}
        for name, viewer in _viewers(request).items()
        if (queues := queues_without_results(trails, viewer))
    ]


# -- One message


def _journey(request: ApiRequest) -> Journey:
    """Return the journey that the path names. A hidden one is reported like an evicted one."""
    vhost, text = request.vhost(), request.names["id"]
    viewer = _viewer(request, vhost)
    history = request.broker._message_history
    if history is None:
        raise ApiError(404, "not_found", "the message history is off")
    number = int(text) if is_number(text) else None
    if "@" in text:
        number, instance, _ = Ref.parse(text)
        if instance != request.node.instance:
            raise Gone("the broker has restarted, and its history no longer has this message")
    for trail in reversed(_snapshot(request, history).trails):
        if trail.number == number and trail.vhost == viewer.vhost.name:
            if journey := viewer.journey(trail.root):
                return journey
            break
    raise ApiError(404, "not_found", f"no message {text:.100} in the history")


def _details(request: ApiRequest) -> object:
    journey = _journey(request)
    trail = journey.first
    properties = trail.message.properties
    return _row(journey, with_traceback=True) | {
        "ref": str(Ref(journey.root.number, request.node.instance)),
        "properties": as_json(properties.as_dict()),
        "typed_headers": typed_headers(properties),
        "content": content_of(properties, trail.message.body, MAX_CONTENT, trail.payload_bytes),
        "resend_target": _resend_target(journey),
        "resendable": not trail.truncated,
        "publisher": _publisher(trail),
        "steps": _steps(journey),
        "unroutable": explain_unroutable(journey),
    }


def _resend_target(journey: Journey) -> Row:
    """Return the queue in which the message failed, or else its exchange and routing key."""
    letters = [
        each
        for each in journey.trails
        if each.copy or (each.death and not ends_retry_delay(each.death))
    ]
    trail = max(letters, key=lambda it: it.number, default=journey.first)
    if trail.copy is not None:
        return {"exchange": "", "routing_key": trail.copy.queue, "queue": trail.copy.queue}
    return resend_target(trail.message, journey.viewer.vhost)


def _publisher(trail: Trail) -> Row | None:
    sent = trail.published or trail.refusal
    publisher = None if sent is None else sent.publisher
    names = ("connection", "client", "user", "protocol", "channel")
    return None if publisher is None else {name: getattr(publisher, name) for name in names}


def _steps(journey: Journey) -> list[Row]:
    depths: dict[Trail | None, int] = {}
    steps: list[tuple[Step, int]] = []
    for trail in journey.trails:
        depth = depths[trail] = depths.get(trail.parent, -1) + 1
        steps += [(step, depth) for step in trail.steps if journey.shows(step)]
        steps += [(step, depth) for step in report_steps(journey, trail)]
        if trail.omitted is not None:
            # The count would include the steps in unreadable queues.
            count = trail.omitted.total() if journey.viewer.reads_all else "some"
            steps.append((_gap(trail.steps[STEPS_KEPT_PER_END - 1], count), depth))
    steps.sort(key=lambda each: each[0].number)
    if len(steps) > MAX_STEPS:
        half = MAX_STEPS // 2
        step, depth = steps[half]
        steps[half:-half] = [(_gap(step, len(steps) - MAX_STEPS), depth)]
    return [
        {
            "time": step.time,
            "what": step.what,
            "text": step.describe(journey.viewer.may_read),
            "queue": step.queue,
            "depth": depth,
        }
        for step, depth in steps
    ]


def _gap(at: Step, count: int | str) -> Step:
    return Step(at.time, "left out", f"{count} steps omitted", "", at.number)


def _complete(journey: Journey) -> Trail:
    """Return the journey's first trail. Raises `ApiError` if only part of its body is stored."""
    trail = journey.first
    if trail.truncated:
        raise bad_request(
            f"the history stores only the first {len(trail.message.body)} of this message's "
            f"{trail.payload_bytes} bytes"
        )
    return trail


def _body(request: ApiRequest) -> object:
    journey = _journey(request)
    # A browser must never render a body, whatever its content type.
    headers = {
        "content-disposition": f'attachment; filename="message-{journey.root.number}.bin"',
        "x-content-type-options": "nosniff",
        "cache-control": "no-store",
    }
    body = bytes(_complete(journey).message.body)
    return ApiResponse(200, body, "application/octet-stream", headers)


def _resend(request: ApiRequest) -> object:
    journey = _journey(request)
    return resend(request, _complete(journey).message, _resend_target(journey))


# -- Clearing


def _clear(request: ApiRequest) -> object:
    """Clear the user's part of the history, and the warnings that link to it."""
    viewers, login, history = _viewers(request), request.login, request.broker._message_history
    if history is None:
        raise ApiError(404, "not_found", "the message history is off")

    def is_managed(client: Client) -> bool:
        return client.vhost in viewers and (client.user == login.name or login.has("administrator"))

    with history.lock:
        request.broker._model.client_errors.discard(is_managed)
    for viewer in viewers.values():
        if viewer.reads_all:
            dismiss_unroutable(viewer.vhost)
    roots = visible_roots(_snapshot(request, history).trails, viewers)
    count = sum(remove_journey(history, root, viewers[root.vhost]) for root in roots)
    return {"count": count, "left": len(roots) - count}


# Read permissions determine which messages exist for a user: see `Viewer`.
RESEND = Permission("management", channel_needs=(Need("write", "target"),), sees_all=None)
RESOURCES = (
    Resource("/history", {"GET": _list}, OWN_VHOSTS, fields=LIST_FIELDS),
    Resource("/history", {"DELETE": _clear}, OWN_VHOSTS, fields=()),
    Resource("/history/{vhost}", {"GET": _list}, OWN_VHOSTS, fields=LIST_FIELDS),
    Resource("/history/{vhost}", {"DELETE": _clear}, OWN_VHOSTS, fields=()),
    Resource("/history/{vhost}/{id}", {"GET": _details}, OWN_VHOSTS, fields=()),
    Resource("/history/{vhost}/{id}/body", {"GET": _body}, OWN_VHOSTS, fields=()),
    Resource(
        "/history/{vhost}/{id}/resend",
        {"POST": _resend},
        RESEND,
        fields=EDIT_FIELDS,
        has_large_body=True,
    ),
    Resource("/celery/unknown-results", {"GET": _unknown_results}, OWN_VHOSTS, fields=()),
)
