"""`stop_app`, `start_app`, `reset` and `stop`."""

from __future__ import annotations

import json
import socket
from urllib.parse import urlsplit

import pika
import pytest

from minibroker.server.port_reservations import CAN_LISTEN_ON_RESERVED_PORT

from ...support.platforms import requires
from ...support.ports import reserving
from ...support.raw_client import RawClient, close_code

pytestmark = pytest.mark.integration

STORAGE = {"memory": [], "data": ["--data"], "test": ["--test"], "test data": ["--test", "--data"]}


@pytest.fixture(params=STORAGE)
def options(request, tmp_path):
    given = STORAGE[request.param]
    return [*given, str(tmp_path / "data")] if "--data" in given else given


def is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def fill(url):
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.exchange_declare("transient", "direct", durable=False)
        channel.queue_declare("jobs", durable=True)
        channel.basic_publish("", "jobs", b"kept", pika.BasicProperties(delivery_mode=2))
        channel.basic_publish("", "jobs", b"lost")


@pytest.mark.sample(1)
def test_a_restart_keeps_what_is_durable_and_a_reset_keeps_nothing(tools, options, tmp_path):
    ready = tmp_path / "ready.json"
    served = tools.serve("--mqtt", "0", "--ready-file", str(ready), *options)
    before, addresses = tools.ports(), ready.read_text()
    tools.ok("add_user app secret", """set_policy p '^j' '{"max-length": 9}'""")
    fill(served.url)
    assert tools.rows("list_queues") == ["jobs\t2"]
    assert tools.run("reset").status == 64

    tools.ok("stop_app", "stop_app", "ping")
    assert all(is_free(port) for port in before.values())
    assert not ready.exists()
    assert tools.run("list_queues").status == 64
    assert tools.run("diagnostics check_running").status == 69

    tools.ok("start_app", "start_app", "authenticate_user app secret")
    assert (tools.ports(), ready.read_text()) == (before, addresses)
    assert tools.rows("list_queues name messages policy") == ["jobs\t1\tp"]
    assert "transient" not in tools.rows("list_exchanges name")

    tools.ok("stop_app", "force_reset", "start_app", "authenticate_user guest guest")
    assert tools.rows("list_queues") == tools.rows("list_policies") == []
    assert tools.rows("list_users") == ["guest\t[administrator]"]

    tools.ok("stop_app")
    with reserving(*before.values()):
        tools.ok("start_app", "stop")
        assert all(is_free(port) for port in before.values())
    log = served.wait_for_exit()
    assert served.process.returncode == 0
    assert "Traceback" not in log
    assert "ERROR" not in log


def test_clients_are_notified_of_stop_app(tools):
    served = tools.serve("--test")
    with RawClient.login(served.port) as client:
        tools.ok("stop_app")
        assert close_code(client.read_method()) == 320


def test_a_reset_applies_the_configuration_again_and_leaves_foreign_files(tools, tmp_path):
    definitions, data = tmp_path / "definitions.json", tmp_path / "data"
    definitions.write_text('{"vhosts": [{"name": "shop"}]}')
    tools.serve("--definitions", str(definitions), "--user", "app:secret", "--data", str(data))
    (data / "notes.txt").write_text("mine")
    tools.ok("delete_vhost shop", "delete_user app", "stop_app", "reset", "start_app")
    tools.ok("authenticate_user app secret", "list_policies -p shop")
    assert (data / "notes.txt").exists()


def test_start_app_can_be_repeated_after_a_port_was_taken(tools):
    served = tools.serve("--mqtt", "0")
    tools.ok("add_vhost kept")
    port = tools.ports()["mqtt"]
    tools.ok("stop_app")
    with socket.create_server(("127.0.0.1", port)):
        result = tools.run("start_app")
    assert (result.status, str(port) in result.err) == (69, True)
    assert is_free(served.port)
    tools.ok("start_app", "list_policies -p kept")


@pytest.mark.skipif(not CAN_LISTEN_ON_RESERVED_PORT, reason="only Linux reserves these ports")
def test_automatic_ports_stay_reserved_while_the_application_is_stopped(tools, tmp_path):
    ready = tmp_path / "ready.json"
    tools.serve("--test", "--control", "0", "--ready-file", str(ready))
    tools.ok("plugins enable rabbitmq_mqtt")
    ports = tools.ports() | {"control": urlsplit(json.loads(ready.read_text())["control"]).port}
    assert len(set(ports.values())) == 5
    for _ in range(2):
        tools.ok("stop_app")
        for port in ports.values():
            with socket.socket() as other, pytest.raises(OSError, match="in use"):
                other.bind(("127.0.0.1", port))
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port))
        tools.ok("start_app")


def test_a_stopped_application_exits_on_a_signal(tools):
    served = tools.serve()
    tools.ok("stop_app")
    status, log = served.shut_down()
    assert (status, "Traceback" in log) == (0, False)
    assert tools.run("shutdown").status == 69
    tools.ok("stop --idempotent")


@requires("symbolic links for unprivileged users")
def test_the_data_directory_may_be_a_link_into_an_empty_volume(tools, tmp_path):
    (tmp_path / "mnesia").mkdir()
    (tmp_path / "data").symlink_to("mnesia/minibroker")
    tools.serve("--data", str(tmp_path / "data"))
    assert any((tmp_path / "mnesia/minibroker").iterdir())


def test_stop_warns_if_the_state_cannot_be_saved(tools):
    tools.serve()
    (tools.directory / "node-rabbit" / "stopped.partial").touch()  # in the way of the directory
    assert "will restart empty" in tools.run("stop").err
