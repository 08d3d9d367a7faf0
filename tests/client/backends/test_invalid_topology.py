"""A topology entry that another program has corrupted raises `ValueError`."""

import pytest

from minibroker_client.backends.core.topology import decode_exchange, decode_queue, parse_key

INVALID = ["", "[" * 100_000, "null", "[[], []]", '{"__type__":[],"__value__":1}']


@pytest.mark.parametrize(
    "key", [*INVALID, '["q",[]]', '["b",{},false,"q","",{}]'], ids=lambda text: text[:30]
)
def test_an_invalid_key_is_rejected(key):
    with pytest.raises(ValueError, match="is not a topology key"):
        parse_key(key)


@pytest.mark.parametrize(
    "value", [*INVALID, '{"type":"topic","arguments":1}'], ids=lambda text: text[:30]
)
def test_an_invalid_declaration_is_rejected(value):
    with pytest.raises(ValueError, match="entry of 'logs' is invalid"):
        decode_exchange("logs", value)
    with pytest.raises(ValueError, match="entry of 'jobs' is invalid"):
        decode_queue("jobs", value, "/")
