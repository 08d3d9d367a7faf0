"""Fuzz targets for regular expressions, stream filters, list queries, bindings and arguments."""

import json
from contextlib import suppress
from types import SimpleNamespace
from urllib.parse import parse_qsl

from minibroker import PROFILES, Broker, ManualClock, Properties, TopicPermissions
from minibroker.common.patterns import compile_pattern
from minibroker.errors import AMQPError, SyntaxInvalid
from minibroker.management.errors import ApiError
from minibroker.management.lists import paged
from minibroker.model.explaining import explain
from minibroker.model.explaining.budget import MAX_WORK
from minibroker.model.locks import NullLock
from minibroker.server.amqp1.filters import choose_filters
from minibroker.server.amqp1.sql import BadExpression, compile_filter
from minibroker.wire.amqp import decode_table, encode_table
from minibroker.wire.amqp1.records import MessageProperties
from minibroker.wire.amqp1.sections import Sections
from minibroker.wire.amqp1.values import Described, Symbol, decode, encode

from ...support.invariants import check_invariants
from ...support.pattern_cases import SAME
from ..target import Target

NAMES = ["", "jobs42", "größe.a\n", "a" * 30 + "b1"]
REGEX_TOKENS = rb"""( ) (?: (?i) (?x) (?a) (?<= (?<n> (?(1) (?| [ ] [^ [:alpha:] - | * + ? {2} {9,}
\ \1 \k<n> \b \w \W \Q \E \p{L} \N{ \x{ \X {username} #""".split(None)
LARGEST_REGEX = b"(a{250}){80}" + b"\\b" * 40


def search(data):
    # Compiling is very slow while calls are counted. `test_patterns.py` covers huge patterns.
    text = data[:120].decode(errors="surrogateescape")
    try:
        matches = compile_pattern(text, ignore_case=len(text) % 2 == 0)
        topic = TopicPermissions("x", text, "")
    except ValueError as error:
        assert type(error) is ValueError
        return
    assert {type(matches(name)) for name in NAMES} == {bool}
    topic.allows("write", "a", {"username": "a-]"})


MESSAGE = Sections(
    properties=MessageProperties(subject="order.created", user_id=b"\xff", group_sequence=6),
    application={"t": "aä" * 50, "n": 7, "f": float("nan"), "b": True, "l": [1], "z": 0},
)
EXPRESSIONS = [
    b"t LIKE 'a_%!%%a' ESCAPE '!' OR NOT p.subject NOT LIKE \"order%\"",
    b"(n + 1.5E2) * -f / z % 3 >= UTC() AND h.priority <> 4",
    b"n NOT IN (1, 'a''b', 0x4A, TRUE, l) OR [odd]]name] IS NOT NULL AND b",
]
SQL_TOKENS = [b"(", b")", b"'", b"[", b"%", b"_", b"9", b"9" * 400, b".", b"E9", b" NOT ", b"*n"]


def evaluate_sql(data):
    assert type(compile_filter(data.decode(errors="replace"), int)(MESSAGE)) is bool


def filter_sets():
    def described(name, value):
        return {Symbol(name.partition(":")[2]): Described(Symbol(name), value)}

    return [
        encode(described("amqp:sql-filter", "n > 1") | described("rabbitmq:stream-offset-spec", 5)),
        encode(described("rabbitmq:stream-filter", ["a", "b"])),
        encode(described("rabbitmq:stream-match-unfiltered", True)),
        encode(described("amqp:properties-filter", {Symbol("subject"): "&p:order"})),
        encode(described("amqp:application-properties-filter", {"n": 7, "t": "&s:ä", "l": None})),
    ]


def apply_filters(data):
    requested, _ = decode(data)
    if isinstance(requested, dict):
        filters = choose_filters(requested, True, int, lambda _: None)
        encode(filters.accepted)
        for matches in filters.matches:
            matches(MESSAGE)


ROWS = [{"name": f"q{n}", "size": n, "stats": {"rate": [None, 0.5, "a", {}][n]}} for n in range(4)]
QUERIES = [
    b"page=1&page_size=2&name=Q&sort=stats.rate&sort_reverse=true",
    b"page=1&use_regex=true&name=^q[0-2]$&columns=name,stats.rate,stats",
]
QUERY_TOKENS = [b"&page=", b"&sort=", b"&columns=", b".", b",", b"a,", b"9", b"-", b"%c2%b2", b"("]


def list_rows(data):
    query = dict(parse_qsl(data.decode(errors="replace")))
    broker = SimpleNamespace(_model=SimpleNamespace(lock=NullLock()))
    json.dumps(paged(SimpleNamespace(query=query, query_flag=query.get, broker=broker), ROWS))


ROUTES = [
    {"type": "topic", "binding": "a.#.*.#", "key": "a.b.c", "headers": {"CC": ["a.x", ""]}},
    {"type": "headers", "match": {"x-match": "any", "a": [1.5], "b": None}, "headers": {"a": [1]}},
    {"type": "x-consistent-hash", "binding": "10", "key": "k"},
    {"type": "x-consistent-hash", "binding": "9" * 255, "options": {"hash-header": "h"},
     "headers": {"h": {"a": b"\xff"}}},
]  # fmt: skip


def route(data):
    table, _ = decode_table(sized(data))
    kind, binding, key = (str(table.get(name, "")) for name in ("type", "binding", "key"))
    options, match, headers = (table_in(table, name) for name in ("options", "match", "headers"))
    with Broker(clock=ManualClock()) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        channel.declare_exchange("x", kind, arguments=options)
        channel.bind_queue("q", "x", binding, match)
        explained = explain(channel.vhost, "x", key, headers, max_work=MAX_WORK)
        channel.publish("x", key, b"", Properties(headers=headers))
        assert channel.vhost.queues["q"].message_count == len(explained.queues)
        check_invariants(broker)


ARGUMENTS = [
    {"x-message-ttl": 5, "x-expires": 9000, "x-max-priority": 3, "x-overflow": "reject-publish",
     "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "k", "x-priority": 1},
    {"x-queue-type": "quorum", "x-delivery-limit": 2, "x-consumer-timeout": 60_000,
     "x-delayed-retry-type": "all", "x-delayed-retry-min": 5, "x-single-active-consumer": True},
    {"x-queue-type": "stream", "x-max-age": "7D", "x-stream-offset": "1h",
     "x-stream-filter": ["a"]},
]  # fmt: skip


def use_arguments(data):
    arguments, _ = decode_table(sized(data))
    profile = sorted(PROFILES)[len(data) % len(PROFILES)]
    with Broker(clock=ManualClock(), profile=profile) as broker:
        channel = broker.connect().channel()
        channel.qos(1)
        channel.declare_queue("plain", durable=True)
        for name, value in list(arguments.items())[:10]:
            with suppress(ValueError):
                broker.set_policy("p", "", {name[2:]: value})
        for queue in ("plain", "q"):
            with suppress(AMQPError):
                channel.declare_queue(queue, durable=True, arguments=arguments)
            with suppress(AMQPError):
                channel.consume(queue, arguments=arguments)
                channel.publish("", queue, b"")
        check_invariants(broker)


def sized(fields):
    return len(fields).to_bytes(4) + fields


def table_in(table, name):
    return table[name] if isinstance(table.get(name), dict) else {}


def unsized(tables):
    return lambda: [encode_table(table)[4:] for table in tables]


FIELD_TOKENS = [
    b"V",
    b"t\1",
    b"A\0\0\0\0",
    b"F\0\0\0\0",
    b"T" + b"\x7f" * 8,
    b"d" + b"\xff" * 8,
    b"#.",
]
TARGETS = [
    Target(
        "regex",
        search,
        lambda: [LARGEST_REGEX, *(case[0].encode() for case in SAME)],
        tokens=REGEX_TOKENS,
        inputs=100,
    ),
    Target("sql", evaluate_sql, lambda: EXPRESSIONS, (BadExpression,), SQL_TOKENS),
    Target(
        "stream_filters", apply_filters, filter_sets, (SyntaxInvalid,), [b"\x40", b"\x45", b"&"]
    ),
    Target("list_query", list_rows, lambda: QUERIES, (ApiError,), QUERY_TOKENS),
    Target("routing", route, unsized(ROUTES), (AMQPError,), FIELD_TOKENS, inputs=200),
    Target("arguments", use_arguments, unsized(ARGUMENTS), (AMQPError,), FIELD_TOKENS, inputs=200),
]
