"""Every library: reply codes become the library's errors, and close only their channel or
connection.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest

from .clients.base import ChannelClosed, ConnectionLost

if TYPE_CHECKING:
    from ...support.servers.base import AmqpServer
    from .conftest import Connect

Name = Callable[[str], str]


def test_a_channel_error_closes_that_channel_and_another_can_be_opened(
    connect: Connect, amqp_server: AmqpServer, name: Name
) -> None:
    connection = connect(amqp_server.url)
    unharmed = connection.channel()
    queue = unharmed.declare_queue(name("queue"), exclusive=True).name
    for _ in range(3):
        channel = connection.channel()
        with pytest.raises(ChannelClosed, match="no queue '.*missing.*' in vhost '/'") as caught:
            channel.declare_passive(name("missing"))
        assert caught.value.code == 404
    assert connection.channel().declare_passive(queue).name == queue
    assert unharmed.declare_passive(queue).name == queue


def test_an_exclusive_queue_is_locked_for_other_connections(
    connect: Connect, amqp_server: AmqpServer, name: Name
) -> None:
    owner = connect(amqp_server.url)
    queue = owner.channel().declare_queue(name("queue"), exclusive=True).name
    other = connect(amqp_server.url)
    with pytest.raises(ChannelClosed, match="cannot obtain exclusive access") as caught:
        other.channel().declare_passive(queue)
    assert caught.value.code == 405
    owner.close()
    with pytest.raises(ChannelClosed) as caught:
        other.channel().declare_passive(queue)
    assert caught.value.code == 404


def test_queue_cannot_be_redeclared_with_different_settings(
    connect: Connect, amqp_server: AmqpServer, name: Name
) -> None:
    connection = connect(amqp_server.url)
    queue = connection.channel().declare_queue(name("queue"), exclusive=True).name
    with pytest.raises(ChannelClosed, match="inequivalent arg 'x-message-ttl' for") as caught:
        connection.channel().declare_queue(queue, exclusive=True, arguments={"x-message-ttl": 9})
    assert caught.value.code == 406


def test_an_exchange_that_does_not_exist_closes_the_channel_later(
    connect: Connect, amqp_server: AmqpServer, name: Name
) -> None:
    connection = connect(amqp_server.url)
    channel = connection.channel(confirms=False)
    channel.publish(name("missing"), "", b"")
    with pytest.raises(ChannelClosed, match="no exchange '.*missing.*' in vhost '/'") as caught:
        channel.declare_queue("", exclusive=True)
    assert caught.value.code == 404
    assert connection.channel().declare_queue("", exclusive=True).messages == 0


def test_unknown_delivery_tag_cannot_be_acknowledged(
    connect: Connect, amqp_server: AmqpServer, name: Name
) -> None:
    connection = connect(amqp_server.url)
    channel = connection.channel()
    queue = channel.declare_queue(name("queue"), exclusive=True).name
    channel.publish("", queue, b"")
    channel.consume(queue)
    assert channel.receive().tag == 1
    channel.ack(99)
    with pytest.raises(ChannelClosed, match="unknown delivery tag 99") as caught:
        channel.declare_passive(queue)
    assert caught.value.code == 406


def test_an_unknown_type_of_exchange_ends_the_channel_or_in_3_10_the_connection(
    connect: Connect, amqp_server: AmqpServer, name: Name
) -> None:
    unharmed = connect(amqp_server.url).channel()
    channel = connect(amqp_server.url).channel()
    error, code = (ConnectionLost, 503) if amqp_server.version == "3.10" else (ChannelClosed, 406)
    with pytest.raises(error, match="unknown exchange type 'odd'") as caught:
        channel.declare_exchange(name("exchange"), "odd", None)
    assert caught.value.code == code
    assert unharmed.declare_queue("", exclusive=True).messages == 0


def test_a_wrong_password_is_refused(connect: Connect, amqp_server: AmqpServer) -> None:
    refused = r"ACCESS_REFUSED - Login was refused using authentication mechanism (AMQ)?PLAIN\."
    with pytest.raises(ConnectionLost, match=refused):
        connect(amqp_server.url.replace("guest:guest", "guest:wrong"))


def test_an_unknown_virtual_host_is_refused(connect: Connect, amqp_server: AmqpServer) -> None:
    # aiormq reports only the unexpected method.
    refused = r"NOT_ALLOWED - vhost nowhere not found|got <Connection\.Close"
    with pytest.raises(ConnectionLost, match=refused):
        connect(f"{amqp_server.url}/nowhere")
