"""A call that waits is interrupted at once, and the program can continue."""

import _thread
import signal
import sys
import threading
from contextlib import ExitStack, contextmanager
from functools import partial

import kombu
import pytest

import minibroker.kombu
from minibroker import Broker
from minibroker.common import interrupts
from minibroker.common.condition import Condition
from minibroker_client import Connection, Consumer, Producer, Queue
from minibroker_client.common import eventloop
from minibroker_client.mixins import ConsumerMixin

from ..support.platforms import WINDOWS
from .brokers import counts, fill
from .sweep import ERRORS, handling

LONG = 20
MEMORY = 1 << 20
WAITS = {}


def waits(function):
    WAITS[function.__name__] = function
    return function


@contextmanager
def signal_once_waiting():
    """Send SIGINT from another thread when the main thread waits for a condition."""
    main, done = threading.main_thread().ident, threading.Event()
    send = _thread.interrupt_main if WINDOWS else partial(signal.pthread_kill, main)

    def watch():
        while not done.wait(0.001):
            frame = sys._current_frames()[main]
            if frame.f_globals["__name__"] == Condition.__module__:
                send(signal.SIGINT)  # repeated, in case it just missed the wait

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@waits
def drain_events(broker, connection, stack):
    Consumer(connection, Queue("b", no_declare=True), on_message=id).consume()
    return partial(connection.drain_events, timeout=LONG)


@waits
def event_loop(broker, connection, stack):
    return partial(next, eventloop(connection, timeout=LONG, ignore_timeouts=True))


@waits
def simple_get(broker, connection, stack):
    return partial(connection.SimpleQueue("b").get, timeout=LONG)


@waits
def consumer_mixin(broker, connection, stack):
    class Program(ConsumerMixin):
        def get_consumers(self, consumer, channel):
            return [consumer(Queue("b", no_declare=True), on_message=id)]

    program = Program()
    program.connection = connection
    return program.run


@waits
def kombu_drain_events(broker, connection, stack):
    def wait():
        with minibroker.kombu.use(broker), kombu.Connection("minibroker://") as other:
            other.drain_events(timeout=LONG)

    return wait


@waits
def pool(broker, connection, stack):
    connections = stack.enter_context(connection.Pool(1))
    connections.acquire()
    return partial(connections.acquire, block=True, timeout=LONG)


@waits
def space(broker, connection, stack):
    channel = connection.channel()
    stack.callback(channel.queue_purge, "b")
    Producer(channel).publish(bytes(MEMORY), routing_key="b", delivery_mode=1)
    return partial(Producer(channel).publish, 1, routing_key="b", retry=True, timeout=LONG)


@waits
def confirm(broker, connection, stack):
    channel = connection.channel()
    channel.confirm_select()
    stack.callback(channel.queue_purge, "b")
    stack.enter_context(broker._durability.committer.writer.exclusive_commit())  # a slow disk
    return partial(Producer(channel).publish, 1, routing_key="b", delivery_mode=2, timeout=LONG)


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("name", WAITS)
def test_wait_ends_with_the_exception_of_the_handler(name, error, monkeypatch, tmp_path):
    def interrupt(*_):
        if expected.__traceback__ is None:
            assert not broker._lock._is_owned()
            raise expected

    expected = error()
    monkeypatch.setattr(interrupts, "MAX_DELAY", LONG)
    with Broker(data=tmp_path if name == "confirm" else None, memory_limit=MEMORY) as broker:
        fill(broker, 3)
        with Connection(broker) as connection:
            with ExitStack() as stack:
                wait = WAITS[name](broker, connection, stack)
                with handling(interrupt), pytest.raises(error) as raised, signal_once_waiting():
                    wait()
            assert raised.value is expected
            assert raised.value.__context__ is None  # the wait had not timed out
            assert connection.channel().get("a").payload == 0
        assert counts(broker) == [("a", 3, 0, 0), ("b", 0, 0, 0)]
