"""The queues that a sender has declared."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.jobs.requests import STATES, JobRequest

from ....exceptions import NotFound
from ....queue import Queue
from ...dialects.declarations import declare_work_queue
from ...messages.outgoing import OutgoingJob
from ..requests import RequestSession
from .priorities import check_priorities, no_priorities

if TYPE_CHECKING:
    from ....backends.postgresql.transactions import Target


class DeclaredQueues:
    """A sender's latest declaration of each queue."""

    def __init__(self) -> None:
        self.targets: dict[str, tuple[Queue | None, Target]] = {}
        """The PostgreSQL queues for `transaction=`, each with the definition that it was given."""
        self._latest: dict[str, tuple[RequestSession, Queue | None]] = {}
        self._with_priorities: set[str] = set()
        self._indexed: dict[str, RequestSession] = {}

    def is_outdated(self, outgoing: OutgoingJob, session: RequestSession) -> bool:
        """Return whether a send's definition was not declared on this connection."""
        declared_on, definition = self._latest.get(outgoing.queue, (None, None))
        return not (declared_on is session and definition is outgoing.definition)

    async def declare(self, outgoing: OutgoingJob, session: RequestSession) -> None:
        """Declare the queue of a send."""
        queue, definition = outgoing.queue, outgoing.definition
        self._with_priorities.discard(queue)  # it may have been deleted
        await self.check_priority(outgoing, session)
        await declare_work_queue(session.pool, queue, definition)
        self._latest[queue] = session, definition

    async def prepare_unique(self, outgoing: OutgoingJob, session: RequestSession) -> None:
        """Have the broker index a queue's IDs. Raises `NotSupported` if it has no unique jobs."""
        if self._indexed.get(outgoing.queue) is not session:
            requests = session.dialect.job_requests("unique=")
            await requests.perform(JobRequest("index", outgoing.queue, states=STATES))
            self._indexed[outgoing.queue] = session

    def has_unchecked_priority(self, outgoing: OutgoingJob) -> bool:
        """Return whether a send has a priority, and its queue has not accepted one yet."""
        return outgoing.priority > 0 and outgoing.queue not in self._with_priorities

    async def check_priority(self, outgoing: OutgoingJob, session: RequestSession) -> None:
        """Raise `NotSupported` if a send's queue would ignore its priority."""
        if not self.has_unchecked_priority(outgoing):
            return
        try:
            await check_priorities(session, outgoing.queue, outgoing.definition)
        except NotFound:
            raise no_priorities(outgoing.queue, "would be created without priorities") from None
        self._with_priorities.add(outgoing.queue)
