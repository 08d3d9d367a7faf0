"""Valid AMQP 1.0 conversations that together use every feature, and a function that plays one."""

from contextlib import closing
from uuid import UUID

from minibroker import Broker, ManualClock, Properties
from minibroker.wire.amqp1.frames import AMQP1_HEADER, SASL, SASL_HEADER, frame
from minibroker.wire.amqp1.records import (
    Accepted,
    Attach,
    Begin,
    Close,
    Detach,
    Disposition,
    End,
    Error,
    Flow,
    Header,
    MessageProperties,
    Modified,
    Open,
    Record,
    Rejected,
    SaslInit,
    Source,
    Target,
    Transfer,
)
from minibroker.wire.amqp1.sections import ANNOTATIONS, APPLICATION, DATA, FOOTER, SEQUENCE, VALUE
from minibroker.wire.amqp1.values import Array, Described, Symbol, Timestamp, UnsignedLong, encode

from ...support.invariants import check_invariants
from .amqp1_pair import Client

SETTLED = 1
LOGIN = SASL_HEADER + frame(0, SaslInit("ANONYMOUS").encoded(), SASL) + AMQP1_HEADER
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}


def described(code, value):
    return Described(UnsignedLong(code), value)


def symbols(**values):
    return {Symbol(name.replace("_", "-")): value for name, value in values.items()}


def flow(handle, credit, **fields):
    return Flow(0, 100, 0, 100, handle, 0, credit, **fields)


def sender(target, **fields):
    return Attach("link", 0, False, source=Source(), target=target, **fields)


def receiver(source, **fields):
    return Attach("link", 1, True, source=source, target=Target(), **fields)


def stream_reader(**filters):
    named = {Symbol(name): Described(Symbol(name), value) for name, value in filters.items()}
    if "amqp:sql-filter" in named:
        named[Symbol("sql-filter")] = named.pop("amqp:sql-filter")
    return [[receiver(Source("/queues/s", filter=named))], [flow(1, 5, drain=True)]]


def request(method, path, body=None):
    properties = MessageProperties("id", to=path, subject=method, reply_to="$me")
    return [Transfer(0, 0, b"t", 0, True), properties, described(VALUE, body)]


def managing(*requests):
    paired = {"snd_settle_mode": SETTLED, "properties": symbols(paired=True)}
    links = sender(Target("/management"), **paired), receiver(Source("/management"), **paired)
    return [*([each] for each in links), [flow(1, 10)], *requests]


def conversation(*frames):
    """Return frames, each a list of AMQP values, that start with `open` and `begin`."""
    frames = [[Open("test")], [Begin(None, 0, 100, 100)], *frames]
    return [
        [each.described() if isinstance(each, Record) else each for each in body] for body in frames
    ]


DEATH = symbols(
    queue="a", reason=Symbol("expired"), count=1, exchange="", routing_keys=["a"], ttl=5
)
MESSAGE = [
    Header(True, 5, 60_000),
    described(ANNOTATIONS, symbols(x_cc=["q"], x_basic_type="t", x_opt_deaths=Array([DEATH]))),
    MessageProperties(
        UUID(int=1), b"guest", "/queues/jobs", "s", "/queues/q", 7, "a/b", "c", 1, 2, "g"
    ),
    described(APPLICATION, {"colour": "red"}),
    described(DATA, b"body"),
    described(FOOTER, symbols(x_hash=b"1")),
]
OFFSET = "rabbitmq:stream-offset-spec"
BINDING = {"source": "amq.headers", "destination_queue": "q", "binding_key": "k"}
CONVERSATIONS = {
    "connection": [
        [Open("test", "vhost:/", 512, 7, 5000, properties=symbols(product="p")).described()],
        *conversation([Flow(0, 1, 0, 1, echo=True)], [End(Error("a:b", "c"))], [Close()])[1:],
    ],
    "message": conversation(
        [sender(Target())],
        [Transfer(0, 0, b"t", 0), *MESSAGE],
        [receiver(Source("/queues/jobs"))],
        [flow(1, 5)],
        [Disposition(True, 0, 1, True, Rejected())],
    ),
    "publishing": conversation(
        [sender(Target("/exchanges/amq.topic/a.b", 0, "never"), initial_delivery_count=0)],
        [Transfer(0, 0, b"t", 0, False, True), MessageProperties("id")],
        [Transfer(0), described(DATA, b"a body")],
        [Transfer(0, 1, b"t", 0, True), described(SEQUENCE, [1])],
        [Detach(0, True)],
    ),
    "consuming": conversation(
        [
            receiver(
                Source("/queues/jobs"), max_message_size=999, properties={"rabbitmq:priority": 1}
            )
        ],
        [flow(1, 5, echo=True)],
        [Disposition(True, 0, 0, False, Modified(True, False, symbols(x_reason="busy")))],
        [Disposition(True, 1, None, True, Modified(True, True, symbols(x_death=1)))],
        [Disposition(True, 0, 1000, True, Accepted())],
    ),
    "dynamic": conversation(
        [sender(Target(dynamic=True, capabilities=Array([Symbol("temporary-queue")])))],
        [
            receiver(
                Source(
                    None,
                    0,
                    "link-detach",
                    0,
                    True,
                    capabilities=Array([Symbol("rabbitmq:volatile-queue")]),
                ),
                snd_settle_mode=SETTLED,
            )
        ],
        [flow(1, 5, drain=True)],
    ),
    "stream": conversation(
        *stream_reader(
            **{
                OFFSET: Timestamp(0),
                "rabbitmq:stream-filter": ["a"],
                "rabbitmq:stream-match-unfiltered": True,
                "amqp:properties-filter": symbols(message_id="&p:i"),
                "amqp:application-properties-filter": {"colour": "red"},
            }
        ),
    ),
    "sql": conversation(*stream_reader(**{OFFSET: "first", "amqp:sql-filter": "colour LIKE 'r%'"})),
    "queues": conversation(
        *managing(
            request("PUT", "/queues/a", {"durable": True, "arguments": {"x-max-length": 1}}),
            request("DELETE", "/queues/a/messages"),
            request("DELETE", "/queues/a"),
        )
    ),
    "bindings": conversation(
        *managing(
            request(
                "PUT", "/exchanges/e", {"type": "topic", "arguments": {"alternate-exchange": "a"}}
            ),
            request("POST", "/bindings", {**BINDING, "arguments": {"x-match": "any"}}),
            request("GET", "/bindings?src=amq.headers&dstq=q&key=k"),
            request("DELETE", "/bindings/src=amq.headers;dstq=q;key=k;args="),
        )
    ),
}


def frame_bodies(frames):
    return [b"".join(map(encode, each)) for each in frames]


def play(chunks):
    """Send bytes to a new broker, check that it still works, and return the errors it sent."""
    with closing(Broker(clock=ManualClock())) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
        channel.declare_queue(
            "jobs", durable=True, arguments={"x-queue-type": "quorum", **DEAD_LETTERS}
        )
        for name in ("s", "jobs"):
            channel.publish("", name, b"1", Properties(message_id="id", headers={"colour": "red"}))
        client = Client(broker)
        for chunk in chunks:
            client.send(chunk)
        client.read()
        client.server.lost()
        assert (client.server.backlog, client.server.incomplete.size) == (0, 0)
        assert "dropped" not in dict(client.outlet.events)
        channel.publish("", channel.declare_queue(exclusive=True).queue, b"2")
        assert channel.get("").entry.message.body == b"2"
        check_invariants(broker)
    errors = [
        error.value for each in client.received if (error := getattr(each.record, "error", None))
    ]
    assert not [each for each in errors if each[0] == "amqp:internal-error"]
    return errors
