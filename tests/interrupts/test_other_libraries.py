"""Apart from the delay, programs that use signals behave the same with an embedded broker.

The full tier also runs each program without a broker, which proves that the expectations are right.
"""

import json

import pytest

from ..support.platforms import requires, skip_under_wine
from .programs import Programs

pytestmark = pytest.mark.integration

QUIET = "import os, warnings; warnings.simplefilter('ignore')"  # both libraries print warnings
PATCHES = {
    "eventlet": f"{QUIET}; os.environ['EVENTLET_NO_GREENDNS'] = 'yes';"
    "import eventlet as green; green.monkey_patch()",
    "gevent": f"{QUIET}; import gevent as green, gevent.monkey; green.monkey.patch_all()",
}


@pytest.fixture(params=["broker", pytest.param("control", marks=pytest.mark.full)])
def programs(request, tmp_path):
    return Programs(tmp_path, with_broker=request.param == "broker")


def test_uncaught_ctrl_c_has_the_usual_status_and_no_frames_of_the_mechanism(programs):
    usual = programs.run("sigint()")
    done = programs.run("""
        import traceback

        orders = Orders()
        try:
            sigint()
        except KeyboardInterrupt as error:
            print([each.name for each in traceback.extract_tb(error.__traceback__)])
        orders.publish(sigint)
    """)
    assert done.stdout == "['<module>', 'sigint']\n"
    assert done.returncode == usual.returncode
    assert done.stderr.endswith("\nKeyboardInterrupt\n")
    assert "interrupts.py" not in done.stderr


# -- Event loops


def test_asyncio_run_cancels_its_task_on_ctrl_c_and_raises_on_the_second(programs):
    assert programs.output("""
        import asyncio

        async def main(orders, presses):
            orders = orders or Orders()
            try:
                for _ in range(presses):
                    orders.publish(sigint)
                await asyncio.Event().wait()
            except BaseException as error:
                print(type(error).__name__, orders.count())
                raise

        for create, presses in (int, 1), (Orders, 1), (Orders, 2):
            try:
                asyncio.run(main(create(), presses))
            except KeyboardInterrupt:
                print(signal.getsignal(signal.SIGINT) is signal.default_int_handler)
    """) == ["CancelledError 1", "True", "CancelledError 1", "True", "KeyboardInterrupt 2", "True"]


@requires("add_signal_handler")
@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
def test_add_signal_handler_calls_back_once_per_signal(programs, library):
    pytest.importorskip(library)
    assert programs.output(f"""
        import asyncio, {library}

        async def main():
            loop, received = asyncio.get_running_loop(), asyncio.Queue()
            loop.add_signal_handler(signal.SIGTERM, received.put_nowait, "earlier")
            orders = Orders()
            loop.add_signal_handler(signal.SIGINT, received.put_nowait, "later")
            for number in signal.SIGTERM, signal.SIGINT, signal.SIGTERM:
                orders.publish(sending(number))
                print(await received.get(), orders.count(), received.qsize())
            for number in signal.SIGTERM, signal.SIGINT:
                loop.remove_signal_handler(number)
            print(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL)
            print(signal.getsignal(signal.SIGINT) is signal.default_int_handler)

        {library}.run(main())
    """) == ["earlier 1 0", "later 2 0", "earlier 3 0", "True", "True"]


@skip_under_wine("Trio does not start, because Wine 8 lacks a socket control code")
def test_trio_raises_ctrl_c_in_a_task_protects_its_own_code_and_receives_signals(programs):
    assert (
        programs.output("""
        import trio

        @trio.lowlevel.enable_ki_protection
        def protected():
            orders.publish(sigint)
            print("protected", orders.count())

        async def main():
            global orders
            orders = Orders()
            try:
                orders.publish(sigint)
            except KeyboardInterrupt:
                print("raised", orders.count())
            with trio.open_signal_receiver(signal.SIGTERM) as received:
                orders.publish(sending(signal.SIGTERM))
                print(await anext(received) == signal.SIGTERM, orders.count())
            protected()
            await trio.sleep_forever()

        for _ in "before the first broker", "after it":
            try:
                trio.run(main)
            except KeyboardInterrupt:
                print(signal.getsignal(signal.SIGINT) is signal.default_int_handler)
    """)
        == ["raised 1", "True 2", "protected 3", "True"] * 2
    )


# -- Greenlets


@pytest.mark.sample("broker-eventlet")
@pytest.mark.parametrize("library", PATCHES)
def test_handler_runs_in_the_greenlet_that_was_interrupted_and_may_switch(programs, library):
    source = """
        def publish(name):
            try:
                orders.publish(sigint)
            except KeyboardInterrupt:
                print(name, orders.count())

        def join(greenlet):
            greenlet.join() if hasattr(greenlet, "join") else greenlet.wait()

        def switch(*_):
            signal.signal(signal.SIGINT, signal.default_int_handler)
            join(green.spawn(publish, "during the handler"))
            raise KeyboardInterrupt

        orders = Orders()
        publish("main")
        join(green.spawn(publish, "other"))
        signal.signal(signal.SIGINT, switch)
        publish("after the handler")
        try:
            with green.Timeout(0.01):
                orders.wait()
        except green.Timeout:
            publish("after the timeout")
        print(sys.getprofile())
    """
    assert programs.output(source, first=PATCHES[library]) == [
        "main 1",
        "other 2",
        "during the handler 4",
        "after the handler 4",
        "after the timeout 5",
        "None",
    ]


@pytest.mark.sample("gevent")
@pytest.mark.parametrize("library", PATCHES)
def test_ctrl_c_in_another_greenlet_waits_for_a_change_of_the_main_greenlet(tmp_path, library):
    source = """
        from minibroker.common.interrupts import uninterruptible

        def pause():
            green.spawn(sigint)
            green.sleep(0.01)

        @uninterruptible
        def publish_after_a_pause():
            pause()
            orders.publish()

        orders = Orders()
        for publish in lambda: orders.publish(pause), publish_after_a_pause:
            try:
                publish()
                green.sleep(0)  # frames that were suspended report no return
            except KeyboardInterrupt:
                print(orders.count())
    """
    assert Programs(tmp_path).output(source, first=PATCHES[library]) == ["1", "2"]


@pytest.mark.sample("log-gevent", "ticker-eventlet")
@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.parametrize("thread", ["log", "ticker"])
def test_signal_in_a_background_greenlet_interrupts_the_main_one(tmp_path, thread, library):
    source = f"""
        import threading
        from minibroker import Broker, Properties
        from minibroker.core.base import Ticker
        from minibroker.storage.commit.worker import CommitWorker

        def interrupt_once(self):
            setattr(kind, name, original)
            signal.raise_signal(signal.SIGTERM)
            return original(self)

        kind, name = {{"log": (CommitWorker, "_wait"), "ticker": (Ticker, "_run_due")}}["{thread}"]
        original = getattr(kind, name)
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with Broker(data="queues") as broker:
            channel = broker.connect().channel()
            channel.declare_queue("orders", durable=True, arguments={{"x-expires": 600_000}})
            try:
                setattr(kind, name, interrupt_once)
                channel.publish("", "orders", b"", Properties(delivery_mode=2))
                broker._ticker._wakeup.set()
                green.sleep(4)
            except SystemExit:
                print(*sorted(each.name for each in threading.enumerate() if "mini" in each.name))
    """
    lines = Programs(tmp_path).output(source, first=PATCHES[library])
    assert lines == ["minibroker-log minibroker-ticker"]


@requires("signal watchers in gevent's default loop")
def test_gevent_keeps_the_signal_watcher_that_it_installed_over_a_handler(programs):
    source = """
        from gevent.event import Event

        received = Event()
        green.signal_handler(signal.SIGINT, received.set)
        orders = Orders()
        orders.publish(sigint)
        print(received.wait(), orders.count())
    """
    assert programs.output(source, first=PATCHES["gevent"]) == ["True 1"]


# -- Time limits

CELERY = """
    import minibroker.kombu
    from celery import Celery, signals
    from celery.exceptions import SoftTimeLimitExceeded

    app = Celery(broker="memory://" if os.environ["WITHOUT_BROKER"] == "1" else "minibroker://")
    app.conf.worker_redirect_stdouts = False
    stopping = os.pipe()

    @signals.worker_process_init.connect
    def start_child(**_):
        global time_limit
        time_limit = expecting(signal.SIGUSR1)

    @app.task(soft_time_limit=0.01)
    def slow():
        own = Orders()
        try:
            own.publish(time_limit)
        except SoftTimeLimitExceeded:
            print("soft time limit", own.count(), flush=True)
        # A pool that shuts down checks the time limits anew, and may send the signal again.
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        os.kill(os.getppid(), signal.SIGUSR2)
        os.read(stopping[0], 1)
        print("task finished", flush=True)

    @signals.worker_shutting_down.connect
    def release_task(how, **_):
        print(how, orders.count(), flush=True)
        os.write(stopping[1], b".")

    orders = Orders()
    signal.signal(signal.SIGUSR2, lambda *_: orders.publish(sending(signal.SIGTERM)))
    slow.delay()
    app.worker_main(["--quiet", "worker", "--pool=prefork", "--concurrency=1", "--without-mingle"])
"""


@requires("fork")
def test_celery_prefork_worker_enforces_a_soft_time_limit_and_shuts_down_warmly(programs):
    done = programs.run(CELERY, C_FORCE_ROOT="1")
    lines = [each for each in done.stdout.splitlines() if each and not each.startswith("worker:")]
    assert lines == ["soft time limit 1", "Warm 1", "task finished"], done.stderr
    assert done.returncode == 0
    assert "Traceback" not in done.stderr


@requires("SIGALRM, so pytest-timeout ends the process")
def test_pytest_timeout_fails_only_the_slow_tests(programs):
    source = """
        import pytest

        time_limit = expecting(signal.SIGALRM)
        orders = Orders()

        @pytest.mark.timeout(0.2, func_only=True)
        def test_publish():
            orders.publish(time_limit)

        @pytest.mark.timeout(0.2, func_only=True)
        def test_wait():
            orders.wait()

        def test_next():
            assert orders.count() == 1
    """
    arguments = "-m", "pytest", "-q", "-p", "pytest_timeout", "--tb=short", "program.py"
    done = programs.run(source, *arguments, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "2 failed, 1 passed" in done.stdout, done.stdout
    assert done.stdout.count("E   Failed: Timeout") == 2
    assert "interrupts.py" not in done.stdout


# -- Development tools


@pytest.mark.sample("broker-ctrace", "broker-sysmon")
@pytest.mark.parametrize("core", ["ctrace", "pytrace", "sysmon"])
def test_coverage_measures_every_line_and_branch_around_a_signal(programs, core):
    source = """
        import coverage

        def raising(*_):
            raise TimeoutError

        def returning(*_):
            print("handled")

        def publish(orders):
            try:
                orders.publish(sigint)
            except TimeoutError:
                print("raised")

        def measured(orders):
            for handler in raising, returning:
                signal.signal(signal.SIGINT, handler)
                publish(orders)
                print(orders.count())

        orders, measurement = Orders(), coverage.Coverage(branch=True, include="program.py")
        with measurement.collect():
            measured(orders)
        measurement.json_report()
    """
    assert programs.output(source, COVERAGE_CORE=core) == ["raised", "1", "handled", "2"]
    report = json.loads((programs.folder / "coverage.json").read_bytes())
    functions = report["files"]["program.py"]["functions"]
    missing = {
        name: each["missing_lines"] + each["missing_branches"]
        for name, each in functions.items()
        if name
    }
    assert missing == {"raising": [], "returning": [], "publish": [], "measured": []}


@requires("faulthandler.register")
def test_faulthandler_dumps_the_stack_and_chains_to_the_handler(programs):
    done = programs.run("""
        import faulthandler

        for number in signal.SIGUSR1, signal.SIGUSR2:
            signal.signal(number, lambda *_: print("handled", orders.count()))
        faulthandler.register(signal.SIGUSR1, chain=True, all_threads=False)
        orders = Orders()
        faulthandler.register(signal.SIGUSR2, chain=True, all_threads=False)
        for number in signal.SIGUSR1, signal.SIGUSR2:
            orders.publish(sending(number))
            faulthandler.unregister(number)
            orders.publish(sending(number))
    """)
    assert done.stdout.splitlines() == [f"handled {count}" for count in (1, 2, 3, 4)]
    assert done.stderr.count("Stack (most recent call first):") == 2


def test_faulthandler_still_reports_a_crash_over_a_handler(programs):
    done = programs.run("""
        import faulthandler

        signal.signal(signal.SIGABRT, lambda *_: print("handled", orders.count()))
        faulthandler.enable()
        orders = Orders()
        orders.publish(sending(signal.SIGABRT))
    """)
    assert done.stdout == "handled 1\n"
    assert done.stderr.startswith("Fatal Python error: Aborted")


def debug(programs, source, *commands):
    """Run a program that starts pdb, and return the output of each command."""
    lines = programs.output(source, commands="".join(f"{each}\n" for each in commands))
    return "\n".join(lines).split("(Pdb) ")[1:]


def test_pdb_stops_on_ctrl_c_and_steps_to_the_program(programs):
    source = """
        import pdb

        orders = Orders()
        pdb.Pdb(readrc=False).set_trace()
        orders.publish(sigint)
        print("finished")
    """
    count = "p __import__('__main__').orders.count()"
    stop, stack, count, end = debug(programs, source, "continue", "where", count, "continue")
    assert "Program interrupted" in stop
    assert "-> orders.publish(sigint)" in stack
    assert "interrupts.py" not in stack
    assert (count, end) == ("1\n", "finished")


def test_pdb_stops_at_breakpoints_in_a_handler_and_after_its_exception(programs):
    source = """
        import pdb

        def handler(*_):
            raise TimeoutError

        def recover():
            print("recovered", orders.count())

        orders = Orders()
        signal.signal(signal.SIGTERM, handler)
        pdb.Pdb(readrc=False).set_trace()
        try:
            orders.publish(sending(signal.SIGTERM))
        except TimeoutError:
            recover()
    """
    commands = "break handler", "break recover", "continue", "continue", "continue"
    *_, first, second, end = debug(programs, source, *commands)
    assert "handler()\n-> raise TimeoutError" in first
    assert "recover()\n-> print" in second
    assert end == "recovered 1"


# -- Forks


@requires("fork")
def test_forked_child_delays_its_own_signals_and_does_not_repeat_those_of_its_parent(programs):
    source = """
        import threading

        def fork(*_):
            if child := os.fork():
                os.waitpid(child, 0)
                return
            own = Orders()
            signal.signal(signal.SIGINT, lambda *_: print("child", own.count(), flush=True))
            own.publish(sigint)
            os._exit(0)

        def fork_in_thread():
            thread = threading.Thread(target=fork)
            thread.start()
            thread.join()

        orders = Orders()
        signal.signal(signal.SIGTERM, lambda *_: print("parent", orders.count(), flush=True))
        signal.signal(signal.SIGINT, fork)
        orders.publish(lambda: (sigint(), signal.raise_signal(signal.SIGTERM)))
        fork_in_thread()
    """
    lines = programs.output(source, "-Wignore::DeprecationWarning", "program.py")
    assert lines == ["child 1", "parent 1", "child 1"]
