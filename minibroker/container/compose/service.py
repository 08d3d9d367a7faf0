"""One service of a project: its image, environment, files and command."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from functools import cached_property

from ...node.option_error import OptionError
from .dockerfile import Dockerfile
from .filesystem import container_path
from .images import Image
from .ports import OPTION_PORTS, published_ports
from .project import Project
from .section import Section
from .variables import chain, note_if_incomplete, read_env_file
from .volumes import DATA_VARIABLES, add_volumes

USED_KEYS = {
    "image", "build", "dockerfile", "extends", "profiles", "environment", "env_file", "ports",
    "volumes", "configs", "secrets", "hostname", "container_name", "networks", "command",
    "entrypoint", "working_dir", "post_start",
}  # fmt: skip
_SCRIPT_PATHS = ("/docker-entrypoint-initdb.d", "/opt/bitnami/scripts")
"""The directories whose scripts Bitnami's image runs before it starts the server."""
_PROGRAM_DIRECTORIES = ("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/bin")
_IMAGE_ENTRYPOINT = re.compile(
    r"(/usr/local/bin/|/)?docker-entrypoint\.sh|/opt/bitnami/scripts/rabbitmq/entrypoint\.sh"
)
_PLAIN_SERVER = re.compile(
    r"((/usr)?(/bin/)?(ba)?sh -c )?(exec )?(docker-entrypoint\.sh )?"
    r"((/opt/rabbitmq/sbin/)?rabbitmq-server( start)?|/opt/bitnami/scripts/rabbitmq/run\.sh);?"
)
_HOST_VARIABLES = re.compile(
    r"(?i)PATH|HOME|TMPDIR|TE?MP|BASH_ENV|GCONV_PATH|SSLKEYLOGFILE"
    r"|(LD_|DYLD_|PYTHON|OPENSSL_|MINIBROKER_).*"
)
"""Variables that would make a process on the host load other code or use other files."""
_STARTS_SERVER = re.compile(
    r"(?<![@/=])\brabbitmq-server(?![\w:-])|bin/rabbitmq-server|rabbitmq/run\.sh"
)
_WORD = re.compile(r"[\w./-]{1,255}")


class Service:
    """A service, read only as far as necessary. Members raise `OptionError` or `OSError`."""

    def __init__(self, project: Project, name: str) -> None:
        self.name, self._project = name, project
        self.section = section = project.service(name)
        self._dockerfile: Dockerfile | None = None
        self.image = Image(section.text("image"))
        if section.values("build"):
            try:
                self._dockerfile = Dockerfile(section)
                self.image = Image(self._dockerfile.base)
            except OptionError as error:
                if not self.image.is_rabbitmq:  # otherwise Compose can pull the image
                    raise
                self.image.ignored.append(f"build: {error}")
        self.data_volume: str | None = None
        """The name or local path of the volume with RabbitMQ's data, after `load`."""
        self.problem: OptionError | None = None
        """The error in the environment, after `load`. It matters only if the service is used."""
        self._is_loaded = False

    def has_rabbitmq(self) -> bool:
        """Return whether the image contains RabbitMQ, judging by its name and ports."""
        if self.image.is_rabbitmq:
            return True
        is_named = "rabbit" in f"{self.image.reference} {self.section.text('image')}".lower()
        ports = published_ports(self.section) if is_named else []
        return any(each.target == OPTION_PORTS["port"] for each in ports)

    def load(self) -> None:
        """Apply the Dockerfile and the service's own settings to `image`."""
        if self._is_loaded:
            return
        image, section = self.image, self.section
        if self._dockerfile:
            self._dockerfile.apply(image)
        if image.has_unknown_plugins and self.has_rabbitmq():
            image.listen_on({each.target for each in published_ports(section)})
        try:
            self._add_environment()
        except OptionError as error:
            self.problem = error
        self.data_volume = add_volumes(section, self._project.model, image)
        if (entrypoint := section.command("entrypoint")) is not None:
            image.entrypoint, image.command = entrypoint, []
        if (command := section.command("command")) is not None:
            image.command = command
        if directory := section.text("working_dir"):
            image.directory = container_path(directory)
        image.apply_entry_script()
        names = [x for x in image.variables if _HOST_VARIABLES.fullmatch(x) or x in DATA_VARIABLES]
        if names:
            image.ignored.append(f"the variables {', '.join(names)}")
            image.variables = {x: each for x, each in image.variables.items() if x not in names}
        self._is_loaded = True

    def _add_environment(self) -> None:
        found: dict[str, str] = {}
        for entry in self.section.sections("env_file", "path"):
            path = entry.path("path")
            if path and (path.exists() or entry.text("required").lower() != "false"):
                outer = chain(entry.source.variables, found)
                source = replace(entry.source, file=path, variables=outer)
                try:
                    found |= read_env_file(source, entry.text("format") == "raw")
                except OptionError as error:
                    raise entry.error("", str(error)) from None
        merged = {**self.image.variables, **found, **self.section.assignments("environment")}
        self.image.variables = {
            name: self.section.source.counted(note_if_incomplete(name, value, self.section.unset))
            for name, value in merged.items()
            if name and value is not None
        }
        if any("=" in x or "\0" in x + each for x, each in self.image.variables.items()):
            raise self.section.error(
                "environment", "a variable has a null character, or = in its name"
            )

    def host_names(self) -> list[str]:
        """Return the names under which other containers reach the service."""
        section = self.section
        names = [self.name, section.text("hostname"), section.text("container_name")]
        for value, source in section.values("networks"):
            if isinstance(value, dict):
                networks = Section([(value, source)], f"{section.name}.networks")
                names += [x for each in value for x in networks.section(each).texts("aliases")]
        return list(dict.fromkeys(filter(None, names)))

    @cached_property
    def command(self) -> tuple[str, ...]:
        """The container's program and arguments, or nothing if they only start the server."""
        self.load()
        image = self.image
        words = image.command if image.command is not None else ["rabbitmq-server"]
        if not image.is_rabbitmq and image.command is None:
            words = []
        if image.entrypoint is not None:
            words = image.entrypoint + words
        elif image.is_rabbitmq and self._own_program("docker-entrypoint.sh"):
            words = ["docker-entrypoint.sh", *words]
        elif "curl" in image.reference and words and words[0].startswith(("-", "http")):
            words = ["curl", *words]
        while words and _IMAGE_ENTRYPOINT.fullmatch(words[0]) and not self._own_program(words[0]):
            words = words[1:]
        if words and (program := self._own_program(words[0])):
            return program, *words[1:]
        return () if _PLAIN_SERVER.fullmatch(" ".join(words).strip()) else tuple(words)

    def _own_program(self, word: str) -> str | None:
        """Return the absolute path of a program that the project, and not the image, provides."""
        directories = [self.image.directory or "/"] if "/" in word else _PROGRAM_DIRECTORIES
        paths = (container_path(word, each) for each in directories)
        return next(filter(self.image.files.find, paths), None)

    def paths_in_command(self) -> list[str]:
        """Return the container's path for each word of the command, whether it exists or not."""
        words = dict.fromkeys(_WORD.findall(" ".join(self.command)))
        directory = self.image.directory or "/"
        return [self._own_program(each) or container_path(each, directory) for each in words]

    @cached_property
    def script_text(self) -> str:
        """The command, and the text of the files that it names, without comment lines."""
        texts = [" ".join(self.command)]
        for path in self.paths_in_command():
            with suppress(OSError):
                texts.append(self.section.source.counted(self.image.files.read(path)))
        return re.sub(r"(?m)^[ \t]*#.*", "", "\n".join(texts))

    def skipped_scripts(self) -> list[str]:
        """Return the directories with the project's scripts that only the image would run."""
        files = self.image.files
        found = [each for each in _SCRIPT_PATHS if files.find(each) or files.is_directory(each)]
        return [each for each in found if each not in self.script_text]

    def starts_server(self) -> bool:
        """Return whether the service runs RabbitMQ's server, rather than only its tools."""
        return not self.command or bool(_STARTS_SERVER.search(self.script_text))
