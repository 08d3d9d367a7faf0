"""Stops a Paho client's network thread."""

from contextlib import suppress


def stop_loop(client):
    """Call `loop_stop`, which fails if the thread ends between its check and its `join`."""
    with suppress(AttributeError):
        client.loop_stop()
