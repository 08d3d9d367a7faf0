"""The Redis driver. It uses one connection pool and calls its Lua scripts by SHA."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import cache
from typing import Any

from ...transport.base import Address
from ...transport.renamed import DRIVER_NAMES, with_old_names
from ..driver import (
    MIB,
    DriverError,
    Features,
    Leased,
    Outgoing,
    Put,
    QueueInfo,
    Refused,
    TopologyStore,
)
from ..kombu import KombuBinding, KombuTopology
from ..shared import group_by_queue, import_optional, in_batches, lease_option
from ..topology import entity_key
from ..transport import RemoteTransport
from .acks import AckConnection
from .clients import PORT, create_client, is_in_cluster, slot_owner, with_hash_tag
from .kombu_lists import KombuNames, ListLayout
from .layouts import Layout, StreamLayout, choose_layout
from .scripts import WAKE, pack_tokens
from .topology_hash import TopologyHash

FEATURES = Features(
    priority=True,
    strict_order=True,
    wake_up=True,
    max_message_size=512 * MIB - 4096,  # the Redis string limit, minus room for properties
    batch=250,
)
# In Kombu's lists the body is base64, and a requeued message only moves to the front of the list.
LIST_FEATURES = replace(FEATURES, strict_order=False, max_message_size=384 * MIB - 4096)
PREFIX = "minibroker"
IDLE_CONSUMER_TIMEOUT_MS = 600_000
"""Milliseconds after which an idle group consumer without pending entries is deleted."""
OUT_OF_MEMORY_REASON = "Redis is full (maxmemory): it rejects new messages until memory is freed"
LIST_POLL_INTERVAL_MS = 100
"""Milliseconds between polls of Kombu's lists. Only one list at a time can be waited on."""


@with_old_names(DRIVER_NAMES)
class RedisDriver:
    """A driver for one Redis server. Thread-safe."""

    features = FEATURES

    def __init__(self, address: Address) -> None:
        """Connect to the database whose number is the address's virtual host.

        The transport options are `lease`, `prefix` and `envelope`. With `envelope`, Kombu's
        `global_keyprefix`, `priority_steps` and `sep` also apply.
        """
        self.redis = import_optional("redis", "redis")
        self.lease_seconds = lease_option(address)
        self.prefix = str(address.options.get("prefix", PREFIX))
        self.names = KombuNames.from_options(address.options)
        if self.names is not None:
            self.prefix = self.names.private_prefix(self.prefix)
            self.features = LIST_FEATURES
        self.consumer = secrets.token_hex(8)
        self.layouts: dict[str, Layout] = {}
        self._awaited_keys: list[bytes] = []
        """The wake-up streams that `lease` is blocked on. Adding any entry to one wakes it."""
        self._stale_puts: dict[str, bytes | None] = {}
        """The queues of the last `put` that found a changed topology, with the version it found."""
        self._round_robin = 0
        self.client = self._connect(address)
        self._script: Callable[[str], Any] = cache(self.client.register_script)
        self._acks = AckConnection(self.client, self.redis.exceptions.NoScriptError)
        self._hash = TopologyHash(
            self._call_after_acks, self.client, self.prefix, self.redis.ResponseError
        )
        self.topology: TopologyStore = self._hash
        if self.names is not None:
            self.topology = KombuTopology(self._hash, self._change_binding)

    def _connect(self, address: Address) -> Any:
        # A frozen server still accepts connections, so `connect_timeout` also covers a reply.
        with closing(create_client(self.redis, address, address.connect_timeout)) as probe:
            if self._call(is_in_cluster, self.redis, probe):
                address = self._cluster_node(probe, address)
        return create_client(self.redis, address)

    def _cluster_node(self, client: Any, address: Address) -> Address:
        """Give the prefix a hash tag, and return the address of the node that owns its slot."""
        if self.names is None:
            self.prefix = with_hash_tag(self.prefix)
        elif with_hash_tag(self.names.prefix) != self.names.prefix:
            tagged = with_hash_tag(self.names.prefix.rstrip(":"))
            raise ValueError(
                "in a Redis Cluster, all of Kombu's keys must be in one slot: choose a "
                f"global_keyprefix with a hash tag, such as '{tagged}:'"
            )
        key = f"{self.prefix}:version"
        owner: Address = self._call(slot_owner, self.redis, client, key, address)
        return owner

    def _change_binding(self, row: KombuBinding, exists: bool) -> None:
        """Add a binding to Kombu's tables, or remove it."""
        assert self.names is not None
        change = self.client.sadd if exists else self.client.srem
        for key in self.names.binding_keys(row.exchange):
            self._call_after_acks(change, key, self.names.separator.join(row[1:]))

    def _call_after_acks(self, function: Any, *arguments: Any, **kwargs: Any) -> Any:
        if self._acks.pending:  # the outstanding ack must complete first
            self._call(self._acks.finish)
        return self._call(function, *arguments, **kwargs)

    def _call(self, function: Any, *arguments: Any, **kwargs: Any) -> Any:
        try:
            return function(*arguments, **kwargs)
        except (self.redis.RedisError, OSError) as error:
            raise DriverError(f"Redis: {error}") from error

    def _run_script(self, layout: Layout, step: str, *arguments: Any) -> Any:
        script = self._script(layout.scripts[step])
        try:
            return self._call_after_acks(script, layout.keys, arguments)
        except DriverError as error:
            if "NOGROUP" not in str(error):
                raise
        self._call_after_acks(
            self._script(layout.scripts["declare"]), layout.keys
        )  # the server lost its data
        return self._call_after_acks(script, layout.keys, arguments)

    # -- Queues

    def register_queue(self, queue: QueueInfo) -> None:
        """Choose the queue's layout."""
        if self.names is None:
            self.layouts[queue.name] = choose_layout(queue, self.prefix)
        else:
            self.layouts[queue.name] = ListLayout(queue.name, self.prefix, self.names)

    def declare(self, queue: QueueInfo) -> None:
        """Create the stream and its consumer group. Other layouts need no setup."""
        layout = self.layouts[queue.name]
        if isinstance(layout, StreamLayout):
            self._run_script(layout, "declare")

    def delete(self, queue: str) -> None:
        """Delete the queue's keys."""
        layout = self.layouts.pop(queue, None)
        if layout is not None:
            self._call_after_acks(self.client.delete, *layout.keys, *layout.counters)

    def forget(self, queue: str) -> None:
        """Drop the layout, and delete messages published here after the queue was deleted.

        Kombu's lists are left alone, because Kombu consumers read them without a declaration by
        this client.
        """
        layout = self.layouts.pop(queue, None)
        was_put = self._hash.is_same_epoch(self._stale_puts.pop(queue, None))
        if layout is not None and was_put and self.names is None:
            self._hash.delete_unless_declared(
                entity_key("q", queue), [*layout.keys, *layout.counters]
            )

    def queue_location(self, queue: str) -> str:
        """Return the first Redis key of the queue's layout."""
        return self.layouts[queue].keys[0]

    def size(self, queue: str) -> int:
        """Return the number of ready messages."""
        return int(self._run_script(self.layouts[queue], "size"))

    def purge(self, queue: str) -> int:
        """Delete the ready messages and return their number."""
        return int(self._run_script(self.layouts[queue], "purge"))

    # -- Messages

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Store all messages in one transaction, which also reads the topology version."""
        pipeline = self.client.pipeline(transaction=len(batch) > 1)
        for outgoing in batch:
            layout = self.layouts[outgoing.queue]
            step, arguments = layout.put(outgoing)
            if step is None:
                pipeline.execute_command(*arguments)
            else:
                self._script(layout.scripts[step])(layout.keys, arguments, client=pipeline)
        pipeline.get(self._hash.counter)
        try:
            *answers, version = self._call_after_acks(pipeline.execute, raise_on_error=False)
        except DriverError as error:  # no message was stored
            if not _is_full(error):
                raise
            answers, version = [error] * len(batch), self._hash.last_version
        if version != self._hash.last_version:
            self._on_version_change(batch, version)
        refused = [index for index, each in enumerate(answers) if isinstance(each, Exception)]
        for index in refused:
            if not _is_full(answers[index]):
                raise DriverError(f"Redis: {answers[index]}") from answers[index]
        return Put(
            version or b"", [Refused(index, OUT_OF_MEMORY_REASON, full=True) for index in refused]
        )

    def _on_version_change(self, batch: Sequence[Outgoing], version: bytes | None) -> None:
        if self._hash.last_version and not self._hash.is_same_epoch(version):
            # The pool reconnects silently. Raise, so that the client reconnects and redeclares.
            raise DriverError("Redis has lost all declarations: it was flushed or restarted")
        self._hash.last_version = version or b""
        self._stale_puts = {each.queue: version for each in batch}

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Lease ready messages, or block in the server until some may be ready.

        After blocking, it returns an empty list, because the consumers' demand may have changed by
        then.
        """
        leased: list[Leased] = []
        last_ids: dict[bytes, bytes] = {}
        sleep = int(wait * 1000)
        for queue, limit in wanted:
            layout = self.layouts.get(queue)
            if layout is None:
                continue
            is_get = wait <= 0  # `basic.get` does not wait, and reports the remaining count
            taken, *rest = self._take(layout, limit, is_get)
            if taken:
                leased += layout.decode(taken, self.consumer)
                if is_get:
                    leased[-1] = leased[-1]._replace(left=rest[0])
                continue
            until_due, *awaited = rest
            last_ids.update(awaited)
            if until_due >= 0:
                sleep = min(sleep, until_due + 1)
        if not leased and last_ids and sleep > 0:
            self._wait_for_messages(last_ids, sleep)
        return leased

    def interrupt(self) -> None:
        """Wake all clients that are blocked on the same queues, so that they check again."""
        if self._awaited_keys:
            self._call_after_acks(self._script(WAKE), keys=self._awaited_keys)

    def _wait_for_messages(self, last_ids: dict[bytes, bytes], sleep: int) -> None:
        if self.names is None:
            self._awaited_keys = [key for key in last_ids if key.endswith(b":wake")]
            try:
                self._call_after_acks(self.client.xread, last_ids, count=1, block=sleep)
            finally:
                self._awaited_keys = []
            return
        # BLMOVE from the end of a list to the same end waits for a message without taking it.
        self._round_robin += 1
        key = list(last_ids)[self._round_robin % len(last_ids)]
        seconds = min(sleep, LIST_POLL_INTERVAL_MS) / 1000
        try:
            self._call_after_acks(self.client.blmove, key, key, seconds, "RIGHT", "RIGHT")
        except DriverError as error:
            if not _is_full(error):
                raise
            time.sleep(seconds)

    def _take(self, layout: Layout, limit: int, count_remaining: bool) -> Any:
        """Run the `take` script. Periodically, it also reclaims expired leases."""
        if not layout.last_expiry_check:
            self._delete_idle_consumers(
                layout, "", IDLE_CONSUMER_TIMEOUT_MS
            )  # for example, left by killed processes
        lease = int(self.lease_seconds * 1000)
        now = time.monotonic()
        check_expired = not layout.last_expiry_check or now - layout.last_expiry_check > min(
            1.0, self.lease_seconds / 4
        )
        if check_expired:
            layout.last_expiry_check = now
        return self._run_script(
            layout, "take", self.consumer, limit, lease, int(check_expired), int(count_remaining)
        )

    def _delete_idle_consumers(self, layout: Layout, consumer: str, idle: int) -> None:
        """Delete a group consumer that has no pending entries and was idle for `idle` ms.

        An empty `consumer` deletes all such consumers.
        """
        if isinstance(layout, StreamLayout):
            self._run_script(layout, "dismiss", consumer, idle)

    def _consumed_layouts(self) -> list[Layout]:
        return [layout for layout in list(self.layouts.values()) if layout.last_expiry_check]

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Delete the messages that this client still holds, and return the lost leases."""
        self._call(self._acks.finish)
        return self._settle("ack", leases) + self._acks.take_lost()

    def write_ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Send an ack without waiting for the reply, and return the leases known to be lost."""
        layout = self.layouts.get(leases[0].queue)
        if layout is None or len(leases) > 1:
            return self.ack(leases)
        script = self._script(layout.scripts["ack"])
        if not self._call(self._acks.write, script, layout.keys, leases):
            return self.ack(leases)
        return self._acks.take_lost()

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Requeue the messages that this client still holds, after `delay` milliseconds."""
        self._settle("nack", leases, delay)

    def abandon(self) -> None:
        """Requeue all messages that this client has leased."""
        for layout in self._consumed_layouts():
            self._run_script(layout, "abandon", self.consumer)

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Extend the leases, and return the ones that were lost."""
        return self._settle("renew", leases, int(self.lease_seconds * 1000))

    def _settle(self, step: str, leases: Sequence[Leased], milliseconds: int = 0) -> list[Leased]:
        lost: list[Leased] = []
        for queue, group in group_by_queue(leases).items():
            layout = self.layouts.get(queue)
            if layout is None:  # the queue was deleted with its messages
                continue
            for batch in in_batches(group, 500):
                lost_indexes = self._run_script(layout, step, pack_tokens(batch), milliseconds)
                lost += [batch[index] for index in lost_indexes or ()]
        return lost

    def close(self) -> None:
        """Remove this client from the consumer groups, and close the connections."""
        with suppress(DriverError):
            self._call(self._acks.finish)
            for layout in self._consumed_layouts():
                self._delete_idle_consumers(layout, self.consumer, 0)
        self.client.close()


def _is_full(error: Exception) -> bool:
    """Return whether `error` means that Redis has reached `maxmemory` and cannot evict keys."""
    return "used memory > 'maxmemory'" in str(error)


transport = RemoteTransport(RedisDriver, FEATURES, PORT)
