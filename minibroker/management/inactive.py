"""Finds and describes inactive settings, such as shovels: stored and exported, but without effect.

They are accepted so that set-ups written for RabbitMQ still run. No warning quotes a parameter's
value, which may contain a password.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

from ..common.safe_text import safe_message
from ..model.policy import PLUGIN_KEYS
from ..model.vhost import VHost
from .managed_broker import ManagedBroker
from .to_json import Row, parameter_rows, policy_rows

WARNING_FIELD = "minibroker_warning"
"""The field that marks an inactive parameter or policy in the HTTP API."""
_USE_BRIDGE = "to forward messages, use a bridge (minibroker bridge --help)"
_NO_FEDERATION = f"MiniBroker does not support federation; {_USE_BRIDGE}"
_NO_PLUGIN = "MiniBroker does not have the RabbitMQ plugin that reads it"
PLUGIN_COMPONENTS = {
    "shovel": f"MiniBroker does not run shovels; {_USE_BRIDGE}",
    "federation-upstream": _NO_FEDERATION,
    "federation-upstream-set": _NO_FEDERATION,
}
"""The parameter components of RabbitMQ's own plugins, with the reason why each has no effect."""
_MQTT_PARAMETERS = frozenset({"mqtt_default_vhosts", "mqtt_port_to_vhost_mapping"})
logger = logging.getLogger("minibroker.broker")


def parameter_warning(component: str, name: str, vhost: str) -> str | None:
    """Return the warning for a virtual host's parameter, or `None` if it has an effect."""
    if component in {"vhost-limits", "operator_policy"}:
        return None
    reason = PLUGIN_COMPONENTS.get(component, _NO_PLUGIN)
    return _warning(f"{component} {name!r} in vhost {vhost!r}", reason)


def global_parameter_warning(name: str) -> str | None:
    """Return the warning for a global parameter that only RabbitMQ acts on, or else `None`."""
    reason = "an MQTT client selects its virtual host with the user name, as vhost:user"
    return _warning(f"global parameter {name!r}", reason) if name in _MQTT_PARAMETERS else None


def policy_warning(name: str, definition: Mapping[str, object], vhost: str) -> str | None:
    """Return the warning for a policy with plugin keys, or else `None`. Its other keys apply."""
    keys = sorted(PLUGIN_KEYS & definition.keys())
    if not keys:
        return None
    reason = _NO_FEDERATION if keys[0].startswith("federation") else _NO_PLUGIN
    return _warning(f"{' with '.join(keys)} in policy {name!r} in vhost {vhost!r}", reason)


def _warning(subject: str, reason: str) -> str:
    return safe_message(f"{subject} has no effect: {reason}")


def marked(row: Row) -> Row:
    """Return the row of a policy or any parameter, with `WARNING_FIELD` if it is inactive."""
    if "definition" in row:
        warning = policy_warning(row["name"], row["definition"], row["vhost"])
    elif "component" in row:
        warning = parameter_warning(row["component"], row["name"], row["vhost"])
    else:
        warning = global_parameter_warning(row["name"])
    return row if warning is None else row | {WARNING_FIELD: warning}


def stored_warnings(broker: ManagedBroker, vhosts: Iterable[VHost] | None = None) -> list[str]:
    """Return a warning for each inactive setting that is global or in `vhosts` (default: all)."""
    rows: list[Row] = [{"name": name} for _, name in broker.parameters("", vhost=None)]
    for vhost in list(broker.vhosts.values()) if vhosts is None else vhosts:
        with broker._model.lock:
            rows += parameter_rows(broker, vhost)
            rows += policy_rows([vhost]) + policy_rows([vhost], operator=True)
    return [row[WARNING_FIELD] for row in map(marked, rows) if WARNING_FIELD in row]


def log_warnings(warnings: Iterable[str]) -> None:
    """Log warnings about inactive settings."""
    for warning in warnings:
        logger.warning("%s", warning)
