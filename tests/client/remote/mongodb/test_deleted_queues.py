"""What is published by a client that does not know yet that the queue is deleted."""

from __future__ import annotations

import secrets
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.remote.mongodb import transport

from ...transport.side import Side

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker_client.transport.base import Address


@pytest.fixture(params=[None, "kombu"])
def sides(address: Address, request: pytest.FixtureRequest) -> Iterator[tuple[Any, Any]]:
    """One that has published to `kept` and to `q`, and one that had deleted `q` before."""
    own = {"envelope": request.param, "messages_collection": f"t{secrets.token_hex(6)}"}
    address = replace(address, options={**address.options, **own})
    late: Any = Side(transport, address)
    other = Side(transport, address)
    with closing(late.connection), closing(other.connection):
        driver = late.connection.remote.driver
        driver.features = replace(driver.features, refresh=3600)
        for name in ("q", "kept"):
            late.channel.declare_queue(name)
        other.channel.delete_queue("q")
        for name in ("q", "kept"):
            late.channel.publish("", name, b"late", late.channel.properties({}))
        yield late, other


@pytest.mark.parametrize("closes", [False, True])
def test_it_goes_when_the_client_learns_of_that_or_closes(sides: Any, closes: bool) -> None:
    late, other = sides
    if closes:
        late.connection.close()
    else:
        late.channel.declare_queue("kept")
    assert other.channel.declare_queue("q").message_count == 0
    assert other.channel.declare_queue("kept").message_count == 1


def test_nothing_is_taken_out_of_a_queue_that_was_made_anew(sides: Any) -> None:
    late, other = sides
    other.channel.declare_queue("q", arguments={"x-max-priority": 1})
    late.channel.publish("", "q", b"in time", late.channel.properties({}))
    late.channel.declare_queue("kept")
    late.connection.close()
    assert other.channel.declare_queue("q", passive=True).message_count == 2
