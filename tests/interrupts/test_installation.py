"""When a process's signal handlers are wrapped, and the limits of the delay in real time."""

import pytest

from minibroker import Broker

from ..support.platforms import requires
from .programs import Programs

pytestmark = pytest.mark.integration

PUBLISH = """
        try:
            orders.publish(sigint)
        except KeyboardInterrupt:
            print(orders.count())
"""


@pytest.fixture
def programs(tmp_path):
    return Programs(tmp_path)


@pytest.mark.parametrize(
    "wait", ["thread.join()", "while thread.is_alive(): pass"], ids=["blocked", "busy"]
)
def test_main_thread_is_protected_if_another_thread_created_the_broker(programs, wait):
    source = f"""
        import threading

        def connect():
            global orders
            orders = Orders()

        sys.setswitchinterval(1e-5)
        thread = threading.Thread(target=connect)
        thread.start()
        {wait}
    """
    assert programs.output(source + PUBLISH) == ["1"]


def test_main_thread_is_protected_without_ctypes(programs):
    source = """
        sys.modules["ctypes"] = None
        orders = Orders()
    """
    assert programs.output(source + PUBLISH) == ["1"]


def test_program_that_only_uses_a_server_installs_nothing(programs):
    source = """
        import _signal, asyncio

        def state():
            handlers = [_signal.getsignal(each) for each in signal.valid_signals()]
            return _signal.signal, _signal.getsignal, handlers, sys.getprofile()

        before, url = state(), os.environ["URL"]

        import minibroker.kombu
        from minibroker_client import Connection, JobClient, Worker, aio

        with Connection(url) as connection, connection.SimpleQueue("orders") as queue:
            queue.put("order")
            queue.get().ack()

        async def send():
            async with aio.JobClient(url) as client:
                await client.send("jobs", 1)

        worker = Worker(url)
        worker.handler("jobs")(lambda job: job + 1)
        with worker, JobClient(url) as client:
            asyncio.run(send())
            print(client.call("jobs", 2), state() == before)
        Orders()
        print(state() == before)
    """
    with Broker() as broker, broker.listen(port=0) as server:
        assert programs.output(source, URL=server.url) == ["3 True", "False"]


HANG = """
    import threading, time

    def busy():
        sigint()
        while True:
            time.sleep(0.01)

    def blocked():
        sigint()
        main = threading.get_ident()
        threading.Timer(6, signal.pthread_kill, [main, signal.SIGINT]).start()
        threading.Event().wait()

    orders, start = Orders(), time.monotonic()
    try:
        orders.publish(globals()[os.environ["HANG"]])
    except KeyboardInterrupt:
        print(time.monotonic() - start)
"""


@pytest.mark.full
@pytest.mark.parametrize(
    ("hang", "seconds"), [("busy", 5), pytest.param("blocked", 6, marks=requires("pthread_kill"))]
)
def test_call_that_hangs_under_the_lock_is_interrupted_after_five_seconds(programs, hang, seconds):
    """A call that is blocked in a C function requires a further signal."""
    (elapsed,) = programs.output(HANG, HANG=hang)
    assert float(elapsed) >= seconds
