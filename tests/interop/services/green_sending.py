"""Sends jobs in a loop, until another greenlet has run."""

import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()
else:
    import eventlet

    eventlet.monkey_patch()

import threading

from minibroker_client import JobClient

with JobClient("memory://") as client:
    client.send("jobs", 0)
    has_run = threading.Event()
    threading.Timer(0.001, has_run.set).start()
    for _ in range(100_000):
        if has_run.is_set():
            break
        client.send("jobs", 1)
    assert has_run.is_set()
