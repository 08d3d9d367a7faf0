"""Operator actions on a NATS server, performed with nats-py instead of the driver."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Any

from minibroker.common.loop_thread import LoopThread
from minibroker_client.backends.nats.streams import bucket_name, stream_names

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.transport.base import Address


def erase(address: Address) -> None:
    """Delete the topology bucket and all streams under the address's prefix."""
    prefix = _prefix(address)
    start = stream_names("q", prefix).stream.removesuffix("q")
    _delete_streams(
        address, lambda name: name.startswith(start) or name == f"KV_{bucket_name(prefix)}"
    )


def delete_queue(address: Address, queue: str) -> None:
    """Delete a queue's stream, and leave its topology entry."""
    stream = stream_names(queue, _prefix(address)).stream
    _delete_streams(address, lambda name: name == stream)


def _prefix(address: Address) -> str:
    prefix = str(address.options.get("prefix", "minibroker"))
    return prefix if address.virtual_host in {"", "/"} else f"{prefix}/{address.virtual_host}"


def _delete_streams(address: Address, selected: Callable[[str], bool]) -> None:
    import nats  # noqa: PLC0415 -- an optional dependency

    async def delete() -> None:
        url = f"nats://{address.hostname}:{address.port or 4222}"
        client: Any = await nats.connect(url, user=address.userid, password=address.password)
        try:
            jetstream = client.jetstream()
            names: list[str] = []
            while page := await jetstream.streams_info(offset=len(names)):
                names += [each.config.name for each in page]
            for name in filter(selected, names):
                await jetstream.delete_stream(name)
        finally:
            await client.close()

    with closing(LoopThread("minibroker-nats")) as thread:
        thread.call(delete())
