"""A queue whose `publish` receives a signal halfway, for the programs that `programs.py` runs.

With WITHOUT_BROKER=1 the queue is a counter, and the signal arrives just after the change. A
program must behave the same in both cases.
"""

import os
import signal
import sys
import threading
import time
from functools import partial


def sigint():
    signal.raise_signal(signal.SIGINT)


def sending(number):
    return partial(signal.raise_signal, number)


def expecting(number):
    """Block a signal from another sender, and return a function that waits for it and admits it.

    Call this before any thread starts.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, [number])

    def receive():
        while number not in signal.sigpending():
            time.sleep(0.001)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])

    return receive


class BrokerOrders:
    """A queue of an embedded broker, which reads this clock in the middle of each publish."""

    def __init__(self):
        from minibroker import Broker  # noqa: PLC0415 -- not imported with WITHOUT_BROKER
        from minibroker_client import Connection  # noqa: PLC0415 -- as above

        self._steps = {}
        self.broker = Broker(clock=self)
        self._connection = Connection(self.broker)
        self._queue = self._connection.SimpleQueue(
            "orders", queue_args={"x-message-ttl": 3_600_000}
        )

    def now(self):
        if sys._getframe(1).f_globals["__name__"].startswith("minibroker.model.queues"):
            self._steps.pop(threading.get_ident(), int)()
        return time.time_ns() // 1_000_000

    def publish(self, halfway=int):
        self._steps[threading.get_ident()] = halfway
        self._queue.put("order")

    def wait(self):
        """Block in a wait for a message that never arrives."""
        self._connection.SimpleQueue("empty").get()

    def count(self):
        assert not self.broker._lock._is_owned()
        assert not self._steps
        return self._queue.qsize()


class PlainOrders:
    def __init__(self):
        self._count = 0

    def publish(self, halfway=int):
        self._count += 1
        halfway()

    def wait(self):
        while True:
            time.sleep(0.01)

    def count(self):
        return self._count


Orders = PlainOrders if os.environ.get("WITHOUT_BROKER") == "1" else BrokerOrders
