"""`minibroker serve --test` in a subprocess, with real clients in the test's process."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pika
import pytest

from minibroker.node.kit import DataDirectoryMarker
from minibroker.node.options import OptionError
from minibroker.wire.amqp import spec

from ..support.platforms import requires
from ..support.raw_client import RawClient
from ..support.servers.serve import ServeProcess, environment
from ..support.waiting import TIMEOUT
from ..testing.control.http_client import ControlClient
from .failed_start import startup_error

if TYPE_CHECKING:
    from pathlib import Path

HALF_AN_HOUR = 1_800_000
LADDER = {
    "x-message-ttl": HALF_AN_HOUR,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "dead",
}


class ControlledServer(ServeProcess):
    """`minibroker serve --test`, with a client for its control API."""

    def __init__(self, directory: Path, *arguments: str) -> None:
        path = directory / "ready.json"
        super().__init__("--test", "--ready-file", str(path), *arguments)
        self.ready_file: dict[str, Any] = json.loads(path.read_text())
        self.control = ControlClient(self.ready_file["control"])

    def __exit__(self, *parts: object) -> None:
        self.control.connection.close()
        super().__exit__(*parts)

    def client(self) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.URLParameters(self.url))


def test_another_process_can_advance_the_clock_for_a_client(tmp_path: Path) -> None:
    with ControlledServer(tmp_path) as served, served.client() as client:
        channel = client.channel()
        channel.queue_declare("dead")
        channel.queue_declare("orders", arguments=LADDER)
        got: list[bytes] = []
        channel.basic_consume("dead", lambda *args: got.append(args[3]), auto_ack=True)
        channel.basic_publish("", "orders", b"late")
        program = (
            "import http.client, sys\n"
            "api = http.client.HTTPConnection(sys.argv[1])\n"
            "headers = {'Content-Type': 'application/json'}\n"
            "api.request('POST', '/clock/advance', '{\"by\": \"30m\"}', headers)\n"
            "print(api.getresponse().status)\n"
        )
        where = urlsplit(served.ready_file["control"]).netloc
        command = [sys.executable, "-c", program, where]
        assert subprocess.check_output(command, text=True, timeout=TIMEOUT) == "200\n"
        client.process_data_events(0)  # the delivery preceded the control API's reply
        assert got == [b"late"]
        assert served.control.post("/settle")["settled"]


@pytest.mark.integration
def test_a_client_that_misses_its_heartbeats_is_disconnected(tmp_path: Path) -> None:
    with ControlledServer(tmp_path) as served:
        parameters = pika.URLParameters(f"{served.url}?heartbeat=30")
        client = pika.BlockingConnection(parameters)
        with served.client() as other:  # the broker proposes no heartbeats
            assert len(served.control.get("/connections")["connections"]) == 2
            served.control.post("/clock/advance", by="5m")
            assert len(served.control.get("/connections")["connections"]) == 2
            served.control.post("/clock/advance", by="5m", heartbeats=True)
            (left,) = served.control.get("/connections")["connections"]
            assert left["number"] == 2
            assert other.is_open
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            client.process_data_events(20)


@pytest.mark.integration
def test_shutdown_is_clean_and_quick_and_closes_the_control_endpoint(tmp_path: Path) -> None:
    with ControlledServer(tmp_path) as served:
        parts = urlsplit(served.ready_file["control"])
        with served.client() as client:
            status, log = served.shut_down()
            assert status == 0
            assert "Traceback" not in log
            with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
                client.process_data_events(20)
    assert not (tmp_path / "ready.json").exists()
    with pytest.raises(OSError, match="refused"):
        socket.create_connection((str(parts.hostname), parts.port), timeout=TIMEOUT)


@pytest.mark.integration
def test_shutdown_does_not_wait_for_pending_control_requests(tmp_path: Path) -> None:
    with ControlledServer(tmp_path) as served, served.client() as client:
        channel = client.channel()
        channel.queue_declare("q")
        channel.basic_publish("", "q", b"held")
        channel.basic_get("q")
        fields = json.dumps({"timeout": 1000}).encode()
        headers = {"Content-Type": "application/json"}
        served.control.connection.request("POST", "/settle", fields, headers)
        with ControlClient(served.ready_file["control"]) as other:
            assert other.get("/queues/q")["unacked"] == 1
        status, log = served.shut_down()
        assert status == 0
        assert "Traceback" not in log
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
            client.process_data_events(20)


@pytest.mark.integration
def test_a_configured_virtual_host_survives_a_reset(tmp_path: Path) -> None:
    with ControlledServer(tmp_path, "--vhost", "shop") as served:
        names = [each["name"] for each in served.control.post("/reset")["vhosts"]]
        assert names == ["/", "shop"]


@pytest.mark.integration
def test_a_configured_user_can_use_every_virtual_host_that_a_test_creates(tmp_path: Path) -> None:
    with ControlledServer(tmp_path, "--user", "ann:secret", "--vhost", "shop") as served:
        served.control.post("/reset")
        for name in ("shop", served.control.post("/vhosts")["name"]):
            with RawClient.login(served.port, user="ann", password="secret", vhost=name) as client:
                assert isinstance(client.call(spec.QueueDeclare("q")), spec.QueueDeclareOk)
            response = served.control.post("/publish", vhost=name, routing_key="q", body="x")
            assert response["queues"] == ["q"]


@pytest.mark.integration
def test_durable_data_and_the_clock_survive_a_restart(tmp_path: Path) -> None:
    data = ["--data", str(tmp_path / "data")]
    with ControlledServer(tmp_path, *data) as served, served.client() as client:
        channel = client.channel()
        channel.queue_declare("dead", durable=True)
        channel.queue_declare("orders", durable=True, arguments=LADDER)
        channel.confirm_delivery()
        channel.basic_publish("", "orders", b"late", pika.BasicProperties(delivery_mode=2))
        served.control.post("/clock/advance", by="29m")
        served.process.kill()
        served.wait_for_exit()
        with pytest.raises(pika.exceptions.AMQPError):
            client.process_data_events(20)
    with ControlledServer(tmp_path, *data) as served:
        assert served.control.get("/clock")["iso"] == "2026-01-01T00:29:00.000+00:00"
        assert served.control.get("/queues/orders")["ready"] == 1
        served.control.post("/clock/advance", by="1m")
        assert served.control.get("/queues/dead")["ready"] == 1


@pytest.mark.integration
def test_a_data_directory_created_without_test_mode_is_rejected(tmp_path: Path) -> None:
    with ServeProcess("--data", str(tmp_path)) as served:
        served.shut_down()
    message = startup_error("--test", "--port", "0", "--data", str(tmp_path))
    assert message.startswith(
        f"minibroker: --data {tmp_path}: the directory contains data that was not created"
    )


@pytest.mark.integration
def test_the_system_clock_can_be_selected(tmp_path: Path) -> None:
    with ControlledServer(tmp_path, "--clock", "system") as served:
        assert served.control.get("/clock")["now"] > 1_767_225_600_000
        assert "--clock manual" in served.control.expect_error(
            "POST", "/clock/advance", 409, by="1m"
        )


@pytest.mark.integration
def test_the_endpoint_may_have_a_port_and_an_address(tmp_path: Path) -> None:
    with ControlledServer(tmp_path, "--control", "[::1]:0") as served:
        assert served.ready_file["control"].startswith("http://[::1]:")
        assert served.control.get("/queues") == {"queues": []}


@pytest.mark.integration
def test_control_and_clock_options_require_test_mode() -> None:
    for option, value in ("--control", "0"), ("--clock", "manual"):
        message = startup_error("--port", "0", option, value)
        assert message.startswith(f"minibroker: {option} requires --test")
        assert message.endswith("has full control over it\n")
    assert "requires --test" in startup_error("--port", "0", MINIBROKER_CONTROL="1234")


@pytest.mark.integration
@pytest.mark.parametrize("where", ["0.0.0.0:0", "*:0", "[::]:0", "example.org:80", ":0"])
def test_a_non_loopback_control_address_is_rejected(where: str) -> None:
    message = startup_error("--test", "--port", "0", "--control", where)
    assert (
        f"--control: {where!r}: expected [HOST:]PORT, where HOST is 127.0.0.1, [::1] or" in message
    )


def test_a_control_port_in_use_is_a_one_line_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        message = startup_error("--test", "--port", "0", "--control", port)
    assert message == (
        f"minibroker: --control: cannot listen on 127.0.0.1:{port}: Address already in use\n"
    )


@pytest.mark.integration
def test_a_normal_server_does_not_import_the_test_kit() -> None:
    program = (
        "import sys, minibroker.cli.serve\n"
        "print([each for each in sys.modules if each.startswith(('minibroker.testing', 'http'))])"
    )
    command = [sys.executable, "-c", program]
    message = subprocess.check_output(command, text=True, timeout=TIMEOUT, env=environment())
    assert message == "[]\n"


# -- The data directory


def test_the_marker_file_stores_the_time_between_runs(tmp_path: Path) -> None:
    data = DataDirectoryMarker(str(tmp_path))
    assert data.time is None
    data.save_time(5)
    data.save_time(7)
    assert DataDirectoryMarker(str(tmp_path)).time == 7
    assert [each.name for each in tmp_path.iterdir()] == ["minibroker-test.json"]


def test_a_missing_data_directory_is_accepted_and_not_created(tmp_path: Path) -> None:
    assert DataDirectoryMarker(str(tmp_path / "new")).time is None
    assert not (tmp_path / "new").exists()


def test_a_directory_without_the_marker_is_left_untouched(tmp_path: Path) -> None:
    (tmp_path / "0.segment").write_text("")
    with pytest.raises(OptionError, match="not created with --test, and a test could delete it"):
        DataDirectoryMarker(str(tmp_path))


@pytest.mark.parametrize("expected", ["", "{", "[]", "{}", '{"now": "x"}'])
def test_a_marker_without_a_valid_time_still_marks_the_directory(
    tmp_path: Path, expected: str
) -> None:
    (tmp_path / "minibroker-test.json").write_text(expected)
    (tmp_path / "0.segment").write_text("")
    assert DataDirectoryMarker(str(tmp_path)).time is None


@requires("ENOTDIR; the broker rejects the path later")
def test_a_path_that_is_not_a_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(OptionError, match="file cannot be used: Not a directory"):
        DataDirectoryMarker(str(tmp_path / "file"))
