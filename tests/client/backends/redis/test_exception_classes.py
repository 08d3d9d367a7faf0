"""redis-py's exception classes catch connection errors, as they do with Kombu."""

import pickle

import pytest
import redis

from minibroker_client import Connection
from minibroker_client.exceptions import ConnectionForced

from ....support.ports import refusing_port
from ....support.servers.kinds import create_server


def test_a_refused_connection_is_a_redis_error_that_can_be_pickled():
    with refusing_port() as port, pytest.raises(redis.ConnectionError) as caught:
        Connection(f"redis://127.0.0.1:{port}").connect()
    assert isinstance(caught.value, ConnectionForced)
    assert repr(pickle.loads(pickle.dumps(caught.value))) == repr(caught.value)


@pytest.mark.usefixtures("third_party_server")
def test_a_lost_connection_is_a_redis_error(tmp_path):
    with create_server("redis", tmp_path) as server, Connection(server.url) as connection:
        connection.SimpleQueue("q").consumer.consume()
        server.kill()
        with pytest.raises(redis.ConnectionError):
            connection.drain_events(timeout=30)
