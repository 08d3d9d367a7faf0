"""A clustered Redis behind a proxy that looks like a single server."""

from __future__ import annotations

import re
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

from minibroker_client import Connection, Exchange, Queue
from minibroker_client.backends.redis import master
from minibroker_client.exceptions import ConnectionForced

from ....cli.remote.conftest import Command
from ..conformance import backend_of, consume, declared, drain_until
from .cluster_proxy import ClusterProxy

KOMBU = {"envelope": "kombu"}


@pytest.fixture
def name(address):
    return address.options["prefix"]


@pytest.fixture
def proxy(address):
    with closing(ClusterProxy(address.hostname, address.port, "standard")) as proxy:
        yield proxy


@pytest.fixture
def connect(proxy, name):
    """Return a function that connects through the proxy. `NAME` in an option is the namespace."""

    def connect(**options):
        options = {key: value.replace("NAME", name) for key, value in options.items()}
        options = {"prefix": name, "confirm_publish": True} | options
        connection = Connection(f"redis://127.0.0.1:{proxy.port}", transport_options=options)
        return stack.enter_context(connection)

    with ExitStack() as stack:
        yield connect


def location(connection, queue):
    declared(connection, queue)
    return backend_of(connection).driver.layouts[queue].keys[-1]


@pytest.mark.sample(2)
@pytest.mark.parametrize("policy", ["redis", "standard"])
@pytest.mark.parametrize("options", [{}, {**KOMBU, "global_keyprefix": "{NAME}:"}], ids=str)
def test_queues_work_under_each_hashing_policy(proxy, connect, policy, options):
    proxy.policy = policy
    worker, everyone = connect(**options), Exchange("all", "direct")
    queues = [
        Queue("a", everyone, "key", max_priority=3),
        Queue("b" if options else "b}{", everyone, "key"),
    ]
    _, bodies = consume(worker, queues)
    with pytest.raises(TimeoutError):
        worker.drain_events(timeout=0.02)
    for number in range(3):
        connect(**options).Producer().publish(number, exchange=everyone, routing_key="key")
    drain_until(worker, lambda: len(bodies) == 6)
    queue = declared(worker, "c")
    for number in range(3):
        worker.Producer().publish(number, routing_key="c")
    for message in [queue.get() for _ in range(3)]:
        message.ack()
    assert queue.delete(if_empty=True) == 0


@pytest.mark.parametrize(
    "case",
    [
        ("one shard", {}, "orders", "NAME:{orders}:wake"),
        ("standard", {}, "a{b}", "{NAME}:single-slot:(a%7Bb%7D):wake"),
        ("one shard", {"prefix": "{NAME}:single-slot"}, "a", "{NAME}:single-slot:(a):wake"),
        ("redis", {"prefix": "{NAME}"}, "orders", "{NAME}:{orders}:wake"),
        ("standard", {"prefix": "{NAME}"}, "orders", "{NAME}:{orders}:wake"),
        ("redis", {**KOMBU, "global_keyprefix": "{q}"}, "a", "{q}NAME-kombu:{a}:seq"),
        ("standard", {**KOMBU, "global_keyprefix": "{q}"}, "a", "{q}NAME-kombu:(a):seq"),
        ("standard", {**KOMBU, "global_keyprefix": "{q}"}, "q", "{q}NAME-kombu:{q}:seq"),
    ],
)
def test_keys_change_only_where_they_were_unusable(proxy, connect, name, case):
    proxy.policy, options, queue, key = case
    assert location(connect(**options), queue) == key.replace("NAME", name)


def test_queues_from_before_clustering_stay_reachable(proxy, connect, caplog):
    proxy.policy = "one shard"
    connect().SimpleQueue("orders").put("old")
    proxy.policy = "standard"
    assert Queue("orders")(connect().default_channel).get().payload == "old"
    with pytest.raises(ConnectionForced, match=r"CROSSSLOT.*prefix='.*'") as caught:
        declared(connect(), "new")
    prefix = re.findall(r"prefix='(.*)'", str(caught.value))[0]
    declared(connect(prefix=prefix), "new")
    assert prefix not in caplog.text.partition("also has")[2]
    connect().connect()
    assert prefix in caplog.text.partition("also has")[2]


def test_kombus_keys_are_not_renamed_and_the_error_names_their_option(connect, name):
    with pytest.raises(ConnectionForced, match=rf"CROSSSLOT.*global_keyprefix.*'\{{{name}\}}:'"):
        declared(connect(**KOMBU, global_keyprefix="NAME:"), "orders")


@pytest.mark.parametrize(
    ("forbidden", "is_first"),
    [({b"EVAL", b"EVALSHA"}, True), ({b"EVAL", b"EVALSHA", b"MULTI", b"EXEC", b"INFO"}, False)],
)
def test_a_user_without_scripts_finds_the_same_keys(proxy, connect, name, forbidden, is_first):
    if not is_first:
        declared(connect(), "orders")
    proxy.forbidden = forbidden
    (publisher := connect()).connect()
    assert backend_of(publisher).driver.prefix == f"{{{name}}}:single-slot"


def test_a_single_server_is_recognized_in_one_round_trip(proxy, connect, monkeypatch):
    proxy.policy = "one shard"
    monkeypatch.setattr(master, "execute", execute := Mock(wraps=master.execute))
    connect().connect()
    execute.assert_called_once()


@pytest.mark.full
def test_the_command_line_finds_the_queues(proxy, connect, name, capsys):
    connect().SimpleQueue("orders").put("job")
    cli = Command(f"redis://127.0.0.1:{proxy.port}?prefix={name}", capsys)
    [queue] = cli.json("queues")
    assert (queue["name"], queue["messages_ready"]) == ("orders", 1)
