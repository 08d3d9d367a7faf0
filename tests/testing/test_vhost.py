"""One virtual host of a broker under test."""

from __future__ import annotations

from minibroker.testing import TestBroker, TestVHost


def test_a_virtual_host_is_deleted_with_its_connections_and_what_was_seen_of_it() -> None:
    with TestBroker() as broker:
        vhost = broker.at("shop")
        connection = vhost.connect()
        connection.channel().publish("", "nobody", b"1")
        assert len(vhost.published()) == 1
        vhost.close()
        assert connection.closed
        assert "shop" not in broker.vhosts
        assert broker.recorder.publications("/") == []
        vhost.close()  # again does nothing


def test_the_url_of_a_virtual_host_carries_its_quoted_name() -> None:
    with TestBroker() as broker, broker.at("a/b") as vhost:
        assert vhost.url == f"{broker.url.removesuffix('%2F')}a%2Fb"
        assert repr(vhost) == "<TestVHost 'a/b'>"
        assert isinstance(vhost, TestVHost)
