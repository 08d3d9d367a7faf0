"""Data directories in log format 1, which stored users without their passwords."""

from __future__ import annotations

import logging
from base64 import b64decode
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.wire.amqp import spec
from minibroker_client import Connection
from minibroker_client.exceptions import AccessRefused

from ..support.raw_client import RawClient
from ..support.servers.serve import ServeProcess
from ..support.waiting import TIMEOUT

SEGMENT = (
    "iU1CTE9HDQoBAAEAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAiOmtGMR/VfvnzMG15ZWYy1cGS/xTUJmAAAAAAAA"
    "AAAAAAAAAAAAAL4AAAB24TQVTj//NhUAAAA59aEpGJOjYW5uka1hZG1pbmlzdHJhdG9ywAcAAACqljSpGJOjYm9i"
    "kMASAAAAzDKAxRmUo2FubqEvk6IuKqIuKqIuKpASAAAA+8xGfxmUo2JvYqEvk6IuKqIuKqIuKpAaAAAAPFfEixSY"
    "AaEvpGpvYnPCwqdjbGFzc2ljwsQEAAAAAC4AAABn8o9JAQD//wAABAAAAAEAAwAAAGpvYnMQAAIBAAAAAQAAAAAA"
    "AAAAAAAAAAAAAGtlcHTxZW5k"
)
CHECKPOINT = (
    "iU1CQ0tQDQoBAOIAAAAAAAAAAiOmtGMR/VfvnzMG15ZWYwTFtH8CAAAA4TX9sSuRAgUAAAD2YcjwHJTAwMDAAwAA"
    "AFQYewMQkaEvFQAAADn1oSkYk6Nhbm6RrWFkbWluaXN0cmF0b3LAEgAAAMwygMUZlKNhbm6hL5OiLiqiLiqiLiqQ"
    "BwAAAKqWNKkYk6Nib2KQwBIAAAD7zEZ/GZSjYm9ioS+Toi4qoi4qoi4qkAYAAADmvQY3HJShL8DAwBoAAAA8V8SL"
    "FJgBoS+kam9ic8LCp2NsYXNzaWPCxAQAAAAABwAAAF+kUTcolgEBwgAAkCAAAAAr5aWxKgEAAAAAAAAAAQAAAAAA"
    "AACnAAAAAAAAADcAAAAAAAAACAAAAO6CpWQ/CwAAAAAAAAA="
)
"""Written by the first version: users ann (an administrator) and bob, and a message in "jobs"."""


@pytest.fixture
def data(tmp_path: Path) -> str:
    (tmp_path / "00000000000000000000.segment").write_bytes(b64decode(SEGMENT))
    (tmp_path / "00000000000000000226.checkpoint").write_bytes(b64decode(CHECKPOINT))
    return str(tmp_path)


@pytest.mark.integration
def test_serve_lists_users_without_a_password_and_how_to_set_one(
    data: str,
) -> None:
    with ServeProcess("--data", data) as served:
        line = served.wait_for_log("have no password")
        assert "WARNING" in line
        assert "'ann', 'bob'; set a password with --user ann:PASSWORD" in line
        with RawClient.login(served.port, user="ann", password="x") as ann:
            assert not isinstance(ann.handshake_reply, spec.ConnectionOpenOk)
        assert "--user ann:PASSWORD" in served.wait_for_log("login refused")
        assert "can still log in" not in served.shut_down()[1]
    with ServeProcess("--data", data, "--user", "ann:x") as served:
        assert "set a password with" in served.wait_for_log(
            "password, so they cannot log in with one: 'bob'"
        )
        with RawClient.login(served.port, user="ann", password="x") as ann:
            assert isinstance(ann.handshake_reply, spec.ConnectionOpenOk)


def test_listen_warns_if_no_user_can_log_in(data: str, caplog: pytest.LogCaptureFixture) -> None:
    with Broker(data=data) as broker:
        with broker.listen():
            pass
        message = "no client can log in: the users 'ann', 'bob' have no password"
        assert f"{message}. Set one with Broker.change_password" in caplog.text
        caplog.clear()
        with caplog.at_level(logging.WARNING), broker.listen() as server:
            url = server.url.replace("://", "://ann:x@")
            with pytest.raises(AccessRefused), Connection(url) as connection:
                connection.connect()
            assert "the user has no password" in caplog.text
            broker.change_password("ann", "x")
            with Connection(url) as connection:
                assert connection.SimpleQueue("jobs").get(timeout=TIMEOUT).body == b"kept"
