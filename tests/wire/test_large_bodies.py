"""The buffers of large bodies, and the output pieces that avoid copying them."""

import gc
import sys

import pytest

from minibroker.wire.large_bodies import LARGE_BODY_SIZE, LargeBody, coalesce


def test_small_pieces_are_joined_and_large_ones_are_not():
    large = memoryview(bytes(LARGE_BODY_SIZE))
    pieces = list(coalesce([b"a", b"b", large, b"c"]))
    assert pieces == [b"ab", large, b"c"]
    assert pieces[1] is large


@pytest.mark.integration
def test_an_incomplete_body_and_its_view_are_garbage_collected_without_errors(monkeypatch):
    errors = []
    monkeypatch.setattr(sys, "unraisablehook", errors.append)
    body = LargeBody(100)
    cycle = [body, body.next_buffer(10)]  # as in the traceback of a rejected publish
    cycle.append(cycle)
    del body, cycle
    gc.collect()
    assert errors == []
