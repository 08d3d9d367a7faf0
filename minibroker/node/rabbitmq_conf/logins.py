"""Translates the keys for the default user, anonymous logins and authentication.

Source: RabbitMQ documentation, "Access Control" and "MQTT Plugin".
"""

from __future__ import annotations

from ...management.to_json import VERBS
from ...model.access import Permissions
from ...model.users import GUEST
from ...server.settings import MECHANISMS
from ..accounts import DefaultUser
from ..option_table import parse_name, parse_password
from .configuration import Configuration


def translate(config: Configuration, has_files: bool) -> None:
    """Translate the login keys. `has_files` is false if only the environment was read."""
    _default_user(config, has_files)
    config.translate("loopback_users", "loopback-users")
    _loopback_users(config)
    _hashing(config, has_files)
    _anonymous(config)
    _mechanisms(config)
    _certificate_name(config)


def _take_password(config: Configuration, key: str) -> str | None:
    return None if config.take(key) is None else check_password(config, key)


def check_password(config: Configuration, key: str) -> str:
    """Return a key's password. Raises `OptionError` if it is empty, incomplete or encrypted."""
    password = config.entries[key].value
    if config.entries[key].cut_off:
        raise config.error(key, "a # cuts the password off; put the password in single quotes")
    if not password:
        raise config.error(
            key, "the password is empty; set one, in single quotes if it contains a #"
        )
    if password.startswith("encrypted:"):
        raise config.error(
            key, "encrypted values are not supported; use $(VARIABLE) in rabbitmq.conf"
        )
    try:
        return parse_password(password)
    except ValueError as error:
        raise config.error(key, f"the password {error}") from None


def _take_flags(config: Configuration, prefix: str) -> dict[str, bool]:
    """Consume the `PREFIX.NAME = true` keys, and return the value for each name."""
    return {
        key.removeprefix(prefix).replace("\\.", "."): config.take_flag(key)
        for key in config.keys(prefix)
    }


def _default_user(config: Configuration, has_files: bool) -> None:
    name, password = config.take("default_user"), _take_password(config, "default_pass")
    tags, permissions = _take_flags(config, "default_user_tags."), _default_permissions(config)
    is_configured = name is not None or bool(password or tags or permissions)
    if not is_configured and not has_files and "definitions" not in config.settings:
        return
    try:
        name = GUEST if name is None else parse_name(name)
    except ValueError as error:
        raise config.error("default_user", str(error)) from None
    config.default_user = DefaultUser(
        name,
        password or GUEST,
        [tag for tag, is_set in (tags or {"administrator": True}).items() if is_set],
        config.settings.get("vhost", "/"),
        permissions,
        is_implicit=not is_configured and "definitions" not in config.settings,
    )


def _default_permissions(config: Configuration) -> dict[str, str] | None:
    patterns = {}
    for verb in VERBS:
        key = f"default_permissions.{verb}"
        if (pattern := config.take(key)) is not None:
            try:
                Permissions(pattern, "", "")
            except ValueError as error:
                raise config.error(key, str(error)) from None
            patterns[verb] = pattern
    return dict.fromkeys(VERBS, ".*") | patterns if patterns else None


def _loopback_users(config: Configuration) -> None:
    """Collect the `loopback_users.*` names, which include `guest` unless it is set to false."""
    for key in config.keys("loopback_users.")[:1]:
        flags = {GUEST: True} | _take_flags(config, "loopback_users.")
        names = [name for name, is_set in flags.items() if is_set]
        config.set(key, "loopback-users", ",".join(names) or "none")


def _hashing(config: Configuration, has_files: bool) -> None:
    key = "password_hashing_module"
    if has_files or key in config.entries or "definitions" in config.settings:
        modules = (f"rabbit_password_hashing_{name}" for name in ("sha256", "sha512", "md5"))
        config.hashing = config.take_choice(key, *modules).rpartition("_")[2]


def _anonymous(config: Configuration) -> None:
    """Translate the identity of anonymous clients, which RabbitMQ 4 also uses for MQTT."""
    for key in ("anonymous_login_user", "mqtt.default_user"):
        if key in config.entries:
            config.set(key, "mqtt-anonymous-user", config.entries[key].value)
            config.set(key, "anonymous-password", GUEST)
    for key in ("mqtt.default_pass", "anonymous_login_pass"):
        if password := _take_password(config, key):
            config.set(key, "anonymous-password", password)
    if not config.take_flag("mqtt.allow_anonymous", default=True):
        config.set("mqtt.allow_anonymous", "mqtt-anonymous-user", "none")


def _mechanisms(config: Configuration) -> None:
    listed = dict(sorted(config.take_all("auth_mechanisms.").items()))
    supported = {key: name for key, name in listed.items() if name in MECHANISMS}
    for key, name in listed.items():
        if not supported:
            raise config.error(key, f"{name!r}: expected one of {', '.join(MECHANISMS)}")
        if key not in supported:
            config.ignore(key)
    if supported:
        config.set(next(iter(supported)), "auth-mechanisms", ",".join(supported.values()))


def _certificate_name(config: Configuration) -> None:
    source = config.take_choice(
        "ssl_cert_login_from",
        "distinguished_name", "common_name", "subject_alternative_name", "subject_alt_name",
    )  # fmt: skip
    kind = config.take_choice("ssl_cert_login_san_type", "dns", "email", "uri", "ip", "other_name")
    index = config.take("ssl_cert_login_san_index") or "0"
    if source.startswith("subject_alt"):
        if kind in {"ip", "other_name"}:
            raise config.error("ssl_cert_login_san_type", "only dns, email and uri are supported")
        source = f"{kind}:{index}"
    if "ssl_cert_login_from" in config.entries:
        config.set("ssl_cert_login_from", "cert-login-from", source)


def disable_certificate_logins(config: Configuration, key: str) -> None:
    """Apply RabbitMQ's defaults, with which a certificate that `key` verifies is not a login."""
    defaults = {
        "auth-mechanisms": "PLAIN,AMQPLAIN,ANONYMOUS",
        "cert-login-from": "distinguished_name",
        "mqtt-cert-login": "no",
        "stomp-cert-login": False,
    }
    for name, value in defaults.items():
        if name not in config.settings:
            config.set(key, name, value)
