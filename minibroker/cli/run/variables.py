"""The environment variables with which a command finds the broker."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlsplit

from ...model.users import GUEST
from ...testing.processes.addresses import address_variables
from ..accounts import accounts_of
from ..remote.api import URL_VARIABLE

PORT_VARIABLES = {
    "amqp/ssl": "RABBITMQ_TLS_PORT",
    "mqtt/ssl": "RABBITMQ_MQTT_TLS_PORT",
    "https": "RABBITMQ_MANAGEMENT_TLS_PORT",
    "https/prometheus": "RABBITMQ_METRICS_TLS_PORT",
    "http/web-mqtt": "RABBITMQ_WEB_MQTT_PORT",
    "https/web-mqtt": "RABBITMQ_WEB_MQTT_TLS_PORT",
}


def broker_variables(values: Mapping[str, Any], ready: Mapping[str, Any]) -> dict[str, str]:
    """Return the environment variables that describe the running broker."""
    user, password, vhost = _login(values)
    credentials = f"://{quote(user, safe='')}:{quote(password, safe='')}@"
    url = f"{ready['url'].replace('://', credentials, 1)}/{quote(vhost, safe='')}"
    found: dict[str, object] = {
        **address_variables(url),
        "MINIBROKER_TEST_CONTROL_URL": ready["control"],
    }
    if ready["management"] is not None:
        found["RABBITMQ_MANAGEMENT_URL"] = ready["management"]
        found[URL_VARIABLE] = ready["management"].replace("://", credentials, 1)
    for name in ("management", "metrics", "mqtt"):
        if ready[name] is not None:
            found[f"RABBITMQ_{name.upper()}_PORT"] = urlsplit(ready[name]).port
    for protocol in PORT_VARIABLES.keys() & ready["ports"].keys():
        found[PORT_VARIABLES[protocol]] = ready["ports"][protocol][0]
    return {name: str(value) for name, value in found.items() if value is not None}


def _login(values: Mapping[str, Any]) -> tuple[str, str, str]:
    """Return the user, password and virtual host for the exported URLs."""
    default = values["default-user"]
    if default is not None and not default.is_implicit:
        return default.name, default.password, default.vhost
    vhost = "/" if default is None else default.vhost
    for account in accounts_of(values):
        if account.password is not None:
            permitted = list(account.permissions or [vhost])
            return account.name, account.password, vhost if vhost in permitted else permitted[0]
    return GUEST, GUEST, vhost
