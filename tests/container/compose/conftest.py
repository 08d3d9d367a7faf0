import argparse
from textwrap import dedent

import pytest

from minibroker.cli import serve
from minibroker.container import compose
from minibroker.node.option_error import OptionError


class Project:
    """A Compose project in the working directory."""

    def __init__(self, directory):
        self.directory = directory

    def write(self, files):
        for name, text in files.items():
            path = self.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text if isinstance(text, bytes) else dedent(text).encode())

    def broker(self, settings="", image="rabbitmq:4-management", rest=""):
        """Write a file with the service `mq`. Its settings and other services are in flow style."""
        service = ", ".join(filter(None, [image and f"image: '{image}'", settings]))
        self.write({"compose.yaml": f"services:\n  mq: {{{service}}}\n{rest}"})

    def translate(self, *words, **environment):
        parser = argparse.ArgumentParser()
        serve.add_arguments(parser)
        options = parser.parse_args(words if "--compose" in words else ["--compose", *words])
        home = str(self.directory / "share")
        return compose.translate(
            vars(options), {"XDG_DATA_HOME": home, "LOCALAPPDATA": home, **environment}
        )

    def error(self, *words, **environment):
        with pytest.raises(OptionError) as caught:
            self.translate(*words, **environment)
        return str(caught.value)

    def variables(self, *words, **environment):
        return self.translate(*words, **environment).container.variables

    def report(self, *words, **environment):
        return "\n".join(self.translate(*words, **environment).report)

    def files(self, *words, **environment):
        """Return the container's files, with local paths relative to the project."""
        return {
            each.target: each.source
            if isinstance(each.source, bytes)
            else each.source.relative_to(self.directory).as_posix()
            for each in self.translate(*words, **environment).container.mounts
        }


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Project(tmp_path.resolve())
