"""Decides which project a directory belongs to. Every command uses this decision.

A project is the directory of the Compose file, or else of the first `up`, with its subdirectories.
A nested Git repository is a project of its own, and so is each `COMPOSE_PROJECT_NAME`.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from ...admin.projects import Project, all_projects, repository_of
from ...common.userfiles import absolute_path
from ...node.option_error import OptionError
from .. import compose
from ..compose.discovery import default_files, named_files, project_files, with_env_files
from ..compose.source import Budget, ProjectTooLarge

NAME = "COMPOSE_PROJECT_NAME"


@dataclass(frozen=True, slots=True)
class Location:
    """The result of `locate`."""

    files: list[Path]
    """The Compose files from which `own` takes its settings."""
    own: Project
    """The project of this directory. It may be new."""
    started: Project | None
    """The project that `down` stops: `own`, or another that was started here and is running."""
    is_nearer: bool = False
    """Whether `started` was found before any Compose file."""
    enclosing: Project | None = None
    """The project that stands in for `own` until its start, if its files have no RabbitMQ."""
    stopped: Project | None = None
    """Without any of those, the only project that was started here with an option, as with `-f`."""

    @property
    def active(self) -> Project | None:
        """The project whose broker the other commands use."""
        return self.started or self.enclosing

    def to_start(self) -> Project:
        """Return the project for `up`: `own`, unless it is new and a nearer one is running."""
        nearer = self.started if self.is_nearer and not self.own.vhost else None
        return nearer if nearer and nearer.is_running() else self.own


def locate(
    names: Sequence[str] | None = None, env_files: Sequence[Path] = (), directory: str | None = None
) -> Location:
    """Return the project of the working directory, or the one that the arguments select.

    An invalid `.env` or Compose file is no error here, because `down` must still find the broker.

    Args:
        names: The values of `--compose`, where an empty one is a search.
        env_files: The values of `--env-file`.
        directory: The value of `--project-directory`.

    Raises:
        ValueError: The brokers of several projects were started in the same directory.
        OSError: The working directory cannot be read.
    """
    is_named, files = any(names or ()), []
    if is_named or not directory:
        try:
            files = project_files(names or [""], os.environ, env_files)
        except OptionError:
            files = project_files([each for each in names or () if each], os.environ)
            files = files or default_files(Path.cwd())
    if not (is_named or directory):
        return _search(Path.cwd().resolve(), files, env_files)
    own = _load(absolute_path(directory) if directory else files[0].parent, env_files)
    return Location(files, own, own if own.vhost else None)


def _search(here: Path, files: list[Path], env_files: Sequence[Path]) -> Location:
    """Find the nearest started project, up to the Compose file's directory or the Git root."""
    root = repository_of(here)
    home = _home(files, root) if files else None
    scope = [each for each in (here, *here.parents) if root is None or each.is_relative_to(root)]
    if home is not None:
        below = [each for each in scope if home in each.parents]
        scope = [*dict.fromkeys([here, *below, home])]
    own = _load(home or here, env_files, here)
    others = [each for each in all_projects() if each.vhost and _has_shell_name(each)]
    for directory in scope:
        found = own if directory == home else _load(directory, env_files)
        if not found.run and not env_files:
            running = [each for each in _started_in(directory, others, home) if each.run]
            found = _single_project(running) or found
        if found.vhost and (found.run or home in {None, directory}):
            is_own = home is None and found.directory == str(directory)
            return Location(files, found if is_own else own, found, directory != home)
    enclosing = None
    if home is not None and home not in {root, home.parent}:
        enclosing = _search(home.parent, default_files(home.parent), ()).active
    if enclosing and _lacks_broker(files, env_files):
        return Location(files, own, None, enclosing=enclosing)
    stopped = [each for directory in scope for each in _started_in(directory, others, home)]
    return Location(files, own, None, stopped=stopped[0] if len(stopped) == 1 else None)


def _lacks_broker(files: list[Path], env_files: Sequence[Path]) -> bool:
    try:
        compose.main_service([*map(str, files)], os.environ, env_files)
    except OptionError as error:
        return isinstance(error, compose.NoService)
    return False


def _home(files: list[Path], root: Path | None) -> Path:
    """Return the project directory. A repository below the Compose file has its own project.

    That does not apply if `COMPOSE_FILE` names the file, or if the enclosing project was last
    started from the repository, as with `--compose`.
    """
    compose_directory = files[0].parent.resolve()
    if root is None or compose_directory not in root.parents:
        return compose_directory
    with suppress(OptionError):
        if named_files(os.environ):
            return compose_directory
    is_shared = Path(_load(compose_directory).started_in).is_relative_to(root)
    return compose_directory if is_shared and not _load(root).vhost else root


def _started_in(directory: Path, projects: list[Project], home: Path | None) -> list[Project]:
    """Return the projects that were selected here with an option, as in `up -f docker/mq.yaml`."""
    return [
        each
        for each in projects
        if each.started_in == str(directory)
        if each.command.get("has_env_files") or Path(each.directory) not in {directory, home}
    ]


def _single_project(running: list[Project]) -> Project | None:
    if len(running) > 1:
        commands = " or ".join(sorted(f"`{down_command(each)}`" for each in running))
        raise ValueError(
            "several brokers were started here; run this in the directory of one, set its "
            f"{NAME}, or stop the other with {commands}"
        )
    return running[0] if running else None


def _has_shell_name(project: Project) -> bool:
    """Return whether a project's name agrees with the shell. Without one there, a file decides."""
    if NAME in os.environ:
        return project.compose_name == os.environ[NAME]
    return project.name in {"", project.name_in_env_file}


def _load(directory: Path, env_files: Sequence[Path] = (), here: Path | None = None) -> Project:
    """Return a directory's project under its current name. As in Compose, `here/.env` wins."""
    unnamed = Project.load(directory, "")
    variables = {name: value for name, value in os.environ.items() if name != NAME}
    try:
        for each in dict.fromkeys([here or directory, directory]):
            variables = dict(with_env_files(variables, each, Budget(), env_files))
    except OptionError, ProjectTooLarge, OSError:
        found = [x for x in all_projects() if x.directory == unnamed.directory]
        new = Project.load(directory, os.environ.get(NAME, ""))
        return max(filter(_has_shell_name, found), key=lambda each: bool(each.run), default=new)
    from_file = variables.get(NAME, "")
    name = os.environ.get(NAME, from_file)
    project = Project.load(directory, name)
    if name and name == from_file and _is_same_project(unnamed, project):
        project = unnamed
    if project.name or project.name_in_env_file is None:
        project.name_in_env_file = name if name == from_file else ""
    return project


def _is_same_project(unnamed: Project, named: Project) -> bool:
    """Return whether a name in `.env` belongs to a project that is stored without one.

    Version 0.5.0 ignored that name, and the directory's own name is Compose's default.
    """
    is_default = named.name == Path(named.directory).name.lower()
    if unnamed.name_in_env_file not in {None, named.name} and not is_default:
        return False
    if not (unnamed.vhost or unnamed.own_data):
        return False
    if not named.vhost:
        return True
    # Both exist if only some terminals exported the name.
    return bool(unnamed.run) if unnamed.run or named.run else NAME not in os.environ


def down_command(project: Project) -> str:
    """Return the shell command that stops a project's broker from any directory."""
    is_windows = sys.platform == "win32"  # cmd.exe has no single quotes, and no NAME=value prefix
    directory = f'"{project.directory}"' if is_windows else shlex.quote(project.directory)
    command = f"minibroker down --project-directory {directory}"
    if _load(Path(project.directory)).folder == project.folder:
        return command
    if is_windows:
        return f'set "{NAME}={project.name}" && {command}'
    return f"{NAME}={shlex.quote(project.name)} {command}"


def select_broker(default_port: int) -> tuple[Project | None, str | None]:
    """Return the project for a command without a URL, or else any warning about the default URL.

    Raises:
        ValueError: The default URL would replace this project's broker with another one.
    """
    location = None
    with suppress(OSError, RuntimeError):  # there may be no working directory, or no home
        location = locate() if all_projects() else None
    if location is not None and location.active is not None:
        return location.active, None
    if (other := project_on_port(default_port)) is None:
        return None, None
    if location is not None:
        own = location.stopped or location.own
        outer = {Path(other.directory), Path(other.started_in)}
        if own.is_stored or outer & set(Path(own.directory).parents):
            raise ValueError(
                f"the broker of {own} is not running, and the default URL belongs to {other}; "
                f"start this one with {own.start_commands()}, or select a broker with --url"
            )
    return None, f"this project has no broker of its own, so this is the broker of {other}"


def project_on_port(port: int) -> Project | None:
    """Return the project whose broker is listening on a port."""
    listening = (each for each in all_projects() if any(port in x for x in each.ports.values()))
    return next(filter(Project.is_running, listening), None)
