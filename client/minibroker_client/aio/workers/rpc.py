"""The asyncio RPC client."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Self

from ...exceptions import RemoteError
from .bodies import decode
from .calls import Call, Calls
from .outcomes import EXCEPTION_MESSAGE, EXCEPTION_TYPE
from .sessions import Sessions, Url


class RpcClient:
    """A caller of a worker's handlers, for asyncio. Any number of tasks may share it.

    The client connects on the first call and reconnects by itself. Use it in `async with` to close
    it.

    Args:
        url: A broker URL, several URLs for failover, or an in-process `Broker`.
        raises: Exception classes that `call` raises instead of `RemoteError` if the handler's
            exception has the same class name. They must accept the text as their only argument.
        **connection_options: Arguments for `aio.connect`, such as `accept`, `ssl` or
            `transport_options`.
    """

    def __init__(
        self, url: Url, *, raises: Iterable[type[Exception]] = (), **connection_options: Any
    ) -> None:
        self._url, self._options = url, connection_options
        self._error_classes = {each.__name__: each for each in raises}
        self._calls: Calls | None = None

    async def call(
        self,
        queue: str,
        body: Any,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- also the request's TTL
        headers: Mapping[str, Any] | None = None,
        serializer: str | None = None,
    ) -> Any:
        """Send a request to a queue, and return the result of the handler that processes it.

        Args:
            queue: The handler's queue. If it does not exist yet, the call waits for it.
            body: The handler's argument.
            timeout: Maximum time for the whole call, in seconds. A request that is still in its
                queue by then expires. `None` waits indefinitely.
            headers: Application headers for the request.
            serializer: The serializer name. By default, `bytes` and `str` are sent as they are and
                other values as JSON.

        Returns:
            The decoded body of the reply.

        Raises:
            RemoteError: The handler raised an exception in its last attempt.
            TimeoutError: The timeout expired first. The handler may have run, or may still run.
            MessageNacked: The broker rejected the request, for example because the queue is full.
            ConnectionLost: The client was closed during the call.
        """
        if timeout is not None and not 0 < timeout < float("inf"):
            raise ValueError(f"timeout must be a positive number or None, got {timeout!r}")
        if self._calls is None or self._calls.error is not None:
            self._calls = Calls(Sessions(self._url, self._options))
        call = Call(queue, body, {"headers": headers, "serializer": serializer}, timeout)
        reply = await self._calls.perform(call)
        if EXCEPTION_TYPE not in reply.headers:
            return decode(reply)
        name, text = reply.headers[EXCEPTION_TYPE], reply.headers.get(EXCEPTION_MESSAGE, "")
        error = RemoteError(str(name), str(text))
        if error.type_name in self._error_classes:
            raise self._error_classes[error.type_name](error.message) from error
        raise error

    async def close(self) -> None:
        """Fail pending calls, delete the reply queue and disconnect. A later call reconnects."""
        calls, self._calls = self._calls, None
        if calls is not None:
            await calls.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
