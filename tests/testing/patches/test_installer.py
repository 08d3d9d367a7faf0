"""The kit undoes its patches."""

from __future__ import annotations

from functools import wraps
from types import SimpleNamespace

import pytest

from minibroker.testing.patches.installer import install, release

pytest_plugins = ["pytester"]


def wrap(real):
    return wraps(real)(lambda: real())  # noqa: PLW0108 -- `wraps` changes its argument


def test_wrapper_below_a_foreign_one_is_removed_after_it():
    owner = SimpleNamespace(call=lambda: 7)
    real = owner.call
    install("first", [(owner, "call", wrap)])
    ours = owner.call
    foreign = owner.call = wrap(ours)
    install("second", [(owner, "call", wrap)])
    release("first"), release("second")
    assert owner.call is foreign
    owner.call = ours
    release("third")
    assert owner.call is real


TESTS = """
    import asyncio, concurrent.futures, logging, socket, threading, time
    import pika, pytest

    OWNERS = [
        socket, socket.socket, threading.Thread, time, asyncio, asyncio.BaseEventLoop,
        concurrent.futures.ThreadPoolExecutor, logging.getLogger("asyncio"), pika.Connection,
        pika.adapters.blocking_connection.BlockingChannel,
    ]

    def functions():
        return {(it, k, v) for it in OWNERS for k, v in vars(it).items() if callable(v)}

    ORIGINAL, may_end = functions(), threading.Event()
    leftover = threading.Thread(target=may_end.wait, daemon=True)

    def replaced():
        return {name for _, name, _ in functions() - ORIGINAL}

    def work():
        channel = pika.BlockingConnection(pika.ConnectionParameters("localhost")).channel()
        channel.queue_declare("jobs", durable=True)
        for method, _, _ in channel.consume("jobs"):
            channel.basic_ack(method.delivery_tag)

    @pytest.mark.broker_explore(exclude_faults=["lose", "restart"])
    def test_with_everything(broker, broker_localhost, broker_consumer):
        broker_consumer(work)
        broker.connect().channel().publish("", "jobs", b"7")
        broker.settle()
        assert {"connect", "start", "submit", "error", "__init__"} <= replaced()

    def test_nothing_stays_replaced():
        assert not replaced()

    def test_that_leaves_a_thread(broker_localhost):
        leftover.start()

    def test_only_the_redirect_stays_until_that_thread_has_ended(request):
        assert replaced() == {"connect", "connect_ex", "getaddrinfo", "start"}
        may_end.set()
        leftover.join()
        request.getfixturevalue("broker")

    def test_nothing_stays_replaced_again():
        assert not replaced()
"""


@pytest.mark.integration
def test_patches_are_undone_unless_a_leftover_thread_needs_them(project):
    project.run_in_subprocess(TESTS).assert_outcomes(passed=5)
