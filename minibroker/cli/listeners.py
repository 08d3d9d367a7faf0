"""Opens the listeners that `minibroker serve` is configured with: AMQP, MQTT, TLS and HTTP."""

from __future__ import annotations

import errno
import logging
import ssl
from collections.abc import Awaitable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from ..broker.broker import Broker
from ..common.userfiles import check_readable
from ..management import serve, serve_metrics
from ..server import Server
from ..server.settings import LISTEN, OPTIONS, OptionError, server_settings_of
from ..server.tls import ServerContext, TLSPolicy, reload_context, server_context

if TYPE_CHECKING:
    from ..management.application import Control  # needs an optional dependency

DEFAULTS = {option.name: option.default for option in OPTIONS if option.name in LISTEN}
HTTP_PORT_OFFSETS = {"management": 10_000, "metrics": 10_020}
"""Offset of each HTTP port from the AMQP port, as in RabbitMQ: 15672 and 15692 for 5672."""
MAX_PORT = 65_535
logger = logging.getLogger("minibroker.serve")


class Listeners:
    """The listeners in the collected options. Raises `OptionError` if one is invalid."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self.configs = _listener_configs(values)
        self._mqtt = values["mqtt"]
        self._mqtt_configs = [{**DEFAULTS, **table} for table in values["mqtt-listen"]]
        self._contexts: list[tuple[ServerContext, Mapping[str, Any]]] = []

    async def open(self, server: Server) -> None:
        """Open every listener. Raises `OptionError` with the address and the reason
        if one fails.
        """
        for config in self.configs:
            tls, host, port = self._context(config), config["host"], config["port"]
            if config["unix"] is not None:
                await _listen(server.listen_unix(config["unix"]), config["unix"], "path")
            else:
                alternative = "--port, or 0 for any free port"
                await _listen(server.listen(host, port, tls=tls), f"{host}:{port}", alternative)
            if config is self.configs[0] and self._mqtt is not None:
                host, port = self._mqtt
                alternative = "--mqtt, or 0 for any free port"
                await _listen(
                    server.listen_mqtt(host, port, tls=tls), f"{host}:{port}", alternative
                )
        for config in self._mqtt_configs:
            tls, host, port = self._context(config), config["host"], config["port"]
            await _listen(server.listen_mqtt(host, port, tls=tls), f"{host}:{port}", "port")

    def _context(self, config: Mapping[str, Any]) -> ssl.SSLContext | None:
        if config["tls-cert"] is None:
            for name in ("tls-key", "tls-ca", "tls-depth", "tls-ciphers"):
                if config[name] is not None:
                    raise OptionError(f"--{name} requires --tls-cert")
            return None
        try:
            for name in ("tls-cert", "tls-key", "tls-ca"):
                if config[name] is not None:
                    check_readable(config[name], f"{name}:")
            policy = TLSPolicy(config["tls-versions"], config["tls-ciphers"], config["tls-depth"])
            context = server_context(*_tls_arguments(config), policy=policy)
        except OSError as error:
            raise OptionError(error.strerror) from None
        except ValueError as error:
            raise OptionError(str(error)) from None
        self._contexts.append((context, config))
        return context

    def reload(self) -> None:
        """Reload the TLS certificates. On an error, log it and keep the previous certificate."""
        for context, config in self._contexts:
            try:
                reload_context(context, *_tls_arguments(config))
                logger.info("reloaded certificate %s", config["tls-cert"])
            except ValueError as error:
                logger.error("%s; keeping the previous certificate", error)  # noqa: TRY400 -- no traceback needed


def _tls_arguments(config: Mapping[str, Any]) -> tuple[str, str | None, str | None, bool]:
    required = config["tls-verify"] == "required"
    return config["tls-cert"], config["tls-key"], config["tls-ca"], required


def _listener_configs(values: Mapping[str, Any]) -> list[dict[str, Any]]:
    own = {name: values[name] for name in LISTEN}
    configs = [{**own, "unix": None}]
    if own["unix"] is not None:
        configs.append({**DEFAULTS, "unix": own["unix"]})
    for table in values["listen"]:
        if "port" not in table and "unix" not in table:
            raise OptionError("[[listen]]: either port or unix is required")
        if "unix" in table and len(table) > 1:
            raise OptionError("[[listen]]: unix cannot be combined with other keys")
        configs.append({**DEFAULTS, **table})
    return configs


async def _listen(listening: Awaitable[None], address: str, alternative: str) -> None:
    """Await `listening`, converting a failure to `OptionError`.

    `alternative` names the setting that the error suggests changing if the address is in use.
    """
    try:
        await listening
    except OSError as error:
        in_use = error.errno == errno.EADDRINUSE
        hint = (
            f" (another program is listening there; choose another {alternative})" if in_use else ""
        )
        raise OptionError(f"cannot listen on {address}: {error.strerror or error}{hint}") from None
    except UnicodeError:
        raise OptionError(f"cannot listen on {address}: invalid host name") from None


def open_http(
    broker: Broker, values: Mapping[str, Any], control: Control | None
) -> dict[str, str | None]:
    """Start the HTTP API and the metrics endpoint.

    If a default address cannot be used, the reason is logged and the broker runs without that
    endpoint.

    Args:
        broker: The broker to serve.
        values: The collected options.
        control: Handles the web UI's clock and fault requests for a test broker.

    Returns:
        The URL for "management" and for "metrics"; `None` for an endpoint that is not running.

    Raises:
        OptionError: An explicitly configured endpoint cannot be started.
    """
    urls: dict[str, str | None] = dict.fromkeys(HTTP_PORT_OFFSETS)
    if values["no-management"]:
        return urls
    api = partial(serve, control=control, prefix=values["management-prefix"] or "")
    for name, start in (("management", api), ("metrics", serve_metrics)):
        if values[name] is False:
            continue
        offset_port = values["port"] + HTTP_PORT_OFFSETS[name]
        default_port = offset_port if values["port"] and offset_port <= MAX_PORT else 0
        host, port = values[name] or (values["host"], default_port)
        try:
            urls[name] = start(broker, host, port, settings=server_settings_of(values)).url
        except (ImportError, OSError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            message = f"--{name} {host}:{port}: {reason}"
            if values[name] is not None:
                raise OptionError(message) from None
            logger.info(
                "%s endpoint not started: %s",
                name,
                error if isinstance(error, ImportError) else message,
            )
    return urls
