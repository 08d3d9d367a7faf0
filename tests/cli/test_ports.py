"""`--port 0` and `--map-port` with the ports of a RabbitMQ configuration."""

from __future__ import annotations

import pytest

from minibroker.cli.options import collect

EVERY_PORT = """\
listeners.tcp.1 = 1
listeners.tcp.2 = 2
listeners.ssl.1 = 3
mqtt.listeners.tcp.1 = 4
mqtt.listeners.ssl.1 = 5
management.tcp.port = 6
management.ssl.port = 7
prometheus.tcp.port = 8
prometheus.ssl.port = 9
web_mqtt.tcp.port = 10
web_mqtt.ssl.port = 11
ssl_options.certfile = a.pem
management.ssl.certfile = a.pem
prometheus.ssl.certfile = a.pem
web_mqtt.ssl.certfile = a.pem
"""


def ports(values):
    found = [values["port"], *(each["port"] for each in values["listen"])]
    found += [values["mqtt"][0][1], values["mqtt-listen"][0]["port"]]
    for name in ("management", "metrics", "web-mqtt-port"):
        found += [values[name][1], values[f"{name.removesuffix('-port')}-tls"]["port"]]
    return found


@pytest.mark.parametrize(
    ("given", "expected", "warning"),
    [
        ({}, range(1, 12), None),
        ({"port": "99"}, [99, *range(2, 12)], None),
        ({"port": "0"}, [0] * 11, "with free ones: 2, 3, 4, 5, 6, 7, 8, 9, 10, 11;"),
        ({"port": "0", "management": "66", "map_port": ["33:3"]},
         [0, 0, 33, 0, 0, 66, 0, 0, 0, 0, 0], "with free ones: 2, 4, 5, 7,"),
        ({"map_port": ["99:1", "5:50"]}, [99, *range(2, 12)], "--map-port 5:50 has no effect"),
    ],
)  # fmt: skip
def test_the_options_decide_about_every_configured_port(tmp_path, given, expected, warning):
    (tmp_path / "rabbitmq.conf").write_text(EVERY_PORT)
    values = collect({"config": str(tmp_path), **given}, {})
    assert ports(values) == list(expected)
    assert [warning in each for each in values["notes"]] == ([True] if warning else [])


def test_ports_in_minibrokers_own_file_are_kept(tmp_path):
    (tmp_path / "broker.toml").write_text("management = 6\n[[listen]]\nport = 2")
    values = collect({"config": str(tmp_path / "broker.toml"), "port": "0"}, {})
    assert (values["management"][1], values["listen"]) == (6, [{"port": 2}])


def test_the_default_ports_can_be_mapped():
    values = collect({"map_port": ["1:5672", "2:15672", "3:15692"]}, {})
    assert (values["port"], values["management"][1], values["metrics"][1]) == (1, 2, 3)
