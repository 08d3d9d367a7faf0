"""Administrative operations on queued messages: peek, move, copy, requeue and delete.

`peek` lists messages page by page, `move` transfers them, and `targets` determines their
destinations. `jobs` lists and changes a worker's jobs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from copy import copy
from functools import partial
from typing import cast

from ...common.real_time import monotonic
from ...common.time_slices import SLICE_SECONDS, run_in_slices
from ...errors import ConnectionForced, NotImplementedByBroker
from ...jobs.requests import JobRequest, JobState, Operation
from ...model.access import UNRESTRICTED, Access, AnswerPending
from ...model.broker_model import BrokerModel
from ...model.contents import JobResult, Moved, Peek, PeekedMessage
from ...model.declare import check_name
from ...model.exchanges import DelayedExchange
from ...model.flow_control import DISK
from ...model.queues import BaseQueue, Stream
from ...model.vhost import VHost
from ..refs import Ref
from .jobs import run_request
from .jobs.purging import purge_up_to
from .jobs.scanning import Steps
from .jobs.selected import change_job
from .move import Move
from .peek import PageReader, delayed_messages, find_message, parse_mark, queue_messages
from .targets import MoveTarget, to_exchange, to_origin, to_queue

__all__ = ["Contents", "Moved", "Peek", "PeekedMessage"]

DEFAULT_PAGE_SIZE = 50
"""The default number of messages per page."""


class Contents:
    """Operations that inspect, move, copy and delete queued messages without a consumer.

    Use the instance at `Broker.contents`. It is thread-safe, and long operations release the broker
    lock periodically so that clients are still served.

    In addition to the errors listed for each method, all methods raise `KeyError` for an unknown
    virtual host, `NotFound` for an unknown queue or exchange, `InternalError` if the data directory
    cannot be read, and `ConnectionForced` if the broker is closed.

    Args:
        model: The broker's model.
        ensure_open: A function that raises if the broker is closed.
        relieve: A function that commits pending changes. Called between the time slices of a long
            operation.
    """

    def __init__(
        self, model: BrokerModel, ensure_open: Callable[[], None], relieve: Callable[[], None]
    ) -> None:
        self._model = model
        self._ensure_open = ensure_open
        self._between_slices = relieve
        self._access = UNRESTRICTED
        self._bound: Ref | None = None

    def _with_topic_permissions(self, access: Access) -> Contents:
        """Return an instance that skips the messages that a user may not publish to a topic."""
        restricted = copy(self)
        restricted._access = access
        return restricted

    def _up_to(self, bound: Ref | None) -> Contents:
        """Return an instance that finds and changes no message that is newer than a ref.

        It raises `Gone` for another incarnation of the queue.
        """
        restricted = copy(self)
        restricted._bound = bound
        return restricted

    def peek(  # noqa: PLR0913 -- selects the page and its messages
        self,
        queue: str,
        *,
        vhost: str = "/",
        count: int = DEFAULT_PAGE_SIZE,
        after: str | int | None = None,
        unacked: bool = False,
        truncate: int | None = None,
        where: Callable[[PeekedMessage], bool] | None = None,
    ) -> Peek:
        """List a queue's messages in delivery order, without removing or changing them.

        Args:
            queue: The name of a queue of any type.
            vhost: The queue's virtual host.
            count: Maximum number of messages to return.
            after: Start after this point: a message number, a stream offset, or the `next` value of
                the previous page.
            unacked: Also list unacked messages, before the ready ones, and messages that await a
                delayed retry, after them.
            truncate: Maximum number of bytes to return from each body. `None` returns whole bodies.
            where: List only the messages for which this function returns true. It receives the
                whole body, and runs without the broker lock. A search returns after about 0.25
                seconds, so a page may be empty although its `next` is not `None`.

        Returns:
            A page with `messages`, and with a `next` value that is `None` on the last page.

        Raises:
            ValueError: `count`, `after` or `truncate` is invalid.
        """
        host = self._vhost(vhost)
        _check_page(count, truncate)
        host.release_overdue(queue)
        with host.lock:
            since = parse_mark(after, host.declarations.any_queue(queue))
        source = partial(queue_messages, host, queue, unacked, truncate if where is None else None)
        return _read_page(host, PageReader(source, since, count), where, truncate)

    def find(self, queue: str, number: int, *, vhost: str = "/") -> PeekedMessage | None:
        """Return one ready, unacked, delayed or held message, without removing or changing it.

        Args:
            queue: The name of a queue of any type.
            number: The message's number, as shown by `peek`, or a stream offset.
            vhost: The queue's virtual host.

        Returns:
            The message with its whole body, or `None` if it is no longer in the queue.
        """
        host = self._vhost(vhost)
        with host.lock:
            return find_message(host, self._queue(host, queue), number)

    def peek_held(
        self,
        exchange: str,
        *,
        vhost: str = "/",
        count: int = DEFAULT_PAGE_SIZE,
        after: str | None = None,
        truncate: int | None = None,
        where: Callable[[PeekedMessage], bool] | None = None,
    ) -> Peek:
        """List the messages that a delayed message exchange holds, earliest due time first.

        The other arguments and the result match `peek`. For other exchange types, the page
        is empty.
        """
        host = self._vhost(vhost)
        _check_page(count, truncate)
        host.release_overdue(exchange)
        with host.lock:
            found = host.declarations.exchange(exchange)
        if not isinstance(found, DelayedExchange):
            return Peek()
        source = partial(delayed_messages, host, found, truncate if where is None else None)
        return _read_page(host, PageReader(source, parse_mark(after), count), where, truncate)

    def move(  # noqa: PLR0913 -- selects the messages and their target
        self,
        queue: str,
        to: str | None = None,
        *,
        vhost: str = "/",
        exchange: str | None = None,
        routing_key: str | None = None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
    ) -> Moved:
        """Move messages to another queue, or republish them to an exchange.

        Each message is moved atomically: even after a crash, it is either in the source queue or at
        its destination. A message stays in the source queue if it is unroutable, or if a
        destination is at its length limit. The TTL of a moved message starts again.

        Args:
            queue: The source queue.
            to: The destination queue, which receives the messages unchanged.
            vhost: The virtual host of the source and the destination.
            exchange: The exchange to republish to, as an alternative to `to`.
            routing_key: The routing key to use with `exchange`. Defaults to each message's own.
            numbers: The numbers of the messages to move, as shown by `peek`. `None` moves all
                messages that are ready or held now.
            limit: Maximum number of messages to move.

        Returns:
            A result whose `count` is the number of moved messages, and whose `left` maps each
            reason for skipping messages to their number.

        Raises:
            ValueError: Not exactly one of `to` and `exchange` was given, `to` is the source queue,
                or `routing_key` or `limit` is invalid.
            PublisherBlocked: The data directory cannot be written.
            NotImplementedByBroker: The source is a stream. Use `copy` instead.
        """
        target = self._target(vhost, queue, to, exchange, routing_key)
        return self._move(vhost, queue, target, numbers, limit)

    def copy(  # noqa: PLR0913 -- selects the messages and their target
        self,
        queue: str,
        to: str | None = None,
        *,
        vhost: str = "/",
        exchange: str | None = None,
        routing_key: str | None = None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
    ) -> Moved:
        """Copy messages to another queue or to an exchange, leaving the originals in place.

        Unlike `move`, this also works for streams. If the broker stops during the call, only some
        of the messages may have been copied.

        Args:
            queue: The source queue or stream.
            to: The destination queue, which receives the messages unchanged.
            vhost: The virtual host of the source and the destination.
            exchange: The exchange to republish to, as an alternative to `to`.
            routing_key: The routing key to use with `exchange`. Defaults to each message's own.
            numbers: The numbers of the messages to copy, as shown by `peek`. `None` copies all
                messages that are ready or held now.
            limit: Maximum number of messages to copy.

        Returns:
            A result whose `count` is the number of copied messages, and whose `left` maps each
            reason for skipping messages to their number.

        Raises:
            ValueError: Not exactly one of `to` and `exchange` was given, `to` is the source queue,
                or `routing_key` or `limit` is invalid.
            PublisherBlocked: The data directory cannot be written.
        """
        target = self._target(vhost, queue, to, exchange, routing_key)
        return self._move(vhost, queue, target, numbers, limit, keep_source=True)

    def requeue(
        self,
        queue: str,
        *,
        vhost: str = "/",
        origin: str | None = None,
        numbers: Iterable[int] | None = None,
        limit: int | None = None,
        dry_run: bool = False,
    ) -> Moved:
        """Move dead-lettered messages back to the queue in which they failed.

        That is the last queue that dead-lettered a message after a rejection or at its delivery
        limit, or else the work queue in which it expired or overflowed. If that queue is full, no
        longer exists or cannot be determined, the message stays. The `x-death` header is removed,
        and the headers `x-requeued-from` and `x-requeue-count` record the requeue. Each message is
        moved atomically, as by `move`.

        Args:
            queue: The dead-letter queue.
            vhost: The queue's virtual host.
            origin: Only requeue messages that failed in this queue.
            numbers: The numbers of the messages to requeue, as shown by `peek`. `None` requeues all
                messages that are ready or held now.
            limit: Maximum number of messages to requeue.
            dry_run: Return the expected result without moving any message.

        Returns:
            A result whose `count` is the number of requeued messages. Its `targets` maps each
            queue, and its `left` each reason for skipping messages, to their number.

        Raises:
            ValueError: `limit` is less than 1.
            PublisherBlocked: The data directory cannot be written.
            NotImplementedByBroker: The queue is a stream.
        """
        target = partial(to_origin, self._vhost(vhost), queue, origin)
        return self._move(vhost, queue, target, numbers, limit, dry_run=dry_run)

    def delete(self, queue: str, numbers: Iterable[int], *, vhost: str = "/") -> Moved:
        """Delete selected ready messages, without dead-lettering them.

        Args:
            queue: The queue that contains the messages.
            numbers: The numbers of the messages to delete, as shown by `peek`.
            vhost: The queue's virtual host.

        Returns:
            A result whose `count` is the number of deleted messages, and whose `left` maps each
            reason for skipping messages to their number.

        Raises:
            PublisherBlocked: The data directory cannot be written.
            NotImplementedByBroker: The queue is a stream.
        """
        return self._move(vhost, queue, None, numbers, None)

    def delayed_jobs(
        self,
        queue: str,
        *,
        vhost: str = "/",
        count: int = DEFAULT_PAGE_SIZE,
        after: str | None = None,
    ) -> Peek:
        """List the jobs that `JobClient.send` has delayed for a queue, earliest due time first.

        Args:
            queue: The work queue, which need not exist.
            vhost: The queue's virtual host.
            count: Maximum number of jobs to return.
            after: The `next` value of the previous page.

        Returns:
            A page whose `messages` have `due_in` and `due_at`.

        Raises:
            ValueError: `count` or `after` is invalid.
        """
        request = JobRequest("list", queue, states=("delayed",), count=count, after=after)
        return cast("Peek", self._run_job_request(request, vhost))

    def cancel_job(self, queue: str, message_id: str, *, vhost: str = "/") -> bool:
        """Remove every copy of a job that is delayed, ready or waiting for a worker's retry.

        The removal is stored before this returns. A job that a consumer has keeps its retry.

        Args:
            queue: The work queue, which need not exist.
            message_id: The job's message ID.
            vhost: The queue's virtual host.

        Returns:
            `True` if the job was removed and will not run. `False` if it was not waiting, or if a
            consumer has a copy.

        Raises:
            InternalError: The data directory cannot be written.
        """
        return bool(self._run_job_request(JobRequest("cancel", queue, message_id), vhost))

    def _run_job_request(self, request: JobRequest, vhost: str, waits: bool = True) -> JobResult:
        """Carry out a request, and store its changes. The caller checks the permissions.

        Without `waits`, a listing finds overdue jobs where they are now.
        """
        host = self._vhost(vhost)
        if waits and request.operation in {"list", "count", "purge"}:
            host.release_overdue(request.queue, "count" if request.operation == "count" else "all")
        result, has_changed = self._run_steps(host, run_request(host, request))
        if has_changed:
            _await_storage(host)
        return result

    def _try_job_request(self, request: JobRequest, vhost: str) -> JobResult | None:
        """Answer a count or a lookup within one time slice, so that an event loop needs no thread.

        Returns `None` for any other request, or if it would take longer. Nothing has changed then.
        """
        is_in_memory = self._model.journal is None  # otherwise a lookup may wait for the disk
        is_lookup = request.operation == "list" and request.message_id and is_in_memory
        if self._model.overdue or not (is_lookup or request.operation in {"count", "time"}):
            return None
        lock, end = self._model.lock, monotonic() + SLICE_SECONDS
        try:  # not `with`: see `yield_and_acquire`
            if lock.acquire(False):
                with closing(run_request(self._vhost(vhost), request)) as steps:
                    while monotonic() < end:
                        next(steps)
        except StopIteration as done:
            return cast("JobResult", done.value[0])
        finally:
            with suppress(RuntimeError):  # another thread has it
                lock.release()
        return None

    def _change_job(self, host: VHost, queue: str, operation: Operation, ref: Ref) -> bool:
        """Cancel, retry or discard the job with a ref, and store that; see `change_job`."""
        has_changed = self._run_steps(host, change_job(host, queue, operation, ref))
        _await_storage(host)
        return has_changed

    def _purge_jobs(
        self, host: VHost, queue: str, state: JobState, bounds: Sequence[Ref], limit: int
    ) -> int:
        """Delete the jobs that a user has confirmed, and store that; see `purge_up_to`."""
        host.release_overdue(queue)
        count = self._run_steps(host, purge_up_to(host, queue, state, bounds, limit))
        _await_storage(host)
        return count

    # -- Shared helpers

    def _run_steps[T](self, host: VHost, steps: Steps[T]) -> T:
        """Run a generator in time slices under the broker lock, and return its result."""
        results: list[T] = []

        def step() -> bool:
            self._ensure_open()
            if self._model.vhosts.get(host.name) is not host:
                raise ConnectionForced(f"vhost '{host.name}' was deleted")
            try:
                next(steps)
            except StopIteration as end:
                results.append(end.value)
            return not results

        try:
            run_in_slices(host.lock, step, self._between_slices)
        finally:
            with host.lock:
                steps.close()
        return results[0]

    def _target(
        self, vhost: str, source: str, to: str | None, exchange: str | None, routing_key: str | None
    ) -> MoveTarget:
        host = self._vhost(vhost)
        if (to is None) == (exchange is None):
            raise ValueError("specify exactly one target: a queue or an exchange")
        with host.lock:
            if exchange is not None:
                host.declarations.exchange(exchange)
                if routing_key is not None:
                    check_name("routing key", routing_key)
                return partial(to_exchange, host, exchange, routing_key, access=self._access)
            assert to is not None
            if routing_key is not None:
                raise ValueError(
                    "a routing key can only be used with an exchange, not with a queue"
                )
            if to == source:
                raise ValueError(f"queue '{source}' is both the source and the target")
            host.declarations.any_queue(to)
            return partial(to_queue, host, to)

    def _move(  # noqa: PLR0913 -- selects the messages, their target and the mode
        self,
        vhost: str,
        name: str,
        target: MoveTarget | None,
        numbers: Iterable[int] | None,
        limit: int | None,
        *,
        keep_source: bool = False,
        dry_run: bool = False,
    ) -> Moved:
        host = self._vhost(vhost)
        if limit is not None and limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        host.release_overdue(name)
        with host.lock:
            queue = self._queue(host, name)
            if isinstance(queue, Stream) and not keep_source:
                raise NotImplementedByBroker(
                    f"cannot remove messages from {queue.declaration}, which is a stream: "
                    "copy them instead"
                )
            move = Move(host, queue, target, numbers, limit, keep_source)
            move.dry_run, move.bound = dry_run, self._bound or move.bound

        never_waits = dry_run or (target is None and numbers is None)  # a purge frees disk space

        def is_over() -> bool:
            self._ensure_open()
            return queue.deleted

        def step() -> bool:
            # A move can use the disk reserve, but would pile up in memory while writes fail.
            uses_reserve = host.flow_control.is_disk_full and not (
                keep_source or (host.journal is not None and host.journal.committer.failed)
            )
            is_blocked = DISK in (host.flow_control.blocked_reason or "")
            if is_blocked and not (uses_reserve or never_waits):
                host.flow_control.wait(None, is_over)
            self._ensure_open()  # Do not report moves that a closed log cannot record.
            return move.step()

        while True:
            try:
                run_in_slices(host.lock, step, self._between_slices)
                break
            except AnswerPending as pending:  # repeating the whole call would copy messages twice
                self._between_slices()
                pending.fetch()
        if move.moved.count and not dry_run:
            _await_storage(host)
        return move.moved

    def _queue(self, host: VHost, name: str) -> BaseQueue:
        queue = host.declarations.any_queue(name)
        if self._bound is not None:
            self._bound.check(queue)
        return queue

    def _vhost(self, name: str) -> VHost:
        self._ensure_open()
        return self._model.vhost(name)


def _await_storage(host: VHost) -> None:
    if host.journal is not None:
        host.journal.committer.wait()


def _read_page(
    host: VHost,
    reader: PageReader,
    where: Callable[[PeekedMessage], bool] | None,
    truncate: int | None,
) -> Peek:
    if where is None:
        run_in_slices(host.lock, reader.step)
    else:
        reader.search(host.lock, where, truncate)
    return reader.page


def _check_page(count: int, truncate: int | None) -> None:
    if count < 1:
        raise ValueError(f"count must be at least 1, not {count}")
    if truncate is not None and truncate < 0:
        raise ValueError(f"truncate must be a non-negative number of bytes, not {truncate}")
