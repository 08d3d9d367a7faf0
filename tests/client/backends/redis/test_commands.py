"""The encoder and the parser for the common cases of the Redis protocol."""

import pytest
import redis

from minibroker_client.backends.redis.commands import CHUNK_SIZE, pack, parse_plain_replies

REPLIES = b"+OK\r\n:-7\r\n*3\r\n$3\r\n\na\r\r\n*0\r\n$0\r\n\r\n"


@pytest.mark.parametrize("size", [0, 255, 256, 16384, CHUNK_SIZE + 1])
def test_commands_are_encoded_as_by_redis_py(size):
    commands = [("SET", "é", bytes(size), "x" * size), ("SET", 1, 0.5, memoryview(bytes(size)))]
    assert b"".join(pack(commands)) == b"".join(redis.Connection().pack_commands(commands))


def test_plain_replies_are_parsed_only_when_complete():
    assert parse_plain_replies(REPLIES, 3) == [b"OK", -7, [b"\na\r", [], b""]]
    assert {parse_plain_replies(REPLIES[:end], 3) for end in range(len(REPLIES))} == {None}


@pytest.mark.parametrize(
    "reply", [b"-ERR no", b"$-1", b"*-1", b"_", b"%0", b">0", b"$5\r\na\r\n:1", b":1\r\n:2"]
)
def test_other_replies_are_left_to_redis_py(reply):
    assert parse_plain_replies(reply + b"\r\n+OK\r\n", 2) is None
