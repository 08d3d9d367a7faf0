"""A third-party transport written for the first released interface.

`released://NAME` delegates to `memory://NAME`. It has one method per AMQP method, with the
signatures of that release.
"""

from __future__ import annotations

from typing import Any

from minibroker_client.transport import get_transport

inner = get_transport("memory")


class Channel:
    def __init__(self, raw: Any) -> None:
        self._raw = raw

    def __getattr__(self, name: str) -> Any:
        return getattr(self._raw, name)

    def recover(self, requeue: bool = True) -> None:
        self._raw.recover(requeue)

    def qos(self, prefetch_count: int, global_: bool = False, prefetch_size: int = 0) -> None:
        self._raw.qos(prefetch_count, global_, prefetch_size)

    def declare_exchange(
        self, name: str, type: str = "direct", *, passive: bool = False, durable: bool = False,
        auto_delete: bool = False, internal: bool = False, arguments: Any = None,
    ) -> None:  # fmt: skip
        self._raw.declare_exchange(
            name, type, passive=passive, durable=durable, auto_delete=auto_delete,
            internal=internal, arguments=arguments,
        )  # fmt: skip

    def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        self._raw.delete_exchange(name, if_unused)

    def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Any = None
    ) -> None:
        self._raw.bind_exchange(destination, source, routing_key, arguments)

    def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Any = None
    ) -> None:
        self._raw.unbind_exchange(destination, source, routing_key, arguments)

    def declare_queue(
        self, name: str = "", *, passive: bool = False, durable: bool = False,
        exclusive: bool = False, auto_delete: bool = False, arguments: Any = None,
    ) -> Any:  # fmt: skip
        return self._raw.declare_queue(
            name=name, passive=passive, durable=durable, exclusive=exclusive,
            auto_delete=auto_delete, arguments=arguments,
        )  # fmt: skip

    def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Any = None
    ) -> None:
        self._raw.bind_queue(queue, exchange, routing_key, arguments)

    def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Any = None
    ) -> None:
        self._raw.unbind_queue(queue, exchange, routing_key, arguments)

    def purge_queue(self, name: str) -> int:
        count: int = self._raw.purge_queue(name)
        return count

    def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        count: int = self._raw.delete_queue(name, if_unused, if_empty)
        return count

    def confirm_select(self) -> None:
        self._raw.confirm_select()

    def tx_select(self) -> None:
        self._raw.tx_select()

    def tx_commit(self) -> None:
        self._raw.tx_commit()

    def tx_rollback(self) -> None:
        self._raw.tx_rollback()


class Connection:
    def __init__(self, raw: Any) -> None:
        self._raw = raw

    def channel(self, listener: Any) -> Channel:
        return Channel(self._raw.channel(listener))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._raw, name)


class Transport:
    capabilities = inner.capabilities
    default_port = None

    def connect(self, address: Any) -> Connection:
        return Connection(inner.connect(address))


transport = Transport()
