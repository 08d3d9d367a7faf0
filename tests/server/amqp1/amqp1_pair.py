"""An AMQP 1.0 test client wired directly to a server connection, without sockets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from minibroker.server import ServerSettings
from minibroker.server.amqp1 import AMQP1Connection
from minibroker.server.sasl import Peer
from minibroker.wire.amqp1.frames import AMQP1_HEADER, SASL, SASL_HEADER, frame, read
from minibroker.wire.amqp1.records import (
    Attach,
    Begin,
    Disposition,
    Error,
    Flow,
    Open,
    Record,
    SaslInit,
    SaslOutcome,
    Source,
    Target,
    Transfer,
    decode_record,
    record_of,
)
from minibroker.wire.amqp1.sections import DATA, section

from ..pair import FakeSocketOwner

if TYPE_CHECKING:
    from minibroker import Broker


class ReceivedFrame(NamedTuple):
    """A frame received from the server."""

    channel: int
    record: Record
    payload: bytes


class Client:
    """Sends AMQP 1.0 records and collects the server's frames."""

    def __init__(self, broker: Broker, settings: ServerSettings | None = None) -> None:
        self.outlet = FakeSocketOwner()
        self.server = AMQP1Connection(
            broker, settings or ServerSettings(heartbeat=0), Peer(loopback=True), self.outlet
        )
        self.received: list[ReceivedFrame] = []
        self.deliveries = 0

    def send(self, data: bytes) -> None:
        """Send bytes and collect the replies."""
        self.server.receive(data)
        self.read()

    def read(self) -> None:
        """Collect the server's pending output, as at the end of an event-loop iteration."""
        data, at = b"".join(self.server.take()), 0
        while at < len(data):
            if data[at : at + 4] == b"AMQP":
                at += 8
                continue
            found, at = read(data, at, 1 << 32)
            assert found is not None, "incomplete frame"
            if found.body:
                record, end = decode_record(found.body)
                self.received.append(ReceivedFrame(found.channel, record, found.body[end:]))

    def send_records(self, *records: Record, channel: int = 0) -> None:
        """Send records."""
        self.send(b"".join(frame(channel, each.encoded()) for each in records))

    def expect[Found: Record](self, kind: type[Found]) -> Found:
        """Return the next received record of this type, discarding earlier records."""
        while self.received:
            record = self.received.pop(0).record
            if isinstance(record, kind):
                return record
        raise AssertionError(f"no {kind.__name__} came")

    def login(
        self, mechanism: str = "PLAIN", response: bytes = b"\0guest\0guest", **fields: Any
    ) -> Client:
        """Log in, open the connection, and begin session 0."""
        self.send(SASL_HEADER)
        self.send(frame(0, SaslInit(mechanism, response).encoded(), SASL))
        assert self.expect(SaslOutcome).outcome == 0
        self.send(AMQP1_HEADER)
        self.send_records(Open("test", **fields))
        self.expect(Open)
        self.send_records(Begin(None, 0, 1000, 1000))
        self.expect(Begin)
        return self

    def sender(self, address: str | None, handle: int = 0, **fields: Any) -> Attach:
        """Attach a link for publishing."""
        name = str(fields.pop("name", ""))
        self.send_records(
            Attach(
                name or f"sender {handle}", handle, role=False, source=Source(),
                target=Target(address), initial_delivery_count=0, **fields,
            )
        )  # fmt: skip
        return self.expect(Attach)

    def receiver(
        self, address: str | None, handle: int = 1, credit: int = 10, **fields: Any
    ) -> Attach:
        """Attach a link for consuming, with credit."""
        name = str(fields.pop("name", ""))
        source = fields.pop("source", None) or Source(address)
        self.send_records(
            Attach(
                name or f"receiver {handle}",
                handle,
                role=True,
                source=source,
                target=Target(),
                **fields,
            )
        )
        answer = self.expect(Attach)
        if credit:
            self.grant(credit, handle)
        return answer

    def grant(self, credit: int, handle: int = 1, count: int = 0, **fields: Any) -> None:
        """Grant link credit."""
        self.send_records(Flow(0, 1000, 0, 1000, handle, count, credit, **fields))

    def publish(
        self, body: bytes, handle: int = 0, before: bytes = b"", settled: bool = False
    ) -> int:
        """Send a message with encoded sections `before` its body, and return the delivery ID."""
        number = self.deliveries
        self.deliveries += 1
        record = Transfer(handle, number, b"%d" % number, 0, settled)
        self.send(frame(0, record.encoded() + before + section(DATA, body)))
        return number

    def settle(self, number: int, state: Record) -> None:
        """Settle a delivery with the given outcome."""
        self.send_records(Disposition(role=True, first=number, settled=True, state=state))

    def bodies(self) -> list[bytes]:
        """Return the payloads of the received transfers, and clear all received frames."""
        messages = [each.payload for each in self.received if isinstance(each.record, Transfer)]
        self.received.clear()
        return messages


def condition(error: object) -> str | None:
    """Return the condition of an encoded error."""
    found = record_of(error)
    assert isinstance(found, Error)
    return found.condition
