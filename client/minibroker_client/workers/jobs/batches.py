"""Passes the bodies of several jobs to one call. Each job still has its own task and outcome."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from minibroker.common.publish_roles import Handling

from ...aio.async_message import IncomingMessage
from ...exceptions import DoNotRetry, TimeLimitExceeded
from ..common import logger
from ..execution.executor import Executor, argument_for
from ..execution.results import Result, Success
from ..handlers.failures import Failure
from ..handlers.handler import Handler


class _Item(NamedTuple):
    message: IncomingMessage
    result: asyncio.Future[Result]


class Batch:
    """The jobs that share a slot. The call starts once each of them has joined or left."""

    def __init__(self, handler: Handler, size: int) -> None:
        self.handler = handler
        self._expected, self._is_complete = size, asyncio.Event()
        self._items: list[_Item] = []

    def join(self, message: IncomingMessage) -> asyncio.Future[Result]:
        """Add a job, and return its future result."""
        self._items.append(item := _Item(message, asyncio.get_running_loop().create_future()))
        self.leave()
        return item.result

    def leave(self) -> None:
        """Stop waiting for one job, such as one that has expired or has been cancelled."""
        self._expected -= 1
        if not self._expected:
            self._is_complete.set()

    async def run(self, executor: Executor) -> None:
        """Give each job its result. If this is interrupted, the remaining jobs are cancelled."""
        try:
            await self._is_complete.wait()
            if items := sorted(self._items, key=lambda each: each.message.delivery_tag):
                with Handling(items[0].message.channel._directory_id):
                    await self._call(executor, items)
        finally:
            for each in self._items:
                each.result.cancel()

    async def _call(self, executor: Executor, items: list[_Item]) -> None:
        """Call the handler. If it fails, call it with each half, so that only guilty jobs fail."""
        if not (valid := await self._decode(executor, items)):
            return
        items = [item for item, _ in valid]
        result = await self._run(executor, self.handler.function, [body for _, body in valid])
        results = self._split(result.value, len(items)) if isinstance(result, Success) else result
        if not isinstance(results, Failure):
            _complete(items, results)
        elif len(items) == 1 or results.name == TimeLimitExceeded.__name__:
            _complete(items, [replace(results) for _ in items])
        else:
            logger.warning(
                "a batch of %d from %r failed, so it is split: %s %r",
                len(items), self.handler.queue, results.name, results.text,
            )  # fmt: skip
            results.free_locals()
            settled = [each for each in items if each.message.acknowledged]
            _complete(settled, [Success(None) for _ in settled])
            for half in items[: len(items) // 2], items[len(items) // 2 :]:
                await self._call(executor, [each for each in half if not each.result.done()])

    async def _decode(self, executor: Executor, items: list[_Item]) -> list[tuple[_Item, Any]]:
        """Return the items that have a valid body, with their arguments. The others fail."""
        # A validator runs where its handler does, because it may block or use Django.
        decode = self._decode_async if self.handler.is_async else self._decode_each
        result = await self._run(executor, decode, [each.message for each in items])
        bodies = result.value if isinstance(result, Success) else [replace(result) for _ in items]
        pairs = list(zip(items, bodies, strict=True))
        for item, body in pairs:
            if isinstance(body, Failure):
                _complete([item], [body])
        return [(item, body) for item, body in pairs if not item.result.done()]

    def _decode_each(self, messages: list[IncomingMessage]) -> list[Any]:
        bodies = []
        for message in messages:
            vars(message).pop("payload", None)  # a failed call may have changed it
            try:
                bodies.append(argument_for(self.handler, message))
            except Exception as error:  # noqa: BLE001 -- only this job fails
                bodies.append(self.handler.errors.describe(error))
        return bodies

    async def _decode_async(self, messages: list[IncomingMessage]) -> list[Any]:
        return self._decode_each(messages)

    async def _run(self, executor: Executor, function: Callable[[Any], Any], values: Any) -> Result:
        """Call a function as the handler would be called, but with a list."""
        unchanged = replace(self.handler, function=function, pass_message=True, model=None)
        return await executor.run(unchanged, values)

    def _split(self, value: Any, count: int) -> list[Result] | Failure:
        """Convert a handler's return value to the results of its jobs, or to a reason to split."""
        describe = self.handler.errors.describe
        if hasattr(value, "tolist"):  # NumPy, pandas and PyTorch
            value = value.tolist()
        values = [None] * count if value is None else value
        is_list = isinstance(values, Sequence) and not isinstance(values, str | bytes | bytearray)
        if not is_list or len(values) != count:
            given = f"{len(values)} results" if is_list else type(value).__name__
            expected = f"None or a list with one result for each of its {count} jobs"
            failure = describe(DoNotRetry(f"a batch handler must return {expected}, got {given}"))
            # One job can cause a wrong number, but a wrong type would only repeat the work.
            return failure if is_list else [replace(failure) for _ in range(count)]
        return [describe(each) if isinstance(each, Exception) else Success(each) for each in values]


def _complete(items: list[_Item], results: Sequence[Result]) -> None:
    for item, result in zip(items, results, strict=True):
        if not item.result.done():  # a stop may have cancelled it
            item.result.set_result(result)
