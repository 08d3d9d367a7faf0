"""A worker program for tests of processes and signals: `python service.py MODE URL`.

Handlers print a line when they start, and wait for files in the working directory.
"""

import asyncio
import ctypes
import multiprocessing
import os
import signal
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

from minibroker_client import DoNotRetry, JobClient, Worker, aio
from minibroker_client.workers.execution import processes
from minibroker_client.workers.stopping import deadlines
from minibroker_client.workers.worker import lifecycle

MODE, URL = sys.argv[1:]
FOREVER = 600
models = []


@dataclass
class Order:
    amount: int


class Declined(DoNotRetry):
    def __init__(self, *, code):
        super().__init__(f"code {code}")
        self.lock = threading.Lock()


def say(word):
    os.write(1, f"{word}\n".encode())


def load_model():
    if Path("broken").exists():
        raise OSError("no model")
    models.append("model")


def hold(name):
    say("started")
    while not Path(name).exists():
        time.sleep(0.01)


def fork():
    process = multiprocessing.get_context("fork").Process(target=time.sleep, args=[FOREVER])
    process.start()
    return process


def terminate_fork():
    process = fork()
    process.terminate()
    process.join()
    return process.exitcode


def decline():
    raise Declined(code=7)


def hold_gil():
    fork()
    say("started")
    ctypes.PyDLL(None).sleep(FOREVER)


def trace_id():
    return import_module("opentelemetry.trace").get_current_span().get_span_context().trace_id


ACTIONS = {
    "pid": os.getpid,
    "models": lambda: models,
    "crash": lambda: fork() and os._exit(3),
    "lock": threading.Lock,
    "stop": lambda: pool.stop() or "finished",
    "send": lambda: JobClient("memory://other").send("jobs", 1),
    "generator": lambda: (each for each in models),
    **{each.__name__: each for each in (terminate_fork, decline, hold_gil, trace_id)},
}
pool = Worker(
    URL, processes=2 if MODE == "pool" else 1, initializer=load_model,
    max_jobs_per_child=2 if MODE == "replaced" else None,
)  # fmt: skip
pool.handler("hold")(hold)
pool.handler("expecting", raises=LookupError)(models.pop)
pool.handler("limited", timeout=0.05)(time.sleep)


@pool.handler("jobs", retries=1, backoff=0)
def act(name):
    return ACTIONS[name]()


@pool.handler("orders", body_type=Order)
async def double(order):
    return Order(2 * order.amount)


@pool.handler("messages", pass_message=True)
async def describe(message):
    if not message.redelivered:
        return await message.nack()
    return [message.payload, message.headers["name"], message.routing_key]


async def stuck(how):
    say("started")
    if how == "blocking":
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM])  # as native code
        threading.Event().wait()
    if how == "to_thread":
        await asyncio.to_thread(threading.Event().wait)
    while True:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(FOREVER)


def run_in_process(kind):
    deadlines.GRACE = deadlines.CLEANUP_GRACE = lifecycle.GRACE = 0.1
    background, worker = Worker(URL, stop_timeout=FOREVER), kind(URL, stop_timeout=FOREVER)
    background.handler("hold")(hold)
    background.start()
    worker.handler("jobs")(act)
    worker.handler("stuck")(stuck)
    worker.run() if kind is Worker else asyncio.run(worker.run())


if __name__ == "__main__" or MODE == "unguarded":
    processes.RETRY_INTERVAL = 0.05
    if MODE == "guarded_handler":

        @pool.handler("hidden")
        def hidden(_):
            pass

    if MODE == "traced":
        import_module("minibroker_client.tracing").Tracing().instrument()
    if MODE in {"blocking", "asyncio"}:
        run_in_process(Worker if MODE == "blocking" else aio.Worker)
    elif MODE == "never_stopped":
        pool.start()
        sys.stdin.read()
    else:
        pool.run()
