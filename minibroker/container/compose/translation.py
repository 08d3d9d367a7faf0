"""Builds the options, the container and the report for a project's RabbitMQ service."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from ...admin.projects import data_home, folder_name
from ...common.safe_text import printable
from ...common.text_values import split_commas
from ...model.profile import is_floating, profile_option_for
from ...node.option_error import OptionError
from ...node.option_table import OPTIONS
from ...node.options import own_content
from ..description import CONFIG, Container, Script
from .filesystem import ENABLED_PLUGINS, is_within
from .images import BITNAMI_SCRIPTS
from .masking import shown_command, shown_variable
from .ports import port_mappings
from .project import Project
from .selection import Services
from .service import USED_KEYS, Service
from .text_files import shown
from .volumes import is_external

_REPEATABLE = {each.key for each in OPTIONS if each.repeatable}


@dataclass(frozen=True, slots=True)
class Translation:
    """The equivalent of a Compose file's RabbitMQ service."""

    given: dict[str, Any]
    """The command-line values, with the derived options added."""
    container: Container
    report: list[str]
    """The lines that describe which parts of the file are used. They contain no password."""


def translate_project(given: Mapping[str, Any], environment: Mapping[str, str]) -> Translation:
    """Translate the files of `--compose`. Raises `OptionError` or `OSError`."""
    project = Project(given["compose"], environment, given.get("env_file") or ())
    services = Services(project)
    broker = services.broker(given.get("service") or given.get("rabbitmq_service"))
    if not (given.get("service") or broker.has_rabbitmq()):
        raise OptionError(
            f"the service {broker.name} does not have a RabbitMQ image, and MiniBroker starts no "
            f"other services; if it is RabbitMQ after all, pass --service {broker.name}"
        )
    try:
        return _Translator(project, broker, given, environment).translate(services)
    except OptionError as error:
        unset = ", ".join(sorted(broker.section.unset))
        raise OptionError(f"{error} (not set: {unset})" if unset else str(error)) from None


class _Translator:
    def __init__(
        self,
        project: Project,
        broker: Service,
        given: Mapping[str, Any],
        environment: Mapping[str, str],
    ) -> None:
        self._project, self._broker = project, broker
        self._given, self._environment = given, environment
        self._notes: list[str] = []
        self._ignored = broker.image.ignored
        self._toml: dict[str, Any] = {}
        self._has_toml_file = False
        for config in self._explicit("config"):
            with suppress(OSError, OptionError):  # `serve` reports an invalid file
                if (table := own_content(config)) is not None:
                    self._toml = {key.replace("-", "_"): value for key, value in table.items()}
                    self._has_toml_file = True

    def _explicit(self, key: str) -> list[str]:
        """Return the values of an option from the command line, the environment or a TOML file."""
        value = self._given.get(key)
        if value is None and (value := self._environment.get(f"MINIBROKER_{key.upper()}") or None):
            value = split_commas(value) if key in _REPEATABLE else value
        value = self._toml.get(key, []) if value is None else value
        return [str(each) for each in (value if isinstance(value, list) else [value])]

    def translate(self, services: Services) -> Translation:
        broker, image = self._broker, self._broker.image
        broker.load()
        if broker.problem:
            raise broker.problem
        options = self._options()
        scripts = self._scripts(services)
        if self._explicit("config") and not self._has_toml_file:
            image.files.remove(CONFIG)
            self._ignored.append(f"the files in {CONFIG}, which --config replaces")
        host_names = broker.host_names()
        report = self._report(options, scripts)
        if scripts and image.flavour == "bitnami":
            image.files.sources = BITNAMI_SCRIPTS | image.files.sources
        container = Container(
            image.files.mounts(), image.variables, host_names, scripts, is_complete=True
        )
        if "map_port" in options:
            options["map_port"] += self._explicit("map_port")
        budget, container.service = broker.section.source.budget, broker.name
        container.origins, container.used_variables = budget.files, budget.variables
        if broker.data_volume is not None:
            container.has_data_volume = True
            container.is_volume_external = is_external(broker.data_volume, self._project.model)
        return Translation({**self._given, **options}, container, report)

    def _options(self) -> dict[str, Any]:
        image = self._broker.image
        derived = {
            **self._profile(),
            "bitnami": "yes" if image.flavour == "bitnami" else None,
            "data": self._data_directory(),
            "map_host": next(iter(self._explicit("host")), "localhost"),
        }
        found: dict[str, Any] = {
            key: value for key, value in derived.items() if value and not self._explicit(key)
        }
        if image.has_unknown_plugins:
            self._notes.append("the image's own files and plugins are unknown, and are not applied")
        mappings, left_out = port_mappings(self._broker.section, self._explicit)
        if left_out:
            self._ignored.append(f"the ports {', '.join(left_out)}")
        return found | {"map_port": mappings} if mappings else found

    def _profile(self) -> dict[str, str | None]:
        image = self._broker.image
        if self._explicit("profile"):
            return {}
        with suppress(ValueError):
            if image.is_rabbitmq or "rabbit" in image.reference:
                return {
                    "profile": profile_option_for(image.tag or "latest"),
                    "floating_image": image.reference if is_floating(image.reference) else None,
                }
        self._notes.append("the image's RabbitMQ version is unknown; choose one with --profile")
        return {}

    def _data_directory(self) -> str | None:
        volume, project = self._broker.data_volume, self._project
        command = self._given["command"]
        if self._explicit("data") or self._explicit("in_memory"):
            return None
        if command == "run" or (command == "serve" and self._explicit("test")):
            if volume is not None:
                self._ignored.append(
                    "the data volume, so that each run starts with an empty broker"
                )
            return None
        if volume is None:
            return None
        self._notes.append(
            f"--data replaces the volume {shown(Path(volume))}, whose files are not used; delete "
            "that data directory to start with an empty broker"
        )
        label = f"{project.name[:40]}-{Path(volume).name[:40]}"
        name = folder_name(label, project.directory.resolve(), project.name, volume)
        return str(data_home(self._environment) / "compose" / name)

    def _scripts(self, services: Services) -> list[Script]:
        """Return the scripts to run. Raises `OptionError` if they lack the user's consent."""
        broker, image = self._broker, self._broker.image
        consent, scripts = self._given.get("compose_scripts"), []
        if broker.command:
            name = f"the command of {broker.name}"
            scripts.append(Script(name, broker.command, "main", directory=image.directory))
        for hook in broker.section.sections("post_start", "command"):
            values = hook.assignments("environment").items()
            prefix = [f"{name}={value}" for name, value in values if value is not None]
            words = (*(prefix and ["env", *prefix]), *(hook.command("command") or ["true"]))
            directory = hook.text("working_dir") or image.directory
            scripts.append(Script(f"post_start of {broker.name}", words, directory=directory))
        containers, skipped = services.init_containers(broker)
        self._ignored += [f"a possible init container: {each}" for each in skipped]
        for each in containers:
            if each.problem and consent:
                raise each.problem
            own, name = each.image, f"the init container {each.name}"
            mounts = tuple(own.files.mounts())
            scripts.append(
                Script(name, each.command, "client", own.variables, mounts, own.directory)
            )
            broker.section.unset |= each.section.unset
            hooks = [key for key in ("post_start", "pre_stop") if each.section.values(key)]
            self._ignored += [f"{text} (in {each.name})" for text in (*own.ignored, *hooks)]
        if scripts and consent is None:
            raise OptionError(
                f"{self._project.label} has scripts that would run on this machine, outside any "
                "container. Read them, and pass --compose-scripts to run them or "
                "--no-compose-scripts to start without them: "
                + "; ".join([*map(self._shown, scripts), *_local_files([broker, *containers])])
            )
        self._ignored += [each.name for each in scripts if not consent]
        return scripts if consent else []

    def _shown(self, script: Script) -> str:
        variables = {**self._project.variables, **self._broker.image.variables, **script.variables}
        source = replace(self._broker.section.source, variables=variables)
        source.count(len(variables))
        return f"{script.name}: {shown_command(script.command, source)}"

    def _report(self, options: Mapping[str, Any], scripts: list[Script]) -> list[str]:
        project, broker, image = self._project, self._broker, self._broker.image
        flags = []
        for key, value in options.items():
            for each in value if isinstance(value, list) else [value]:
                flags += [f"--{key.replace('_', '-')}", *([] if key == "bitnami" else [each])]
        own = {name: each for name, each in image.variables.items() if name.startswith("RABBITMQ_")}
        variables = [shown_variable(*each) for each in own.items()]
        variables += [f"({count} more)"] if (count := len(image.variables) - len(own)) else []
        skipped = broker.skipped_scripts()
        self._ignored += [f"the scripts in {each}; run them with --init" for each in skipped]
        sources = sorted(x for x in image.files.sources.items() if not is_within(x[0], *skipped))
        copies = [f"{shown(each)}:{path}" for path, each in sources if isinstance(each, Path)]
        keys = [x for x in broker.section.names() if x not in USED_KEYS and not x.startswith("x-")]
        lines = [
            ("options", shlex.join(flags)),
            ("variables", " ".join(variables)),
            ("files", " ".join(f"--copy {shlex.quote(each)}" for each in copies)),
            ("generated", ", ".join(path for path, each in sources if isinstance(each, bytes))),
            ("plugins", ", ".join(image.plugins()) if image.files.find(ENABLED_PLUGINS) else ""),
            *(("script", self._shown(each)) for each in scripts),
            ("not set, and so empty", ", ".join(sorted(broker.section.unset))),
            *(("note", each) for each in self._notes),
            *(("ignored", each) for each in (*project.problems, *self._ignored, ", ".join(keys))),
        ]
        title = f"{project.label}: using the service {broker.name} ({image.reference})"
        return [printable(title), *(printable(f"  {key}: {text}") for key, text in lines if text)]


def _local_files(services: list[Service]) -> list[str]:
    """Name the project's file for each path in the commands, so that the user can read it."""
    return [
        printable(f"{path} is {shown(source)}")
        for each in services
        for path in dict.fromkeys(each.paths_in_command())
        if isinstance(source := each.image.files.find(path), Path) and source.is_file()
    ]
