"""The reference model's settlement of deliveries (SEMANTICS 2.D)."""

from __future__ import annotations

from .model_delivering import DeliveringModel, Refused
from .model_queue import ChannelModel, Delivery, Place, QueueModel

__all__ = ["SettlingModel"]


class SettlingModel(DeliveringModel):
    """Acks, rejections and requeues."""

    def settle(
        self, channel: ChannelModel, tag: int, multiple: bool, cause: str, requeue: bool = False
    ) -> None:
        """Apply `basic.ack`, `basic.nack` or `basic.reject` (70)."""
        if multiple:
            tags = [each for each in channel.unacked if not tag or each <= tag]
        else:
            tags = [tag] if tag in channel.unacked else []
        if tag not in channel.unacked and (tag or not multiple):
            raise Refused(406)
        deliveries = [channel.unacked.pop(each) for each in tags]
        if channel.tx is not None:
            channel.tx_settled.append((deliveries, cause, requeue))
        else:
            self._settle(channel, deliveries, cause, requeue)

    def recover(self, channel: ChannelModel, cause: str = "recover") -> None:
        """Requeue all unacked deliveries, for `basic.recover` (75) or a channel close (71)."""
        deliveries = list(channel.unacked.values())
        channel.unacked.clear()
        self._settle(channel, deliveries, cause, requeue=True)

    def _settle(
        self, channel: ChannelModel, deliveries: list[Delivery], cause: str, requeue: bool
    ) -> None:
        if channel.held:
            channel.held -= sum(each.reader is not None for each in deliveries)
        for group in _groups(deliveries, cause, self.profile.quorum_returns_by_age):
            self._settle_group(group, cause, requeue)
        self._resume(channel)

    def _settle_group(self, group: list[Delivery], cause: str, requeue: bool) -> None:
        queue, reader = group[0].queue, group[-1].reader  # the consumer tag may have been reused
        queue.unacked -= len(group)
        for delivery in group:
            if delivery.reader is not None:
                delivery.reader.held -= 1
        if requeue and not queue.gone:
            self._unblock(queue, [reader] if reader is not None else [])
            self._requeue(queue, [delivery.place for delivery in group], cause)
            return
        if cause != "ack" and not queue.gone:
            for delivery in group:
                self._dead_letter(queue, delivery.place.msg, "rejected")
        if reader is not None and not queue.gone:
            self._unblock(queue, [reader])
            self._serve(queue)

    def _requeue(self, queue: QueueModel, places: list[Place], cause: str) -> None:
        """Requeue entries (71), applying delivery limits (73, 74) and length limits (99)."""
        given_up, dropped = [], []
        for place in places:
            place.come_back(cause, counts=cause != "nack" or self.nack_counts)
            if queue.delivery_limit is not None and place.returns > queue.delivery_limit:
                given_up.append(place)
            else:
                queue.ready.append(place)
        if queue.kind == "classic":
            dropped = self._over_limits(queue)
        self._arm(queue)
        self._serve(queue)
        for place in dropped:
            self._dead_letter(queue, place.msg, "maxlen")
        self._settle_down(queue)
        for place in given_up:
            self._dead_letter(queue, place.msg, "delivery_limit")


def _groups(deliveries: list[Delivery], cause: str, by_age: bool) -> list[list[Delivery]]:
    """Group deliveries by queue and consumer, sorted by name. Each `get` is a group (70)."""
    groups: dict[tuple[object, ...], list[Delivery]] = {}
    for each in deliveries:
        holder: tuple[object, ...] = (1, each.reader.tag) if each.reader else (0, each.tag)
        if cause == "lost" and each.queue.kind == "classic":
            holder = ()
        elif cause == "lost" and by_age:
            holder = (0, each.reader.number) if each.reader else (1, each.tag)
        # The queue may have been deleted and redeclared under the same name.
        groups.setdefault((each.queue.name, *holder, each.queue), []).append(each)
    return [groups[key] for key in sorted(groups, key=_sortable)]


def _sortable(key: tuple[object, ...]) -> tuple[tuple[bool, object], ...]:
    return tuple((isinstance(part, str), part) for part in key[:-1])
