"""The environment variables with which a command finds the broker."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlsplit

from ...admin.api import URL_VARIABLE, VHOST_VARIABLE
from ...model.users import GUEST
from ...node.config import ServeConfig
from ...processes.addresses import address_variables
from ...server.protocols import PROTOCOLS


def broker_variables(config: ServeConfig, ready: Mapping[str, Any]) -> dict[str, str]:
    """Return the environment variables that describe the running broker."""
    user, password, vhost = _login(config)
    credentials = f"://{quote(user, safe='')}:{quote(password, safe='')}@"
    url = f"{ready['url'].replace('://', credentials, 1)}/{quote(vhost, safe='')}"
    found: dict[str, object] = {
        **address_variables(url),
        "MINIBROKER_TEST_CONTROL_URL": ready["control"],
    }
    if ready["management"] is not None:
        found["RABBITMQ_MANAGEMENT_URL"] = ready["management"]
        found[URL_VARIABLE] = ready["management"].replace("://", credentials, 1)
        found[VHOST_VARIABLE] = vhost
    for protocol in PROTOCOLS:
        if ready.get(protocol.service):  # its first URL, even if that one has TLS
            found[protocol.port_variable(False)] = urlsplit(ready[protocol.service]).port
        for tls in (False, True):
            if ports := ready["ports"].get(protocol.name_with(tls)):
                found.setdefault(protocol.port_variable(tls), ports[0])
    return {name: str(value) for name, value in found.items() if value is not None}


def _login(config: ServeConfig) -> tuple[str, str, str]:
    """Return the user, password and virtual host for the exported URLs."""
    default = config.default_user
    if default is not None and not default.is_implicit:
        return default.name, default.password, default.vhost
    vhost = "/" if default is None else default.vhost
    for account in config.accounts:
        if account.password is not None:
            permitted = list(account.permissions or [vhost])
            return account.name, account.password, vhost if vhost in permitted else permitted[0]
    return GUEST, GUEST, vhost
