"""Opens the listeners that `minibroker serve` is configured with: AMQP, MQTT, TLS and HTTP."""

from __future__ import annotations

import errno
import logging
import ssl
from collections.abc import Awaitable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from ..broker.broker import Broker
from ..common.userfiles import readable
from ..management import serve, serve_metrics
from ..server import Server
from ..server.settings import LISTEN, OPTIONS, OptionError
from ..server.tls import ServerContext, reload_context, server_context

if TYPE_CHECKING:
    from ..management.application import Control  # needs an optional dependency

DEFAULTS = {option.name: option.default for option in OPTIONS if option.name in LISTEN}
HTTP_PORTS = {"management": 10_000, "metrics": 10_020}
"""Offset of each HTTP port from the AMQP port, as in RabbitMQ: 15672 and 15692 for 5672."""
LAST_PORT = 65_535
logger = logging.getLogger("minibroker.serve")


class Listeners:
    """The listeners in the collected options. Raises `OptionError` if one is invalid."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self.places = _places(values)
        self._mqtt = values["mqtt"]
        self._contexts: list[tuple[ServerContext, Mapping[str, Any]]] = []

    async def open(self, server: Server) -> None:
        """Open every listener. Raises `OptionError` with the address and the reason
        if one fails.
        """
        for place in self.places:
            tls, host, port = self._context(place), place["host"], place["port"]
            if place["unix"] is not None:
                await _listen(server.listen_unix(place["unix"]), place["unix"], "path")
            else:
                other = "--port, or 0 for any free port"
                await _listen(server.listen(host, port, tls=tls), f"{host}:{port}", other)
            if place is self.places[0] and self._mqtt is not None:
                host, port = self._mqtt
                other = "--mqtt, or 0 for any free port"
                await _listen(server.listen_mqtt(host, port, tls=tls), f"{host}:{port}", other)

    def _context(self, place: Mapping[str, Any]) -> ssl.SSLContext | None:
        if place["tls-cert"] is None:
            for name in ("tls-key", "tls-ca"):
                if place[name] is not None:
                    raise OptionError(f"--{name} requires --tls-cert")
            return None
        try:
            for name in ("tls-cert", "tls-key", "tls-ca"):
                if place[name] is not None:
                    readable(place[name], f"{name}:")
            context = server_context(*_files(place))
        except OSError as error:
            raise OptionError(error.strerror) from None
        except ValueError as error:
            raise OptionError(str(error)) from None
        self._contexts.append((context, place))
        return context

    def reload(self) -> None:
        """Reload the TLS certificates. On an error, log it and keep the previous certificate."""
        for context, place in self._contexts:
            try:
                reload_context(context, *_files(place))
                logger.info("reloaded certificate %s", place["tls-cert"])
            except ValueError as error:
                logger.error("%s; keeping the previous certificate", error)  # noqa: TRY400 -- no traceback needed


def _files(place: Mapping[str, Any]) -> tuple[str, str | None, str | None, bool]:
    required = place["tls-verify"] == "required"
    return place["tls-cert"], place["tls-key"], place["tls-ca"], required


def _places(values: Mapping[str, Any]) -> list[dict[str, Any]]:
    own = {name: values[name] for name in LISTEN}
    places = [{**own, "unix": None}]
    if own["unix"] is not None:
        places.append({**DEFAULTS, "unix": own["unix"]})
    for table in values["listen"]:
        if "port" not in table and "unix" not in table:
            raise OptionError("[[listen]]: either port or unix is required")
        if "unix" in table and len(table) > 1:
            raise OptionError("[[listen]]: unix cannot be combined with other keys")
        places.append({**DEFAULTS, **table})
    return places


async def _listen(listening: Awaitable[None], where: str, other: str) -> None:
    """Await `listening`, converting a failure to `OptionError`.

    `alternative` names the setting that the error suggests changing if the address is in use.
    """
    try:
        await listening
    except OSError as error:
        taken = error.errno == errno.EADDRINUSE
        hint = f" (another program is listening there; choose another {other})" if taken else ""
        raise OptionError(f"cannot listen on {where}: {error.strerror or error}{hint}") from None
    except UnicodeError:
        raise OptionError(f"cannot listen on {where}: invalid host name") from None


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
    urls: dict[str, str | None] = dict.fromkeys(HTTP_PORTS)
    if values["no-management"]:
        return urls
    api = partial(serve, control=control, prefix=values["management-prefix"] or "")
    for name, start in (("management", api), ("metrics", serve_metrics)):
        beside = values["port"] + HTTP_PORTS[name]
        default_port = beside if values["port"] and beside <= LAST_PORT else 0
        host, port = values[name] or (values["host"], default_port)
        try:
            urls[name] = start(broker, host, port).url
        except (ImportError, OSError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            why = f"--{name} {host}:{port}: {reason}"
            if values[name] is not None:
                raise OptionError(why) from None
            logger.info(
                "%s endpoint not started: %s",
                name,
                error if isinstance(error, ImportError) else why,
            )
    return urls
