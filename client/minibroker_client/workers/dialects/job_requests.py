"""The requests with which a client lists and cancels jobs. Only MiniBroker answers them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar, cast

from minibroker.common.worker_headers import FEATURES, JOB_REQUESTS
from minibroker.errors import MiniBrokerError
from minibroker.model.jobs import native_job_features
from minibroker.wire.amqp import spec
from minibroker.wire.job_pages import ListedJob, unpack_page

from ...aio.shells.base import Shell
from ...aio.shells.local import LocalShell
from ...aio.shells.sockets import SocketShell
from ...exceptions import ConnectionLost, NotSupported
from ...transport.model_channel import to_client_error
from ..execution.threads import DaemonExecutor

if TYPE_CHECKING:
    from minibroker.broker.broker import Broker

    from ..channel_pool import ChannelPool

T = TypeVar("T")
Page: TypeAlias = tuple[list[ListedJob], str | None]
"""Jobs, and the start of the next page if there is one."""


def announced_features(shell: Shell[Any]) -> list[str]:
    """Return the features of a broker. RabbitMQ and backends have none."""
    if isinstance(shell, LocalShell):
        return native_job_features(shell._inner.inner.vhost.broker).split()
    server = shell.protocol.server_properties if isinstance(shell, SocketShell) else {}
    return str(server.get(FEATURES, "")).split()


def job_requests(pool: ChannelPool, shell: Shell[Any], scheme: str) -> LocalJobs | ServerJobs:
    """Return the job requests of a broker. Raises `NotSupported` if it has none."""
    if JOB_REQUESTS in announced_features(shell):
        return LocalJobs(shell) if isinstance(shell, LocalShell) else ServerJobs(pool)
    if isinstance(shell, SocketShell):
        server = shell.protocol.server_properties
        information = str(server.get("information")).partition(",")[0]
        is_older = information.startswith("MiniBroker")
        name = information if is_older else f"{server.get('product')} {server.get('version')}"
        advice = "Upgrade the broker" if is_older else "That requires MiniBroker"
    else:
        name = f"the backend {scheme}://"
        advice = "That requires a file: or memory:// URL, or a MiniBroker server"
    raise NotSupported(
        f"{name} cannot list or cancel jobs. {advice}. Otherwise, store the IDs of cancelled jobs "
        "in your database, and let the handler skip them"
    )


class ServerJobs:
    """The job requests to a server, or to the broker process of a shared data directory."""

    def __init__(self, pool: ChannelPool) -> None:
        self._pool = pool

    async def cancel(self, queue: str, message_id: str) -> bool:
        """Remove a waiting job, and return whether that has prevented it from running."""
        async with self._pool.channel() as channel:
            reply: spec.JobsCancelOk = await channel._call(spec.JobsCancel(queue, message_id))
        return reply.cancelled

    async def page(self, queue: str, count: int, after: str | None) -> Page:
        """Return up to `count` delayed jobs."""
        async with self._pool.channel() as channel:
            reply = await channel._call(spec.JobsList(queue, count, (after or "").encode()))
        return unpack_page(reply.data)


class LocalJobs:
    """The job requests to a broker in this process. They run in a thread, because they block."""

    def __init__(self, shell: LocalShell) -> None:
        self._connection = shell._inner.inner
        self._contents = cast("Broker", self._connection._broker_ref).contents
        self._vhost = self._connection.vhost.name

    async def cancel(self, queue: str, message_id: str) -> bool:
        """Remove a waiting job, and return whether that has prevented it from running."""
        return await self._run(
            queue, lambda: self._contents.cancel_job(queue, message_id, vhost=self._vhost)
        )

    async def page(self, queue: str, count: int, after: str | None) -> Page:
        """Return up to `count` delayed jobs."""
        page = await self._run(
            queue,
            lambda: self._contents.delayed_jobs(queue, vhost=self._vhost, count=count, after=after),
        )
        return [(each.due_at or 0, each.properties, each.body) for each in page.messages], page.next

    async def _run(self, queue: str, operation: Callable[[], T]) -> T:
        executor = DaemonExecutor()  # the default one rejects calls once the main thread has ended
        try:
            self._connection.access.check("read", "queue", queue)
            result: T = await asyncio.wrap_future(executor.submit(operation))
        except MiniBrokerError as error:
            raise to_client_error(error, "") from error
        finally:
            executor.shutdown(wait=False)
        if self._connection.closed:  # a killed test broker restores an earlier state
            raise ConnectionLost("the connection is closed")
        return result
