"""The protocols that a broker listens for: one row for each kind of port.

Listeners, port mapping, plugins, status reports, the ready file and the variables of
`minibroker run` loop over `PROTOCOLS`.

Source: RabbitMQ documentation, "Networking" and "Plugins".
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .protocol import ServerConnection


@dataclass(frozen=True, slots=True, kw_only=True, eq=False, repr=False)
class ListenerProtocol:
    """A protocol with a port of its own, with or without TLS."""

    name: str
    """RabbitMQ's name for a listener without TLS, such as `amqp` or `http/prometheus`."""
    service: str
    """MiniBroker's name in messages, the ready file and environment variables."""
    title: str
    port: int
    tls_port: int
    option: str
    """The option of `minibroker serve` that sets the address."""
    switch: str | None = None
    """The option that turns the service off, including its ports with TLS."""
    path_option: str | None = None
    """The option that sets the URL path."""
    is_default: bool = False
    """Whether `minibroker serve` listens without being asked to."""
    is_optional: bool = False
    """Whether unusable RabbitMQ settings turn the service off, instead of stopping the start."""
    section: str = ""
    """The prefix of the keys in `rabbitmq.conf`, including the dot."""
    plugin: str = ""
    dependants: tuple[str, ...] = ()
    """Patterns for the other plugins that enable `plugin`, because they depend on it."""
    connection: Callable[[], type[ServerConnection]] | None = None
    """Imports the connection class of a protocol that runs directly on TCP."""
    carries: ListenerProtocol | None = None
    """The protocol inside the WebSockets of this one."""
    subprotocols: tuple[str, ...] = ()
    """The WebSocket subprotocols, most preferred first."""
    is_text: bool = False
    """Whether the WebSocket has one message per frame, which may be text, and needs no subprotocol.

    Otherwise, the messages are arbitrary parts of a binary stream.
    """
    aliases: dict[str, str] = field(default_factory=dict)
    """The listener names by the other names that a health check may use."""

    @property
    def is_http(self) -> bool:
        """Whether an HTTP server accepts the clients."""
        return self.connection is None

    @property
    def short_title(self) -> str:
        """The title, or the plugin's name for a protocol on WebSockets, such as `Web MQTT`."""
        return f"Web {self.carries.title}" if self.carries else self.title

    def name_with(self, tls: bool) -> str:
        """Return RabbitMQ's name for a listener, such as `amqp/ssl` or `https/prometheus`."""
        if not tls:
            return self.name
        return self.name.replace("http", "https", 1) if self.is_http else f"{self.name}/ssl"

    def port_variable(self, tls: bool) -> str:
        """Return the environment variable in which `minibroker run` passes the port."""
        service = "" if self is AMQP else f"{self.service.upper().replace('-', '_')}_"
        return f"RABBITMQ_{service}{'TLS_' if tls else ''}PORT"

    def __repr__(self) -> str:
        return f"<protocol {self.service}>"


# The imports are deferred, because a shared data directory starts without most of these modules.
def _amqp() -> type[ServerConnection]:
    from .amqp import AMQPConnection  # noqa: PLC0415 -- see above

    return AMQPConnection


def _mqtt() -> type[ServerConnection]:
    from .mqtt import MQTTConnection  # noqa: PLC0415 -- see above

    return MQTTConnection


def _stomp() -> type[ServerConnection]:
    from .stomp import STOMPConnection  # noqa: PLC0415 -- see above

    return STOMPConnection


AMQP = ListenerProtocol(
    name="amqp", service="amqp", title="AMQP 0-9-1 and AMQP 1.0", port=5672, tls_port=5671,
    option="port", is_default=True, connection=_amqp,
    aliases={"amqps": "amqp/ssl"} | dict.fromkeys(
        ("amqp091", "amqp0-9-1", "amqp0.9.1", "amqp10", "amqp1-0", "amqp1.0"), "amqp"
    ),
)  # fmt: skip
MQTT = ListenerProtocol(
    name="mqtt", service="mqtt", title="MQTT", port=1883, tls_port=8883, option="mqtt",
    section="mqtt.", plugin="rabbitmq_mqtt", dependants=(r"rabbitmq_(web_)?mqtt\w*",),
    connection=_mqtt, aliases={"mqtt311": "mqtt", "mqtt3.1.1": "mqtt", "mqtts": "mqtt/ssl"},
)  # fmt: skip
MANAGEMENT = ListenerProtocol(
    name="http", service="management", title="HTTP API", port=15672, tls_port=15671,
    option="management", switch="management", path_option="management-prefix", is_default=True,
    section="management.", plugin="rabbitmq_management",
    dependants=(r"\w*management", "rabbitmq_(top|tracing)"),
    aliases=dict.fromkeys(("http/api", "management", "ui"), "http"),
)  # fmt: skip
METRICS = ListenerProtocol(
    name="http/prometheus", service="metrics", title="Prometheus exporter API over HTTP",
    port=15692, tls_port=15691, option="metrics", switch="metrics", is_default=True,
    section="prometheus.", plugin="rabbitmq_prometheus", dependants=(r"\w*prometheus",),
)  # fmt: skip
WEB_MQTT = ListenerProtocol(
    name="http/web-mqtt", service="web-mqtt", title="MQTT over WebSockets", port=15675,
    tls_port=15676, option="web-mqtt-port", switch="web-mqtt", path_option="web-mqtt-path",
    section="web_mqtt.", plugin="rabbitmq_web_mqtt", dependants=(r"rabbitmq_web_mqtt\w*",),
    carries=MQTT, subprotocols=("mqtt", "mqttv3.1"),
    aliases=dict.fromkeys(("webmqtt", "web-mqtt", "web_mqtt"), "http/web-mqtt"),
)  # fmt: skip
STOMP = ListenerProtocol(
    name="stomp", service="stomp", title="STOMP", port=61613, tls_port=61614, option="stomp",
    is_optional=True, section="stomp.", plugin="rabbitmq_stomp",
    dependants=(r"rabbitmq_web_stomp\w*",), connection=_stomp,
    aliases={"stomps": "stomp/ssl"} | dict.fromkeys(("stomp1.0", "stomp1.1", "stomp1.2"), "stomp"),
)  # fmt: skip
WEB_STOMP = ListenerProtocol(
    name="http/web-stomp", service="web-stomp", title="STOMP over WebSockets", port=15674,
    tls_port=15673, option="web-stomp-port", switch="web-stomp-port", path_option="web-stomp-path",
    is_optional=True, section="web_stomp.", plugin="rabbitmq_web_stomp",
    dependants=(r"rabbitmq_web_stomp\w*",), carries=STOMP,
    subprotocols=("v12.stomp", "v11.stomp", "v10.stomp"), is_text=True,
    aliases=dict.fromkeys(("webstomp", "web-stomp", "web_stomp"), "http/web-stomp"),
)  # fmt: skip

PROTOCOLS = (AMQP, MQTT, MANAGEMENT, METRICS, WEB_MQTT, STOMP, WEB_STOMP)
"""All protocols, in the order in which their ports are opened.

The optional ones are last, so that they cannot take the port of another.
"""
BY_PLUGIN = {each.plugin: each for each in PROTOCOLS if each.plugin}
OPTIONAL_SECTIONS = tuple(each.section for each in PROTOCOLS if each.is_optional)
STANDARD_PORTS = {
    each.name_with(tls): each.tls_port if tls else each.port
    for each in PROTOCOLS
    for tls in (False, True)
}
"""RabbitMQ's port for each listener name."""
