"""The encoding of each journal record kind other than messages, and its effect on the state."""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.model.access import Permissions, TopicPermissions
from minibroker.model.exchanges import Binding
from minibroker.model.limits import Limits
from minibroker.model.policy import Policy
from minibroker.model.users import Tags, User
from minibroker.storage.journal import journal_records, kinds
from minibroker.storage.journal.journal_records import JournalRecord, decode_values
from minibroker.storage.journal.state import QueueState, RequeuedEntry, State, StoreState, apply
from minibroker.storage.segments import record
from minibroker.storage.segments.record import from_bytes, to_bytes
from minibroker.wire.amqp import decode_table, encode_table

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker.model.channel import Channel
    from minibroker.model.exchanges import Destination

ARGUMENTS: dict[str, Any] = {"x-own": [1, None, {"a": "b"}], "x-max-priority": 3}


def applied(*records: JournalRecord, state: State | None = None) -> State:
    """Apply journal records to a state, and return the state."""
    state = State() if state is None else state
    for kind, payload in records:
        apply(state, kind, payload)
    return state


@pytest.fixture
def state() -> State:
    """Return a state with a priority queue in store 7 and a stream in store 8."""
    state = State()
    state.add_store(7, StoreState(by_priority=True))
    state.add_store(8, StoreState(is_stream=True))
    return state


# -- numbers


@pytest.mark.parametrize("order", ["little", "big"])
def test_numbers_are_little_endian_on_every_machine(
    monkeypatch: pytest.MonkeyPatch, order: str
) -> None:
    monkeypatch.setattr(record, "byteorder", order)
    values = array("Q", [0, 1, 2**64 - 1])
    assert from_bytes(to_bytes(values)) == values
    assert values == array("Q", [0, 1, 2**64 - 1])
    monkeypatch.undo()
    if order == "little":
        assert to_bytes(array("Q", [1])) == b"\x01" + bytes(7)
        assert from_bytes(b"xx\x01\0\0\0", 2, "I") == array("I", [1])


# -- message events


def test_entries_are_settled_and_delivered(state: State) -> None:
    applied(journal_records.settled(7, [1, 3]), journal_records.delivered(7, [2]), state=state)
    store = state.stores[7]
    assert (store.settled, store.delivered) == ({1, 3}, {2})


def test_requeued_entries_keep_their_counts(state: State) -> None:
    rows: list[list[object]] = [[3, 9, 100, 20, 1, 2, None, True], [4, 10, 200, 30, 2, 2, 5, False]]
    applied(journal_records.make_record(kinds.RETURNED, 7, rows), state=state)
    store = state.stores[7]
    assert store.requeued == {
        9: RequeuedEntry(100, 20, 1, 2, None, True),
        10: RequeuedEntry(200, 30, 2, 2, 5, False),
    }
    assert (store.settled, store.last_seq) == ({3, 4}, 10)


def test_stream_record_advances_the_first_offset(state: State) -> None:
    applied(journal_records.make_record(kinds.STREAM, 8, 12, 345), state=state)
    assert (state.stores[8].first, state.stores[8].size) == (12, 345)


def test_store_record_restores_the_store_state(state: State) -> None:
    row = [0, 9, 100, 20, 1, 2, None, True]
    applied(
        journal_records.store_record(7, 55, True, rows=[row]),
        journal_records.store_record(8, -1, first=3, size=4),
        journal_records.loose(7, 2, [(1, 10, 5), (3, 30, 6)]),
        journal_records.loose(7, 2, [(4, 40, 7)]),
        state=state,
    )
    store = state.stores[7]
    assert (store.last_seq, store.expiring) == (55, True)
    assert store.requeued == {9: RequeuedEntry(100, 20, 1, 2, None, True)}
    level = store.levels[2]
    assert list(level.seqs) == [1, 3, 4]
    assert list(level.positions) == [10, 30, 40]
    assert list(level.shares) == [5, 6, 7]
    stream = state.stores[8]
    assert (stream.last_seq, stream.first, stream.size) == (-1, 3, 4)


def test_records_for_an_unknown_store_are_ignored() -> None:
    state = applied(
        journal_records.settled(9, [1]),
        journal_records.delivered(9, [1]),
        journal_records.make_record(kinds.RETURNED, 9, [[1, 2, 3, 4, 5, 6, None, False]]),
        journal_records.make_record(kinds.STREAM, 9, 1, 1),
        journal_records.make_record(kinds.QUEUE_REMOVED, 9),
        journal_records.make_record(kinds.EXCHANGE_REMOVED, "/", "x"),
    )
    assert state == State()


# -- topology


def test_vhosts_are_added_and_removed_with_their_contents(channel: Channel) -> None:
    channel.declare_queue("q", durable=True)
    queue = channel.vhost.queues["q"]
    exchange = channel.vhost.exchanges["amq.direct"]
    binding = Binding(exchange, queue, "k", {})
    between = Binding(exchange, channel.vhost.exchanges["amq.fanout"], "k", {})
    user = User("u", permissions={"/": Permissions("a", "b", "c")})
    state = applied(
        journal_records.make_record(kinds.VHOST_ADDED, "v"),
        journal_records.user_added(user),
        journal_records.permissions_set("u", "/", user.permissions["/"], user.topics.get("/", ())),
        journal_records.policy_set("/", Policy("p", "^", {"max-length": 1}), False),
        journal_records.limits_set("/", Limits(1, 2, 3)),
        journal_records.exchange_added("/", exchange, 4),
        journal_records.queue_added(queue, 5),
        journal_records.bound(kinds.BOUND, "/", binding),
        journal_records.bound(kinds.BOUND, "/", between),
        journal_records.make_record(kinds.VHOST_REMOVED, "/"),
    )
    assert list(state.vhosts) == ["v"]
    assert list(state.users) == ["u"]
    for each in (state.queues, state.exchanges, state.bindings, state.stores, state.limits):
        assert not each
    for settings in (state.permissions, state.policies):
        assert not settings
    assert state.next_store_id == 6


def test_queue_is_restored_with_its_full_declaration(broker: Broker) -> None:
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, auto_delete=True, arguments=ARGUMENTS)
    channel.declare_queue("r", durable=True, arguments={"x-queue-type": "quorum"})
    name = channel.declare_queue("", durable=True).queue
    queues = channel.vhost.queues
    added = [
        journal_records.queue_added(queues[each], 3 + n) for n, each in enumerate(("q", "r", name))
    ]
    state = applied(*added)
    arguments = encode_table(ARGUMENTS)
    assert state.queues[3] == QueueState(3, "/", "q", True, False, "classic", True, arguments)
    assert decode_table(state.queues[3].arguments)[0] == ARGUMENTS
    assert [(each.kind, each.server_named) for each in state.queues.values()] == [
        ("classic", False),
        ("quorum", False),
        ("classic", True),
    ]
    assert [store.by_priority for store in state.stores.values()] == [True, True, False]
    assert state.next_store_id == 6
    applied(journal_records.make_record(kinds.QUEUE_REMOVED, 3), state=state)
    assert list(state.queues) == list(state.stores) == [4, 5]


def test_exchange_is_restored_with_its_store_if_it_has_one(channel: Channel) -> None:
    delayed = {"x-delayed-type": "fanout"}
    channel.declare_exchange("d", "x-delayed-message", durable=True, arguments=delayed)
    exchanges = channel.vhost.exchanges
    state = applied(
        journal_records.exchange_added("/", exchanges["d"], 6),
        journal_records.exchange_added("/", exchanges["amq.rabbitmq.trace"], 0),
    )
    _, name, kind, auto_delete, internal, arguments, store = state.exchanges["/", "d"]
    assert (name, kind, auto_delete, internal, store) == ("d", "x-delayed-message", False, False, 6)
    assert decode_table(arguments)[0] == delayed
    assert state.exchanges["/", "amq.rabbitmq.trace"][4] is True
    assert state.stores == {6: StoreState(is_exchange=True)}
    applied(journal_records.make_record(kinds.EXCHANGE_REMOVED, "/", "d"), state=state)
    assert not state.stores
    assert ("/", "d") not in state.exchanges


def test_bindings_to_queues_and_exchanges_are_added_and_removed(channel: Channel) -> None:
    channel.declare_queue("q", durable=True)
    source = channel.vhost.exchanges["amq.headers"]
    ends: list[Destination] = [channel.vhost.queues["q"], channel.vhost.exchanges["amq.fanout"]]
    bindings = [Binding(source, end, "k", {"a": 1}) for end in ends]
    records = [journal_records.bound(kinds.BOUND, "/", each) for each in bindings]
    state = applied(*records, *records)
    table = encode_table({"a": 1})
    assert list(state.bindings) == [
        ("/", "amq.headers", True, "q", "k", table),
        ("/", "amq.headers", False, "amq.fanout", "k", table),
    ]
    gone = [journal_records.bound(kinds.UNBOUND, "/", each) for each in bindings]
    applied(gone[0], gone[0], state=state)
    assert list(state.bindings) == [("/", "amq.headers", False, "amq.fanout", "k", table)]


def test_latest_users_permissions_policies_and_limits_win() -> None:
    user = User("u", Tags(["b", "a"]), max_connections=3)
    user.permissions["/"] = Permissions("c", "w", "r")
    user.topics["/"] = [TopicPermissions("x", "tw", "tr")]
    policy = Policy("p", "^q", {"max-length": 5}, 7, "queues")
    state = applied(
        journal_records.user_added(User("u")),
        journal_records.user_added(user),
        journal_records.permissions_set("u", "/", user.permissions["/"], user.topics.get("/", ())),
        journal_records.policy_set("/", policy, False),
        journal_records.policy_set("/", policy, True),
        journal_records.limits_set(None, Limits()),
        journal_records.limits_set("v", Limits(1, None, 3)),
        journal_records.make_record(kinds.POLICY_REMOVED, "/", "p", True),
        journal_records.make_record(kinds.POLICY_REMOVED, "/", "unknown", True),
    )
    assert state.users == {"u": ["u", ["b", "a"], 3]}
    assert state.permissions == {("u", "/"): ["u", "/", ["c", "w", "r"], [["x", "tw", "tr"]]]}
    assert list(state.policies) == [("/", "p", False)]
    definition = encode_table({"max-length": 5})
    expected = ["/", "p", False, "^q", definition, 7, "queues"]
    assert state.policies["/", "p", False] == expected
    assert state.limits == {None: [None, None, None, None], "v": ["v", 1, None, 3]}


def test_store_ids_continue_from_the_recorded_value() -> None:
    assert applied(journal_records.make_record(kinds.NEXT_PLACE, 7)).next_store_id == 7


def test_decoded_values_encode_to_the_same_record() -> None:
    journal_record = journal_records.limits_set("v", Limits(1, 2, 3))
    assert (
        journal_records.make_record(journal_record[0], *decode_values(*journal_record))
        == journal_record
    )
