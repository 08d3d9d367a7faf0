"""An interrupt in one connection does not stop the heartbeats of the process's other ones."""

from functools import partial

import pytest

from minibroker_client.network.background import BackgroundThread

from ..client.network.test_heartbeat_thread import FakeConnection, polled
from .sweep import sweep


@pytest.mark.integration
@pytest.mark.parametrize("method", ["add", "remove"])
@pytest.mark.parametrize("is_running", [False, True], ids=["first connection", "further one"])
def test_later_connections_are_polled(method, is_running):
    def trial(run):
        background = BackgroundThread()
        earlier, interrupted, later = (FakeConnection() for _ in range(3))
        if is_running:
            background.add(earlier)
        run(partial(getattr(background, method), interrupted))
        background.add(later)
        assert polled(later, 1)
        for each in earlier, interrupted, later:
            background.remove(each)

    sweep(trial, errors=[KeyboardInterrupt])
