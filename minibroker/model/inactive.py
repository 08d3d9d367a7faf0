"""Finds and describes inactive settings, such as shovels: stored and exported, but without effect.

They are accepted so that set-ups written for RabbitMQ still run. No warning quotes a parameter's
value, which may contain a password.
"""

from __future__ import annotations

from collections.abc import Mapping

from ..common.advice import did_you_mean
from ..common.safe_text import safe_message
from .arguments.queue_settings import has_effect, is_known_argument
from .arguments.table import QUEUE_ARGUMENTS
from .broker_model import BrokerModel
from .policy import PLUGIN_KEYS
from .profile import Profile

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


def queue_argument_warning(key: str, profile: Profile) -> str | None:
    """Return the warning for an argument of a named queue, or `None` if it has an effect."""
    if key not in QUEUE_ARGUMENTS:
        reason = f"the broker has no such argument{did_you_mean(key[:100], QUEUE_ARGUMENTS)}"
    elif not is_known_argument(key, profile):
        reason = f"the profile {profile.name} does not support it"
    elif not has_effect(key):
        reason = "the broker only stores it"
    else:
        return None
    return _warning(f"argument {key!r:.100}", reason)


def _warning(subject: str, reason: str) -> str:
    return safe_message(f"{subject} has no effect: {reason}")


def plugin_parameter_warning(vhost: str | None, component: str, name: str) -> str | None:
    """Return the warning for a parameter of one of RabbitMQ's own plugins, or else `None`.

    An embedding application may store its own data under any other component.
    """
    if vhost is None:
        return None if component else global_parameter_warning(name)
    return parameter_warning(component, name, vhost) if component in PLUGIN_COMPONENTS else None


def plugin_warnings(broker: BrokerModel) -> list[str]:
    """Return a warning for each parameter and policy that requires one of RabbitMQ's plugins."""
    with broker.lock:
        warnings = [plugin_parameter_warning(*key) for key in broker.parameters]
        warnings += [
            policy_warning(policy.name, policy.definition, vhost.name)
            for vhost in broker.vhosts.values()
            for policy in vhost.policies.list()
        ]
    return [each for each in warnings if each is not None]
