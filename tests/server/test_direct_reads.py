"""Reads that go directly into the buffer of a large message body."""

from __future__ import annotations

import weakref
from types import SimpleNamespace

from minibroker.server.listener import _Socket


def test_a_read_that_never_completes_leaves_no_view_of_the_body():
    views = [memoryview(bytearray(8))]
    view = weakref.ref(views[0])
    connection = _Socket.__new__(_Socket)
    connection.protocol = SimpleNamespace(direct_buffer=views.pop)
    assert len(connection.get_buffer(-1)) == 8
    assert view() is None
