"""Fuzz targets for the message records of the append-only log."""

from minibroker import Properties
from minibroker.model.message import Death, ExtendedMessage, Message
from minibroker.model.message_size import message_size
from minibroker.storage.journal.messages import DECODE_ERRORS, Encoder, decode, find_store_ref
from minibroker.storage.journal.stores import DelayedEntry, DelayedExchangeStore
from minibroker.storage.segments.record import HEADER_SIZE

from ..target import Target

STORE_ID = 7


def records():
    properties = Properties("text/plain", headers={"a": [1, {"b": "c"}]}, delivery_mode=2)
    deaths = (Death("q", "expired", "x", ("key",), 1000),)
    messages = [
        Message("x", "key", properties, b"body"),
        ExtendedMessage("x", "key", properties, b"body", 5, ("cc",), deaths),
    ]
    store = DelayedExchangeStore(None, STORE_ID)
    encoded = [Encoder().encode([DelayedEntry(store, each, 1, 2)], 1)[0] for each in messages]
    return [b"".join(parts)[HEADER_SIZE:] for parts in encoded]


def load_record(data):
    message, refs = decode(data, 1)
    find_store_ref(refs, STORE_ID)
    assert message_size(message) >= len(message.body)


TARGETS = [Target("message_record", load_record, records, DECODE_ERRORS)]
