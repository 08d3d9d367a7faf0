"""The queues that a sender has declared."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.jobs.requests import STATES, JobRequest

from ...queue import Queue
from ..common import logger
from ..dialects.declarations import declare_work_queue
from ..outgoing import OutgoingJob
from .requests import RequestSession

if TYPE_CHECKING:
    from ...backends.postgresql.transactions import Target


class DeclaredQueues:
    """A sender's latest declaration of each queue."""

    def __init__(self) -> None:
        self.targets: dict[str, tuple[Queue | None, Target]] = {}
        """The PostgreSQL queues for `transaction=`, each with the definition that it was given."""
        self._latest: dict[str, tuple[RequestSession, Queue | None]] = {}
        self._arguments: dict[str, dict[str, object] | None] = {}
        """The arguments that the broker has accepted, or `None` if the queue may have others."""
        self._checked: set[str] = set()
        self._indexed: dict[str, RequestSession] = {}

    def is_outdated(self, outgoing: OutgoingJob, session: RequestSession) -> bool:
        """Return whether a send's definition was not declared on this connection."""
        declared_on, definition = self._latest.get(outgoing.queue, (None, None))
        return not (declared_on is session and definition is outgoing.definition)

    async def declare(self, outgoing: OutgoingJob, session: RequestSession) -> None:
        """Declare the queue of a send."""
        queue, definition = outgoing.queue, outgoing.definition
        self._arguments[queue] = await declare_work_queue(session.pool, queue, definition)
        self._latest[queue] = session, definition

    async def prepare_unique(self, outgoing: OutgoingJob, session: RequestSession) -> None:
        """Have the broker index a queue's IDs. Raises `NotSupported` if it has no unique jobs."""
        if self._indexed.get(outgoing.queue) is not session:
            requests = session.dialect.job_requests("unique=")
            await requests.perform(JobRequest("index", outgoing.queue, states=STATES))
            self._indexed[outgoing.queue] = session

    def has_unchecked_priority(self, outgoing: OutgoingJob) -> bool:
        """Return whether this is the first send with a priority to a queue of known arguments."""
        if not outgoing.priority or outgoing.queue in self._checked:
            return False
        return self._arguments.get(outgoing.queue) is not None

    async def check_priority(self, outgoing: OutgoingJob, session: RequestSession) -> None:
        """Log a warning if a send's priority is known to have no effect, once for each queue."""
        if not self.has_unchecked_priority(outgoing):
            return
        self._checked.add(queue := outgoing.queue)
        if await session.dialect.ignores_priorities(queue, self._arguments[queue] or {}):
            logger.warning(
                "priority=%d has no effect, because queue %r is declared without priorities. Pass "
                "Queue(%r, max_priority=9) to the handler and to `send`, when the queue is created",
                outgoing.priority, queue, queue,
            )  # fmt: skip
