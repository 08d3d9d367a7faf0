"""Answers job requests from the `messages` table, with the results that a broker would give.

Each search and each first page is one statement, so it cannot miss a job that changes its state.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple

from minibroker.core.contents.targets import to_work_queue
from minibroker.errors import PreconditionFailed
from minibroker.jobs.headers import ORIGINAL_QUEUE
from minibroker.jobs.names import dead_queue
from minibroker.jobs.requests import STATES, WAITING, JobRequest, JobState
from minibroker.model.contents import JobResult, Peek, PeekedMessage
from minibroker.model.jobs import check_access
from minibroker.model.message import Message

from ...remote.fields import message_from_fields
from ...serialization import typed_json
from ..core.connection import BackendConnection
from ..core.queue import BackendQueue
from . import job_statements
from .database import Parameter, Row, array, escape
from .statements import MAX_ID, encode_rows, parse_fields

if TYPE_CHECKING:
    from .postgresql_driver import PostgresDriver

PARAMETER = re.compile(r"\$([a-z_]+)")


class _Match(NamedTuple):
    """A row that has the requested message ID."""

    state: int
    place: int
    id: int
    fields: str | None
    deliveries: int
    is_retry: bool


class Request:
    """One job request on a connection. Callers must hold the lock."""

    def __init__(
        self, backend: BackendConnection, driver: PostgresDriver, request: JobRequest
    ) -> None:
        self._backend, self._driver, self._request = backend, driver, request
        self._values: dict[str, Parameter] = {
            "queue": escape(request.queue),
            "dead": escape(dead_queue(request.queue)),
            # `headers` is JSON in a JSON string. The slices remove the quotes and the braces.
            "retry": json.dumps(typed_json.encode({ORIGINAL_QUEUE: request.queue}))[2:-2],
            "id_field": json.dumps({"message_id": request.message_id})[1:-1],
        }

    def run(self) -> JobResult:
        """Carry out the request, if the connection may access the queue."""
        check_access(self._backend, self._request)
        match self._request.operation:
            case "list":
                return self._read_one() if self._request.message_id else self._read_page()
            case "count":
                return dict(zip(STATES, self._query(job_statements.COUNT)[0], strict=True))
            case "cancel":
                return self._cancel()
            case "retry":
                return self._change_failed(self._retry)
            case "discard":
                return self._change_failed(lambda job: self._delete([job]))
            case _:
                statement = job_statements.purge(self._request.states)
                return self._call(self._driver.delete_in_batches, statement, {})

    def _query(self, statement: str, **values: Parameter) -> list[Row]:
        return self._call(self._driver.run, statement, values)

    def _call[T](self, run: Callable[..., T], statement: str, values: dict[str, Parameter]) -> T:
        """Number the parameters that a statement uses, and pass them to a method of the driver."""
        names, values = list(dict.fromkeys(PARAMETER.findall(statement))), self._values | values
        numbered = PARAMETER.sub(lambda found: f"${names.index(found[1]) + 1}", statement)
        return self._backend.calls.call(run, numbered, *(values[each] for each in names))

    # -- Reading

    def _read_page(self) -> Peek:
        """Read the jobs after `request.after`, which is a row's position and the last row to list.

        Without later arrivals, a loop that retries failed jobs meets each of them once.
        """
        request, rows = self._request, []
        state, place, row_id, last = map(int, (request.after or f"-1 0 0 {MAX_ID}").split())
        values = {"place": place, "id": row_id, "last": last, "count": request.count + 1}
        if request.after:  # alone, because the query for another state can read the whole queue
            rows = self._query(job_statements.page([STATES[state]], resumes=True), **values)
        following: list[JobState] = [each for each in request.states if STATES.index(each) > state]
        if following and len(rows) <= request.count:
            rows += self._query(job_statements.page(following, resumes=False), **values)
        fitting = list(takewhile(lambda row: row[-1] is not None, rows[: request.count]))
        page = Peek([self._describe(*row[:3], *row[4:]) for row in fitting], scanned=len(fitting))
        if len(fitting) < len(rows):
            page.next = " ".join(map(str, (*fitting[-1][:3], min(last, fitting[-1][3]))))
        return page

    def _read_one(self) -> Peek:
        while matches := self._search(STATES):  # a worker may replace the row meanwhile
            if rows := self._query(job_statements.READ, id=matches[0].id):
                return Peek([self._describe(*rows[0])])
        return Peek()

    def _describe(
        self, index: int, place: int, row_id: int, fields: str | None, deliveries: int, body: bytes
    ) -> PeekedMessage:
        state, message = STATES[index], self._message(fields, body)
        due_at = place // 1000 if state in job_statements.TIMED else None
        return PeekedMessage(
            row_id, state, message.exchange, message.routing_key, message.properties, body,
            len(body), redelivered=deliveries > (state == "running"), due_at=due_at,
            due_in=due_at and due_at - self._backend.vhost.wall_clock(),
        )  # fmt: skip

    def _message(self, fields: str | None, body: bytes) -> Message:
        return message_from_fields(parse_fields(fields), body, self._request.queue)

    def _search(self, states: Sequence[JobState], only_head: bool = False) -> list[_Match]:
        wanted = self._request.message_id
        rows = map(_Match._make, self._query(job_statements.search(states, wanted, only_head)))
        return [each for each in rows if parse_fields(each.fields).get("message_id", "") == wanted]

    # -- Changing

    def _cancel(self) -> int:
        """Delete the waiting rows. The job is cancelled only if no worker has leased any."""
        matches = self._search([*WAITING, "running"]) if self._request.message_id else []
        is_running = any(STATES[each.state] == "running" for each in matches)
        # A worker publishes a retry before it acks. A job that is not cancelled keeps that retry.
        removed = self._delete([each for each in matches if not (is_running and each.is_retry)])
        return removed if removed == len(matches) and not is_running else 0

    def _change_failed(self, change: Callable[[_Match], int]) -> int:
        """Change the first failed job with the ID. A loop over all of them needs only the head."""
        if not self._request.message_id and self._request.operation != "retry":
            return 0
        while matches := self._search(["failed"], only_head=True) or self._search(["failed"]):
            if change(matches[0]):  # otherwise, another client was first
                return 1
        return 0

    def _delete(self, jobs: Sequence[_Match]) -> int:
        ids, deliveries = array([it.id for it in jobs]), array([it.deliveries for it in jobs])
        return (
            len(self._query(job_statements.DELETE, ids=ids, deliveries=deliveries)) if jobs else 0
        )

    def _retry(self, job: _Match) -> int:
        request, driver = self._request, self._driver
        planned = to_work_queue(self._backend.vhost, request.queue, self._message(job.fields, b""))
        if isinstance(planned, str):
            raise PreconditionFailed(f"cannot retry job '{request.message_id}': {planned}")
        (queue,) = planned.queues
        assert isinstance(queue, BackendQueue)
        row, _ = encode_rows([queue.outgoing(planned.message, 0)], driver.max_priorities)
        return len(self._query(job_statements.RETRY, id=job.id, row=row, channel=driver.channel))
