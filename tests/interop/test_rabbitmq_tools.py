"""The stand-ins have the same output and exit statuses as RabbitMQ's tools.

Each real command starts an Erlang VM, so the stand-ins are compared with a recording, and a `full`
test compares that recording with the real tools. After changing `SCRIPT`, run that test and copy
the file that its failure message names.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pika
import pytest
from pika.exceptions import AMQPError

from ..container.rabbitmq_tools.conftest import TOOLS, Tools
from ..support.hanging import disable_watchdog
from ..support.servers.rabbitmq import FAST_CTL_ENVIRONMENT, RabbitMQServer, rabbitmq_command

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
set_vm_memory_high_watermark 0
set_vm_memory_high_watermark 1.5
set_vm_memory_high_watermark absolute
set_disk_free_limit mem_relative 0.001
set_disk_free_limit much
list_feature_flags
enable_feature_flag maintenance_mode_status
trace_on -p shop
set_vhost_tags shop c d
set_log_level warning
await_online_nodes 1
eval 'node().'
diagnostics is_booting

diagnostics check_alarms
list_vhosts name tracing tags

set_vm_memory_high_watermark absolute 1G
set_disk_free_limit 10MB
trace_off -p shop
update_vhost_metadata shop --description Closed

-q status
diagnostics alarms

stop_app

status
diagnostics check_running

reset

start_app

shutdown
"""
"""Steps, separated by empty lines. The commands of a step are independent, and run concurrently."""
STEPS = [step.splitlines() for step in SCRIPT.strip().split("\n\n")]
PLUGIN_FLAGS = ("detailed_queues_endpoint", "drop_unroutable_metric", "empty_basic_get_metric")
"""The feature flags of the management plugin, which the real node runs without."""
RECORDING = Path(__file__).with_name("rabbitmq_tools_output.json")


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


def expand(line: str, values: dict[str, object]) -> str:
    return re.sub(r"{(\w+)}", lambda found: str(values[found[1]]), line)


def comparable(line: str, status: int, output: str, values: dict[str, object]) -> dict[str, object]:
    """Remove the differences that are expected. RabbitMQ lists rows in no particular order."""
    output = output.replace(str(values["directory"]), "{directory}")
    output = re.sub(rf"\b({values['port']}|{values['pid']})\b|(?<=\s)4\.2\.\d+", "N", output)
    rows = output.replace("\n,{", "\n{").splitlines()
    rows = sorted(row for row in rows if not row.startswith(("amq.rabbitmq.log", *PLUGIN_FLAGS)))
    if line == "-q status":
        rows = [row for row in rows if "watermark" in row]
    return {"command": line, "status": status, "output": rows}


@pytest.fixture
def directory(tmp_path):
    (tmp_path / "definitions.json").write_text('{"vhosts": [{"name": "shop"}]}')
    return tmp_path


def test_the_stand_ins_match_the_recording(directory, monkeypatch):
    monkeypatch.setenv("RABBITMQ_NODENAME", "interop@localhost")
    lines = [line for step in STEPS for line in step]
    with ExitStack() as stack:
        tools = Tools(directory / "ctl", stack)
        served = tools.serve("--no-management", "--profile", f"rabbitmq-{VERSION}")
        values = {"port": served.port, "pid": served.process.pid, "directory": directory}
        populate(stack, served.port)
        results = [comparable(line, *tools.run(expand(line, values))[:2], values) for line in lines]
    # Inside the stack, the suppressed error of the closed connection would replace a failure.
    for result, expected in zip(results, json.loads(RECORDING.read_bytes()), strict=True):
        assert result == expected


@pytest.mark.full
def test_the_real_tools_match_the_recording(directory):
    disable_watchdog()
    with RabbitMQServer(directory, version=VERSION) as rabbitmq, ExitStack() as stack:
        environment = {**os.environ, **rabbitmq._environment(), **FAST_CTL_ENVIRONMENT}
        (pid_file,) = (directory / "mnesia").glob("*.pid")
        values = {"port": rabbitmq.port, "pid": int(pid_file.read_text()), "directory": directory}
        populate(stack, rabbitmq.port)

        def run(line):
            words = shlex.split(expand(line, values))
            tool = TOOLS[words.pop(0)] if words[0] in TOOLS else "rabbitmqctl"
            result = subprocess.run(
                [rabbitmq_command(tool, VERSION), *words], env=environment, check=False,
                stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", timeout=100,
            )  # fmt: skip
            return comparable(line, result.returncode, result.stdout, values)

        with ThreadPoolExecutor(4) as pool:
            results = [result for step in STEPS for result in pool.map(run, step)]
    actual = directory / RECORDING.name
    actual.write_text(json.dumps(results, indent=2) + "\n", encoding="utf-8")
    assert results == json.loads(RECORDING.read_bytes()), f"the new recording is {actual}"
