"""The program, the commands and the configuration files in docs/embedding/bridges.md work."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.cli import main
from minibroker_client import Connection, Exchange, JobClient, Queue

from ..support.servers.serve import CliProcess, environment
from ..support.servers.shared import rabbitmq_vhost
from ..support.waiting import TIMEOUT, wait_until
from .manual import ROOT, example

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


PAGE = "docs/embedding/bridges.md"
FORWARD = example(PAGE, "with Bridge(link)")
FIRST_COMMAND = example(PAGE, "central.example/ --exchange readings\n")
URL_LINE = 'CENTRAL = "memory://central"'
TRANSPORTS = ["memory", "file", "minibroker-native", "amqp", "rabbitmq"]


@pytest.fixture(params=TRANSPORTS)
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Yield the URL of a private broker or RabbitMQ virtual host."""
    if request.param == "rabbitmq":
        with rabbitmq_vhost() as vhost_url:
            yield vhost_url
    elif request.param == "file":
        yield f"file://{tmp_path}/central"
    elif request.param == "memory":
        yield f"memory://{tmp_path.name}"
    else:
        with Broker() as broker, broker.listen() as server:
            yield server.url if request.param == "amqp" else server.native_url


def test_the_example_forwards_to_each_kind_of_broker(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert FORWARD.count(URL_LINE) == 1
    program = FORWARD.replace(URL_LINE, f"CENTRAL = {url!r}")
    exec(compile(program, "In process", "exec"), {"__name__": "__main__"})


def test_the_page_shows_the_device_example_config() -> None:
    text = example(PAGE, 'name = "device-7" ')
    assert (ROOT / "examples/device/bridge.toml").read_text(encoding="utf-8").endswith(text)


class Site:
    """The device's shared data directory and the central broker, which also serves MQTT."""

    def __init__(self, local, central, server):
        self.local, self.central, self.server = local, central, server

    def with_test_urls(self, text):
        text = text.replace("amqp://central.example/", self.server.url)
        text = text.replace("mqtt://plc.example", self.server.mqtt_url)
        assert ".example" not in text
        return text

    def bridge(self, command):
        """Start a `minibroker bridge` command."""
        words = shlex.split(self.with_test_urls(command).replace("\\\n", " "))
        return CliProcess(words[1:], env=environment())


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with (
        Broker(data="spool") as device,
        Broker() as broker,
        broker.listen(port=0, mqtt=0) as server,
        Connection(device) as local,
        Connection(broker) as central,
    ):
        device.share()
        yield Site(local, central, server)


def subscribe(connection, exchange, key="#"):
    """Return a queue that is bound to a topic exchange."""
    return connection.SimpleQueue(Queue("received", Exchange(exchange, "topic"), key))


def publish(connection, exchange, key, body):
    connection.Producer().publish(body, exchange=exchange, routing_key=key)


def has_consumer(connection, queue):
    return connection.channel().declare_queue(queue, durable=True).consumer_count > 0


@pytest.mark.integration
def test_the_first_command_forwards_a_message(site):
    received = subscribe(site.central, "readings")
    with site.bridge(FIRST_COMMAND):
        site.local.SimpleQueue("outgoing").put("21.5")
        assert received.get(timeout=TIMEOUT).payload == "21.5"


@pytest.mark.integration
def test_the_status_shows_a_link_that_waits_for_its_exchange(site, capsys):
    site.local.SimpleQueue("outgoing").put("21.5")
    with site.bridge(FIRST_COMMAND):
        wait_until(lambda: main(shlex.split(example(PAGE, "minibroker status"))[1:]) == 1)
    assert "stalled, queue outgoing, backlog 1" in capsys.readouterr().out


@pytest.mark.integration
def test_the_sensor_link_moves_readings_to_the_device(site, tmp_path):
    config = example(PAGE, "device-7-sensors").replace("mqtt://localhost", site.server.mqtt_url)
    config = config.replace("minibroker://localhost/", "file:spool?shared=true")
    (tmp_path / "bridge.toml").write_text(config, encoding="utf-8")
    readings = subscribe(site.local, "readings")
    with site.bridge("minibroker bridge --config bridge.toml"):
        wait_until(
            lambda: publish(site.central, "amq.topic", "sensors.7", b"1") or readings.qsize()
        )


@pytest.mark.integration
def test_an_unroutable_message_is_dropped(site):
    subscribe(site.central, "readings", "another.key")
    with JobClient("file:spool?shared=true") as client:
        client.send("outgoing", "21.5")
        with site.bridge(example(PAGE, "--unroutable drop")):
            wait_until(lambda: not any(client.job_counts("outgoing").values()))


@pytest.mark.integration
def test_two_links_forward_in_both_directions_without_a_loop(site, tmp_path):
    config = site.with_test_urls(example(PAGE, "device-7-down"))
    (tmp_path / "bridge.toml").write_text(config, encoding="utf-8")
    ends = site.local, site.central
    queues = [subscribe(each, "events") for each in ends]
    with site.bridge("minibroker bridge --config bridge.toml"):
        wait_until(lambda: has_consumer(site.local, "to-central"))
        wait_until(lambda: has_consumer(site.central, "to-device-7"))
        for number, sender in enumerate(ends * 2):  # an echo would precede the next message
            publish(sender, "events", "door.opened", number)
            assert [each.get(timeout=TIMEOUT).payload for each in queues] == [number, number]


@pytest.mark.integration
def test_the_mqtt_commands_forward_in_both_directions(site):
    from_mqtt, to_mqtt = example(PAGE, "--from mqtt://").splitlines()
    readings = subscribe(site.local, "readings")
    on_server = subscribe(site.central, "amq.topic", "site.7.outgoing")

    def is_reading_forwarded():
        publish(site.central, "amq.topic", "sensors.7.temp", b"21.5")
        return readings.qsize() > 0

    with site.bridge(from_mqtt), site.bridge(to_mqtt):
        site.local.SimpleQueue("outgoing").put(b"open")
        assert on_server.get(timeout=TIMEOUT).body == b"open"

        wait_until(is_reading_forwarded)  # readings are lost until the link has subscribed
        assert readings.get(timeout=TIMEOUT).delivery_info["routing_key"] == "sensors.7.temp"
