"""Fixtures that run a test for every way to open a data directory, and on a real small disk."""

import subprocess
from contextlib import ExitStack, suppress

import pytest

from .applications import APPLICATIONS


class SmallDisk:
    """A mounted file system of 4 MiB."""

    def __init__(self, path):
        self.data, self._filler = path / "data", path / "filler"

    def fill(self):
        """Take all free space, as another program's log file would."""
        with self._filler.open("ab", buffering=0) as file, suppress(OSError):
            while file.write(bytes(1 << 16)):
                pass

    def free(self):
        self._filler.unlink()


@pytest.fixture
def disk(short_tmp_path):
    mount = ["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", short_tmp_path]
    try:
        subprocess.run(mount, capture_output=True, check=True)
    except FileNotFoundError, subprocess.CalledProcessError:
        pytest.skip("requires permission to mount a tmpfs")
    yield SmallDisk(short_tmp_path)
    subprocess.run(["umount", "--lazy", short_tmp_path], check=True)


@pytest.fixture
def data(short_tmp_path):
    return short_tmp_path / "data"


@pytest.fixture(
    params=[
        pytest.param(name, marks=() if name == "Broker" else pytest.mark.integration)
        for name in APPLICATIONS
    ]
)
def way(request):
    return request.param


@pytest.fixture
def start(way, short_tmp_path):
    """Yield a function that opens a directory and returns the `Application`."""
    with ExitStack() as stack:

        def start(directory, **options):
            application = APPLICATIONS[way](directory, **options)
            stack.callback(application.close)
            return application

        yield start
