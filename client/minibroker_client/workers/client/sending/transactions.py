"""Sends jobs in the caller's PostgreSQL transaction, for both clients.

The insert runs in the caller's thread or task, and is never repeated after an error. The backend's
modules are imported on first use, because they load the broker's model. A test broker uses
`commit_hooks` instead.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextvars import copy_context
from dataclasses import replace
from typing import TYPE_CHECKING

from ....exceptions import NotSupported
from ....lifecycle import trace_hooks
from ....lifecycle.trace_hooks import CurrentUrl
from ....queue import Queue
from ....settings.sqs_arguments import DELAY_HEADER, pop_delay
from ....transport.property_records import local_record
from ...dialects.backends import delay_headers
from ...messages.outgoing import JobMessage, OutgoingJob
from ...messages.publishing import Headers
from .commit_hooks import after_commit
from .declared import DeclaredQueues

if TYPE_CHECKING:
    from minibroker.model.message import Message

    from ....backends.postgresql.transactions import Target


class JobInserter:
    """Inserts jobs into one queue, on the caller's connection.

    Args:
        transaction: The caller's connection or session.
        is_async: Whether the caller is the asyncio client. Otherwise `publish` never suspends.
        outgoing: The destination and options.
        declared: The queues that the client has declared.
        declare: Declares the queue on the client's own connection, and adds it to `declared`.
        send: Sends jobs without a transaction. On a test broker, the commit calls it.
        url: Returns the client's URL, for spans.
    """

    def __init__(  # noqa: PLR0913 -- keyword-only collaborators
        self,
        transaction: object,
        is_async: bool,
        outgoing: OutgoingJob,
        *,
        declared: DeclaredQueues,
        declare: Callable[[OutgoingJob], Awaitable[Target | None]],
        send: Callable[[list[JobMessage]], Awaitable[None] | None],
        url: CurrentUrl,
    ) -> None:
        from ....backends.postgresql.caller_connections import adapt  # noqa: PLC0415 -- see above

        self._transaction, self._connection = transaction, adapt(transaction, is_async)
        self._outgoing, self._declared = outgoing, declared
        self._declare, self._send, self._url = declare, send, url
        self._headers = delay_headers(outgoing.delay)

    async def publish(self, messages: Sequence[JobMessage]) -> None:
        """Insert messages, after declaring the queue if that is necessary."""
        if (tracer := trace_hooks.tracer) is None:
            await self._insert(messages, self._headers)
        else:
            queue, properties = self._outgoing.queue, [each.properties for each in messages]
            with tracer.publishing(self._url, queue, properties, self._headers) as traced:
                await self._insert(messages, traced)
        for each in messages:
            each.state = "confirmed"

    async def _insert(self, messages: Sequence[JobMessage], headers: Headers) -> None:
        outgoing, targets = self._outgoing, self._declared.targets
        rows = [self._encode(each, headers) for each in messages]
        definition, target = targets.get(outgoing.queue, (None, None))
        if (
            target is not None
            and _is_covered(outgoing.definition, definition)
            and not self._declared.has_unchecked_priority(outgoing)
            and await target.is_reached_by(self._connection)
        ):
            try:
                if await self._store(target, messages, rows, if_unchanged=True):
                    return
            except Exception:
                targets.pop(outgoing.queue, None)  # so that dropped tables return
                raise
        await self._declare_and_insert(messages, rows)

    async def _declare_and_insert(
        self, messages: Sequence[JobMessage], rows: Sequence[tuple[Message, int]]
    ) -> None:
        target = await self._declare(self._outgoing)
        if target is None:
            unsent = [replace(each) for each in messages]
            context = copy_context()  # it has the caller's trace
            await after_commit(self._transaction, lambda: context.run(self._send, unsent))
        elif await target.is_reached_by(self._connection):
            await self._store(target, messages, rows, if_unchanged=False)
        else:
            raise NotSupported(
                "transaction is a connection to another database or server than the client's "
                f"URL, whose database is {target.database_name!r}: no worker would see the job"
            )

    async def _store(
        self,
        target: Target,
        messages: Sequence[JobMessage],
        rows: Sequence[tuple[Message, int]],
        if_unchanged: bool,
    ) -> bool:
        if not self._outgoing.is_unique or await target.may_lock(self._connection):
            return await target.insert(self._connection, rows, if_unchanged=if_unchanged)
        # In autocommit mode, the client's own transaction is equivalent, and can hold a lock.
        if (sending := self._send([replace(each) for each in messages])) is not None:
            await sending
        return True

    def _encode(self, job: JobMessage, added_headers: Headers) -> tuple[Message, int]:
        from minibroker.model.message import build_message  # noqa: PLC0415 -- see above

        headers = {**(job.properties["headers"] or {}), **(added_headers or {})}
        properties, delay = local_record(job.properties | {"headers": headers or None}), 0
        if DELAY_HEADER in headers:
            properties, delay = pop_delay(properties)
        return build_message("", self._outgoing.queue, properties, job.body), delay


def _is_covered(wanted: Queue | None, declared: Queue | None) -> bool:
    if wanted is None or wanted is declared:
        return True
    # `Queue.__eq__` ignores attributes such as `max_priority`, as in Kombu.
    return declared is not None and wanted.as_dict(True) == declared.as_dict(True)
