"""Virtual hosts, with and without a `Broker`."""

from __future__ import annotations

from itertools import count

import pytest

from minibroker import Broker, Properties
from minibroker.errors import ConnectionForced, NotAllowed
from minibroker.model.broker_model import BrokerModel
from minibroker.model.connection import Connection
from minibroker.model.locks import NullLock
from minibroker.model.vhost import VHost

from ..support.invariants import check_invariants
from ..support.timers import run_due


def test_the_model_runs_without_a_lock_and_with_a_number_as_time() -> None:
    time = [1000]
    names = count(1)
    host = BrokerModel(lambda: time[0], lambda: str(next(names)))
    connection = Connection(VHost("/", host))
    channel = connection.channel()
    queue = channel.declare_queue(arguments={"x-message-ttl": 50}).queue
    assert queue == "amq.gen-1"
    channel.publish("", queue, b"late")
    assert host.timers.next == 1050
    time[0] = 1050
    run_due(host.timers, 1050)
    assert channel.get(queue) is None
    check_invariants(connection.vhost)


def test_the_null_lock_never_blocks() -> None:
    guard = NullLock()
    assert guard.acquire()
    guard.release()
    with guard as entered:
        assert entered is guard


def test_two_hosts_share_nothing() -> None:
    one, two = (BrokerModel(lambda: 0, str) for _ in range(2))
    assert one.timers is not two.timers
    assert one.vhosts is not two.vhosts
    assert one.limits is not two.limits


DELAYED = {"x-delayed-type": "fanout"}


# -- deleting a virtual host


def test_deleting_a_virtual_host_deletes_its_contents(broker: Broker) -> None:
    broker.add_vhost("v")
    connection = broker.connect("v")
    channel = connection.channel()
    channel.declare_exchange("mine", "x-delayed-message", arguments=DELAYED)
    channel.declare_queue("q", exclusive=True)
    channel.declare_queue("p", arguments={"x-expires": 1000})
    channel.bind_queue("p", "mine")
    channel.publish("mine", "", b"", Properties(headers={"x-delay": 1000}))
    channel.consume("q")
    broker.delete_vhost("v")
    assert connection.closed
    assert "v" not in broker.vhosts
    assert broker._next_deadline() is None
    with pytest.raises(ConnectionForced):
        connection.channel()
    with pytest.raises(NotAllowed, match="vhost v not found"):
        broker.connect("v")
    broker.add_vhost("v")
    assert "mine" not in broker.vhosts["v"].exchanges
    assert not broker.vhosts["v"].queues
