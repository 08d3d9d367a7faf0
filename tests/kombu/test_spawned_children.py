"""Using a parent process's `minibroker://` URL in a child that was not forked from it."""

from __future__ import annotations

import multiprocessing
import subprocess
import sys
from types import SimpleNamespace

import pytest

import minibroker.kombu
from minibroker.kombu import children
from minibroker.kombu.conversions import exceptions

pytestmark = pytest.mark.integration

PROGRAM = """
import importlib, sys
import amqp, kombu

def child(queue, consume):
    with kombu.Connection("minibroker://") as connection:
        try:
            connection.SimpleQueue(queue).put("child")
        except amqp.NotAllowed as error:
            sys.exit(3 if "minibroker+file://" in str(error) else 4)
    if consume:
        with kombu.Connection("minibroker://") as connection:
            assert connection.SimpleQueue(queue).get(timeout=10).payload == "child"

if __name__ == "__main__":
    context = importlib.import_module(sys.argv[1]).get_context(sys.argv[2])
    with kombu.Connection("minibroker://") as connection:
        connection.SimpleQueue("awaited").consumer.consume()
        used = connection.SimpleQueue("used")
        used.put("parent")
        used.get(timeout=10)
        for arguments in [("awaited", False), ("other", False), ("used", True)]:
            process = context.Process(target=child, args=arguments)
            process.start()
            process.join()
            print(process.exitcode)
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("library", "method"),
    [("multiprocessing", "spawn"), ("multiprocessing", "forkserver"), ("billiard", "spawn")],
)
def test_child_fails_unless_it_consumes_its_own_messages(library, method, tmp_path):
    pytest.importorskip(library)
    if method not in multiprocessing.get_all_start_methods():
        pytest.skip(f"no {method} on this system")
    (tmp_path / "main.py").write_text(PROGRAM)
    command = [sys.executable, tmp_path / "main.py", library, method]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout.split() == ["3", "1", "0"], done.stderr
    assert done.stderr.count("are lost") == 1


def test_pool_process_cannot_send_a_task_although_its_module_asks_for_the_broker(monkeypatch):
    monkeypatch.setattr(children, "_is_pool_of_celery_worker", lambda _: True)
    task = SimpleNamespace(properties={children.HEADERS: {"task": "shop.mail"}})
    with (
        minibroker.Broker() as own,
        minibroker.kombu.use(own),
        pytest.raises(exceptions.NotAllowed),
    ):
        children.ChildGuard("").check_publish("/", "", "celery", task)
