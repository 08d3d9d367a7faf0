"""When connections close together, messages that one requeues are not delivered to the next."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from minibroker.testing import TestBroker
from minibroker.testing.consumers import VHostClients
from minibroker_client import Connection

CLIENTS = 6


def end_the_consumers_of_the_test(broker, _server):
    clients = VHostClients(broker._model, "/")
    clients.close_connections(clients.connections())


ENDINGS = {
    "server": lambda _, server: server.close(timeout=0),
    "user": lambda broker, _: broker.delete_user("ada"),
    "close_connection": lambda broker, _: broker.faults.now().close_connection(),
    "abort": lambda broker, _: broker.faults.now().abort(),
    "consumers": end_the_consumers_of_the_test,
}


@pytest.mark.parametrize("end", ENDINGS.values(), ids=ENDINGS)
def test_no_message_is_handed_from_one_client_to_the_next(end):
    with TestBroker() as broker, broker.listen() as server, ExitStack() as clients:
        for user in ("ada", "bob"):
            broker.add_user(user, password="secret")
            broker.set_permissions(user)
        with broker.connect(user="bob") as own:
            own.channel().declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
        for _ in range(CLIENTS):
            client = Connection(server.url.replace("//", "//ada:secret@"))
            channel = clients.enter_context(client).channel()
            channel.consume("q", lambda _: None)
        with broker.connect(user="bob") as own:
            channel = own.channel()
            for _ in range(CLIENTS):
                channel.publish("", "q", b"1")
        end(broker, server)
        with broker.connect(user="bob") as own:
            channel = own.channel()
            assert {channel.get("q").entry.deliveries for _ in range(CLIENTS)} == {1}
