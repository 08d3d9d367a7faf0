"""The transport options that do not apply to the asyncio client, to workers or to bridges."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from minibroker.common.advice import warn_user
from minibroker.common.urls import LOCAL_SCHEMES

from ..transport import get_transport
from ..transport.base import EmbeddedBroker
from .options import CheckedOptions
from .parameters import Parameters, destinations
from .records import DELAYS, LIMITS, Settings
from .resolving import resolve_options, settings_for


@dataclass(frozen=True, slots=True)
class Exclusion:
    """Options that an entry point ignores, and why."""

    names: tuple[str, ...]
    reason: str
    applies: Callable[[Any, Settings], object] = lambda _value, _settings: True
    """Returns whether a value asks for something other than the entry point does anyway."""


@dataclass(frozen=True, slots=True)
class EntryPoint:
    """A way to use the client other than `Connection`, which supports every option."""

    name: str
    exclusions: tuple[Exclusion, ...]
    overrides: Mapping[str, Any]
    """The options of the entry point's connections, whatever the application has specified."""

    def resolve(
        self,
        hostname: str | Sequence[str] | EmbeddedBroker,
        *,
        recover: bool | None = None,
        transport_options: Mapping[str, Any] | None = None,
        virtual_host: str | None = None,
        **parameters: Any,
    ) -> tuple[list[Parameters], dict[str, Any], Settings]:
        """Validate the arguments of `aio.connect`, and return its URLs, options and settings."""
        urls, broker = destinations(hostname)
        if not urls and broker is None:
            raise ValueError(f"no URL to connect to: {hostname!r}")
        base = Parameters(
            None, virtual_host=virtual_host or "/", transport="amqp" if urls else "memory",
            broker=broker, **parameters,
        ).with_options(transport_options or {})  # fmt: skip
        places = [base.with_url(url) for url in urls] or [base]
        options = resolve_options(transport_options, places)
        if recover:
            options["recover"] = True
        for each in places:
            if each.transport not in LOCAL_SCHEMES:  # which would load the broker in this thread
                get_transport(each.transport)  # an unknown scheme fails now
        self.check(options, settings_for(options, places))
        options |= self.overrides
        settings = settings_for(options, places)
        self.check({"recover": recover}, settings)
        return places, options, settings

    def check(self, options: Mapping[str, Any], settings: Settings) -> None:
        """Warn about each option that has no effect here."""
        if isinstance(options, CheckedOptions):
            for in_url in options.in_urls.values():
                options = {**in_url, **options}
        for each in self.exclusions:
            for name in each.names:
                value = options.get(name)
                if value is not None and each.applies(value, settings):
                    warn_user(f"{self.name} ignores the option {name!r}: {each.reason}")


def _is_on(value: Any, _settings: Settings) -> bool:
    return bool(value)


def _is_off(value: Any, _settings: Settings) -> bool:
    return not value


_NO_MANAGER = Exclusion(
    ("manager_hostname", "manager_port", "manager_userid", "manager_password"),
    "only the blocking `Connection` has a `manager`",
)
_ALWAYS_RELIABLE = (
    Exclusion(("confirm_publish",), "publisher confirms cannot be disabled", _is_off),
    Exclusion(("recover",), "reconnecting cannot be disabled", _is_off),
    Exclusion(("buffer",), "it waits for the broker to confirm each message", _is_on),
)
ASYNCIO = EntryPoint("aio.connect", (
    Exclusion(("confirm_publish",), "to disable confirms, use `channel(confirm=False)`", _is_off),
    Exclusion(("confirm_window",),
              "without `buffer`, each publish awaits its own confirm, so publish concurrently",
              lambda value, settings: value and not settings.buffer),
    Exclusion(("max_retries", *DELAYS, "errback", "callback"),
              "it retries only with `recover` or `buffer`",
              lambda value, settings: value and not (settings.recover or settings.buffer)),
    _NO_MANAGER,
), {})  # fmt: skip
WORKER = EntryPoint("a Worker or JobClient", (
    *_ALWAYS_RELIABLE,
    Exclusion(("confirm_window",), "it waits for the broker to confirm each message", _is_on),
    _NO_MANAGER,
), {"recover": False, "buffer": False, "runs_jobs": True})  # fmt: skip
"""With the internal option `runs_jobs`, a data directory applies no default consumer timeout."""
BRIDGE = EntryPoint("a bridge", (
    *_ALWAYS_RELIABLE,
    Exclusion(("confirm_window", *DELAYS), "use the link's setting of the same name"),
    Exclusion(LIMITS, "a link retries until it is stopped"),
    _NO_MANAGER,
), {"buffer": False})  # fmt: skip
