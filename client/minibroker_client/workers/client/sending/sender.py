"""Sends messages that have no reply, and retries until the broker has confirmed them."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from ....exceptions import NotFound, NotSupported
from ....lifecycle import trace_hooks
from ....settings.options import family_of
from ...messages.outgoing import JobMessage, OutgoingJob
from ..requests import Requests, RequestSession
from .declared import DeclaredQueues

if TYPE_CHECKING:
    from ....backends.postgresql.transactions import Target
    from ...dialects.backends import BackendDialect

TEST_SCHEMES = "memory", "amqp", "minibroker"
"""The kinds of URL that can lead to a test broker. Only the broker knows whether it is one."""

type Headers = dict[str, Any]
"""The headers that are added to each message of a batch."""


class JobSender[RequestsT: Requests]:
    """The sends of either client on one connection."""

    def __init__(self, requests: RequestsT) -> None:
        self.requests = requests
        self.declared = DeclaredQueues()
        self._last_reached: tuple[RequestSession, str] | None = None
        """The queue that has most recently confirmed a message."""

    async def send(self, outgoing: OutgoingJob, messages: list[JobMessage]) -> None:
        """Publish messages in order, and the unconfirmed ones again after a connection error."""
        subject = "the message" if len(messages) == 1 else "a batch of messages"
        failure = f"{subject} for queue {outgoing.queue!r} was not confirmed"
        if (tracer := trace_hooks.tracer) is None:
            attempt = partial(self._attempt, outgoing, messages, {})
            await self.requests.perform(attempt, outgoing.timeout, failure, outgoing.is_unique)
            return
        # One span covers all attempts, so that only the caller's error counts as a failure.
        properties = [each.properties for each in messages]
        with tracer.publishing(
            self.requests.current_url, outgoing.queue, properties, None
        ) as added:
            attempt = partial(self._attempt, outgoing, messages, added)
            await self.requests.perform(attempt, outgoing.timeout, failure, outgoing.is_unique)

    async def _attempt(
        self,
        outgoing: OutgoingJob,
        messages: list[JobMessage],
        headers: Headers,
        session: RequestSession,
    ) -> None:
        queue = outgoing.queue
        if outgoing.priority:
            await self.declared.check_priority(outgoing, session)
        if outgoing.is_unique:
            await self.declared.prepare_unique(outgoing, session)
        if len(messages) > 1 and self._last_reached != (session, queue):
            # If a worker created the queue during a batch, returned messages would be overtaken.
            first = next((each for each in messages if each.state != "confirmed"), messages[0])
            await self._publish(outgoing, [first], headers, session)
        await self._publish(outgoing, messages, headers, session)
        self._last_reached = session, queue

    async def _publish(
        self,
        outgoing: OutgoingJob,
        messages: list[JobMessage],
        headers: Headers,
        session: RequestSession,
    ) -> None:
        queue, declare = outgoing.queue, partial(self.declared.declare, outgoing, session)
        if outgoing.delay:
            publish = partial(session.dialect.send_delayed, outgoing, messages, declare, headers)
        else:
            publish = partial(session.pool.send_batch, queue, messages, "", headers)
        if outgoing.definition is not None and self.declared.is_outdated(outgoing, session):
            await declare()
        await session.dialect.publish_or_declare(queue, publish, declare)

    async def declare_target(self, outgoing: OutgoingJob) -> Target | None:
        """Declare a queue for jobs in the caller's transaction. A test broker has no target."""
        others = [each for each in self.requests.schemes if family_of(each) != "postgresql"]
        for scheme in others:
            if family_of(scheme) not in TEST_SCHEMES:
                raise _no_transactions(scheme)

        async def attempt(session: RequestSession) -> Target | None:
            if others and not session.dialect.may_imitate_transactions:
                raise _no_transactions(others[0])
            target = None if others else await self._declare_in_postgresql(outgoing, session)
            if target is None:
                await self.declared.declare(outgoing, session)
            await self.declared.check_priority(outgoing, session)
            if outgoing.is_unique:
                await self.declared.prepare_unique(outgoing, session)
            return target

        failure = f"no job was sent, because queue {outgoing.queue!r} was not declared"
        try:
            return await self.requests.perform(attempt, outgoing.timeout, failure)
        except TimeoutError as error:
            if not others:
                error.add_note(
                    "The client declares queues on its own connection. Behind a pooler, open "
                    "transactions may be holding the whole pool: see docs/backends/postgresql.md."
                )
            raise

    async def _declare_in_postgresql(
        self, outgoing: OutgoingJob, session: RequestSession
    ) -> Target:
        dialect, target = cast("BackendDialect", session.dialect), None
        if outgoing.definition is None:
            with suppress(NotFound):
                target = await dialect.transaction_target(outgoing.queue)
        if target is None:
            await self.declared.declare(outgoing, session)
            target = await dialect.transaction_target(outgoing.queue)
        self.declared.targets[outgoing.queue] = outgoing.definition, target
        return target


def _no_transactions(scheme: str) -> NotSupported:
    return NotSupported(
        f"transaction= requires a postgresql:// URL, but the client's is {scheme}://, which cannot "
        "take part in a database transaction. Only memory:// and test brokers imitate one"
    )
