"""Uses Django, RPC and a worker in one patched process: `green_django.py LIBRARY ORDER URL`.

With the order `late`, the client is imported before the patch, as with `gunicorn --preload`.
"""

import sys
from importlib import import_module

library, order, url = sys.argv[1:]
if order == "late":
    import_module("minibroker_client.workers")
if library == "gevent":
    import_module("gevent.monkey").patch_all()
else:
    import_module("eventlet").monkey_patch()

import asyncio  # noqa: E402 -- after the patch
import threading  # noqa: E402 -- after the patch

from django.conf import settings  # noqa: E402 -- after the patch
from django.db import connection  # noqa: E402 -- after the patch

from minibroker_client import JobClient, Worker  # noqa: E402 -- after the patch

CALLERS, TIMEOUT = 20, 60
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
)
worker = Worker(url, concurrency=CALLERS)
all_running = threading.Barrier(CALLERS, timeout=TIMEOUT)
results, sent = {}, threading.Event()


def double(number):
    return connection.cursor().execute("select 2 * %s", [number]).fetchone()[0]


@worker.handler("double")
def handle(number):
    all_running.wait()  # breaks if a caller or a handler blocks the other greenlets
    return double(number)


worker.handler("sent")(lambda _: sent.set())


def call(client, number):
    results[number] = double(client.call("double", number, timeout=TIMEOUT))


with worker, JobClient(url) as first, JobClient(url) as second:
    callers = [
        threading.Thread(target=call, args=(first if number % 2 else second, number))
        for number in range(CALLERS)
    ]
    for caller in callers:
        caller.start()
    for caller in callers:
        caller.join()
    assert results == {number: 4 * number for number in range(CALLERS)}
    first.send("sent", 1)
    assert sent.wait(TIMEOUT)
    asyncio.run(asyncio.sleep(0))
