"""`minibroker up`: `serve --compose` with the project's data directory and the web UI."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ..admin.projects import Project, all_projects, default_directory, folder_name
from ..container import project_control
from ..container.compose import NoService
from ..container.compose.discovery import project_files, variant_of
from ..container.description import Container
from ..container.project_broker import ProjectBroker
from ..container.server_process import StartupError
from ..container.setup.run_broker import serve_options
from ..container.setup.serving import own_settings
from ..node.option_error import OptionError
from ..node.process import CANNOT_START
from . import serve, setup_options


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add `--detach` and the options of `minibroker serve`."""
    parser.description = (
        "Start the project's broker, like the RabbitMQ service of its Compose file, or with the "
        "default settings if there is none. It has the web UI, and keeps its data until "
        "`minibroker down -v`. Commands in the project's directory and below it use this broker."
    )
    parser.epilog = "Exit status: 0 on success or if it is already running, 2 if it cannot start."
    parser.add_argument(
        "-d", "--detach", action="store_true", help="run in the background; return when it is ready"
    )
    setup_options.add_arguments(parser)
    serve.add_options(parser, without=["ctl-dir", "preload", "web-ui"])
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    given = vars(options)
    words = [*setup_options.to_words(given), *serve_options(given)]
    try:
        files = project_files(given["compose"] or [""], os.environ)
        project, lock = project_control.claim(files[0].parent if files else default_directory())
        if lock is None:
            _report_running(project, files, words)
            return 0
        if options.detach:
            return project_control.start_in_background(project, lock, words)
        with lock:
            return _serve(project, given, files, words)
    except KeyboardInterrupt:
        return 130
    except (OptionError, StartupError, OSError) as error:
        serve.print_failure(error)
        for each in project_control.running_projects() if isinstance(error, StartupError) else ():
            address = each.run["lines"][0].removeprefix("ready ")
            _notice(
                f"the broker of {each} is running on {address}; if it has the port, stop it with "
                f"`{each.down_command()}`"
            )
        return CANNOT_START


def _serve(project: Project, given: Mapping[str, Any], files: list[Path], words: list[str]) -> int:
    project.started_in, project.variant = str(Path.cwd().resolve()), variant_of(files)
    if not files and project.directory != project.started_in:
        _notice(f"using the project {project}")
    start, named_data = time.time(), own_settings(given).data
    given = {**given, "preload": "yes", "web_ui": "yes"}
    if named_data is None:
        given["data"] = project.own_data.get(project.variant)
    options, container = _resolve(given, files)
    if named_data is None:
        name = folder_name("data", project.variant) if project.variant else "data"
        data = Path(options["data"] or project.folder / name)  # the volume's, as with `serve`
        options["data"] = project.own_data[project.variant] = str(data.absolute())
        if not given["compose"]:
            _report_earlier_data(project, options["data"])
    else:
        project.disown(named_data)
    origin = {"time": start, "options": _key(words), "files": sorted(map(str, container.origins))}
    return ProjectBroker(options, container, project, origin).run()


def _resolve(given: Mapping[str, Any], files: list[Path]) -> tuple[dict[str, Any], Container]:
    """Apply the Compose file. Without one, or without RabbitMQ in it, use the defaults."""
    if files or given["compose"]:
        try:
            return setup_options.resolve({**given, "compose": given["compose"] or [""]})
        except NoService as error:
            if given["compose"]:
                raise
            _notice(f"starting a default broker, because {error}")
    return setup_options.resolve({**given, "compose_scripts": None})


def _report_earlier_data(project: Project, data: str) -> None:
    """Name the data that the user may expect, after omitting an option or moving the project."""
    earlier = [project]
    if not project.vhost:  # this is the project's first start
        earlier += [each for each in all_projects() if _may_precede(each, project)]
    for each in earlier:
        if each.vhost and each.data and each.data != data and Path(each.data).exists():
            _notice(
                f"the queues of an earlier start for {each} are not loaded; to use them, "
                f"restart with its --compose option or with --data {each.data}"
            )


def _may_precede(other: Project, project: Project) -> bool:
    """Return whether `other` was started from the same place, or seems to have been moved here."""
    old, new = Path(other.directory), Path(project.directory)
    if other.name != project.name or old == new:
        return False
    is_moved = (old.name == new.name or old.parent == new.parent) and not old.exists()
    return is_moved or other.started_in == project.started_in


def _report_running(project: Project, files: list[Path], words: list[str]) -> None:
    run, advice = project.run, "to apply that, run `minibroker down` and start it again"
    _notice(f"the broker of {project} is already running (process {run['pid']})")
    if words and _key(words) != run["options"]:
        _notice(f"it was started with other options; {advice}")
    for each in dict.fromkeys([*files, *map(Path, run["files"])]):
        with suppress(OSError):
            if each.stat().st_mtime > run["time"]:
                _notice(f"{each.name} has been modified since the start; {advice}")
    print(project_control.summary(project))


def _key(words: list[str]) -> str:
    """Identify a command line without storing it, because it may contain a password."""
    return folder_name("", *words)


def _notice(text: str) -> None:
    print(f"minibroker up: {text}", file=sys.stderr)
