"""Recognizes RabbitMQ's images by their names, and supplies the files that they contain.

Source: the Dockerfiles and entry scripts of docker-library/rabbitmq, bitnami/rabbitmq and
masstransit/rabbitmq.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from ...node.plugins import plugin_names
from ...server.protocols import MANAGEMENT, METRICS, PROTOCOLS
from ..description import BITNAMI_CONFIGS, CONFIG
from .filesystem import ENABLED_PLUGINS, FileSystem, is_within

DEFAULTS = f"{CONFIG}/conf.d/10-defaults.conf"
DEFAULT_SETTINGS = b"log.console = true\n"
"""The image also lets `guest` log in from other machines, which is meant for Docker's network."""
BITNAMI_SCRIPTS = {
    "/opt/bitnami/scripts/rabbitmq/entrypoint.sh": b'#!/bin/sh\nexec "$@"\n',
    "/opt/bitnami/scripts/rabbitmq/run.sh": b"#!/bin/sh\nexec rabbitmq-server\n",
}
"""Stand-ins for the image's entrypoint and command, which a user's script may call."""
_FLAVOURS = {
    "official": r"([^/.:]*[.:][^/]*/)?((.*\blibrary|amd64|arm\d\dv\d|i386|ppc64le)/)?rabbitmq",
    "bitnami": r"(.*/)?bitnami\w*/rabbitmq",
    "masstransit": r"(.*/)?masstransit/rabbitmq",
    "derived": r"(.*/)?(docker-)?rabbitmq([-_](alpine|cluster|delay(ed)?|exchange|management"
    r"|messages?|mqtt|plugins?|server|stomp|web|with|x))*",
    "shell": r"(.*/)?(alpine|bash|busybox|debian|ubuntu|([\w-]*-)?curl(-jq)?)",
}
"""Patterns for repository names. `derived` is RabbitMQ with unknown additions."""


@dataclass(slots=True)
class Image:
    """An image, to which a Dockerfile and then a service add their settings."""

    reference: str
    """The name and tag of the base image."""
    files: FileSystem = field(default_factory=FileSystem)
    variables: dict[str, str] = field(default_factory=dict, repr=False)
    entrypoint: list[str] | None = field(default=None, repr=False)
    """`None` is the base image's own, as for `command` and `directory`."""
    command: list[str] | None = field(default=None, repr=False)
    directory: str | None = None
    ignored: list[str] = field(default_factory=list)
    """Descriptions of the instructions, files and variables that are left out."""
    flavour: str = field(init=False)
    """A key of `_FLAVOURS`, or an empty string for any other image."""
    tag: str = field(init=False)

    def __post_init__(self) -> None:
        name = self.reference.partition("@")[0]
        self.tag = name.rpartition("/")[2].partition(":")[2]
        name = name.removesuffix(f":{self.tag}").lower()
        self.flavour = next((key for key in _FLAVOURS if re.fullmatch(_FLAVOURS[key], name)), "")
        if self.flavour in {"official", "masstransit"}:
            self.files.mount(DEFAULT_SETTINGS, DEFAULTS)
            has_management = "management" in self.tag or self.flavour == "masstransit"
            services = [MANAGEMENT, METRICS] if has_management else [METRICS]
            self.set_plugins(each.plugin for each in services)

    @property
    def is_rabbitmq(self) -> bool:
        """Whether the name is that of a RabbitMQ server's image."""
        return self.flavour not in {"", "shell"}

    @property
    def has_unknown_plugins(self) -> bool:
        """Whether a third party has built the image."""
        return self.flavour in {"", "shell", "derived"}

    def listen_on(self, ports: Collection[int]) -> None:
        """Add listeners for the optional plugins whose usual ports are among `ports`."""
        keys = "listeners.tcp.default", "tcp.port"
        lines = [
            f"{each.section}{keys[each.is_http]} = {each.port}\n"
            for each in PROTOCOLS
            if each.is_optional and each.port in ports
        ]
        if lines:
            self.files.mount("".join(lines).encode(), f"{CONFIG}/conf.d/00-published-ports.conf")

    def plugins(self) -> list[str]:
        """Return the enabled plugins. Without a list, return the broker's defaults."""
        text = self.files.read(ENABLED_PLUGINS)
        return plugin_names(text) if text else [MANAGEMENT.plugin, METRICS.plugin]

    def set_plugins(self, names: Iterable[str]) -> None:
        """Replace the list of enabled plugins."""
        self.files.mount(f"[{','.join(dict.fromkeys(names))}].\n".encode(), ENABLED_PLUGINS)

    def apply_entry_script(self) -> None:
        """Make the changes that the image's own entry script makes before RabbitMQ starts."""
        if self.flavour == "bitnami":
            for directory in BITNAMI_CONFIGS:
                for each in self.files.mounts():
                    if is_within(each.target, directory):
                        self.files.copy(each.source, CONFIG + each.target.removeprefix(directory))
        elif self.flavour == "official" and re.match(r"3\.[0-8](?![0-9])", self.tag):
            self._apply_script_before_3_9()

    def _apply_script_before_3_9(self) -> None:
        files, variables = self.files, self.variables
        for name in ("RABBITMQ_DEFAULT_USER", "RABBITMQ_DEFAULT_PASS"):
            if text := files.read(variables.get(f"{name}_FILE", "")):
                variables[name] = text.rstrip("\n")
                del variables[f"{name}_FILE"]
        if not isinstance(defaults := files.sources.get(DEFAULTS), bytes):
            return
        has_file = any(files.find(f"{CONFIG}/rabbitmq.{each}") for each in ("conf", "config"))
        if has_file and not any(name.startswith("RABBITMQ_DEFAULT_") for name in variables):
            files.remove(DEFAULTS)
        elif MANAGEMENT.plugin in self.plugins() and files.read(
            path := f"{CONFIG}/definitions.json"
        ):
            files.mount(defaults + f"load_definitions = {path}\n".encode(), DEFAULTS)
