"""Where `minibroker serve` listens, as its options and file say: with TLS, and for HTTP."""

from __future__ import annotations

import errno
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from ..common.userfiles import readable
from ..management import serve, serve_metrics
from ..server.settings import LISTEN, OPTIONS, OptionError
from ..server.tls import ServerContext, reload_context, server_context

if TYPE_CHECKING:
    import ssl

    from ..broker.broker import Broker
    from ..management import HostedApp
    from ..management.routes.kit_control import Control

DEFAULTS = {option.name: option.default for option in OPTIONS if option.name in LISTEN}
logger = logging.getLogger("minibroker.serve")


class Listens(Protocol):
    """A server, as far as it is needed here."""

    async def listen(self, host: str, port: int, *, tls: ssl.SSLContext | None) -> None:
        """As `Server.listen`."""
        ...

    async def listen_mqtt(self, host: str, port: int, *, tls: ssl.SSLContext | None) -> None:
        """As `Server.listen_mqtt`."""
        ...

    async def listen_unix(self, path: str) -> None:
        """As `Server.listen_unix`."""
        ...


class Listeners:
    """The places that collected options name. Raises OptionError for one that is none."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self.places = _places(values)
        self._mqtt = values["mqtt"]
        self._contexts: list[tuple[ServerContext, Mapping[str, Any]]] = []

    async def open(self, server: Listens) -> None:
        """Listen everywhere. Raises OptionError that names a place where it cannot, and why."""
        for place in self.places:
            context = self._context(place)
            if place["unix"] is not None:
                await _open_unix(server, place["unix"])
            else:
                await _open_port(server.listen, place["host"], place["port"], context, "--port")
            if place is self.places[0] and self._mqtt is not None:
                host, port = self._mqtt
                await _open_port(server.listen_mqtt, host, port, context, "--mqtt")

    def _context(self, place: Mapping[str, Any]) -> ssl.SSLContext | None:
        if place["tls-cert"] is None:
            for name in ("tls-key", "tls-ca"):
                if place[name] is not None:
                    raise OptionError(f"--{name} is of no use without --tls-cert")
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
        """Read the certificates again; what is wrong is logged, and stays as it was."""
        for context, place in self._contexts:
            try:
                reload_context(context, *_files(place))
                logger.info("certificate of %s loaded again", place["tls-cert"])
            except ValueError as error:
                logger.error("%s; the certificate from before is used", error)  # noqa: TRY400 -- it says all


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
            raise OptionError("[[listen]]: a port or unix is wanted")
        if "unix" in table and len(table) > 1:
            raise OptionError("[[listen]]: with unix no other key is of use")
        places.append({**DEFAULTS, **table})
    return places


async def _open_unix(server: Listens, path: str) -> None:
    try:
        await server.listen_unix(path)
    except OSError as error:
        hint = " (another program listens there: take another path)"
        raise OptionError(_cannot(path, error, hint)) from None


async def _open_port(
    listen: Callable[..., Awaitable[None]],
    host: str,
    port: int,
    context: ssl.SSLContext | None,
    option: str,
) -> None:
    where = f"{host}:{port}"
    try:
        await listen(host, port, tls=context)
    except OSError as error:
        hint = f" (another program listens there: take another {option}, or 0 for a free one)"
        raise OptionError(_cannot(where, error, hint)) from None
    except UnicodeError:
        raise OptionError(f"cannot listen on {where}: that is no name of a host") from None


def _cannot(where: str, error: OSError, hint: str) -> str:
    taken = error.errno == errno.EADDRINUSE
    return f"cannot listen on {where}: {error.strerror or error}{hint if taken else ''}"


API, METRICS = 10_000, 10_020
"""How far the ports are above that of AMQP, as in RabbitMQ: 15672 and 15692 for 5672."""
LAST_PORT = 65_535


def open_management(
    broker: Broker, values: Mapping[str, Any], control: Control | None = None
) -> str | None:
    """Serve the API of a broker as the options say, and return its URL; None: it is not served.

    `control` is what the page tells a broker under test.

    Raises OptionError for a place that was asked for and cannot be used. Where nobody asked, the
    log says why there is none, and the broker does without.
    """

    def place(host: str, port: int) -> HostedApp:
        prefix = values.get("management-prefix") or ""
        return serve(broker, host, port, control=control, prefix=prefix)

    return _open_http(place, values, "management", API)


def open_metrics(broker: Broker, values: Mapping[str, Any]) -> str | None:
    """Serve the metrics of a broker, as `open_management`."""
    return _open_http(partial(serve_metrics, broker), values, "metrics", METRICS)


def _open_http(
    serve: Callable[[str, int], HostedApp], values: Mapping[str, Any], name: str, above: int
) -> str | None:
    if values["no-management"]:
        return None
    place = values[name]
    host, port = place or (values["host"], _port_beside(values["port"], above))
    try:
        return serve(host, port).url
    except (ImportError, OSError) as error:
        why = error.strerror if isinstance(error, OSError) else error
        where = f"--{name} {host}:{port}"
        if place is not None:
            raise OptionError(f"{where}: {why}") from None
        logger.info("no %s: %s", name, why if isinstance(error, ImportError) else f"{where}: {why}")
        return None


def _port_beside(port: int, above: int) -> int:
    return port + above if port and port + above <= LAST_PORT else 0
