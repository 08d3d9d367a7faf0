"""Programs that speak AMQP 1.0 frame by frame and return their observations.

Each waits for the specific frames that it expects, so none depends on timing.
"""

import re
import socket
from contextlib import closing
from datetime import UTC, datetime
from itertools import product
from uuid import UUID

import pika

from minibroker.wire.amqp1 import frames, records, sections
from minibroker.wire.amqp1.records import (
    Detach,
    Disposition,
    End,
    Flow,
    Header,
    MessageProperties,
    Modified,
    Rejected,
    Released,
    Source,
    Transfer,
    record_of,
)
from minibroker.wire.amqp1.sections import ANNOTATIONS, APPLICATION, DATA, FOOTER, VALUE, section
from minibroker.wire.amqp1.values import Array, Described, Symbol, Timestamp, UnsignedLong, decode
from minibroker.wire.typed_values import Long, UnsignedByte

from ...server.amqp1.amqp1_pair import Client, ReceivedFrame, condition

PROGRAMS = []
BODY = section(DATA, b"body")
ID = UUID(int=5)
TEMPORARY, VOLATILE = (Array([Symbol(n)]) for n in ("temporary-queue", "rabbitmq:volatile-queue"))


class Peer(Client):
    """An AMQP 1.0 client over TCP, with an AMQP 0-9-1 channel. `name` is its queue's name."""

    def __init__(self, port, channel, name):
        self.port, self.channel, self.name = port, channel, name
        self.received, self.deliveries, self.payload = [], 0, b""
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")
        self.login()

    def close(self):
        self.file.close()
        self.socket.close()

    def send(self, data):
        self.socket.sendall(data)

    def read(self):
        head = self.file.read(frames.HEADER_SIZE)
        assert head, f"the server closed the connection after {self.received}"
        if not head.startswith(b"AMQP"):
            body = self.file.read(int.from_bytes(head[:4]) - frames.HEADER_SIZE)
            if body:
                record, end = records.decode_record(body)
                self.received.append(ReceivedFrame(0, record, body[end:]))

    def expect(self, kind):
        """Wait for the next record of a type and return it. Other records remain buffered."""
        while not (found := [each for each in self.received if isinstance(each.record, kind)]):
            assert not [each for each in self.received if isinstance(each.record, End)]
            self.read()
        self.received.remove(found[0])
        self.payload = found[0].payload
        return found[0].record

    def queue(self, kind="classic", suffix="", **arguments):
        arguments = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
        name = self.name + suffix
        self.channel.queue_declare(
            name, durable=True, arguments={"x-queue-type": kind, **arguments}
        )
        return f"/queues/{name}"

    def put(self, message, handle=0, settled=False):
        transfer = Transfer(handle, self.deliveries, b"", 0, settled)
        self.deliveries += 1
        self.send(frames.frame(0, transfer.encoded() + message))

    def publish_outcome(self):
        """Return a published message's outcome, or the error that detached its link."""
        value = self.expect(Disposition | Detach)
        if isinstance(value, Detach):
            return condition(value.error)
        state = record_of(value.state)
        return type(state), getattr(state, "error", None) and condition(state.error)

    def attach_error(self, answer):
        """Return the error condition of a rejected link, or None if the link was attached."""
        end = answer.target if answer.role else answer.source
        return None if end else condition(self.expect(Detach).error)

    def message(self):
        """Return the sections of the next delivery."""
        self.expect(Transfer)
        at, found = 0, []
        while at < len(self.payload):
            value, at = decode(self.payload, at)
            found.append(value)
        return typed(found)

    def get(self):
        _, properties, body = self.channel.basic_get(self.name, auto_ack=True)
        return typed(vars(properties)), body

    def drained(self, credit=10):
        """Drain the link. Return its flow state and the last byte of each delivered message."""
        self.grant(credit, drain=True)
        while not (flow := self.expect(Flow)).drain:
            pass
        return flow.delivery_count, flow.available, [each[-1:] for each in self.bodies()]

    def manage(self):
        pair = {"name": "pair", "properties": {Symbol("paired"): True}, "snd_settle_mode": 1}
        self.sender("/management", 8, **pair)
        self.receiver("/management", 9, 100, **pair)

    def request(self, method, path, body=None):
        requested = MessageProperties("id", to=path, subject=method, reply_to="$me")
        self.put(requested.encoded() + section(VALUE, body), 8, settled=True)
        self.expect(Transfer)
        answer = sections.read(self.payload)
        value = decode(answer.body)[0].value
        return answer.properties.subject, None if isinstance(value, str) else typed(value)


def typed(value):
    """Annotate a value with its types, sorting maps and omitting timestamps and node names."""
    if isinstance(value, dict):
        own = {"time", "first-time", "last-time", "leader", "replicas"}
        return sorted((typed(key), typed(value[key])) for key in value if key not in own)
    inner = [typed(each) for each in value] if isinstance(value, list | tuple) else value
    return type(value).__name__, inner


def message_annotations(**named):
    return section(ANNOTATIONS, {Symbol(key.replace("_", "-")): named[key] for key in named})


def program(*cases):
    """Register a program once per case. A case is an argument or a tuple of arguments."""

    def enter(function):
        PROGRAMS.extend((function, each if type(each) is tuple else (each,)) for each in cases)

    return enter


# -- links


@program(
    "/queues/{}", "/queues/none", "/queues/a b", "/queues/%zz", "/exchanges/amq.topic/a.*:@+",
    "/exchanges/amq.topic/a.#", "/exchanges/amq.topic/é", "/exchanges/amq.topic/a/b",
    "/exchanges/amq.default/k", "/exchanges/none", "/exchanges/amq.rabbitmq.trace", "/other/a",
    "/management", None,
)  # fmt: skip
def address(peer, form):
    peer.queue()
    value = form and form.format(peer.name)
    return peer.attach_error(peer.sender(value)), peer.attach_error(peer.receiver(value, credit=0))


@program(*product((None, 0, 1), (None, 1), (False, True)))
def settle_modes(peer, sending, receiving, settled):
    queue, modes = peer.queue(), {"snd_settle_mode": sending, "rcv_settle_mode": receiving}
    if attach_error := peer.attach_error(peer.sender(queue, **modes)):
        return attach_error
    answer = peer.receiver(queue, **modes)
    peer.put(BODY, settled=settled)
    value = peer.expect(Transfer | Detach)
    return answer.snd_settle_mode, record_of(answer.source), getattr(value, "settled", "detached")


@program(
    b"",
    *(MessageProperties(to=to).encoded() for to in ("q", "/queues/none", "/exchanges/none")),
    MessageProperties(to="/exchanges/amq.rabbitmq.trace").encoded(),
    MessageProperties(to="/exchanges/amq.direct", user_id=b"other").encoded(),
    message_annotations(x_cc=[1]) + MessageProperties(to="/exchanges/amq.direct").encoded(),
)
def own_address(peer, before):
    peer.sender(None)
    peer.put(before + BODY)
    return peer.publish_outcome()


@program(
    *product((TEMPORARY, VOLATILE), ("link-detach", None), (1, None)), (TEMPORARY[0], None, None)
)
def dynamic_source(peer, kind, expiry, mode):
    requested = Source(dynamic=True, capabilities=kind, expiry_policy=expiry)
    answers = [peer.receiver(None, n, 0, source=requested, snd_settle_mode=mode) for n in (1, 2)]
    if attach_error := peer.attach_error(answers[0]):
        return attach_error
    source = record_of(answers[0].source)
    peer.grant(1, echo=True)
    peer.expect(Flow)
    with closing(Peer(peer.port, peer.channel, peer.name)) as other:
        other.sender(source.address)
        other.put(BODY)
        other.manage()
        seen = (
            other.publish_outcome(),
            peer.message()[1][-1],
            other.request("GET", source.address)[0],
        )
    return seen, source.expiry_policy, typed(source.dynamic_node_properties)


# -- consuming


@program(
    *product(
        ("classic", "quorum"),
        (Released(), Modified(), Modified(True, None, {Symbol("x-a"): "a"}), Modified(False, True)),
    ),
    ("classic", Rejected()),
)
def outcome(peer, kind, state):
    queue = peer.queue(kind, dead_letter_exchange="", dead_letter_routing_key=f"{peer.name}-dead")
    peer.receiver(peer.queue(suffix="-dead"), 2)
    peer.receiver(queue)
    peer.sender(queue)
    peer.put(Header(durable=True, ttl=600_000).encoded() + BODY)
    first = peer.message()
    peer.settle(0, state)
    return first, peer.message()


@program(*product(("classic", "quorum", "stream"), (2, 5)))
def drain(peer, kind, credit):
    queue = peer.queue(kind)
    peer.receiver(queue, credit=0)
    for body in (b"1", b"2", b"3"):
        peer.channel.basic_publish("", peer.name, body)
    return peer.drained(credit)


@program("classic", "quorum")
def link_ends(peer, kind):
    queue = peer.queue(kind)
    peer.channel.basic_publish("", peer.name, b"1")
    peer.receiver(queue)
    peer.message()
    peer.send_records(Detach(1, closed=True), Detach(7, closed=True))
    peer.expect(Detach)
    peer.receiver(queue, 2)
    again = peer.message()
    peer.channel.queue_delete(peer.name)
    return again, peer.publish_outcome()


@program(
    *(("rabbitmq:stream-offset-spec", each) for each in ("next", UnsignedLong(1), "1h", -1)),
    ("rabbitmq:stream-filter", Array(["a"])),
    *(("amqp:properties-filter", {key: "&s:1"}) for key in (Symbol("subject"), "subject")),
    *(("amqp:application-properties-filter", {key: 1.0}) for key in ("n", Symbol("n"))),
    *(("amqp:sql-filter", each) for each in ("n / 2 = 0.5 OR p.subject LIKE '%2'", "n =")),
)
def stream_filter(peer, kind, value):
    queue = peer.queue("stream")
    peer.sender(queue)
    for number in range(3):
        fields = section(APPLICATION, {"n": number})
        subject = MessageProperties(subject=f"s{number}").encoded()
        peer.publish(b"%d" % number, before=subject + fields)
        peer.publish_outcome()
    filters = {Symbol("sql-filter" if "sql" in kind else "f"): Described(Symbol(kind), value)}
    if "offset" not in kind:
        filters[Symbol("from")] = Described(Symbol("rabbitmq:stream-offset-spec"), "first")
    answer = peer.receiver(None, credit=0, source=Source(queue, filter=filters))
    accepted = sorted(record_of(answer.source).filter or ())
    return accepted, answer.offered_capabilities, peer.drained()


# -- conversion between the protocols


@program(
    BODY,
    Header(False).encoded() + 2 * BODY,
    Header(True, 5, 600_000, False, 3).encoded() + section(VALUE, {"a": 1}),
    section(VALUE, "text") + section(FOOTER, {Symbol("x-a"): 1}),
    MessageProperties(
        ID, b"guest", "to", "subject", "/queues/a%20b", UnsignedLong(7), "text/plain", "gzip", 5,
        1_700_000_000_123, "group", 3, "other",
    ).encoded() + BODY,
    MessageProperties(b"\1", correlation_id="c" * 300, reply_to="/exchanges/e").encoded() + BODY,
    section(APPLICATION, {
        "symbol": Symbol("s"), "bytes": b"\xff", "text": b"t", "null": None, "flag": True,
        "byte": UnsignedByte(3), "long": UnsignedLong(4), "when": Timestamp(5001), Symbol("s"): 1,
    }) + BODY,
    message_annotations(
        x_list=[1, "a"], x_map={Symbol("a"): 1}, x_cc=["a"], x_exchange="e", x_routing_key="k",
        x_death="d", x_basic_type="t", x_opt_rabbitmq_received_time=Timestamp(5001),
    ) + BODY,
)  # fmt: skip
def from_1_0(peer, message):
    queue = peer.queue()
    peer.sender(queue)
    for _ in range(2):
        peer.put(message)
        peer.publish_outcome()
    old = peer.get()
    peer.receiver(queue)
    return old, peer.message()


@program(
    {},
    {
        "content_type": "t", "content_encoding": "e", "delivery_mode": 2, "priority": 3,
        "correlation_id": ID.urn, "reply_to": "a b/é", "expiration": "600000", "message_id": "m",
        "timestamp": 1_700_000_000, "type": "kind", "user_id": "guest", "app_id": "app",
    },
    {"headers": {
        "text": "t" * 4096, "longer": "t" * 4097, "zero": "\0", "bytes": b"b", "number": 1 << 40,
        "null": None, "when": datetime(2020, 1, 1, tzinfo=UTC), "list": [1], "x-list": [1, "a"],
        "x-table": {"a": 1}, "CC": ["a"], "BCC": ["b"],
    }},
)  # fmt: skip
def from_0_9_1(peer, properties):
    peer.receiver(peer.queue())
    peer.channel.basic_publish("", peer.name, b"body", pika.BasicProperties(**properties))
    return peer.message()


@program(())
def dead_letter_is_published_again(peer):
    dead = {"dead_letter_exchange": "", "dead_letter_routing_key": f"{peer.name}-dead"}
    peer.receiver(peer.queue(suffix="-dead"))
    peer.sender(peer.queue(suffix="-first", **dead))
    peer.put(Header(ttl=0).encoded() + BODY)
    peer.publish_outcome()
    letter, payload = peer.message(), peer.payload
    peer.sender(peer.queue(), 2)
    peer.put(payload, 2)
    return letter, peer.publish_outcome(), peer.get()


@program(())
def management(peer):
    name = peer.name
    queue, exchange = f"/queues/{name}", f"/exchanges/{name}"
    binding = {"source": name, "destination_queue": name, "binding_key": "k +", "arguments": {}}
    quorum = {"arguments": {"x-queue-type": "quorum", "x-max-length": Long(5)}}
    requests = [
        ("GET", queue), ("PUT", queue, {}), ("PUT", queue, {}), ("PUT", queue, quorum),
        ("PUT", f"{queue}a", quorum), ("PUT", f"{queue}b", {**quorum, "durable": False}),
        ("PUT", f"{queue}b", {"arguments": {"x-message-ttl": "a"}}), ("PUT", queue, {"a": 1}),
        ("PUT", "/queues/amq.q", {}), ("DELETE", f"{queue}%0A"), ("DELETE", f"{queue}b"),
        ("DELETE", f"{queue}b/messages"), ("PUT", exchange, {}), ("DELETE", f"{exchange}%0A"),
        ("PUT", exchange, {"type": "topic"}), ("PUT", f"{exchange}a", {"type": "none"}),
        ("DELETE", "/exchanges/amq.direct"), ("POST", "/bindings", binding),
        *(("POST", "/bindings", {**binding, "source": source}) for source in ("", "none")),
        ("GET", f"/bindings?src={name}&dstq={name}&key=k+%2B"), ("DELETE", "/bindings/odd"),
        ("DELETE", f"/bindings/src={name};dstq={name};key=k%20%2B;args="),
        ("DELETE", f"{queue}/messages"), ("DELETE", queue), ("DELETE", exchange),
        ("PUT", "/auth/tokens", b"any token"),
    ]  # fmt: skip
    peer.manage()
    return [peer.request(*each) for each in requests]


@program(())
def boolean_encodings(peer):
    peer.manage()
    peer.request("PUT", f"/queues/{peer.name}", {"arguments": {"x-flag": False}})
    response = peer.payload
    peer.receiver(f"/queues/{peer.name}")
    headers = {"flag": True, "x-flag": False}
    peer.channel.basic_publish("", peer.name, b"", pika.BasicProperties(headers=headers))
    peer.expect(Transfer)
    return sorted(
        re.findall(rb"(durable|exclusive|auto_delete|flag)(V.|.)", response + peer.payload)
    )
