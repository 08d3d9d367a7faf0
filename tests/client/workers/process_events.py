"""A program whose client or worker meets an event of its process: EVENT FLAVOUR ROLE URL."""

import asyncio
import os
import signal
import sys
import threading
from queue import SimpleQueue

import minibroker_client
from minibroker_client import JobClient, aio

EVENT, FLAVOUR, ROLE, URL = sys.argv[1:]
IS_ASYNC = FLAVOUR == "asyncio"
PACKAGE = aio if IS_ASYNC else minibroker_client
LOOP = asyncio.new_event_loop()


def say(*words):
    os.write(1, f"{' '.join(words)}\n".encode())


def wait(result):
    return LOOP.run_until_complete(result) if IS_ASYNC else result


def wait_for_input(read):
    """Call a blocking function, while the event loop of the asyncio flavour keeps running."""
    return wait(asyncio.to_thread(read)) if IS_ASYNC else read()


def started_worker(handler):
    worker = PACKAGE.Worker(URL, concurrency=2)
    worker.handler("jobs")(handler)
    wait(worker.start())
    return worker


def connected_client():
    client = PACKAGE.JobClient(URL)
    for _ in range(3):  # the last one bypasses the event loop where it can
        wait(client.send("sent", 0))
    wait(client.job_counts("sent"))
    return client


def send_job(body):
    with JobClient(URL) as client:
        client.send("jobs", body)


def fork():
    """Outlive one child, leave another one idle, and end abruptly with a job in hand."""
    received = SimpleQueue()

    def hold(body):
        received.put(body)
        threading.Event().wait()

    subject = started_worker(hold) if ROLE == "worker" else connected_client()
    if not (child := os.fork()):
        os._exit(ROLE == "worker" and (subject.running or subject.healthy))
    assert os.waitpid(child, 0)[1] == 0
    assert ROLE == "client" or wait_for_input(lambda: subject.healthy)
    if ROLE == "worker":
        send_job("held")
        wait_for_input(received.get)
    else:
        wait(subject.send("jobs", "held"))
    if not os.fork():
        say("forked")
        os.read(0, 1)
    os._exit(0)


def close_on_signal():
    """Close from a signal handler, while the main thread waits for the client or the worker."""
    received, closings, is_interrupted = SimpleQueue(), [], threading.Event()
    worker = started_worker(received.put)
    subject = connected_client() if ROLE == "client" else worker
    close = subject.close if ROLE == "client" else worker.stop

    def on_signal(*_):
        closings.append(LOOP.create_task(close()) if IS_ASYNC else close())
        received.put("closed")

    if IS_ASYNC:
        LOOP.add_signal_handler(signal.SIGUSR1, on_signal)
    else:
        signal.signal(signal.SIGUSR1, on_signal)

    @(other := minibroker_client.Worker(URL)).handler("signal")
    def raise_signal(_):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        assert received.get() == "closed"
        if ROLE == "client":  # a reply could overtake the task that closes
            is_interrupted.wait()

    with other:
        try:
            wait((subject if ROLE == "client" else connected_client()).call("signal", 0))
        except minibroker_client.exceptions.ConnectionLost:
            say("interrupted")
            is_interrupted.set()
    wait(*closings)
    say("running" if worker.running else "stopped")
    wait(worker.stop())


def stop_with_django():
    """Print whether the connections of the handlers and of the application are open."""
    import django  # noqa: PLC0415 -- slow to import
    from asgiref.sync import sync_to_async  # noqa: PLC0415 -- as above
    from django.conf import settings  # noqa: PLC0415 -- as above
    from django.db import connections  # noqa: PLC0415 -- as above

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}
    settings.configure(DATABASES={"default": database})
    django.setup()

    def query(_=None):
        connections["default"].ensure_connection()
        used.put(connections["default"])

    async def query_async(_):
        await sync_to_async(query)()

    def report(*found):
        say(*("closed" if each.connection is None else "open" for each in found))

    used = SimpleQueue()
    query()
    own = used.get()
    for handler in query, query_async:
        worker, other = started_worker(handler), PACKAGE.Worker(URL)
        other.handler("other")(handler)
        wait(other.start())
        send_job(0)
        handlers = wait_for_input(used.get)
        for each in other, worker:
            wait(each.stop())
            report(handlers, own)


globals()[EVENT]()
