"""Applies a service's Dockerfile to its base image, without running anything."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from ...node.option_error import OptionError
from .dockerfile_syntax import Instruction, expand, instructions, split_words
from .filesystem import container_path
from .images import Image
from .section import Section
from .source import Source
from .text_files import shown
from .variables import chain

_REMOTE = re.compile(r"\w+://|git@")
_NOT_COPIED = re.compile(r"(\w+://|git@).*|.*\.ez")
_ARCHIVE = re.compile(r".*\.(tar(\.\w+)?|tgz)")
_SHELL_COMMAND = re.compile(r"""(?:'[^']*+'|"(?:[^"\\]|\\.)*+"|\\.|[<>]&|[^;&|\n])++""")
_PLUGINS = re.compile(r"(?:(?:gosu|su-exec) \S+ |sudo )?(?:\S*/)?rabbitmq-plugins (.*)")
_IMAGE_VARIABLES = {"RABBITMQ_HOME": "/opt/rabbitmq", "RABBITMQ_DATA_DIR": "/var/lib/rabbitmq"}


class Dockerfile:
    """The stages that a service's `build` uses. The constructor and methods raise `OptionError`."""

    def __init__(self, service: Section) -> None:
        build = service.section("build", "context")
        if _REMOTE.match(build.text("context")):
            raise build.error("context", "a remote context is not supported")
        self._context = build.path("context") or build.source.directory
        file = self._context / (
            build.text("dockerfile") or service.text("dockerfile") or "Dockerfile"
        )
        inline = build.text("dockerfile_inline")
        self._name = f"{shown(build.source.file)}: dockerfile_inline" if inline else shown(file)
        self._given = {
            name: value for name, value in build.assignments("args").items() if value is not None
        }
        self._global: dict[str, str] = {}
        """The values of the `ARG` instructions before the first stage."""
        self._arguments: dict[str, str] = {}
        file = build.source.file if inline else file
        self._source = replace(build.source, file=file, variables=self._global)
        stages = self._stages(inline or self._source.read())
        if (stage := stages.get(build.text("target").lower())) is None:
            raise build.error("target", f"{self._name} has no such stage, or no FROM")
        self.base, self._steps = stage

    def _stages(self, text: str) -> dict[str, tuple[str, list[Instruction]]]:
        """Return each stage's base image and instructions. The last stage also has the name ""."""
        stages: dict[str, tuple[str, list[Instruction]]] = {}
        for step in instructions(text):
            with self._reading(step):
                if step.keyword == "FROM":
                    base, *rest = split_words(step.text, self._source) or [""]
                    base, inherited = stages.get(base.lower(), (base, []))
                    self._source.count(len(inherited))
                    stages[""] = stages["".join(rest[1:]).lower()] = base, [*inherited, step]
                elif stages:
                    stages[""][1].append(step)
                elif step.keyword == "ARG":
                    self._global |= self._declared(step, self._source)
        return stages

    @contextmanager
    def _reading(self, step: Instruction) -> Iterator[None]:
        self._source.counted(step.text)
        try:
            yield
        except ValueError as error:
            raise OptionError(f"{self._name}: line {step.line}: {error}") from None

    def _declared(self, step: Instruction, scope: Source) -> dict[str, str]:
        found = {}
        for word in split_words(step.text, scope):
            name, equals, default = word.partition("=")
            found[name] = self._given.get(name, default if equals else self._global.get(name, ""))
        return found

    def apply(self, image: Image) -> None:
        """Add the files, variables, plugins and command of the build to its base image."""
        has_command, skipped = False, list[str]()
        variables = chain(image.variables, self._arguments, _IMAGE_VARIABLES)
        scope = replace(self._source, variables=variables)
        for step in self._steps:
            with self._reading(step):
                if left_out := self._apply(step, image, scope):
                    skipped.append(f"line {step.line} ({step.keyword} {', '.join(left_out)})")
            has_command = step.keyword == "CMD" or (has_command and step.keyword != "FROM")
            if step.keyword == "ENTRYPOINT" and not has_command:
                image.command = []
        if skipped:
            image.ignored.append(f"{self._name}: {', '.join(skipped)}")

    def _apply(self, step: Instruction, image: Image, scope: Source) -> list[str]:
        """Apply an instruction, and return the programs or files in it that are left out."""
        match step.keyword:
            case "ARG":
                self._arguments |= self._declared(step, scope)
            case "ENV":
                image.variables |= _assignments(step, scope)
            case "WORKDIR":
                path = " ".join(split_words(step.text, scope))
                image.directory = scope.counted(container_path(path, image.directory or "/"))
            case "CMD":
                image.command = _command(step)
            case "ENTRYPOINT":
                image.entrypoint = _command(step)
            case "COPY" | "ADD":
                return self._copy(step, image, scope)
            case "RUN":
                return _run(step, image, scope)
            case "HEALTHCHECK" if step.text.upper() != "NONE":
                return ["CMD"]
        return []

    def _copy(self, step: Instruction, image: Image, scope: Source) -> list[str]:
        if any(each.startswith("--from") for each in step.flags):
            return ["--from"]
        words = [expand(each, scope) for each in step.json_words() or ()]
        *names, destination = words or split_words(step.text, scope) or [""]
        if not names:
            raise ValueError("expected a source and a destination")
        target, left_out = container_path(destination, image.directory or "/"), []
        is_folder = destination.endswith(("/", "/.")) or destination == "."
        is_folder = is_folder or target == image.directory or image.files.is_directory(target)
        for name in names:
            if _NOT_COPIED.fullmatch(name) or (step.keyword == "ADD" and _ARCHIVE.fullmatch(name)):
                left_out.append(posixpath.basename(name.partition("?")[0]))
                continue
            for base, source in self._sources(name, step, scope).items():
                is_inside = is_folder and (isinstance(source, bytes) or not source.is_dir())
                path = posixpath.join(target, base) if is_inside else target
                image.files.copy(source, scope.counted(path))
        return left_out

    def _sources(self, name: str, step: Instruction, scope: Source) -> Mapping[str, Path | bytes]:
        if name.startswith("<<") and (name := name.lstrip("<-")) in step.heredocs:
            text, is_expanded = step.heredocs[name]
            return {name: (expand(text, scope) if is_expanded else scope.counted(text)).encode()}
        relative = container_path(name).lstrip("/")  # Docker stays within the context
        if re.search(r"[*?\[]", relative):
            return {each.name: each for each in sorted(self._context.glob(relative))}
        if not (path := self._context / relative).exists():
            raise ValueError(f"{shown(path)} does not exist")
        return {path.name: path}


def _assignments(step: Instruction, scope: Source) -> dict[str, str]:
    words = split_words(step.text, scope)
    if words and "=" not in words[0]:
        return {words[0]: " ".join(words[1:])}
    return {name: value for name, _, value in (each.partition("=") for each in words)}


def _command(step: Instruction) -> list[str]:
    words = step.json_words()
    return ["/bin/sh", "-c", step.text] if words is None else words


def _run(step: Instruction, image: Image, scope: Source) -> list[str]:
    """Apply the `rabbitmq-plugins` commands, and return the names of the other programs."""
    words = step.json_words() or [step.text]
    script = words[2] if words[1:2] == ["-c"] and words[2:] else " ".join(words)
    if script.startswith("<<"):
        script = "".join(text for text, _ in step.heredocs.values()).replace("\\\n", "")
    others = []
    for command in _SHELL_COMMAND.findall(re.sub(r"(?m)(^|\s)#.*", "", script)):
        match = _PLUGINS.fullmatch(" ".join(command.split()))
        if not (match and _change_plugins(image, match[1], scope)):
            others += [each.partition("=")[0] for each in command.split()[:1]]
    return list(dict.fromkeys(others))


def _change_plugins(image: Image, text: str, scope: Source) -> bool:
    arguments = " ".join(split_words(text, scope))
    action, *names = re.findall(r"(?<!\S)[a-z]\w*(?!\S)", arguments.replace(",", " ")) or [""]
    current, named = image.plugins(), set(names)
    scope.count(len(current), sum(map(len, current)))
    changed = {
        "enable": current + names,
        "disable": [each for each in current if each not in named],
        "set": names,
    }
    if action not in changed or "--all" in arguments:
        return False
    image.set_plugins(changed[action])
    return True
