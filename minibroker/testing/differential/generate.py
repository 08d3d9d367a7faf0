"""Generates random programs from seeds: declarations, bindings, publishes, consumers and acks."""

from __future__ import annotations

from collections.abc import Callable

from ...wire.as_json import Json
from .program import Operation, Program
from .values import (
    BAD_ARGUMENTS,
    EXCHANGE_TYPES,
    HOUR,
    KEYS,
    ODD_CONSUMER_ARGUMENTS,
    PATTERNS,
    Chooser,
)

type ChannelId = tuple[int, int]
"""A connection index and a channel number."""
_NAMES = ("~q1", "~q2", "~q3", "~q4")
_TTLS = (0, HOUR, HOUR, {"$l": HOUR}, {"$b": 0})
"""TTLs that expire either immediately or not at all during a run."""
REPLY_TO = "amq.rabbitmq.reply-to"
PAUSE = 50
"""Milliseconds to wait until all short-lived messages have expired."""


class QueueMaker:
    """A generator of queue declarations for one program."""

    def __init__(self, random: Chooser, flavour: str) -> None:
        self.random = random
        self.flavour = flavour
        """One of "classic", "quorum" or "brief" (messages expire after a millisecond)."""
        self._settings: dict[str, dict[str, Json]] = {}

    def declare(self) -> dict[str, Json]:
        """Return the fields of a random `queue.declare`."""
        random = self.random
        if random.chance(5):
            return self._server_named()
        name = random.choice(_NAMES if len(self._settings) > 1 else _NAMES[:3])
        if name not in self._settings:
            self._settings[name] = self._quorum() if self._is_quorum(name) else self._classic()
        fields = {"queue": name, **self._settings[name]}
        if random.chance(10):
            fields = {"queue": fields["queue"], "passive": True}
        elif random.chance(8):
            fields = self._altered(fields)
        if random.chance(1.5):
            fields["queue"] = random.choice(("amq.mine", "~missing", "~a\r\nb"))
        return fields | random.flags(nowait=5)

    def _is_quorum(self, name: str) -> bool:
        return self.flavour == "quorum" and (name == "~q1" or self.random.chance(30))

    def _server_named(self) -> dict[str, Json]:
        fields = {"queue": "", "exclusive": True, **self.random.flags(auto_delete=20)}
        if self.random.chance(15):
            fields["arguments"] = {"x-max-length": 2}
        return fields

    def _classic(self) -> dict[str, Json]:
        random = self.random
        fields = random.flags(durable=50, exclusive=8, auto_delete=8)
        table: dict[str, Json] = {}
        if random.chance(30):
            table["x-message-ttl"] = 1 if self.flavour == "brief" else random.choice(_TTLS)
        if random.chance(25):
            table |= self._limits()
        if random.chance(40):
            table |= self._dead_letters()
        if random.chance(15):
            table["x-max-priority"] = random.choice((1, 2, 5, 10))
        if random.chance(10):
            table["x-single-active-consumer"] = True
        table |= self._rare()
        if "x-dead-letter-exchange" in table and table.get("x-queue-mode") == "lazy":
            # RabbitMQ 3.10 loses `original-expiration` for messages that it read from disk.
            del table["x-queue-mode"]
        if table:
            fields["arguments"] = table
        return fields

    def _rare(self) -> Json:
        random = self.random
        rare = (
            ("x-expires", HOUR),
            ("x-queue-mode", random.choice(("lazy", "default"))),
            ("x-queue-type", "classic"),
            ("x-queue-version", random.choice((1, 2))),
            ("x-consumer-timeout", HOUR),
            ("x-other", random.any_value()),
        )
        return {name: value for name, value in rare if random.chance(4)}

    def _limits(self) -> Json:
        random = self.random
        table: dict[str, Json] = {}
        if random.chance(75):
            table["x-max-length"] = random.choice((0, 1, 2, 3))
        if not table or random.chance(15):
            table["x-max-length-bytes"] = random.choice((0, 4, 8))
        if random.chance(60):
            overflow = random.choice(("drop-head", "reject-publish", "reject-publish-dlx"))
            table["x-overflow"] = overflow
        return table

    def _dead_letters(self) -> Json:
        random = self.random
        target = random.weighted({"": 4, "~x1": 4, "~x2": 3, "~missing": 0.7, "amq.direct": 0.7})
        table: Json = {"x-dead-letter-exchange": target}
        if random.chance(55):
            key = random.weighted({"~q1": 3, "~q2": 3, "~q3": 2, "a": 2, "b": 1, "": 0.3})
            table["x-dead-letter-routing-key"] = key
        return table

    def _quorum(self) -> dict[str, Json]:
        random = self.random
        table: Json = {"x-queue-type": "quorum"}
        if random.chance(40):
            table["x-delivery-limit"] = random.choice((0, 1, 2))
        if random.chance(40):
            table |= self._dead_letters()
        if random.chance(25):
            table["x-max-length"] = random.choice((1, 2, 3))
            # Not reject-publish: how far a full quorum queue overshoots depends on timing.
            if random.chance(50):
                table["x-overflow"] = "drop-head"
        if random.chance(25):
            table["x-single-active-consumer"] = True
        if random.chance(10):
            table["x-message-ttl"] = random.choice(_TTLS)
        return {"durable": True, "arguments": table}

    def _altered(self, fields: dict[str, Json]) -> dict[str, Json]:
        """Return a copy of a declaration with one change, which the broker usually rejects."""
        random = self.random
        if random.chance(35):
            flag = random.choice(("durable", "exclusive", "auto_delete"))
            return {**fields, flag: not fields.get(flag, False)}
        table = dict(fields.get("arguments", {}))
        if table and random.chance(30):
            del table[random.choice(list(table))]
        else:
            name = random.choice(sorted(BAD_ARGUMENTS))
            table[name] = random.choice(BAD_ARGUMENTS[name])
        return {**fields, "arguments": table}


class ProgramBuilder:
    """A builder that draws the operations of one program, taking earlier ones into account."""

    def __init__(self, random: Chooser, flavour: str) -> None:
        self.random = random
        self._queues = QueueMaker(random, flavour)
        self.brief = flavour == "brief"
        """Whether the program has queues whose messages expire after a millisecond."""
        self.quorum = flavour == "quorum"
        self.types = {f"~x{n}": random.choice(EXCHANGE_TYPES) for n in range(1, 5)}
        """The type that each exchange is usually declared with."""
        self.operations: list[Operation] = []
        self.receiving: list[ChannelId] = []
        """The channels that may have deliveries to settle."""
        self.tags: list[tuple[int, int, str]] = []
        """The connection, channel and tag of each consumer."""

    def add(
        self,
        method: str,
        arguments: dict[str, Json],
        where: ChannelId | None = None,
        **content: Json,
    ) -> None:
        """Append an operation, on a random channel unless one is given."""
        connection, channel = where or self.pick_channel()
        operation = Operation(connection, channel, method, arguments, more=self.brief, **content)
        self.operations.append(operation)
        if self.brief:
            self.operations.append(Operation(connection, channel, "pause", times=PAUSE))

    def pick_channel(self) -> ChannelId:
        """Return a random connection index and channel number."""
        connection = self.random.weighted({0: 6, 1: 3, 2: 1})
        return connection, self.random.weighted({1: 7, 2: 2, 3: 1})

    def exchange(self, missing: float = 3) -> str:
        """Return a random exchange name; `missing` is the percentage chance of an invalid one."""
        if self.random.chance(missing):
            return self.random.choice(("~missing", "", "amq.none"))
        if self.random.chance(8):
            return self.random.choice(("amq.direct", "amq.topic", "amq.fanout", "amq.headers"))
        declared = [each.arguments for each in self._all("exchange.declare")]
        names = sorted({str(each["exchange"]) for each in declared if not each.get("passive")})
        return self.random.choice(names or ["amq.direct", "amq.topic", "amq.headers"])

    def queue(self) -> str:
        """Return a random queue name, usually that of a declared queue."""
        if self.random.chance(3):
            return self.random.choice(("~missing", "", "amq.none"))
        if self.random.chance(4):
            return "<queue-1>"
        declared = {str(each.arguments["queue"]) for each in self._all("queue.declare")}
        # Other operations on a direct reply-to address deliberately differ from RabbitMQ 4.2.
        return self.random.choice(sorted(declared - {"", "<reply-1>"}) or ["~q1"])

    def key(self, exchange: str) -> str:
        """Return a random binding key that suits the exchange's type."""
        kind = self.types.get(exchange, exchange.removeprefix("amq."))
        if kind == "topic" and self.random.chance(80):
            return self.random.choice(PATTERNS)
        return self.random.choice(KEYS)

    def busy_channel(self) -> ChannelId:
        """Return a channel that probably has deliveries to settle."""
        if self.receiving and self.random.chance(96):
            return self.random.choice(self.receiving[-4:])
        return self.pick_channel()

    def _all(self, *methods: str) -> list[Operation]:
        return [each for each in self.operations if each.method in methods]

    # -- Queues and exchanges

    def _queue_declare(self) -> None:
        self.add("queue.declare", self._queues.declare())

    def _exchange_declare(self) -> None:
        random = self.random
        name = random.choice(sorted(self.types))
        kind = self.types[name]
        fields: dict[str, Json] = {"exchange": name, "type": kind}
        if random.chance(4):
            fields["type"] = random.weighted({"direct": 5, "fanout": 5, "nonsense": 1, "": 1})
        if random.chance(4):
            fields["exchange"] = random.choice(
                ("", "amq.mine", "amq.direct", "amq.topic", "~a\r\nb", "~missing")
            )
        fields |= self.random.flags(durable=40, auto_delete=8, internal=6, passive=8, nowait=6)
        if random.chance(12):
            target = random.weighted({"~x4": 5, "~x3": 3, "~missing": 1, "amq.fanout": 1, "": 1})
            value = target if random.chance(90) else 1
            fields["arguments"] = {"alternate-exchange": value}
        self.add("exchange.declare", fields)

    def _queue_bind(self) -> None:
        exchange = self.exchange()
        self._bind("queue.bind", exchange, {"queue": self.queue(), "exchange": exchange})

    def _exchange_bind(self) -> None:
        source, destination = self.exchange(), self.exchange()
        if destination.startswith("amq."):
            destination = "~x1"
        self._bind("exchange.bind", source, {"destination": destination, "source": source})

    def _bind(self, method: str, source: str, fields: dict[str, Json]) -> None:
        key = self.key(source)
        fields |= {"routing_key": key} if key else {}
        fields |= self.random.flags(nowait=6)
        if self.types.get(source) == "headers" or self.random.chance(8):
            fields["arguments"] = self.random.bind_arguments()
        self.add(method, fields)

    def _unbind(self) -> None:
        bound = self._all("queue.bind", "exchange.bind")
        if not bound:
            return
        model = self.random.choice(bound)
        fields = {**model.arguments}
        if self.random.chance(15):
            fields["routing_key"] = self.random.choice(KEYS)
        if model.method == "queue.bind":
            fields.pop("nowait", None)
        self.add(model.method.replace("bind", "unbind"), fields)

    def _purge(self) -> None:
        self.add("queue.purge", {"queue": self.queue()} | self.random.flags(nowait=8))

    def _queue_delete(self) -> None:
        fields = {"queue": self.queue()} | self.random.flags(nowait=8, if_unused=30, if_empty=30)
        self.add("queue.delete", fields)

    def _exchange_delete(self) -> None:
        fields = {"exchange": self.exchange()} | self.random.flags(nowait=8, if_unused=35)
        self.add("exchange.delete", fields)

    def _publish(self) -> None:
        random = self.random
        if random.chance(40):
            exchange, key = "", self.queue()
        else:
            exchange = self.exchange(2)
            key = random.choice(KEYS)
            if exchange.startswith("amq."):
                exchange, key = "amq.direct", self.queue()
        fields: dict[str, Json] = {"exchange": exchange, "routing_key": key}
        fields |= self.random.flags(mandatory=25, immediate=0.3)
        where = self.busy_channel() if random.chance(30) else None
        self.add(
            "basic.publish",
            fields,
            where,
            properties=random.properties([*KEYS[:5], "~q1", "~q2"]),
            body=random.weighted({f"m{len(self.operations)}": 9, "": 1}),
            times=random.weighted({1: 6, 2: 2, 3: 2, 5: 1}),
        )

    def _backlog(self) -> None:
        """Publish messages of several priorities to one queue."""
        fields = {"exchange": "", "routing_key": self.queue()}
        for _ in range(self.random.randint(2, 3)):
            self.add(
                "basic.publish",
                fields,
                properties={"priority": self.random.choice((0, 4, 5, 9))},
                body=f"m{len(self.operations)}",
                times=self.random.randint(1, 4),
            )

    def _mode(self) -> None:
        method = self.random.weighted({"confirm.select": 5, "tx.select": 3})
        fields = self.random.flags(nowait=10) if method == "confirm.select" else {}
        where = self.pick_channel()
        self.add(method, fields, where)
        if self.random.chance(60):
            self.receiving.append(where)

    def _transact(self) -> None:
        selecting = [(each.connection, each.channel) for each in self._all("tx.select")]
        if not selecting and not self.random.chance(8):
            return
        method = self.random.weighted({"tx.commit": 3, "tx.rollback": 1.5})
        self.add(method, {}, self.random.choice(selecting) if selecting else None)

    # -- Receiving

    def _get(self) -> None:
        where = self.busy_channel() if self.random.chance(50) else self.pick_channel()
        self.add("basic.get", {"queue": self.queue()} | self.random.flags(no_ack=30), where)
        self.receiving.append(where)

    def _consume(self) -> None:
        random = self.random
        where = self.pick_channel()
        fields: dict[str, Json] = {"queue": self.queue()}
        tag = f"t{len(self.tags) + 1}"
        if self.tags and random.chance(3):
            tag = self.tags[-1][2]
        if not random.chance(15):
            fields["consumer_tag"] = tag
            fields |= self.random.flags(nowait=6)
            self.tags.append((*where, tag))
        fields |= self.random.flags(no_ack=25, exclusive=6, no_local=4)
        if random.chance(15):
            value: Json = random.choice((0, 1, 10, -1))
            if random.chance(8):
                value = random.choice(("1", None, [], 1.0, {"$l": 5}))
            fields["arguments"] = {"x-priority": value}
        elif random.chance(4):
            fields["arguments"] = dict([random.choice(ODD_CONSUMER_ARGUMENTS)])
        if random.chance(30):
            self.add("basic.qos", {"prefetch_count": random.randint(1, 3)}, where)
        self.add("basic.consume", fields, where)
        self.receiving.append(where)

    def _competing_consumers(self) -> None:
        random = self.random
        queue = self.queue()
        for _ in range(random.randint(2, 4)):
            where = self.pick_channel()
            self.add("basic.qos", {"prefetch_count": random.randint(0, 2)}, where)
            tag = f"t{len(self.tags) + 1}"
            self.tags.append((*where, tag))
            fields: dict[str, Json] = {"queue": queue, "consumer_tag": tag}
            fields |= self.random.flags(no_ack=10)
            if random.chance(50 if self.quorum else 25):
                fields["arguments"] = {"x-priority": random.choice((1, 2))}
            self.add("basic.consume", fields, where)
            self.receiving.append(where)

    def _cancel(self) -> None:
        if not self.tags:
            return
        connection, channel, tag = self.random.choice(self.tags)
        if self.random.chance(10):
            tag = self.random.choice(("nobody", "<tag-1>", ""))
        fields = {"consumer_tag": tag} | self.random.flags(nowait=8)
        self.add("basic.cancel", fields, (connection, channel))

    def _qos(self) -> None:
        fields: dict[str, Json] = {"prefetch_count": self.random.randint(0, 4)}
        fields |= self.random.flags(global_=30)
        if self.random.chance(2):
            fields["prefetch_size"] = 1
        self.add("basic.qos", fields, self.busy_channel())

    def _settle(self) -> None:
        random = self.random
        method = random.weighted({"basic.ack": 5, "basic.nack": 3, "basic.reject": 3})
        fields: dict[str, Json] = {"delivery_tag": self._delivery_tag()}
        if method != "basic.reject":
            fields |= self.random.flags(multiple=20)
        if method != "basic.ack":
            fields["requeue"] = random.chance(50)
        self.add(method, fields, self.busy_channel())

    def _delivery_tag(self) -> Json:
        random = self.random
        if random.chance(4):
            return random.weighted({0: 5, 1: 3, 99: 2})
        which = random.weighted({"oldest": 3, "newest": 2})
        return [which, random.weighted({0: 7, 1: 2, 2: 1})]

    def _recover(self) -> None:
        method = self.random.weighted({"basic.recover": 3, "basic.recover-async": 1})
        where = self.busy_channel()
        self.add(method, {"requeue": not self.random.chance(5)}, where)

    def _reply_to(self) -> None:
        random = self.random
        where = self.pick_channel()
        no_ack = not random.chance(8)
        self.add("basic.consume", {"queue": REPLY_TO, "no_ack": no_ack}, where)
        request = {"reply_to": REPLY_TO, "correlation_id": "c"}
        asked = {"exchange": "", "routing_key": self.queue()}
        asker = where if not random.chance(15) else None
        self.add("basic.publish", asked, asker, properties=request, body="request")
        target = {"exchange": "", "routing_key": "<reply-1>"} | self.random.flags(mandatory=30)
        self.add("basic.get", {"queue": asked["routing_key"], "no_ack": True})
        self.add("basic.publish", target, body="reply")
        if random.chance(30):
            known = {"queue": random.choice(("<reply-1>", REPLY_TO)), "passive": True}
            # RabbitMQ 4.2 does not reveal it to the requester
            self.add("queue.declare", known, (0, 4))

    # -- Other operations

    def _close(self) -> None:
        method = self.random.weighted(
            {"channel.close": 6, "connection.close": 3, "connection.drop": 1}
        )
        connection, channel = self.busy_channel()
        if method != "channel.close":
            channel = 0
        if any(each.connection == connection for each in self.operations):
            self.add(method, {}, (connection, channel))

    def _oddity(self) -> None:
        method = self.random.weighted(
            {"channel.flow": 4, "access.request": 1, "channel.open": 0.5, "basic.ack": 0.5}
        )
        where = self.pick_channel()
        if method == "channel.flow":
            self.add(method, {"active": not self.random.chance(10)}, where)
        elif method == "basic.ack":
            self.add(method, {"delivery_tag": 1}, (where[0], 77), raw=True)
        else:
            self.add(method, {}, where)


TOPOLOGY: dict[Callable[[ProgramBuilder], None], float] = {
    ProgramBuilder._queue_declare: 7,
    ProgramBuilder._exchange_declare: 4,
    ProgramBuilder._queue_bind: 7,
    ProgramBuilder._exchange_bind: 2.5,
    ProgramBuilder._unbind: 2.5,
    ProgramBuilder._purge: 1.5,
    ProgramBuilder._queue_delete: 1.5,
    ProgramBuilder._exchange_delete: 1,
}
"""Topology operations with their weights, on the same scale as `TRAFFIC`."""
TRAFFIC: dict[Callable[[ProgramBuilder], None], float] = {
    ProgramBuilder._publish: 24,
    ProgramBuilder._backlog: 2,
    ProgramBuilder._get: 8,
    ProgramBuilder._consume: 8,
    ProgramBuilder._competing_consumers: 2,
    ProgramBuilder._cancel: 2.5,
    ProgramBuilder._qos: 3,
    ProgramBuilder._settle: 18,
    ProgramBuilder._recover: 1.5,
    ProgramBuilder._mode: 2.5,
    ProgramBuilder._transact: 2,
    ProgramBuilder._reply_to: 1.5,
    ProgramBuilder._close: 2,
    ProgramBuilder._oddity: 0.6,
}
"""Message and channel operations with their weights."""
FLAVOURS: dict[str, float] = {"classic": 78, "quorum": 18, "brief": 4}
"""The kinds of program with their weights. In a "brief" one, messages live for a millisecond."""


def generate(seed: int) -> Program:
    """Generate the program for a seed. The same seed always gives the same program."""
    random = Chooser(seed)
    flavour = random.weighted(FLAVOURS)
    builder = ProgramBuilder(random, flavour)
    for operation, minimum, maximum in (
        (ProgramBuilder._queue_declare, 1, 3),
        (ProgramBuilder._exchange_declare, 0, 3),
        (ProgramBuilder._queue_bind, 0, 4),
    ):
        for _ in range(random.randint(minimum, maximum)):
            operation(builder)
    for _ in range(random.randint(6, 14 if flavour == "quorum" else 24)):
        random.weighted(TOPOLOGY | TRAFFIC)(builder)
    return Program(builder.operations, seed)
