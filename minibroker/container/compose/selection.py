"""Finds the RabbitMQ service of a project, and the init containers that set it up."""

from __future__ import annotations

import re
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter

from ...common.advice import list_choices
from ...node.option_error import OptionError
from . import NoService
from .project import Project
from .service import Service

_RESOURCES = "definitions|vhosts|users|permissions|policies|parameters|exchanges|queues|bindings"
_SETS_UP = re.compile(
    rf"rabbitmq(ctl|admin|-plugins)|/({_RESOURCES})\b|(?<![\w.-])({_RESOURCES})/"
    r"|(-X|--request|--method)\W*(PUT|POST)\b"
)
_USES_RABBITMQ = re.compile(r"rabbitmq(ctl|admin|-plugins)|1567[12]")


class Services:
    """The services of a project. One that cannot be read is an error only if it is required."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._services: dict[str, Service] = {}
        self._errors: dict[str, OptionError] = {}
        self._with_rabbitmq: dict[Service, None] = {}
        for name in project.service_names:
            try:
                service = Service(project, name)
                if service.section.layers:
                    self._with_rabbitmq |= {service: None} if service.has_rabbitmq() else {}
                    self._services[name] = service
            except OptionError as error:
                self._errors[name] = error

    def broker(self, name: str | None) -> Service:
        """Return the named service, or else the only RabbitMQ server. Raises `OptionError`."""
        project = self._project
        if name in self._errors:
            raise self._errors[name]
        if name in self._services:
            return self._services[name]
        if name:
            choices = list_choices(name, project.service_names)
            raise OptionError(f"{project.label} has no service {name!r}{choices}")
        first, *others = self.servers()
        if others:
            names = ", ".join(each.name for each in (first, *others))
            raise OptionError(
                f"{project.label} has several RabbitMQ services; choose one with --service: {names}"
            )
        return first

    def servers(self) -> list[Service]:
        """Return the likely RabbitMQ servers. Raises `OptionError` if there is none."""
        project, found = self._project, list(self._with_rabbitmq)
        if len(found) > 1:
            found = list(filter(_may_be_server, found)) or found
            found = [each for each in found if project.is_enabled(each.section)] or found
        if found:
            return found
        errors = sorted(self._errors, key=lambda each: "rabbit" not in each.lower())
        causes = [*project.problems, *(str(self._errors[each]) for each in errors)]
        raise (OptionError if causes else NoService)(
            f"{project.label} has no service with a RabbitMQ image; name one with --service"
            + "".join(f". Not readable: {each}" for each in causes[:3])
        )

    def init_containers(self, broker: Service) -> tuple[list[Service], list[str]]:
        """Return the init containers in their order, and why similar services are skipped."""
        found, skipped = {}, []
        for name, service in self._services.items():
            try:
                if service is broker or not self._uses_broker(service, broker):
                    continue
                obstacle = self._obstacle(service, broker)
            except (OptionError, OSError) as error:
                is_candidate = service.image.flavour and _depends_on(service, broker)
                skipped += [f"{name} ({error})"] if is_candidate else []
                continue
            if obstacle:
                skipped.append(f"{name} ({obstacle})")
            else:
                found[name] = service
        order = list(found)
        with suppress(CycleError):
            graph = {name: each.section.texts("depends_on") for name, each in found.items()}
            order = list(TopologicalSorter(graph).static_order())
        return [found[name] for name in order if name in found], skipped

    def _uses_broker(self, service: Service, broker: Service) -> bool:
        """Return whether a service may use the tools or the HTTP API of the broker."""
        if service in self._with_rabbitmq and service.starts_server():
            return False
        text = "\n".join([service.script_text, *service.image.variables.values()])
        hosts = set(re.findall(r"(?<![\w.-])(?<!\w/)[\w.-]++(?!/)", text))
        is_addressed = _depends_on(service, broker) or not hosts.isdisjoint(broker.host_names())
        if service in self._with_rabbitmq:
            return is_addressed
        if service.image.flavour == "shell" and _depends_on(service, broker):
            return True  # `_obstacle` reports it, even if its script is missing or unusual
        is_plausible = service.image.flavour == "shell" or _SETS_UP.search(service.script_text)
        return bool(is_addressed and is_plausible and _has_client(service, broker))

    def _obstacle(self, service: Service, broker: Service) -> str:
        """Return the reason why a service may be more than an init container, if there is one."""
        section = service.section
        if not self._project.is_enabled(section):
            return "its profile is not active; see COMPOSE_PROFILES"
        has_rabbitmq = service in self._with_rabbitmq
        if section.values("build") and not (has_rabbitmq and _SETS_UP.search(service.script_text)):
            return "it has its own build"
        if not has_rabbitmq and service.image.flavour != "shell":
            return "its image is not RabbitMQ's, a shell's or curl's"
        if section.values("ports") or section.text("restart") in {"always", "unless-stopped"}:
            return "it publishes ports or always restarts"
        sets_up = _SETS_UP.search(service.script_text) and _has_client(service, broker)
        if not has_rabbitmq and not sets_up:
            return "it has no readable script that changes the broker"
        return ""


def _has_client(service: Service, broker: Service) -> bool:
    """Return whether a service names one of RabbitMQ's tools, or the address of the HTTP API."""
    text = "\n".join([service.script_text, *service.image.variables.values()])
    hosts = set(re.findall(r"[/@]([\w.-]++):\d+/api\b", text))
    return bool(_USES_RABBITMQ.search(text)) or not hosts.isdisjoint(broker.host_names())


def _may_be_server(service: Service) -> bool:
    try:
        return service.starts_server()
    except OptionError, OSError:
        return True


def _depends_on(service: Service, broker: Service) -> bool:
    section = service.section
    with suppress(OptionError):
        names = [
            each.partition(":")[0] for x in ("depends_on", "links") for each in section.texts(x)
        ]
        return broker.name in [*names, section.text("network_mode").removeprefix("service:")]
    return False
