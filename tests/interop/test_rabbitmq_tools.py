"""Runs one script with RabbitMQ's tools and with the stand-ins, and compares output and status."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pika
import pytest
from pika.exceptions import AMQPError

from ..cli.rabbitmq_tools.conftest import TOOLS, Tools
from ..support.servers.rabbitmq import RabbitMQServer, rabbitmq_command

pytestmark = pytest.mark.integration
VERSION = "4.2"
"""The version whose output the stand-ins imitate."""
SCRIPT = """
add_user app secret
add_vhost shop --description 'A shop' --tags a,b --default-queue-type quorum
set_policy cap '^j' '{"max-length": 9, "expires": 900000}' --priority 2 --apply-to queues
set_policy bad '^j' '{"unknown": 1}'
set_permissions nobody a b c
list_queues unknown
reset
plugins enable rabbitmq_consistent_hash_exchange
-n nobody@localhost list_users

add_user app again
set_user_tags app monitoring administrator
set_permissions -p shop app '^a\\.' '' '.*'
set_topic_permissions app amq.topic '^a' '.*'
list_queues
-q list_queues name,durable arguments policy type consumers
list_exchanges name type internal arguments --no-table-headers
list_bindings
list_connections user vhost protocol state ssl channels
-s list_channels user consumer_count prefetch_count confirm
list_consumers queue_name consumer_tag ack_required prefetch_count active arguments
list_policies
plugins list -E consistent

authenticate_user app secret
authenticate_user app wrong
list_users --formatter json
list_vhosts name description tags default_queue_type
list_user_permissions app
list_topic_permissions
purge_queue jobs
import_definitions {directory}/definitions.json
wait --pid {pid}
diagnostics -q ping
diagnostics check_port_listener {port}
diagnostics check_local_alarms

delete_queue jobs --if-empty
delete_user guest

stop_app

status
diagnostics check_running

reset

start_app

shutdown
"""
"""Steps, separated by empty lines. The commands of a step are independent, and run concurrently."""
QUICK_ERLANG = {
    "RABBITMQ_CTL_ERL_ARGS": "+S 1:1 +SDcpu 1:1 +SDio 1 +sbwt none +sbwtdcpu none +sbwtdio none",
    "LANG": "C.UTF-8",
}


def populate(stack: ExitStack, port: int) -> None:
    """Create objects for the list commands, on a connection that stays open."""
    connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, heartbeat=0))
    stack.enter_context(suppress(AMQPError))
    channel = stack.enter_context(connection).channel()
    channel.confirm_delivery()
    channel.exchange_declare("events", "topic", arguments={"alternate-exchange": "amq.fanout"})
    channel.queue_declare("jobs", durable=True, arguments={"x-max-priority": 2})
    channel.queue_declare("audit", durable=True)
    channel.queue_bind("jobs", "events", "a.#", {"flag": True})
    channel.basic_publish("events", "a.b", b"body")
    channel.basic_qos(prefetch_count=3)
    channel.basic_consume("audit", print, consumer_tag="tag")


def comparable(status: int, output: str, port: int, pid: int) -> tuple[int, list[str]]:
    """Remove the differences that are expected. RabbitMQ lists rows in no particular order."""
    output = re.sub(rf"\b({port}|{pid})\b|(?<=\s)4\.2\.\d+", "N", output)
    lines = output.replace("\n,{", "\n{").splitlines()
    return status, sorted(line for line in lines if not line.startswith("amq.rabbitmq.log"))


def test_output_and_exit_statuses_are_those_of_rabbitmq(tmp_path, monkeypatch):
    (tmp_path / "definitions.json").write_text('{"vhosts": [{"name": "shop"}]}')
    rabbitmq = RabbitMQServer(tmp_path, version=VERSION)
    differences = {}
    with closing(rabbitmq), ExitStack() as stack, ThreadPoolExecutor(4) as pool:
        rabbitmq.launch()
        environment = {**os.environ, **rabbitmq._environment(), **QUICK_ERLANG}
        monkeypatch.setenv("RABBITMQ_NODENAME", environment["RABBITMQ_NODENAME"])
        tools = Tools(tmp_path / "ctl", stack)
        served = tools.serve("--no-management", "--profile", f"rabbitmq-{VERSION}")
        rabbitmq.wait_ready()
        ours = {"port": served.port, "pid": served.process.pid}
        (pid_file,) = (tmp_path / "mnesia").glob("*.pid")
        theirs = {"port": rabbitmq.port, "pid": int(pid_file.read_text())}
        populate(stack, served.port)
        populate(stack, rabbitmq.port)

        def filled(line, values):
            values = {**values, "directory": tmp_path}
            return re.sub(r"{(\w+)}", lambda found: str(values[found[1]]), line)

        def real(line):
            words = shlex.split(filled(line, theirs))
            tool = TOOLS[words.pop(0)] if words[0] in TOOLS else "rabbitmqctl"
            result = subprocess.run(
                [rabbitmq_command(tool, VERSION), *words], env=environment, check=False,
                stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", timeout=100,
            )  # fmt: skip
            return comparable(result.returncode, result.stdout, **theirs)

        for step in SCRIPT.strip().split("\n\n"):
            lines = step.splitlines()
            for line, expected in zip(lines, pool.map(real, lines), strict=True):
                status, output, _ = tools.run(filled(line, ours))
                if (found := comparable(status, output, **ours)) != expected:
                    differences[line] = {"RabbitMQ": expected, "MiniBroker": found}
    assert differences == {}
