"""The reference model's queues, publishers and consumers (SEMANTICS 2.D to 2.H)."""

from __future__ import annotations

from minibroker.model.profile import Profile

from .model_queue import (
    ChannelModel,
    ConnectionModel,
    Delivery,
    Msg,
    Place,
    QueueModel,
    Reader,
)
from .model_routing import RoutingModel


class Refused(Exception):
    """An operation failed with an AMQP reply code."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


class DeliveringModel(RoutingModel):
    """Publishing and delivery. `delivery_limit` is the default for quorum queues."""

    def __init__(self, now: int, profile: Profile) -> None:
        super().__init__()
        self.now = now
        self.profile = profile
        self.delivery_limit = profile.quorum_delivery_limit
        self.nack_counts = profile.nack_counts_delivery
        self.levels = profile.quorum_priorities
        self.takeover_by_priority = profile.quorum_takeover_by_priority
        self.line: list[tuple[QueueModel, Msg, str]] = []
        self.routing_letters = False
        self.order = 0

    # -- time

    def _touch(self, queue: QueueModel) -> None:
        """Mark the queue as used, which restarts its `x-expires` timer (93)."""
        expires = queue.arguments.get("x-expires")
        if isinstance(expires, int) and not queue.readers:
            queue.idle = self._due(queue.idle, self.now + expires)
        else:
            queue.idle = None

    def _arm(self, queue: QueueModel) -> None:
        """Set the queue's deadline to the expiry time of its head (89)."""
        expires = queue.head().expires if queue.ready else None
        queue.deadline = None if expires is None else self._due(queue.deadline, expires)

    def _due(self, before: tuple[int, int] | None, when: int) -> tuple[int, int]:
        if before is not None and before[0] == when:
            return before
        self.order += 1
        return when, self.order

    # -- queues

    def queue(self, name: str, connection: ConnectionModel) -> QueueModel:
        """Return a queue, if it exists and the connection may use it (34, 35)."""
        queue = self.queues.get(name)
        if queue is None:
            raise Refused(404)
        if queue.owner not in {None, connection}:
            raise Refused(405)
        return queue

    def declare(
        self,
        name: str,
        connection: ConnectionModel,
        arguments: dict[str, object],
        exclusive: bool,
        auto_delete: bool,
    ) -> tuple[str, int, int]:
        """Apply `queue.declare` (29, 34, 93)."""
        queue = self.queues.get(name)
        if queue is None:
            owner = connection if exclusive else None
            queue = QueueModel(name, arguments, owner, auto_delete, levels=self.levels)
            if queue.kind == "quorum":
                limit = arguments.get("x-delivery-limit", self.delivery_limit)
                assert limit is None or isinstance(limit, int)
                queue.delivery_limit = limit
            self.queues[name] = queue
            self._touch(queue)
            return name, 0, 0
        if queue.owner is not (connection if exclusive else None):
            raise Refused(405)
        if (queue.arguments, queue.auto_delete) != (arguments, auto_delete):
            raise Refused(406)
        if queue.kind != "quorum":
            self._touch(queue)
        return name, len(queue.ready), queue.consumer_count()

    def delete(
        self, name: str, connection: ConnectionModel, if_unused: bool, if_empty: bool
    ) -> int:
        """Apply `queue.delete` (37, 38, 39)."""
        if name not in self.queues:
            return 0
        queue = self.queue(name, connection)
        if queue.kind == "quorum" and (if_unused or if_empty):
            raise Refused(540)
        if (if_unused and queue.readers) or (if_empty and queue.ready):
            raise Refused(406)
        count = len(queue.ready)
        self._remove(queue)
        return count

    def _remove(self, queue: QueueModel) -> None:
        del self.queues[queue.name]
        queue.gone = True
        queue.ready.clear()
        queue.deadline = queue.idle = None
        self.unbind_destination(queue.name, is_queue=True)
        for reader in queue.readers:
            reader.active = False
            reader.channel.readers.remove(reader)
            reader.channel.connection.outbox.append(
                ("cancelled", reader.channel.number, reader.tag)
            )
        queue.readers.clear()

    def purge(self, name: str, connection: ConnectionModel) -> int:
        """Apply `queue.purge` (39): unacked entries stay, and nothing is dead-lettered."""
        queue = self.queue(name, connection)
        count, queue.taken = len(queue.ready), 0
        queue.ready.clear()
        self._arm(queue)
        return count

    # -- publishing

    def publish(self, channel: ChannelModel, msg: Msg, mandatory: bool) -> int:
        """Apply `basic.publish`. Return the sequence number, or 0 outside confirm mode."""
        if msg.exchange not in self.exchanges:
            raise Refused(404)
        queues = self.route(msg.exchange, msg, (msg.key, *msg.copies))
        if channel.tx is not None:
            keys = dict.fromkeys((msg.key, *msg.copies))  # queue names, for the default exchange
            names = [queue.name for queue in queues] if msg.exchange else list(keys)
            channel.tx.append((msg, names, mandatory))
            return 0
        accepted = self._publish(channel, msg, queues, mandatory)
        if channel.published is None:
            return 0
        channel.published += 1
        channel.connection.outbox.append(
            ("confirmed", channel.number, channel.published, False, accepted)
        )
        return channel.published

    def _publish(
        self, channel: ChannelModel, msg: Msg, queues: list[QueueModel], mandatory: bool
    ) -> bool:
        if mandatory and not queues:
            channel.connection.outbox.append(("returned", channel.number, msg.body))
        self.routing_letters = True  # resulting dead letters are routed afterwards
        results = [self._push(queue, msg) for queue in queues if not queue.gone]
        self._run_letters()
        return all(results)

    def _push(self, queue: QueueModel, msg: Msg) -> bool:
        if queue.overflow != "drop-head" and queue.exceeds(1):
            if queue.overflow == "reject-publish-dlx":
                self._dead_letter(queue, msg, "maxlen")
            return False
        place = queue.enter(msg, self.now)
        reader = None if queue.kind == "quorum" and queue.ready else self._next(queue)
        if reader is not None:
            queue.taken += 1
            self._hand_over(place, reader)
        else:
            queue.ready.append(place)
            dropped = self._over_limits(queue)
            for each in dropped:
                self._dead_letter(queue, each.msg, "maxlen")
            if dropped or queue.kind == "quorum" or len(queue.ready) == 1:
                self._expire(queue)  # only the head is checked for expiry (89)
        return True

    def _settle_down(self, queue: QueueModel) -> None:
        """Apply the length limits (97), and then expiry (90)."""
        for place in self._over_limits(queue):
            self._dead_letter(queue, place.msg, "maxlen")
        self._expire(queue)

    def _over_limits(self, queue: QueueModel) -> list[Place]:
        dropped = []
        while queue.overflow == "drop-head" and queue.ready and queue.exceeds(0):
            dropped.append(queue.take())
        return dropped

    def _expire(self, queue: QueueModel) -> None:
        """Expire messages, but only at the head of the queue (89)."""
        expired = []
        while queue.ready and queue.head().is_due(self.now):
            expired.append(queue.take())
        self._arm(queue)
        for place in expired:
            self._dead_letter(queue, place.msg, "expired")

    def _dead_letter(self, queue: QueueModel, msg: Msg, reason: str) -> None:
        """Dead-letter a message. Further dead letters are routed in FIFO order (101 to 108)."""
        self.line.append((queue, msg, reason))
        if not self.routing_letters:
            self._run_letters()

    def _run_letters(self) -> None:
        self.routing_letters = True
        while self.line:
            queue, msg, reason = self.line.pop(0)
            exchange = queue.arguments.get("x-dead-letter-exchange")
            if exchange in self.exchanges:
                letter = msg.died(queue, reason)
                for target in self.route(letter.exchange, letter, (letter.key, *letter.copies)):
                    if not letter.is_cycle(target.name):
                        self._push(target, letter)
        self.routing_letters = False

    # -- consuming

    def consume(self, channel: ChannelModel, name: str, reader: Reader) -> str:
        """Apply `basic.consume` (81, 82, 86)."""
        if any(other.tag == reader.tag for other in channel.readers):
            raise Refused(530)
        queue = self.queue(name, channel.connection)
        shared = bool(queue.readers) or queue.single_active
        taken = any(other.exclusive for other in queue.readers) or (reader.exclusive and shared)
        if queue.kind == "classic" and taken:
            raise Refused(403)
        if queue.kind == "quorum" and channel.limit is not None:
            raise Refused(540)
        reader.queue, reader.prefetch = queue, channel.prefetch
        channel.readers.append(reader)
        queue.readers.append(reader)
        if not queue.single_active or not any(other.active for other in queue.readers):
            self._activate(reader)
        elif queue.kind == "quorum" and self.takeover_by_priority:
            (active,) = (other for other in queue.readers if other.active)
            active.yields |= reader.priority > active.priority
            self._make_way(active)
        self._touch(queue)
        self._serve(queue)
        return reader.tag

    def _make_way(self, reader: Reader) -> None:
        """Replace a preempted single active consumer once it has no unacked messages (86)."""
        queue = reader.queue
        if reader.yields and reader.active and not reader.held:
            (queue.blocked if reader in queue.blocked else queue.turn).remove(reader)
            reader.yields = reader.active = False
            self._activate(max(queue.readers, key=lambda other: other.priority))

    def _shown(self, place: Place, in_get: bool) -> tuple[object, ...]:
        """Return the fields of an entry that a consumer receives (72, 73, 104, 105, 110)."""
        msg, redelivered, count = place.msg, place.redelivered, None
        if place.queue.kind == "quorum":
            count = place.returns
            if not redelivered and self.profile.letters_show_rejections:
                quorum = {name for name, each in self.queues.items() if each.kind == "quorum"}
                count = sum(n for by, why, n in msg.deaths if why == "rejected" and by in quorum)
                redelivered = count > 0
            if not count and not (in_get and self.profile.get_shows_count_0):
                count = None
        return redelivered, msg.exchange, msg.key, msg.body, msg.ttl, msg.deaths, count

    def _activate(self, reader: Reader) -> None:
        reader.active = True
        reader.queue.turn.append(reader)

    def cancel(self, channel: ChannelModel, tag: str) -> None:
        """Apply `basic.cancel` (84)."""
        for reader in [other for other in channel.readers if other.tag == tag]:
            self._end(reader)
            if not reader.queue.gone:
                self._serve(reader.queue)

    def _end(self, reader: Reader) -> None:
        queue = reader.queue
        reader.channel.readers.remove(reader)
        queue.readers.remove(reader)
        if reader.active:
            (queue.blocked if reader in queue.blocked else queue.turn).remove(reader)
            if queue.single_active and queue.readers:
                by_priority = queue.kind == "classic" or self.takeover_by_priority
                rank = (lambda other: other.priority) if by_priority else (lambda _: 0)
                self._activate(max(queue.readers, key=rank))
        reader.active = False
        if queue.auto_delete and not queue.readers:
            self._remove(queue)
            return
        self._touch(queue)

    def _next(self, queue: QueueModel) -> Reader | None:
        """Return the longest-waiting consumer of the highest priority that has credit (80).

        A consumer that is next but has no credit leaves the rotation until it regains credit.
        Quorum queues remove a consumer as soon as its credit runs out.
        """
        for reader in sorted(queue.turn, key=lambda reader: -reader.priority):
            if reader.eligible():
                return reader
            queue.turn.remove(reader)
            queue.blocked.append(reader)
        return None

    def _hand_over(self, place: Place, reader: Reader) -> None:
        queue, channel = reader.queue, reader.channel
        queue.users.add(channel)
        queue.turn.remove(reader)
        queue.turn.append(reader)
        channel.last_tag += 1
        if not reader.no_ack:
            channel.unacked[channel.last_tag] = Delivery(place, queue, reader, channel.last_tag)
            reader.held += 1
            queue.unacked += 1
            channel.held += queue.kind == "classic"
            if channel.limit is not None and queue.kind == "classic":
                channel.readers.remove(reader)
                channel.readers.append(reader)
        if queue.kind == "quorum" and not reader.eligible():
            queue.turn.remove(reader)
            queue.blocked.append(reader)
        channel.connection.outbox.append(
            ("delivered", channel.number, reader.tag, channel.last_tag, *self._shown(place, False))
        )

    def _serve(self, queue: QueueModel) -> None:
        expired = []
        looks = self._looks(queue)
        while queue.ready:
            if looks and queue.head().is_due(self.now):
                expired.append(queue.take())
                continue
            reader = self._next(queue)
            if reader is None:
                break
            self._hand_over(queue.take(), reader)
            looks = True
        self._arm(queue)
        for place in expired:
            self._dead_letter(queue, place.msg, "expired")
        if looks:
            self._expire(queue)

    def _looks(self, queue: QueueModel) -> bool:
        """Return whether expiry is checked before the first delivery, and not only after it."""
        due = queue.deadline is not None and queue.deadline[0] <= self.now
        return queue.kind == "quorum" or due

    def get(self, channel: ChannelModel, name: str, no_ack: bool) -> tuple[object, ...] | None:
        """Apply `basic.get` (78, 79, 86)."""
        queue = self.queue(name, channel.connection)
        if queue.kind == "quorum" and queue.single_active:
            raise Refused(405)
        self._touch(queue)
        if self._looks(queue):
            self._expire(queue)
        if not queue.ready:
            return None
        place = queue.take()
        self._arm(queue)
        channel.last_tag = tag = channel.last_tag + 1
        if not no_ack:
            queue.users.add(channel)
            channel.unacked[tag] = Delivery(place, queue, None, tag)
            queue.unacked += 1
        before = len(queue.ready)
        self._expire(queue)
        return (
            tag,
            before if queue.kind == "quorum" and not no_ack else len(queue.ready),
            *self._shown(place, True),
        )

    def qos(self, channel: ChannelModel, count: int, shared: bool) -> None:
        """Apply `basic.qos` (77)."""
        if not shared:
            channel.prefetch = count
        if not shared and channel.limit is None:
            return
        if channel.limit is None:
            channel.held = len(channel.unacked)
        channel.limit = (count or None) if shared else None
        self._resume(channel)

    def _unblock(self, queue: QueueModel, readers: list[Reader]) -> None:
        """Append the blocked `consumers` that have regained credit to the rotation."""
        for each in readers:
            if each.queue is queue:
                self._make_way(each)
        able = [each for each in queue.blocked if each in readers and each.eligible()]
        for each in able:
            queue.blocked.remove(each)
            queue.turn.append(each)

    def _resume(self, channel: ChannelModel) -> None:
        for queue in dict.fromkeys(reader.queue for reader in channel.readers):
            self._unblock(queue, channel.readers)
            self._serve(queue)
