"""Reads how Celery tasks ended from `rpc://` results and task events, and Dramatiq's retries.

Source: Celery's documentation, "Monitoring and Management Guide" (event reference).
"""

from __future__ import annotations

from itertools import dropwhile
from typing import Any

from ..history.records import Failure, TaskReport
from ..history.worker_copies import failure_in
from ..model.message import Message
from ..wire.amqp.encoded_properties import for_reading
from .tasks import arguments_text, parsed_body, shortened
from .to_json import Row

MAX_BODY = 1 << 20
MAX_EXCEPTION, MAX_TRACEBACK = 1000, 16_000
"""Limits in characters. A longer traceback loses its start."""
WRAPPED_EXCEPTION = "ExceptionWithTraceback()"
"""An event's text for a time limit or a lost child process. Only its traceback names the cause."""
RESULT_STATES = {
    "SUCCESS": "succeeded",
    "FAILURE": "failed",
    "RETRY": "retried",
    "REVOKED": "revoked",
}
EVENT_STATES = {f"task-{state}": state for state in RESULT_STATES.values()}
EVENT_KEYS = {"task.multi", *(f"task.{state}" for state in RESULT_STATES.values())}
"""The routing keys of these events. The body of `task.multi` is a list of events."""


def reports_in(message: Message) -> list[TaskReport]:
    """Return the reports in a Celery result or event, or none for any other message."""
    if message.routing_key not in EVENT_KEYS:
        result = _read_result(message)
        return [result] if result else []
    found = parsed_body(for_reading(message.properties), message.body, MAX_BODY)
    return list(filter(None, map(_read_event, found if isinstance(found, list) else [found])))


def carried_failure(message: Message) -> Failure | None:
    """Return the exception in a worker's headers, or in the body of a Celery result."""
    result = _read_result(message)
    return result.failure if result else failure_in(message.headers)


def previous_failure(message: Message) -> Failure | None:
    """Return the exception of the attempt before a Dramatiq retry."""
    match parsed_body(for_reading(message.properties), message.body, MAX_BODY):
        case {"actor_name": str(), "options": {"traceback": str(trace)}}:
            last_frame = trace.rpartition('\n  File "')[2].splitlines()
            lines = dropwhile(lambda line: line.startswith(" "), last_frame[1:])
            return _failure("\n".join(lines) or "see the traceback", trace)
    return None


def failure_row(failure: Failure | None, with_traceback: bool) -> Row:
    """Return the `failure` field of a message's row, or no field if there is no failure."""
    if failure is None:
        return {}
    row: Row = {"exception": shortened(failure.exception, MAX_EXCEPTION)}
    return {"failure": row | {"traceback": failure.traceback} if with_traceback else row}


def _read_event(event: object) -> TaskReport | None:
    match event:
        case {"type": str(kind), "uuid": str(task_id), **fields} if kind in EVENT_STATES:
            failure = _failure(fields.get("exception"), fields.get("traceback"))
            return TaskReport(task_id, EVENT_STATES[kind], "event", failure)
    return None


def _read_result(message: Message) -> TaskReport | None:
    if message.exchange or len(message.body) > MAX_BODY or b"task_id" not in message.body:
        return None
    match parsed_body(for_reading(message.properties), message.body, MAX_BODY):
        case {"status": str(status), "task_id": str(task_id), "traceback": trace, "result": value}:
            if state := RESULT_STATES.get(status):
                failure = None if state == "succeeded" else _failure(_exception_text(value), trace)
                return TaskReport(task_id, state, "result", failure)
    return None


def _exception_text(value: Any) -> str | None:
    match value:
        case {"exc_type": str(kind), "exc_message": str(text) | [str(text)]}:
            return f"{kind}: {text}"
        case {"exc_type": str(kind), "exc_message": [_, *_] as arguments}:
            return f"{kind}: {arguments_text(arguments).removeprefix('[').removesuffix(']')}"
        case {"exc_type": str(kind)}:
            return kind
    return None


def _failure(exception: object, trace: object) -> Failure | None:
    if not isinstance(exception, str) or exception == "None":  # `retry()` without an exception
        return None
    traceback = trace[-MAX_TRACEBACK:] if isinstance(trace, str) else None
    if traceback and exception == WRAPPED_EXCEPTION:
        exception = traceback.rstrip('"\n').rpartition("\n")[2] or exception
    return Failure(shortened(exception, MAX_EXCEPTION), traceback)
