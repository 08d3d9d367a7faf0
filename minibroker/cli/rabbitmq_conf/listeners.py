"""Translates the keys for listeners, TLS and the HTTP ports.

Source: RabbitMQ documentation, "Networking", "TLS Support" and "Management Plugin".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TypeAlias

from ...server.settings import LOOPBACK_HOSTS, OptionError
from .configuration import Configuration, Values
from .logins import check_password, disable_certificate_logins
from .plugins import Plugins
from .unsupported import TLS_PREFIX

MQTT_PORT, WEB_MQTT_PORT = 1883, 15675
ALL_INTERFACES = {"*", "0.0.0.0", "::"}
TLS_VERSIONS = {"tlsv1.2": "1.2", "tlsv1.3": "1.3"}
TLS_1_3_CIPHERS = {
    "TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256",
}  # fmt: skip
"""OpenSSL's cipher suites for TLS 1.3. Python cannot disable some of them and keep the others."""
TLS_KEYS = re.compile(
    rf"{TLS_PREFIX}\.(verify|fail_if_no_peer_cert|(cert|key|cacert)file|depth|password"
    r"|(versions|ciphers)\..+)"
)
"""The TLS options that `_tls` translates."""

Table: TypeAlias = dict[str, str]
"""The keys and values of a `[[listen]]` table."""


def translate(config: Configuration, plugins: Plugins, variables: Mapping[str, str]) -> None:
    """Translate the addresses and TLS settings of all services."""
    plain, secure = (_take_listeners(config, f"listeners.{kind}") for kind in ("tcp", "ssl"))
    mqtt, mqtts = (_take_listeners(config, f"mqtt.listeners.{kind}") for kind in ("tcp", "ssl"))
    _verification(config, "ssl_options")  # invalid values are errors even without a listener
    tls = _tls(config, "ssl_options", next(iter(secure | mqtts))) if secure or mqtts else {}
    if "tls-ca" in tls:
        disable_certificate_logins(config, "ssl_options.verify")
    _amqp(config, plain, {key: table | tls for key, table in secure.items()}, variables)
    if mqtt:
        config.set(next(iter(mqtt)), "mqtt", [_address(table) for table in mqtt.values()])
    elif "mqtt.listeners.tcp" not in config.entries:
        config.enables_mqtt = plugins.enable("mqtt")
    if mqtts:
        config.settings["mqtt-listen"] = [table | tls for table in mqtts.values()]
    _management(config)
    _metrics(config)
    _web_mqtt(config, plugins, {table["host"] for table in (plain | mqtt).values()})
    _disable_without_plugin(config, plugins)
    if not tls:
        config.take_all("ssl_options.")
    for key in filter(TLS_KEYS.fullmatch, config.keys("")):
        config.take(key)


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
    config: Configuration,
    plain: dict[str, Table],
    secure: dict[str, Table],
    variables: Mapping[str, str],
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
            if value := variables.get(variable, ""):
                config.settings[name] = "*" if value == "auto" else value
                config.locations[name] = variable
    if listeners:
        config.settings["listen"] = [table for _, table in listeners]


# -- TLS


def _verification(config: Configuration, prefix: str) -> tuple[bool, bool]:
    """Return whether client certificates are verified, and whether they are required."""
    verifies = config.choice(f"{prefix}.verify", "verify_none", "verify_peer") == "verify_peer"
    # Since Erlang 26, `verify_peer` requires a certificate by default.
    choices = ("true", "false") if verifies else ("false", "true")
    return verifies, config.choice(f"{prefix}.fail_if_no_peer_cert", *choices) == "true"


def _tls(config: Configuration, prefix: str, listener: str) -> Table:
    """Return the options for the TLS listener of a key. Listeners can share the `PREFIX.*` keys."""
    verifies, requires = _verification(config, prefix)
    certificate, key, authority, depth, password = (
        config.remaining.get(f"{prefix}.{name}")
        for name in ("certfile", "keyfile", "cacertfile", "depth", "password")
    )
    if certificate is None:
        raise config.error(listener, f"{prefix}.certfile is missing")
    if requires and not verifies:
        text = f"this requires {prefix}.verify = verify_peer"
        raise config.error(f"{prefix}.fail_if_no_peer_cert", text)
    found = {"tls-cert": certificate, "tls-key": key, **_versions_and_ciphers(config, prefix)}
    if password:
        found["tls-password"] = check_password(config, f"{prefix}.password")
    if verifies:
        if authority is None:
            raise config.error(f"{prefix}.verify", f"{prefix}.cacertfile is missing")
        how = "required" if requires else "optional"
        found |= {"tls-ca": authority, "tls-verify": how, "tls-depth": depth}
    return {name: value for name, value in found.items() if value is not None}


def _versions_and_ciphers(config: Configuration, prefix: str) -> Table:
    listed, ciphers = (
        {key: config.remaining[key] for key in config.keys(f"{prefix}.{name}.")}
        for name in ("versions", "ciphers")
    )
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


def _take_address(config: Configuration, prefix: str, default_port: str) -> Table:
    """Consume a plugin's IP and port. RabbitMQ defaults to all interfaces."""
    host = config.remaining.pop(f"{prefix}.ip", "*")
    return {"host": host, "port": config.remaining.pop(f"{prefix}.port", default_port)}


def _http(config: Configuration, prefix: str, name: str, default_port: str) -> None:
    key = f"{prefix}.port" if f"{prefix}.port" in config.remaining else f"{prefix}.ip"
    if key in config.remaining:
        config.set(key, name, _address(_take_address(config, prefix, default_port)))


def _https(config: Configuration, name: str, address: Table, prefix: str, key: str) -> None:
    """Add an HTTPS listener for `key`, with the TLS options in `PREFIX.*`."""
    setting = f"{name}-tls"
    config.settings[setting] = address
    try:
        tls = _tls(config, prefix, key)
    except OptionError as error:
        config.defer(error, lambda values: bool(values[setting]) and not values["no-management"])
        tls = {}
    if prefix == "ssl_options":  # RabbitMQ then requests no client certificate
        tls = {each: tls[each] for each in tls.keys() - {"tls-ca", "tls-verify", "tls-depth"}}
    config.settings[setting] |= tls


def _management(config: Configuration) -> None:
    """Translate the HTTP and HTTPS listeners. With only HTTPS keys, RabbitMQ has no plain one."""
    old = "management.listener"
    has_http, has_old = bool(config.keys("management.tcp.")), bool(config.keys(f"{old}."))
    https = next(iter(config.keys("management.ssl.")), None)
    if not config.take_flag(f"{old}.ssl"):
        has_http |= has_old
        _http(config, old, "management", "15672")
    elif https is None:
        https = f"{old}.ssl"
        prefix = f"{old}.ssl_opts" if config.keys(f"{old}.ssl_opts.") else "ssl_options"
        _https(config, "management", _take_address(config, old, "15671"), prefix, https)
    else:
        for key in config.keys(f"{old}."):
            config.ignore(key, f"has no effect, because {https} is set")
    _http(config, "management.tcp", "management", "15672")
    if config.keys("management.ssl.") and https is not None:
        address = _take_address(config, "management.ssl", "15671")
        _https(config, "management", address, "management.ssl", https)
    if https is not None and not has_http:
        config.set(https, "management", "none")


def _plain_listener(config: Configuration, prefix: str, name: str, default_port: str) -> None:
    """Translate `PREFIX.listener`, or else `PREFIX.ip` and `PREFIX.port`."""
    key = f"{prefix}.listener"
    if (value := config.take(key)) is not None:
        config.set(key, name, value if value == "none" else _address(_table(config, key, value)))
        for each in config.keys(f"{prefix}."):
            config.ignore(each)
    _http(config, prefix, name, default_port)


def _metrics(config: Configuration) -> None:
    _plain_listener(config, "prometheus.tcp", "metrics", "15692")
    for key in config.keys("prometheus.ssl.")[:1]:
        address = _take_address(config, "prometheus.ssl", "15691")
        _https(config, "metrics", address, "prometheus.ssl", key)


def _web_mqtt(config: Configuration, plugins: Plugins, plain_hosts: set[str]) -> None:
    """Translate the plugin's own ports. `/ws` on the management port must bypass no restriction."""
    config.enables_web_mqtt = plugins.enable("web-mqtt")
    is_wanted = config.keys("web_mqtt.") or config.enables_web_mqtt
    if config.remaining.get("web_mqtt.tcp.listener") == "none":
        config.set("web_mqtt.tcp.listener", "web-mqtt", "no")
    _plain_listener(config, "web_mqtt.tcp", "web-mqtt-port", str(WEB_MQTT_PORT))
    config.translate("web_mqtt.ws_path", "web-mqtt-path")
    for key in config.keys("web_mqtt.ssl.")[:1]:
        try:
            _secure_web_mqtt(config, key)
        except OptionError as error:
            config.notes.append(f"{error}, so the Web MQTT listener with TLS is off")
    if not is_wanted and (key := _restriction_that_web_mqtt_bypasses(config, plain_hosts)):
        config.set(key, "web-mqtt", "no")
        location = config.entries[key].location
        config.notes.append(f"{location} turns MQTT over WebSocket off; --web-mqtt yes allows it")


def _secure_web_mqtt(config: Configuration, key: str) -> None:
    prefix = "web_mqtt.ssl"
    address, listener = _take_address(config, prefix, "15676"), config.take(f"{prefix}.listener")
    for each in config.keys(f"{prefix}.crl_check") + config.keys(f"{prefix}.verify_fun"):
        if config.take(each) != "false":
            raise config.error(each, "MiniBroker cannot enforce this restriction")
    if listener != "none":
        address = _table(config, f"{prefix}.listener", listener) if listener else address
        config.settings["web-mqtt-tls"] = address | _tls(config, prefix, key)


def management_reaches_beyond(host: str, values: Values) -> bool:
    """Return whether the management port accepts clients that could not reach `host`."""
    own = (
        set() if values["management"] is False else {(values["management"] or [values["host"]])[0]}
    )
    if values["management-tls"] is not None:
        own.add(values["management-tls"]["host"])
    return host not in ALL_INTERFACES and not own <= {host, *LOOPBACK_HOSTS}


def _restriction_that_web_mqtt_bypasses(config: Configuration, plain_hosts: set[str]) -> str:
    """Return a key that requires TLS, certificates or certain addresses for messaging, if any."""
    listeners = "listeners.tcp", "mqtt.listeners.tcp"
    management = {
        config.settings.get("management", "").rpartition(":")[0].strip("[]"),
        config.settings.get("management-tls", {}).get("host", ""),
    }
    reaches_further = not management <= {"", *LOOPBACK_HOSTS, *plain_hosts}
    has_passwords = "PLAIN" in config.settings.get("auth-mechanisms", "PLAIN")  # or AMQPLAIN
    for key in config.entries:
        if key in listeners or (key.startswith("auth_mechanisms.") and not has_passwords):
            return key
        if key.startswith(listeners) and reaches_further and not plain_hosts & ALL_INTERFACES:
            return key
    return ""


def _disable_without_plugin(config: Configuration, plugins: Plugins) -> None:
    for name in filter(plugins.disable, ("management", "metrics", "web-mqtt")):
        config.settings[name] = "no" if name == "web-mqtt" else "none"
        config.settings.pop(f"{name}-tls", None)
        config.locations[name] = plugins.location
        if name != "web-mqtt":
            config.notes.append(
                f"{plugins.location} has no plugin for the {name} port, so it is off"
            )
