"""Translates the keys for listeners, TLS and the HTTP ports, and the list of enabled plugins.

Source: RabbitMQ documentation, "Networking", "TLS Support" and "Management Plugin".
"""

from __future__ import annotations

import re
from functools import partial
from typing import TypeAlias

from ...server.settings import LOOPBACK_HOSTS, OptionError
from .configuration import Configuration, Remedy, Values
from .files import Sources
from .logins import disable_certificate_logins
from .unsupported import WITHOUT_MANAGEMENT, WITHOUT_WEB_MQTT

ALL_INTERFACES = {"*", "0.0.0.0", "::"}
TLS_VERSIONS = {"tlsv1.2": "1.2", "tlsv1.3": "1.3"}
TLS_1_3_CIPHERS = {
    "TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256",
}  # fmt: skip
"""OpenSSL's cipher suites for TLS 1.3. Python cannot disable some of them and keep the others."""
PLUGINS = {
    "management": r"management\b|rabbitmq_(top|tracing)\b",
    "metrics": r"prometheus\b",
    "web-mqtt": r"rabbitmq_web_mqtt",
}
"""For each HTTP service, a pattern for the plugins that provide it or depend on it."""

Table: TypeAlias = dict[str, str]
"""The keys and values of a `[[listen]]` table."""


def translate(config: Configuration, sources: Sources) -> None:
    """Translate the addresses and TLS settings of all services."""
    plain, secure = (_take_listeners(config, f"listeners.{kind}") for kind in ("tcp", "ssl"))
    mqtt, mqtts = (_take_listeners(config, f"mqtt.listeners.{kind}") for kind in ("tcp", "ssl"))
    tls = _tls(config, [*secure, *mqtts])
    _amqp(config, plain, {key: table | tls for key, table in secure.items()}, sources)
    for key, table in mqtt.items():
        if "mqtt" in config.settings:
            config.ignore(key)
        else:
            config.set(key, "mqtt", _address(table))
    if mqtts:
        config.settings["mqtt-listen"] = [table | tls for table in mqtts.values()]
    _management(config)
    _metrics(config)
    _web_mqtt(config, sources, {table["host"] for table in (plain | mqtt).values()})
    _plugins(config, sources)


def _take_listeners(config: Configuration, name: str) -> dict[str, Table]:
    """Consume the `NAME.*` keys and return their addresses. `NAME = none` overrides them."""
    found = {key: _table(config, key, value) for key, value in config.take_all(f"{name}.").items()}
    config.take_choice(name, "none")
    return {} if name in config.entries else found


def _table(config: Configuration, key: str, value: str) -> Table:
    host, colon, port = value.rpartition(":")
    if colon and not host.strip("[]"):
        raise config.error(key, f"{value!r}: expected PORT or IP:PORT")
    return {"host": host.strip("[]") or "*", "port": port}


def _address(table: Table) -> str:
    return f"[{table['host']}]:{table['port']}"


def _amqp(
    config: Configuration, plain: dict[str, Table], secure: dict[str, Table], sources: Sources
) -> None:
    """Map the first listener to the host and port options, and the rest to `[[listen]]`."""
    listeners = list((plain | secure).items())
    if plain or "listeners.tcp" in config.entries:
        if not listeners:
            raise config.error(
                "listeners.tcp",
                "MiniBroker requires an AMQP listener; add a TLS listener, or replace the line "
                "with listeners.tcp.local = 127.0.0.1:5672",
            )
        key, first = listeners.pop(0)
        for name, value in first.items():
            config.set(key, name, value)
    else:
        for name, variable in (
            ("host", "RABBITMQ_NODE_IP_ADDRESS"),
            ("port", "RABBITMQ_NODE_PORT"),
        ):
            if value := sources.variables.get(variable, ""):
                config.settings[name] = "*" if value == "auto" else value
                config.locations[name] = variable
    if listeners:
        config.settings["listen"] = [table for _, table in listeners]


# -- TLS


def _tls(config: Configuration, listeners: list[str]) -> Table:
    """Consume the `ssl_options.*` keys, and return the options for these TLS listeners."""
    verify, required = "ssl_options.verify", "ssl_options.fail_if_no_peer_cert"
    verifies = config.take_choice(verify, "verify_none", "verify_peer") == "verify_peer"
    requires = config.take_flag(required, default=verifies)  # the default since Erlang 26
    if not listeners:
        config.take_all("ssl_options.")
        return {}
    certificate, key, authority, depth = (
        config.take(f"ssl_options.{name}")
        for name in ("certfile", "keyfile", "cacertfile", "depth")
    )
    if certificate is None:
        raise config.error(listeners[0], "ssl_options.certfile is missing")
    if requires and not verifies:
        raise config.error(required, f"this requires {verify} = verify_peer")
    found = {"tls-cert": certificate, "tls-key": key, **_versions_and_ciphers(config)}
    if verifies:
        if authority is None:
            raise config.error(verify, "ssl_options.cacertfile is missing")
        how = "required" if requires else "optional"
        found |= {"tls-ca": authority, "tls-verify": how, "tls-depth": depth}
        disable_certificate_logins(config, verify)
    return {name: value for name, value in found.items() if value is not None}


def _versions_and_ciphers(config: Configuration) -> Table:
    listed, ciphers = (config.take_all(f"ssl_options.{name}.") for name in ("versions", "ciphers"))
    versions = {TLS_VERSIONS.get(name, "") for name in listed.values() or TLS_VERSIONS} - {""}
    if not versions:
        raise config.error(next(iter(listed)), "MiniBroker supports only tlsv1.2 and tlsv1.3")
    if not ciphers:
        return {"tls-versions": ",".join(sorted(versions))} if listed else {}
    older = [name for name in ciphers.values() if not re.match(r"TLS_(AES|CHACHA20)_", name)]
    if not older:
        versions.discard("1.2")
    if not TLS_1_3_CIPHERS.issubset(ciphers.values()):
        versions.discard("1.3")
    if not versions:
        raise config.error(
            next(iter(ciphers)),
            "MiniBroker cannot restrict the cipher suites of TLS 1.3; allow TLS 1.2, or list all "
            f"of {', '.join(sorted(TLS_1_3_CIPHERS))}",
        )
    found = {"tls-versions": ",".join(sorted(versions))}
    return found | {"tls-ciphers": ":".join(older)} if older else found


# -- HTTP


def _take_address(config: Configuration, prefix: str, name: str, default_port: str) -> None:
    """Combine a plugin's IP and port into one setting. RabbitMQ defaults to all interfaces."""
    key = f"{prefix}.port" if f"{prefix}.port" in config.remaining else f"{prefix}.ip"
    if key in config.remaining:
        host = config.remaining.pop(f"{prefix}.ip", "*")
        port = config.remaining.pop(f"{prefix}.port", default_port)
        config.set(key, name, _address({"host": host, "port": port}))


def _management(config: Configuration) -> None:
    """Translate the plain HTTP listener. RabbitMQ has none if only HTTPS is configured."""
    https = config.keys("management.ssl.")
    has_http = bool(config.keys("management.tcp."))
    if config.take_flag("management.listener.ssl"):
        config.take_all("management.listener.")
        https.append("management.listener.ssl")
    else:
        has_http |= bool(config.keys("management.listener."))
        _take_address(config, "management.listener", "management", "15672")
    _take_address(config, "management.tcp", "management", "15672")
    for key in https:
        if has_http:
            config.ignore(key)
        else:
            advice = f"it has no HTTPS. Set management.tcp.ip for HTTP, {WITHOUT_MANAGEMENT.advice}"
            config.reject(key, Remedy(advice, WITHOUT_MANAGEMENT.is_needed))


def _metrics(config: Configuration) -> None:
    key = "prometheus.tcp.listener"
    if (value := config.take(key)) is not None:
        config.set(
            key, "metrics", value if value == "none" else _address(_table(config, key, value))
        )
        for each in config.keys("prometheus.tcp."):
            config.ignore(each)
    _take_address(config, "prometheus.tcp", "metrics", "15692")


def _web_mqtt(config: Configuration, sources: Sources, plain_hosts: set[str]) -> None:
    """Ensure that MQTT over WebSocket, on the management port, bypasses no restriction."""
    plugins = "" if sources.plugins is None else sources.plugins.value
    is_wanted = config.keys("web_mqtt.") or re.search(PLUGINS["web-mqtt"], plugins)
    for key in ("web_mqtt.tcp.ip", "web_mqtt.tcp.listener"):
        value = config.take(key)
        if value == "none":
            config.set(key, "web-mqtt", "no")
        elif value is not None:
            host = value if key.endswith(".ip") else _table(config, key, value)["host"]
            config.reject(key, Remedy(WITHOUT_WEB_MQTT.advice, partial(_is_exposed_beyond, host)))
    if not is_wanted and (key := _restriction_that_web_mqtt_bypasses(config, plain_hosts)):
        config.set(key, "web-mqtt", "no")
        location = config.entries[key].location
        config.notes.append(f"{location} turns MQTT over WebSocket off; --web-mqtt yes allows it")


def _is_exposed_beyond(host: str, values: Values) -> bool:
    own = (values["management"] or [values["host"]])[0]
    allowed = host in ALL_INTERFACES or own in {host, *LOOPBACK_HOSTS}
    return WITHOUT_WEB_MQTT.is_needed(values) and not allowed


def _restriction_that_web_mqtt_bypasses(config: Configuration, plain_hosts: set[str]) -> str:
    """Return a key that requires TLS, certificates or certain addresses for messaging, if any."""
    listeners = "listeners.tcp", "mqtt.listeners.tcp"
    management = config.settings.get("management", "").rpartition(":")[0].strip("[]")
    reaches_further = management not in {"", *LOOPBACK_HOSTS, *plain_hosts}
    has_passwords = "PLAIN" in config.settings.get("auth-mechanisms", "PLAIN")  # or AMQPLAIN
    for key in config.entries:
        if key in listeners or (key.startswith("auth_mechanisms.") and not has_passwords):
            return key
        if key.startswith(listeners) and reaches_further and not plain_hosts & ALL_INTERFACES:
            return key
    return ""


def _plugins(config: Configuration, sources: Sources) -> None:
    """Disable each HTTP service whose plugin is not enabled."""
    if sources.plugins is None:
        return
    if "rabbitmq_trust_store" in sources.plugins.value:
        raise OptionError(
            f"{sources.plugins.location}: MiniBroker cannot enforce the restriction of "
            "rabbitmq_trust_store; remove the plugin to trust ssl_options.cacertfile alone"
        )
    for name, pattern in PLUGINS.items():
        if not re.search(pattern, sources.plugins.value):
            config.settings[name] = "no" if name == "web-mqtt" else "none"
            config.locations[name] = sources.plugins.location
            if name != "web-mqtt":
                location = sources.plugins.location
                config.notes.append(f"{location} has no plugin for the {name} port, so it is off")
