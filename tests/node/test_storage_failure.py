"""How clients of `minibroker serve` are affected when its storage fails permanently."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection
from minibroker_client.exceptions import MessageNacked, PreconditionFailed

from ..support.servers.serve import ServeProcess
from ..support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from pathlib import Path

FAIL_STORAGE = """
from minibroker.storage.journal.journal import Journal
take = Journal.take_batch
def broken(journal):
    queues = [q for vhost in journal.clock.model.vhosts.values() for q in vhost.queues.values()]
    if any(queue.enqueued > 3 for queue in queues):
        raise ZeroDivisionError("on purpose")
    return take(journal)
Journal.take_batch = broken
"""
REASON = "ZeroDivisionError: on purpose"


def wait_until_blocked(ready: Path) -> str:
    """Wait until the ready file reports that publishers are blocked, and return the reason."""
    return wait_until(lambda: json.loads(ready.read_text())["blocked"], "a resource alarm")


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
def test_publishers_get_the_reason_immediately_and_consumers_continue(
    tmp_path: Path, scheme: str
) -> None:
    ready = tmp_path / "ready.json"
    options = "--data", str(tmp_path / "data"), "--ready-file", str(ready)
    with ServeProcess(*options, prelude=FAIL_STORAGE) as served:
        url = json.loads(ready.read_text())["url" if scheme == "amqp" else "native_url"]
        with Connection(url) as connection, connection.SimpleQueue("q") as queue:
            for number in range(3):
                queue.put(number)
            assert queue.get(timeout=TIMEOUT).payload == 0
            with pytest.raises(MessageNacked):
                queue.put(3)  # this message is in memory when storage fails
            assert "has failed permanently" in served.wait_for_log("storage")
            with Connection(url) as other:
                channel = other.channel()
                channel.confirm_select()
                producer = other.Producer(channel)
                with pytest.raises(PreconditionFailed, match=REASON):
                    producer.publish(
                        "refused", routing_key="q", timeout=TIMEOUT, confirm_timeout=TIMEOUT
                    )
            assert REASON in wait_until_blocked(ready)
            for number in range(1, 4):
                message = queue.get(timeout=TIMEOUT)
                assert message.payload == number
                message.ack()
        assert served.shut_down()[0] == 1  # not everything could be written
