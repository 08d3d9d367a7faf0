"""A report fits one screen, and starts with the cause and the application's last exception."""

from __future__ import annotations

import re
import shlex
import sys

import pytest

from minibroker.testing.explore.details import Section
from minibroker.testing.explore.output import UsualOutput

from ...support.platforms import needs_socket_owners

pytest_plugins = ["pytester"]

SCREEN = 24
OWN = """Traceback (most recent call last):
  File "/app/main.py", line 3, in <module>
    charge()
  File "/app/shop.py", line 9, in charge
    rows.add(7)
  File "/venv/lib/python3.11/site-packages/db/rows.py", line 1, in add
    raise Duplicate
db.Duplicate: order 7
"""
LIBRARY = """Traceback (most recent call last):
  File "/venv/lib/python3.11/site-packages/celery/worker.py", line 1, in start
    sock.recv()
ConnectionResetError: reset by peer
"""
IN_SHOP = ["db.Duplicate: order 7", 'File "/app/shop.py", line 9, in charge']
OUTPUTS = {
    "Python": (f"{OWN}\nreconnecting\n", False, IN_SHOP),
    "before a library's error": (OWN + LIBRARY, True, IN_SHOP),
    "a library that recovers": (LIBRARY, False, []),
    "a library that exits": (LIBRARY, True, ["ConnectionResetError: reset by peer"]),
    "also without a fault": (OWN.replace("db.Duplicate: order 7", "KeyError: 12"), True, []),
    "no exception": ("at last\n  indented\n", True, []),
    "Node.js": (
        "Error: closed\n    at C.close (/app/node_modules/a/c.js:1:2)\n    at pay (/app/a.js:3:4)",
        False,
        ["Error: closed", "at pay (/app/a.js:3:4)"],
    ),
    "indented, by a test runner": (
        "failing tests:\n  AssertionError: 503 == 201\n      at test (/app/a.js:3:4)\n  }",
        False,
        ["AssertionError: 503 == 201", "at test (/app/a.js:3:4)"],
    ),
    "Java": (
        "java.io.IOException: closed\n\tat shop.Pay.run(Pay.java:3)\n\tat shop.Main.main(M.java:1)",
        False,
        ["java.io.IOException: closed", "at shop.Pay.run(Pay.java:3)"],
    ),
    "Go": (
        "panic: closed\n\ngoroutine 1 [running]:\nmain.main()\n\t/app/main.go:3 +0x1d\n",
        False,
        ["panic: closed", "/app/main.go:3 +0x1d"],
    ),
}


@pytest.mark.parametrize("name", OUTPUTS)
def test_last_exception_is_the_application_s_own(name):
    output, is_fatal, expected = OUTPUTS[name]
    assert UsualOutput("KeyError: 34").last_error(output, is_fatal) == expected


def test_lines_of_the_run_without_a_fault_are_omitted():
    usual = UsualOutput("[12:00:01] app 0x7fa1 ready on port 4001\n- ** ---")
    output = f"- ** ---\n[12:00:07] app 0x7fb2 ready on port 5002\n{LIBRARY}\norder 7 was lost"
    assert usual.new_messages(output) == ["ConnectionResetError: reset by peer", "order 7 was lost"]


@pytest.mark.parametrize(
    ("focus", "shown"), [(0, ["a", "b ..."]), (2, ["... b", "c ..."]), (9, ["... c", "d"])]
)
def test_section_marks_its_omissions(focus, shown):
    assert [each.strip() for each in Section("", list("abcd"), 2, focus).shown[1:]] == shown


SERVICE = """
import os, pika

def on_message(channel, method, _, body):
    try:
        open(os.environ["PAID"], "x").close()
    except OSError as error:
        raise ValueError("the order is paid already") from error
    channel.basic_ack(method.delivery_tag)

print(*(f"banner line {each}" for each in range(30)), sep="\\n")
channel = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])).channel()
channel.queue_declare("orders", durable=True)
channel.basic_consume("orders", on_message)
channel.start_consuming()
"""


@pytest.mark.integration
@needs_socket_owners
def test_report_of_a_process_is_short_and_its_command_shows_the_rest(explore, pytester):
    command = [sys.executable, "-Wignore", str(pytester.makepyfile(worker=SERVICE))]
    tests = f"""
        @pytest.mark.broker_explore(exclude_faults=["[lr]*", "crash-[ai]*"])
        def test_it(broker, broker_process, put, tmp_path):
            broker_process({command}, env={{"PAID": str(tmp_path / "paid")}})
            put(7)
            broker.settle(30)
            assert (tmp_path / "paid").exists()
    """
    output = explore(tests).stdout.str()
    (report,) = re.findall(r"(?ms)^1\. .*?\n\n", output)
    assert len(report.splitlines()) <= SCREEN
    assert re.match(r"(?s)1\. .*Likely cause: .*ValueError: the order is paid.*Fault: ", report)
    assert [output.count(each) for each in ("paid already", "banner", "Traceback")] == [1, 0, 0]
    _, *arguments = shlex.split(re.search("Rerun: (.*)", report)[1])
    full = explore(tests, *arguments, option=None)
    full.stdout.fnmatch_lines(["*banner line 29", "*Traceback*", "*FileExistsError*"])


@pytest.mark.integration
def test_exception_that_the_application_logs_is_shown(explore, pytester):
    application = """
        import logging
        from service import send

        def order(target):
            try:
                send(target, 7, attempts=1)
            except Exception:
                logging.exception("not sent")
    """
    pytester.makepyfile(app_orders=application)
    tests = """
        import app_orders

        @pytest.mark.broker_explore(exclude_faults=["lose", "restart"])
        def test_it(broker):
            app_orders.order(broker)
            broker.assert_queue("orders", ready=1)
    """
    expected = ["*Last exception in the log:", "*MessageNacked*", '*File "*", line *', "*Fault: *"]
    explore(tests).stdout.fnmatch_lines(expected, consecutive=True)
